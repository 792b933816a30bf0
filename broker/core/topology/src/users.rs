//! Users with their permissions.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use rpds::RedBlackTreeMapSync;

use super::permission_records::{PermissionsRecord, TopicPermissionsRecord};

/// A user without its permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserRecord {
    /// The user name.
    pub name: Arc<str>,
    /// Password hash. `None` disables password logins.
    pub password: Option<PasswordHash>,
    /// Earlier password that remains valid until its expiry.
    pub previous: Option<PreviousPassword>,
    /// RabbitMQ's user tags. `administrator`, `policymaker` and `impersonator` affect permissions.
    pub tags: Vec<Arc<str>>,
    /// Limits of the user.
    pub limits: UserLimits,
}

impl UserRecord {
    /// Returns true if the user has this tag.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| **own == *tag)
    }

    /// Returns the earlier password if it is valid at `now_ms`, in milliseconds since the Unix
    /// epoch.
    pub fn previous_at(&self, now_ms: u64) -> Option<&PreviousPassword> {
        self.previous
            .as_ref()
            .filter(|previous| now_ms < previous.until_ms)
    }
}

/// An old password that stays valid for a while, so that clients can rotate to the new one without
/// failed logins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousPassword {
    /// Hash of the password.
    pub hash: PasswordHash,
    /// Expiry in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

/// Hash of a password. The debug output omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash {
    /// The hashing algorithm.
    pub algorithm: HashingAlgorithm,
    /// Salt, followed by the digest.
    pub bytes: Bytes,
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordHash")
            .field("algorithm", &self.algorithm)
            .finish_non_exhaustive()
    }
}

/// A password hashing algorithm. RabbitMQ's algorithms are fast enough to brute-force, so such
/// hashes are upgraded on first login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashingAlgorithm {
    /// `rabbit_password_hashing_sha256`, the default since RabbitMQ 3.6.
    Sha256,
    /// `rabbit_password_hashing_sha512`
    Sha512,
    /// Argon2id (RFC 9106) with 19 MiB of memory, two passes and one lane. Used for all new hashes.
    /// RabbitMQ doesn't support it.
    Argon2id,
    /// `rabbit_password_hashing_md5`, the default before RabbitMQ 3.6.
    Md5,
}

impl HashingAlgorithm {
    /// All algorithms, in the order of their codes in the log.
    pub const ALL: [Self; 4] = [Self::Sha256, Self::Sha512, Self::Argon2id, Self::Md5];

    /// Returns the length of the salt in bytes.
    pub const fn salt_bytes(self) -> usize {
        match self {
            Self::Sha256 | Self::Sha512 | Self::Md5 => 4,
            Self::Argon2id => 16,
        }
    }

    /// Returns the name used in definitions.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "rabbit_password_hashing_sha256",
            Self::Sha512 => "rabbit_password_hashing_sha512",
            Self::Argon2id => "warren_password_hashing_argon2id",
            Self::Md5 => "rabbit_password_hashing_md5",
        }
    }

    /// Parses the name used in definitions.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|algorithm| algorithm.name() == name)
    }

    /// Returns the length of the digest in bytes.
    pub const fn digest_bytes(self) -> usize {
        match self {
            Self::Sha256 | Self::Argon2id => 32,
            Self::Sha512 => 64,
            Self::Md5 => 16,
        }
    }
}

/// Limits of a user. `None` means the default limit of the broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UserLimits {
    /// Maximum number of connections. Further connections get 530.
    pub max_connections: Option<u32>,
    /// Maximum number of channels across all connections. Opening one more closes that connection
    /// with 530.
    pub max_channels: Option<u32>,
}

/// A user and its permissions.
#[derive(Debug, Clone)]
pub(super) struct User {
    pub(super) record: Arc<UserRecord>,
    /// Permissions by virtual host.
    pub(super) permissions: RedBlackTreeMapSync<Arc<str>, Arc<PermissionsRecord>>,
    /// Topic permissions by virtual host and exchange.
    pub(super) topics: RedBlackTreeMapSync<(Arc<str>, Arc<str>), Arc<TopicPermissionsRecord>>,
}

impl User {
    fn has_permissions_in(&self, vhost: &Arc<str>) -> bool {
        self.permissions.contains_key(vhost) || self.topics.keys().any(|(other, _)| other == vhost)
    }
}

/// All users, by name. Deletions of missing objects are ignored.
#[derive(Debug, Clone)]
pub(super) struct Users {
    by_name: RedBlackTreeMapSync<Arc<str>, User>,
    /// Set once a user has existed, and never reset.
    pub(super) has_had_any: bool,
    /// Number of permissions and topic permissions of all users.
    pub(super) permission_count: usize,
}

impl Users {
    pub(super) fn new() -> Self {
        Self {
            by_name: RedBlackTreeMapSync::new_sync(),
            has_had_any: false,
            permission_count: 0,
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&User> {
        self.by_name.get(name)
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.size()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &User> {
        self.by_name.values()
    }

    pub(super) fn put(&mut self, record: &Arc<UserRecord>) {
        self.has_had_any = true;
        match self.by_name.get_mut(&record.name) {
            Some(user) => user.record = Arc::clone(record),
            None => {
                let permissions = RedBlackTreeMapSync::new_sync();
                let topics = RedBlackTreeMapSync::new_sync();
                let user = User {
                    record: Arc::clone(record),
                    permissions,
                    topics,
                };
                self.by_name.insert_mut(Arc::clone(&record.name), user);
            }
        }
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.has_had_any = true;
        if let Some(user) = self.by_name.get(name) {
            self.permission_count -= user.permissions.size() + user.topics.size();
            self.by_name.remove_mut(name);
        }
    }

    pub(super) fn put_permissions(&mut self, record: &Arc<PermissionsRecord>) {
        if let Some(user) = self.by_name.get_mut(&record.user) {
            let added = !user.permissions.contains_key(&record.vhost);
            user.permissions
                .insert_mut(Arc::clone(&record.vhost), Arc::clone(record));
            self.permission_count += usize::from(added);
        }
    }

    pub(super) fn delete_permissions(&mut self, user: &str, vhost: &Arc<str>) {
        if let Some(user) = self.by_name.get_mut(user) {
            self.permission_count -= usize::from(user.permissions.remove_mut(vhost));
        }
    }

    pub(super) fn put_topic_permissions(&mut self, record: &Arc<TopicPermissionsRecord>) {
        if let Some(user) = self.by_name.get_mut(&record.user) {
            let key = (Arc::clone(&record.vhost), Arc::clone(&record.exchange));
            let added = !user.topics.contains_key(&key);
            user.topics.insert_mut(key, Arc::clone(record));
            self.permission_count += usize::from(added);
        }
    }

    pub(super) fn delete_topic_permissions(
        &mut self,
        user: &str,
        vhost: &Arc<str>,
        exchange: &Arc<str>,
    ) {
        if let Some(user) = self.by_name.get_mut(user) {
            let key = (Arc::clone(vhost), Arc::clone(exchange));
            self.permission_count -= usize::from(user.topics.remove_mut(&key));
        }
    }

    /// Deletes all permissions in a deleted virtual host.
    pub(super) fn delete_vhost_permissions(&mut self, vhost: &Arc<str>) {
        let names: Vec<_> = self
            .iter()
            .filter(|user| user.has_permissions_in(vhost))
            .map(|user| Arc::clone(&user.record.name))
            .collect();
        for name in names {
            self.delete_permissions(&name, vhost);
            let Some(user) = self.by_name.get(&name) else {
                continue;
            };
            let exchanges: Vec<_> = user
                .topics
                .keys()
                .filter(|(topic_vhost, _)| topic_vhost == vhost)
                .cloned()
                .collect();
            exchanges.iter().for_each(|(vhost, exchange)| {
                self.delete_topic_permissions(&name, vhost, exchange)
            });
        }
    }
}
