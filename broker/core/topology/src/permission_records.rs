//! Permissions of a user in a virtual host, and topic permissions.

use alloc::sync::Arc;

use super::pattern::Pattern;

/// The permissions of RabbitMQ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// Declare and delete objects.
    Configure,
    /// Write messages to an object.
    Write,
    /// Read messages from an object.
    Read,
}

impl Permission {
    /// Returns the name used in error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Configure => "configure",
            Self::Write => "write",
            Self::Read => "read",
        }
    }
}

/// Permissions of a user in a virtual host. Any such record, even with empty patterns, also allows
/// `connection.open`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PermissionsRecord {
    /// The user.
    pub user: Arc<str>,
    /// The virtual host.
    pub vhost: Arc<str>,
    /// Pattern for objects that the user may declare and delete.
    pub configure: Pattern,
    /// Pattern for objects that the user may write to.
    pub write: Pattern,
    /// Pattern for objects that the user may read from.
    pub read: Pattern,
}

impl PermissionsRecord {
    pub(super) fn pattern(&self, permission: Permission) -> &Pattern {
        match permission {
            Permission::Configure => &self.configure,
            Permission::Write => &self.write,
            Permission::Read => &self.read,
        }
    }
}

/// Topic permissions of a user for an exchange. Without such a record, all keys are allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicPermissionsRecord {
    /// The user.
    pub user: Arc<str>,
    /// The virtual host.
    pub vhost: Arc<str>,
    /// The exchange.
    pub exchange: Arc<str>,
    /// Pattern for the routing keys of publishes.
    pub write: Pattern,
    /// Pattern for binding keys.
    pub read: Pattern,
}

impl TopicPermissionsRecord {
    pub(super) fn allows(&self, permission: Permission, key: &str) -> bool {
        match permission {
            Permission::Configure => false,
            Permission::Write => self.write.matches(key),
            Permission::Read => self.read.matches(key),
        }
    }
}
