//! Permissions in the broker that follow from QueueAccesses.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::{ForeignExchange, Permission, QueueAccessSpec, Rights};

/// Limit of the broker for a pattern, in bytes. It would keep the earlier permissions of the user.
const PATTERN_LENGTH_MAX: usize = 1_024;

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
    /// Adds the names of a QueueAccess. Exchanges of other namespaces must be in `opened`.
    pub(super) fn add(
        &mut self,
        access: &QueueAccessSpec,
        is_queue: impl Fn(&str) -> bool,
        opened: &BTreeSet<ForeignExchange>,
    ) {
        self.read
            .extend(access.consume.iter().map(|it| escaped(it)));
        self.write
            .extend(access.publish.iter().map(|it| escaped(it)));
        if access.publish.iter().any(|name| is_queue(name)) {
            self.write.insert(escaped(DEFAULT_EXCHANGE));
        }
        for foreign in access.publish_to.iter().filter(|it| opened.contains(it)) {
            let exchanges = self.foreign.entry(foreign.namespace.clone()).or_default();
            exchanges.insert(escaped(&foreign.exchange));
        }
    }

    /// Checks that the broker accepts all patterns.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) fn check_length(&self) -> Result<(), String> {
        let all = [&self.read, &self.write]
            .into_iter()
            .chain(self.foreign.values());
        match all.map(|names| pattern(names).len()).max() {
            Some(length) if length > PATTERN_LENGTH_MAX => Err(format!(
                "the names that the ServiceAccount consumes or publishes to need {length} characters, and the limit is \
                 {PATTERN_LENGTH_MAX}: use several ServiceAccounts"
            )),
            _ => Ok(()),
        }
    }

    /// Permissions of a user of the namespace `home`.
    pub(super) fn rights(mut self, home: &str) -> Rights {
        self.write
            .extend(self.foreign.remove(home).unwrap_or_default());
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
