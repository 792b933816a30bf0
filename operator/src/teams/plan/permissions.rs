//! Permissions in the broker that follow from QueueAccesses.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::{ForeignExchange, Permission, QueueAccessSpec, Rights};

/// Limit of the broker for a pattern, in bytes. It would keep the earlier permissions of the user.
pub(in crate::teams) const PATTERN_LENGTH_MAX: usize = 1_024;

/// Pattern for server-named queues, which programs need for replies and subscriptions.
const SERVER_NAMED: &str = r"amq\.gen-.*";

/// Name of the default exchange in permissions.
const DEFAULT_EXCHANGE: &str = "amq.default";

/// Patterns for the names that one ServiceAccount can use.
#[derive(Clone, Debug)]
pub(super) struct Grants {
    read: BTreeSet<String>,
    write: BTreeSet<String>,
    /// Exchanges of other namespaces, by namespace.
    foreign: BTreeMap<String, BTreeSet<String>>,
}

impl Default for Grants {
    fn default() -> Self {
        Self {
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
        opened: &BTreeSet<ForeignExchange>,
    ) -> bool {
        let mut fits = true;
        for name in &access.consume {
            fits &= insert(&mut self.read, name);
        }
        if access.publish.iter().any(|name| queues.contains(name)) {
            fits &= insert(&mut self.write, DEFAULT_EXCHANGE);
        }
        for name in &access.publish {
            fits &= insert(&mut self.write, name);
        }
        for foreign in access.publish_to.iter().filter(|it| opened.contains(it)) {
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
            configure: format!("^{SERVER_NAMED}$"),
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
            ..Rights::default()
        }
    }
}

/// Message for a QueueAccess whose names do not all fit.
pub(super) fn too_long_message() -> String {
    format!(
        "the names that a ServiceAccount consumes, or publishes to, may have {PATTERN_LENGTH_MAX} characters, so the last ones are \
         not permitted: use several ServiceAccounts"
    )
}

/// Adds a name if the broker accepts the longer pattern. Returns whether the pattern has the name.
fn insert(alternatives: &mut BTreeSet<String>, name: &str) -> bool {
    let name = escaped(name);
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

/// A regular expression that matches `name` literally.
pub(super) fn escaped(name: &str) -> String {
    let mut pattern = String::with_capacity(name.len());
    for character in name.chars() {
        if r"\.+*?()|[]{}^$".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}
