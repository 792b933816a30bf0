//! Collects the scopes of a token from the claims that RabbitMQ's OAuth 2 plugin reads.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_config::IssuerConfig;

use super::authorization_details;
use crate::jwt::Claims;

/// Returns the scopes for this broker, without their prefix.
pub(super) fn scopes_of(claims: &Claims, config: &IssuerConfig) -> BTreeSet<String> {
    let mut found = FoundScopes {
        audience: &config.audience,
        scopes: Vec::new(),
    };
    if let Some(scope) = claims.top_level("scope")
        && !scope.is_object()
    {
        found.add(scope);
    }
    // Keycloak's requesting party tokens (User-Managed Access).
    if let Some(authorization) = claims.top_level("authorization") {
        found.add_at(authorization, &["permissions", "scopes"]);
    }
    for key in &config.additional_scopes_keys {
        found.add_claim(claims, key);
    }
    let mut scopes = found.scopes;
    let aliased: Vec<String> = scopes
        .iter()
        .filter_map(|scope| config.scope_aliases.get(scope))
        .flatten()
        .cloned()
        .collect();
    scopes.extend(aliased);
    scopes.extend(authorization_details::scopes_of(claims, config));
    let prefix = config.prefix();
    scopes
        .iter()
        .filter_map(|scope| scope.strip_prefix(&prefix))
        .map(str::to_owned)
        .collect()
}

/// The scopes and aliases collected so far, with their prefixes intact.
struct FoundScopes<'a> {
    audience: &'a str,
    scopes: Vec<String>,
}

impl FoundScopes<'_> {
    /// Adds the scopes in the claim `key`. If there is no claim with that exact name, treats it as a dotted path.
    fn add_claim(&mut self, claims: &Claims, key: &str) {
        if let Some(value) = claims.top_level(key) {
            self.add(value);
        } else if let Some((first, rest)) = key.split_once('.')
            && let Some(value) = claims.top_level(first)
        {
            let path: Vec<_> = rest.split('.').collect();
            self.add_at(value, &path);
        }
    }

    /// Adds the scopes found at `path`, descending into every object of any list along the way.
    fn add_at(&mut self, value: &Value, path: &[&str]) {
        match (value, path) {
            (_, []) => self.add(value),
            (Value::Object(object), [name, rest @ ..]) => {
                if let Some(inner) = object.get(*name) {
                    self.add_at(inner, rest);
                }
            }
            (Value::Array(list), [name]) => {
                for object in list {
                    self.add_field_of_list_item(&object[*name]);
                }
            }
            (Value::Array(list), _) => {
                for object in list.iter().filter(|item| item.is_object()) {
                    self.add_at(object, path);
                }
            }
            _ => {}
        }
    }

    /// Adds a field such as `scopes` in Keycloak's permission list. This is the only place where RabbitMQ splits list items on
    /// spaces and ignores maps.
    fn add_field_of_list_item(&mut self, value: &Value) {
        match value {
            Value::Array(list) => {
                for item in list {
                    self.add(item);
                }
            }
            Value::String(_) => self.add(value),
            _ => {}
        }
    }

    /// Adds scopes from a string, a list, or this broker's entry in a map keyed by audience.
    fn add(&mut self, value: &Value) {
        let audience = self.audience;
        match value.get(audience) {
            Some(own) => {
                let scopes = items(own).into_iter();
                self.scopes
                    .extend(scopes.map(|scope| format!("{audience}.{scope}")));
            }
            None => self
                .scopes
                .extend(items(value).into_iter().map(str::to_owned)),
        }
    }
}

/// Splits a string on spaces, or flattens a list of strings. List items are not split, because role and group names can contain
/// spaces.
fn items(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => text.split(' ').filter(|word| !word.is_empty()).collect(),
        Value::Array(list) => list
            .iter()
            .flat_map(|item| match item {
                Value::String(text) => vec![text.as_str()],
                other => items(other),
            })
            .collect(),
        _ => Vec::new(),
    }
}
