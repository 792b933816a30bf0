//! Translates QueueAccesses into broker permissions: [`Grants::add`] for each one, then [`Grants::rights`].

use std::collections::{BTreeMap, BTreeSet};

use crate::tenants::Offer;
use warren_contract::queue_policy::escaped;
use warren_crds::{ForeignExchange, Permission, QueueAccessSpec, Rights};

/// The broker's limit on a permission pattern, in bytes. A longer one would leave the user's old permissions in place.
pub(in crate::tenants) const PATTERN_LENGTH_MAX: usize = 1_024;

/// Pattern for server-named queues, which applications need for replies and subscriptions.
const SERVER_NAMED: &str = r"amq\.gen-.*";

/// Name of the default exchange in permissions.
const DEFAULT_EXCHANGE: &str = "amq.default";

/// Patterns for the names that one ServiceAccount can use.
#[derive(Clone, Debug)]
pub(super) struct Grants {
    configure: BTreeSet<String>,
    read: BTreeSet<String>,
    write: BTreeSet<String>,
    /// Exchanges of other namespaces, by namespace.
    foreign: BTreeMap<String, BTreeSet<String>>,
    /// True if the account may use the management API.
    management: bool,
}

impl Default for Grants {
    fn default() -> Self {
        Self {
            configure: [SERVER_NAMED.to_owned()].into(),
            management: false,
            read: [SERVER_NAMED.to_owned()].into(),
            write: [SERVER_NAMED.to_owned()].into(),
            foreign: BTreeMap::new(),
        }
    }
}

impl Grants {
    /// Adds the names of a QueueAccess in the namespace `home`, and returns whether all of them fit.
    /// Exchanges of other namespaces must be in `opened`.
    pub(super) fn add(
        &mut self,
        access: &QueueAccessSpec,
        home: &str,
        queues: &BTreeSet<String>,
        opened: &BTreeMap<ForeignExchange, Offer>,
    ) -> bool {
        self.management |= access.management;
        let mut fits = true;
        for name in &access.declare {
            let parts: Vec<String> = name.split('*').map(escaped).collect();
            for alternatives in [&mut self.configure, &mut self.read, &mut self.write] {
                fits &= insert_pattern(alternatives, parts.join(".*"));
            }
        }
        for name in &access.consume {
            fits &= insert(&mut self.read, name);
        }
        // Applications reach their own queues, and those for replies, through the default exchange.
        if !access.declare.is_empty() || access.publish.iter().any(|name| queues.contains(name)) {
            fits &= insert(&mut self.write, DEFAULT_EXCHANGE);
        }
        for name in &access.publish {
            fits &= insert(&mut self.write, name);
        }
        for foreign in access
            .publish_to
            .iter()
            .filter(|it| opened.contains_key(it))
        {
            let exchanges = match foreign.namespace == home {
                true => &mut self.write,
                false => self.foreign.entry(foreign.namespace.clone()).or_default(),
            };
            fits &= insert(exchanges, &foreign.exchange);
        }
        fits
    }

    /// Permissions of a user of the namespace `home`.
    pub(super) fn rights(self, home: &str) -> Rights {
        let mut permissions = vec![Permission {
            vhost: home.to_owned(),
            configure: pattern(&self.configure),
            write: pattern(&self.write),
            read: pattern(&self.read),
        }];
        for (vhost, exchanges) in self.foreign {
            permissions.push(Permission {
                vhost,
                configure: String::new(),
                write: pattern(&exchanges),
                read: String::new(),
            });
        }
        Rights {
            permissions,
            tags: self
                .management
                .then(|| "management".to_owned())
                .into_iter()
                .collect(),
            ..Rights::default()
        }
    }
}

/// Returns whether an entry of `declare` matches a name.
pub(super) fn permits(entry: &str, name: &str) -> bool {
    let Some((start, rest)) = entry.split_once('*') else {
        return entry == name;
    };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(mut name) = name
        .strip_prefix(start)
        .and_then(|name| name.strip_suffix(end))
    else {
        return false;
    };
    for part in middle.split('*') {
        let Some((_, after)) = name.split_once(part) else {
            return false;
        };
        name = after;
    }
    true
}

/// Message for a QueueAccess whose names do not all fit.
pub(super) fn too_long_message() -> String {
    format!(
        "the names that this ServiceAccount consumes from, publishes to or declares exceed the limit of {PATTERN_LENGTH_MAX} \
         characters, so access to the last ones was not granted: split them across several ServiceAccounts"
    )
}

/// Adds a name if the broker accepts the longer pattern. Returns whether the pattern has the name.
fn insert(alternatives: &mut BTreeSet<String>, name: &str) -> bool {
    insert_pattern(alternatives, escaped(name))
}

fn insert_pattern(alternatives: &mut BTreeSet<String>, name: String) -> bool {
    if pattern(alternatives).len() + "|".len() + name.len() > PATTERN_LENGTH_MAX {
        return alternatives.contains(&name);
    }
    alternatives.insert(name);
    true
}

fn pattern(alternatives: &BTreeSet<String>) -> String {
    let alternatives: Vec<&str> = alternatives.iter().map(String::as_str).collect();
    format!("^({})$", alternatives.join("|"))
}
