//! Translates the entries of a definitions document into topology requests.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};
use warren_contract::names::{
    BACKUP_DIVERGED, BACKUP_LOSS, DEMOTED, RECENT_DROPS, RESTORED, SHOVELS_STOPPED,
};
use warren_json::arguments::table;
use warren_json::fields;
use warren_model::{ConnectionId, Secret};
use warren_topology::{
    Action, Administration, ApplyTo, Bind, ExchangeDeclaration, Identity, PasswordHash,
    PolicyDeclaration, QueueDeclaration, Request, SecretJson, UserLimits, VhostLimits,
    is_ignored_policy_key, policy_key_applies,
};
use warren_transfer::shovel;

use crate::document::Document;
use crate::entries::{
    BindingEntry, ExchangeEntry, GlobalParameterEntry, ParameterEntry, Permissions,
    PermissionsEntry, PolicyEntry, PolicyRule, QueueEntry, TopicPermissionsEntry, UserEntry,
    VhostEntry, VhostMetadata,
};
use crate::old_arguments;
use crate::passwords::usable_hash;
use crate::{DIGEST_PARAMETER, Definition, Definitions, DefinitionsError, Missing, Skipped};

/// Names with this prefix are reserved for the broker. RabbitMQ skips such entries too.
pub(crate) const RESERVED_PREFIX: &str = "amq.";

/// Prefix of server-named queues.
pub const GENERATED_PREFIX: &str = "amq.gen-";

/// A pattern that never matches.
const NO_ROUTING_KEY: &str = "$.";

/// Global parameters that describe the exporting cluster and must not be imported.
const CLUSTER_PARAMETERS: [&str; 10] = [
    "cluster_name",
    "cluster_tags",
    "internal_cluster_id",
    DIGEST_PARAMETER,
    RECENT_DROPS,
    BACKUP_DIVERGED,
    BACKUP_LOSS,
    DEMOTED,
    RESTORED,
    SHOVELS_STOPPED,
];

/// Parses a definitions document. If `target` is given, all exchanges, queues, bindings, policies and parameters go
/// into that virtual host and everything else is ignored.
///
/// # Errors
/// Fails if the document is not a JSON object.
pub fn read(bytes: &[u8], target: Option<&str>) -> Result<Definitions, DefinitionsError> {
    Ok(of_document(Document::parse(bytes, target)?))
}

/// Like [`read`], but includes server-named queues, so that a migration can move their messages.
pub fn read_with_generated_names(bytes: &[u8]) -> Result<Definitions, DefinitionsError> {
    let mut document = Document::parse(bytes, None)?;
    document.has_generated_names = true;
    Ok(of_document(document))
}

/// Returns the requests for a document.
fn of_document(mut document: Document) -> Definitions {
    let mut builder = RequestBuilder {
        definitions: Definitions::default(),
        entry: Arc::from(""),
        is_restriction: false,
        is_copy: document.is_copy,
        has_generated_names: document.has_generated_names,
    };
    // A target keeps its own description, tags and default queue type, as in RabbitMQ.
    if !document.has_target {
        builder.document_vhost(&mut document);
        builder.each(
            &mut document,
            "vhosts",
            "vhost {name}",
            RequestBuilder::vhost,
        );
        builder.each(&mut document, "users", "user {name}", RequestBuilder::user);
        builder.each(
            &mut document,
            "permissions",
            "permissions of user {user} in vhost {vhost}",
            RequestBuilder::permissions,
        );
        builder.each(
            &mut document,
            "topic_permissions",
            "topic permissions of user {user} for exchange {exchange} in vhost {vhost}",
            RequestBuilder::topic_permissions,
        );
        builder.each(
            &mut document,
            "global_parameters",
            "global parameter {name}",
            RequestBuilder::global_parameter,
        );
    }
    builder.each(
        &mut document,
        "parameters",
        "parameter {name} of {component} in vhost {vhost}",
        RequestBuilder::parameter,
    );
    builder.each(
        &mut document,
        "policies",
        "policy {name} in vhost {vhost}",
        RequestBuilder::policy,
    );
    builder.each(
        &mut document,
        "exchanges",
        "exchange {name} in vhost {vhost}",
        RequestBuilder::exchange,
    );
    builder.each(
        &mut document,
        "queues",
        "queue {name} in vhost {vhost}",
        RequestBuilder::queue,
    );
    builder.each(
        &mut document,
        "bindings",
        "binding from {source} to {destination} in vhost {vhost}",
        RequestBuilder::binding,
    );
    builder.definitions
}

/// Why an entry is skipped.
struct Refusal {
    reason: String,
    is_error: bool,
    is_reserved: bool,
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Self {
            reason,
            is_error: true,
            is_reserved: false,
        }
    }
}

impl Refusal {
    /// A skip that is not an error: RabbitMQ skips the entry too, or it needs a feature Warren lacks.
    fn unavailable(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_error: false,
            is_reserved: false,
        }
    }
}

struct RequestBuilder {
    definitions: Definitions,
    /// Label of the entry being read.
    entry: Arc<str>,
    /// Whether that entry is a user, permission or policy.
    is_restriction: bool,
    /// See [`Document::is_copy`].
    is_copy: bool,
    /// See [`Document::has_generated_names`].
    has_generated_names: bool,
}

impl RequestBuilder {
    /// Calls `read` on each entry of `list`. `title` is the template for an entry's label, with field names in braces.
    fn each<E: DeserializeOwned>(
        &mut self,
        document: &mut Document,
        list: &str,
        title: &str,
        read: fn(&mut Self, E) -> Result<(), Refusal>,
    ) {
        let has_restrictions = matches!(
            list,
            "users" | "permissions" | "topic_permissions" | "policies"
        );
        self.is_restriction = has_restrictions;
        let entries = match document.take(list) {
            Json::Array(entries) => entries,
            Json::Null => return,
            Json::Object(fields) if fields.is_empty() => return,
            _ => {
                self.entry = list.into();
                return self.skip(Refusal::from(String::from("this is not a list")), None);
            }
        };
        for (index, entry) in entries.into_iter().enumerate() {
            self.is_restriction = has_restrictions
                || matches!(
                    entry["component"].as_str(),
                    Some("policy" | "operator_policy")
                );
            let Json::Object(mut fields) = entry else {
                self.entry = format!("{list}[{index}]").into();
                self.skip(Refusal::from(String::from("this is not an object")), None);
                continue;
            };
            if document.has_target || fields.get("vhost").is_none_or(Json::is_null) {
                fields.insert("vhost".to_owned(), document.vhost.as_str().into());
            }
            self.entry = format!("{} ({list}[{index}])", titled(title, &fields)).into();
            let missing = match (list, fields["vhost"].as_str()) {
                ("exchanges" | "queues" | "bindings", Some(vhost)) => {
                    Some(Missing::Route(Arc::from(vhost)))
                }
                _ => None,
            };
            let result = fields::read(fields)
                .map_err(Refusal::from)
                .and_then(|entry| read(self, entry));
            if let Err(refusal) = result {
                self.skip(refusal, missing);
            }
        }
    }

    fn skip(&mut self, refusal: Refusal, missing: Option<Missing>) {
        self.definitions.skipped.push(Skipped {
            entry: Arc::clone(&self.entry),
            reason: refusal.reason,
            is_whole: true,
            is_error: refusal.is_error,
            is_reserved: refusal.is_reserved,
            is_restriction: self.is_restriction,
            missing,
        });
    }

    /// Reports a part of the current entry that is ignored.
    fn ignore(&mut self, part: &str, reason: &str) {
        self.definitions.skipped.push(self.without(part, reason));
    }

    fn without(&self, part: &str, reason: &str) -> Skipped {
        Skipped {
            entry: Arc::clone(&self.entry),
            reason: format!("applied without {part}: {reason}"),
            is_whole: false,
            missing: None,
            is_restriction: false,
            is_error: false,
            is_reserved: false,
        }
    }

    fn push(&mut self, vhost: &str, action: Action) {
        self.definitions.list.push(Definition {
            request: Request {
                connection: ConnectionId::NODE,
                identity: Identity::Node(Arc::from("definitions")),
                vhost: Arc::from(vhost),
                action,
            },
            password: None,
            owner: None,
            named_limits: None,
            entry: Arc::clone(&self.entry),
        });
    }

    fn administer(&mut self, vhost: &str, asked: Administration) {
        self.push(vhost, Action::Administer(asked));
    }

    /// Creates the virtual host described by a single-vhost export.
    fn document_vhost(&mut self, document: &mut Document) {
        let metadata = document.take("metadata");
        let limits = document.take("limits");
        if metadata.is_null() {
            return;
        }
        let name = document.vhost.clone();
        self.entry = format!("vhost '{name}' (metadata and limits)").into();
        let fields = [
            ("name", name.into()),
            ("metadata", metadata),
            ("limits", limits),
        ]
        .map(|(name, value)| (name.to_owned(), value));
        let entry = fields::read(Map::from_iter(fields)).map_err(Refusal::from);
        if let Err(refusal) = entry.and_then(|entry| self.vhost(entry)) {
            self.skip(refusal, None);
        }
    }

    fn vhost(&mut self, entry: VhostEntry) -> Result<(), Refusal> {
        let VhostMetadata {
            description,
            tags,
            default_queue_type,
            protected_from_deletion,
        } = entry.metadata;
        if entry.tracing {
            self.ignore("tracing", "Warren has no message tracing");
        }
        let default_queue_type = default_queue_type.or(entry.default_queue_type);
        let put = Administration::PutVhost {
            description: entry.description.unwrap_or(description),
            tags: if tags.is_empty() { entry.tags } else { tags },
            default_queue_type: default_queue_type.filter(|name| name != UNDEFINED),
        };
        self.administer(&entry.name, put);
        if let Some(protected) = protected_from_deletion {
            self.administer(&entry.name, Administration::ProtectVhost { protected });
        }
        if !is_empty(&entry.limits) {
            self.vhost_limits(&entry.name, &entry.limits);
            self.keep_other_limits(&entry.limits);
        }
        Ok(())
    }

    fn vhost_limits(&mut self, vhost: &str, limits: &Json) {
        let limits = VhostLimits::from_values(self.limits(limits, VhostLimits::NAMES));
        self.administer(vhost, Administration::SetVhostLimits(limits));
    }

    /// Makes the last request change only the limits that the entry mentions.
    fn keep_other_limits(&mut self, limits: &Json) {
        let names = limit_fields(limits)
            .filter(|(_, value)| fields::integer_of(value).is_some())
            .map(|(name, _)| name.clone());
        if let Some(definition) = self.definitions.list.last_mut() {
            definition.named_limits = Some(names.collect());
        }
    }

    /// Extracts the `known` limits, reporting and ignoring any others.
    fn limits<const N: usize>(&mut self, limits: &Json, known: [&str; N]) -> [Option<u64>; N] {
        let mut values = [None; N];
        for (name, value) in limit_fields(limits) {
            let index = known.iter().position(|known| known == name);
            match (index, fields::integer_of(value)) {
                (Some(index), Some(value)) => values[index] = limit(value),
                (Some(_), None) => self.ignore(&format!("limit '{name}'"), "expected an integer"),
                (None, _) => {
                    let reason = known_limits(&known);
                    self.ignore(&format!("limit '{name}'"), &reason);
                }
            }
        }
        values
    }

    fn user(&mut self, entry: UserEntry) -> Result<(), Refusal> {
        let UserEntry { name, mut tags, .. } = entry;
        let hash = entry.password_hash.filter(|hash| !hash.is_empty());
        if entry.password.is_some() && hash.is_some() {
            let reason = "it has both password and password_hash; remove one of them";
            return Err(String::from(reason).into());
        }
        let hash = hash.and_then(|hash| self.hash(&hash, entry.hashing_algorithm.as_deref()));
        if entry.administrator && tags.is_empty() {
            tags.push(String::from("administrator"));
        }
        let put = Administration::PutUser {
            name: name.clone(),
            password: hash,
            previous_until_ms: None,
            tags,
        };
        self.administer("/", put);
        if let Some(definition) = self.definitions.list.last_mut() {
            definition.password = entry
                .password
                .map(|password| Secret::from(password.into_bytes()));
        }
        if !is_empty(&entry.limits) {
            let [max_connections, max_channels] = self
                .limits(&entry.limits, ["max-connections", "max-channels"])
                .map(count_limit);
            let limits = UserLimits {
                max_connections,
                max_channels,
            };
            let user = name.clone();
            self.administer("/", Administration::SetUserLimits { user, limits });
            self.keep_other_limits(&entry.limits);
        }
        for (vhost, permissions) in entry.permissions {
            self.permissions(PermissionsEntry {
                user: name.clone(),
                vhost,
                permissions,
            })?;
        }
        Ok(())
    }

    /// Decodes a user's password hash. As in RabbitMQ, an invalid hash locks the user out instead of leaving the old
    /// password valid.
    fn hash(&mut self, hash: &str, algorithm: Option<&str>) -> Option<PasswordHash> {
        match usable_hash(hash, algorithm) {
            Ok(hash) => Some(hash),
            Err(reason) => {
                self.definitions.skipped.push(Skipped {
                    is_error: true,
                    ..self.without("a password", &reason)
                });
                None
            }
        }
    }

    fn permissions(&mut self, entry: PermissionsEntry) -> Result<(), Refusal> {
        let Permissions {
            configure,
            write,
            read,
        } = entry.permissions;
        let set = Administration::SetPermissions {
            user: entry.user,
            configure,
            write,
            read,
        };
        self.administer(&entry.vhost, set);
        Ok(())
    }

    fn topic_permissions(&mut self, entry: TopicPermissionsEntry) -> Result<(), Refusal> {
        let set = Administration::SetTopicPermissions {
            user: entry.user,
            exchange: entry.exchange,
            write: self.topic_pattern("write", entry.write),
            read: self.topic_pattern("read", entry.read),
        };
        self.administer(&entry.vhost, set);
        Ok(())
    }

    fn topic_pattern(&mut self, name: &str, pattern: Json) -> String {
        if let Json::String(pattern) = pattern {
            return pattern;
        }
        self.ignore(
            name,
            "the pattern is missing or not a string, so every routing key is denied",
        );
        NO_ROUTING_KEY.to_owned()
    }

    fn parameter(&mut self, entry: ParameterEntry) -> Result<(), Refusal> {
        let ParameterEntry {
            vhost,
            component,
            user,
            name,
            value,
        } = entry;
        match (component.as_str(), value) {
            ("vhost-limits", value) => {
                self.vhost_limits(&vhost, &value);
                Ok(())
            }
            ("operator_policy" | "policy", Json::Object(rule)) => {
                let rule = fields::read(rule)?;
                self.put_policy(PolicyEntry { vhost, name, rule }, component != "policy")
            }
            ("shovel", _) if self.is_copy => Err(Refusal::unavailable(
                "a copy of this shovel would compete for the original's messages; create it separately with its own URIs",
            )),
            ("shovel", Json::Object(value)) => {
                let text = Json::Object(value.clone()).to_string();
                shovel::Definition::read(value)?;
                let definition = SecretJson(text.into());
                self.administer(&vhost, Administration::PutShovel { name, definition });
                if let Some(definition) = self.definitions.list.last_mut() {
                    definition.owner = user.map(Arc::from);
                }
                Ok(())
            }
            ("operator_policy" | "policy" | "shovel", _) => {
                Err(String::from("value is not an object").into())
            }
            _ => Err(Refusal::unavailable(format!(
                "'{component}' belongs to a plugin of RabbitMQ that Warren does not have"
            ))),
        }
    }

    fn global_parameter(&mut self, entry: GlobalParameterEntry) -> Result<(), Refusal> {
        let GlobalParameterEntry { name, value } = entry;
        if !CLUSTER_PARAMETERS.contains(&name.as_str()) {
            let value = value.to_string();
            self.administer("/", Administration::PutGlobalParameter { name, value });
        }
        Ok(())
    }

    fn policy(&mut self, entry: PolicyEntry) -> Result<(), Refusal> {
        self.put_policy(entry, false)
    }

    fn put_policy(&mut self, entry: PolicyEntry, operator: bool) -> Result<(), Refusal> {
        let PolicyEntry { vhost, name, rule } = entry;
        let PolicyRule {
            pattern,
            definition,
            priority,
            apply_to,
        } = rule;
        let ignored: Vec<_> = definition
            .keys()
            .map(String::as_str)
            .filter(|key| is_ignored_policy_key(key))
            .collect();
        if !ignored.is_empty() {
            let mut reason = String::from("Warren does not support this RabbitMQ feature");
            if ignored.iter().any(|key| !policy_key_applies(key, "quorum")) {
                reason
                    .push_str(". A policy with such a key never matches quorum queues or streams");
            }
            self.ignore(&ignored.join(", "), &reason);
        }
        let declaration = PolicyDeclaration {
            definition: table(&definition)?,
            name,
            operator,
            pattern,
            apply_to: policy_target(apply_to.as_deref())?,
            priority,
        };
        self.administer(&vhost, Administration::PutPolicy(declaration));
        Ok(())
    }

    fn exchange(&mut self, entry: ExchangeEntry) -> Result<(), Refusal> {
        // Every virtual host already has the default and `amq.*` exchanges.
        if entry.name.is_empty() || entry.name.starts_with(RESERVED_PREFIX) {
            return Ok(());
        }
        let declaration = ExchangeDeclaration {
            name: entry.name,
            kind: entry.kind,
            passive: false,
            durable: entry.durable,
            auto_delete: entry.auto_delete,
            internal: entry.internal,
            arguments: table(&entry.arguments)?,
        };
        self.push(&entry.vhost, Action::DeclareExchange(declaration));
        Ok(())
    }

    fn queue(&mut self, mut entry: QueueEntry) -> Result<(), Refusal> {
        if entry.name.is_empty() {
            return Err(String::from("the queue has no name").into());
        }
        let mut generated_name = String::new();
        if self.has_generated_names && entry.name.starts_with(GENERATED_PREFIX) {
            generated_name.clone_from(&entry.name);
        } else if entry.name.starts_with(RESERVED_PREFIX) {
            let reason = format!("names with the prefix '{RESERVED_PREFIX}' are reserved");
            return Err(Refusal {
                is_reserved: true,
                ..Refusal::unavailable(reason)
            });
        }
        for (argument, reason) in old_arguments::update(&mut entry) {
            self.ignore(argument, reason);
        }
        let declaration = QueueDeclaration {
            arguments: table(&entry.arguments)?,
            name: entry.name,
            generated_name,
            passive: false,
            durable: entry.durable,
            exclusive: false,
            auto_delete: entry.auto_delete,
        };
        self.push(&entry.vhost, Action::DeclareQueue(declaration));
        Ok(())
    }

    fn binding(&mut self, entry: BindingEntry) -> Result<(), Refusal> {
        // Bindings to the default exchange are implicit.
        if entry.source.is_empty() && entry.destination == entry.routing_key {
            return Ok(());
        }
        let bind = Bind {
            arguments: table(&entry.arguments)?,
            source: entry.source,
            destination: entry.destination,
            routing_key: entry.routing_key,
        };
        let action = match entry.destination_type.as_str() {
            "queue" => Action::BindQueue(bind),
            "exchange" => Action::BindExchange(bind),
            other => {
                let reason = format!("destination_type '{other}' is neither queue nor exchange");
                return Err(reason.into());
            }
        };
        self.push(&entry.vhost, action);
        Ok(())
    }
}

/// How RabbitMQ spells an unset value.
const UNDEFINED: &str = "undefined";

/// Parses a policy's `apply-to`, which defaults to `all`.
///
/// # Errors
/// Fails if the name is unknown.
pub fn policy_target(name: Option<&str>) -> Result<ApplyTo, String> {
    let name = name.filter(|name| *name != UNDEFINED).unwrap_or("all");
    ApplyTo::from_name(name).ok_or_else(|| {
        let known = ApplyTo::ALL.map(ApplyTo::name).join(", ");
        format!("apply-to '{name}' is not one of {known}")
    })
}

/// Converts a limit from JSON, where a negative number means unlimited, as in RabbitMQ.
pub fn limit(value: i64) -> Option<u64> {
    u64::try_from(value).ok()
}

/// Narrows a connection or channel limit to `u32`, saturating.
pub fn count_limit(limit: Option<u64>) -> Option<u32> {
    limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX))
}

/// Lists the valid limit names for an error message.
pub fn known_limits(names: &[&str]) -> String {
    let (last, others) = names.split_last().unwrap_or((&"", &[]));
    format!("the known limits are {} and {last}", others.join(", "))
}

/// Returns the names and values of an entry's limits.
fn limit_fields(limits: &Json) -> impl Iterator<Item = (&String, &Json)> {
    // Exports use an empty list for "no limits", and some tools write a list of one-limit objects.
    let objects = match limits {
        Json::Array(list) => list.as_slice(),
        one => std::slice::from_ref(one),
    };
    objects.iter().filter_map(Json::as_object).flatten()
}

/// Returns whether an entry specifies no limits. As in RabbitMQ, existing limits are then left alone.
fn is_empty(limits: &Json) -> bool {
    match limits {
        Json::Null => true,
        Json::Array(list) => list.is_empty(),
        Json::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

/// Fills in a label template, replacing each `{field}` with the quoted value.
fn titled(title: &str, fields: &Map<String, Json>) -> String {
    let mut out = String::new();
    for (index, part) in title.split(['{', '}']).enumerate() {
        if index % 2 == 0 {
            out.push_str(part);
        } else {
            let value = fields.get(part).and_then(Json::as_str).unwrap_or_default();
            out.push_str(&format!("'{value}'"));
        }
    }
    out
}
