//! Administrative changes and their format in the metadata log.
//!
//! The encoding follows the rules of [`super::Change`] and adds the kinds below. A text is UTF-8
//! with a four-byte length prefix. A list is a one-byte count followed by names. A limit is a
//! one-byte flag, followed by a u32 if the flag is 1. Administrative changes are always logged.
//!
//! | kind | change | fields |
//! |---|---|---|
//! | 8 | put virtual host | name · description text · tags list · u8 flags (1: with a default queue type, 2: protected from deletion, 4: with limits of bytes) · *with flag 1* the default queue type as a name · connection limit · queue limit · *with flag 4* the limits of stored and of published bytes, with a u64 each |
//! | 9 | delete virtual host | name |
//! | 10 | put user | name · tags list · connection limit · channel limit · password algorithm u8 (0 none, 1 SHA-256, 2 SHA-512, 3 Argon2id, 4 MD5) · *with a password* salt and digest, encoded like arguments · previous password in the same format · *with a previous password* its expiry u64 in ms since the Unix epoch |
//! | 11 | delete user | name |
//! | 12 | put permissions | user name · vhost name · configure text · write text · read text |
//! | 13 | delete permissions | user name · vhost name |
//! | 14 | put topic permissions | user name · vhost name · exchange name · write text · read text |
//! | 15 | delete topic permissions | user name · vhost name · exchange name |
//! | 16 | put policy | vhost name · name · operator u8 · pattern text · object types u8 · priority i64 · definition, encoded like arguments |
//! | 17 | delete policy | vhost name · name · operator u8 |
//! | 19 | put global parameter | name · value text |
//! | 20 | delete global parameter | name |
//! | 22 | put shovel | vhost name · name · user name, empty for an administrator · definition text |
//! | 23 | delete shovel | vhost name · name |
//! | 24 | delete migration | none |
//! | 26 | put migration | state text · stage u8 · u32 count of vhost names · the names |

use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::encoding::bit_if;

use super::change::{ChangeError, Reader, kind, put_arguments, put_name};
use super::migration::{MigrationRecord, MigrationStage};
use super::pattern::{Pattern, PatternError};
use super::permission_records::{PermissionsRecord, TopicPermissionsRecord};
use super::policy::{ApplyTo, Policy};
use super::records::{VhostLimits, VhostRecord};
use super::shovel::{SecretJson, Shovel};
use super::users::{HashingAlgorithm, PasswordHash, PreviousPassword, UserLimits, UserRecord};

/// An administrative change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdministrationChange {
    /// Creates or changes a virtual host.
    PutVhost(Arc<VhostRecord>),
    /// Deletes a virtual host with its content and permissions.
    DeleteVhost {
        /// Name of the virtual host.
        name: Arc<str>,
    },
    /// Creates or changes a user.
    PutUser(Arc<UserRecord>),
    /// Deletes a user and its permissions.
    DeleteUser {
        /// Name of the user.
        name: Arc<str>,
    },
    /// Sets the permissions of a user in a virtual host. Has no effect if the user does not exist.
    PutPermissions(Arc<PermissionsRecord>),
    /// Deletes the permissions of a user in a virtual host.
    DeletePermissions {
        /// Name of the user.
        user: Arc<str>,
        /// Name of the virtual host.
        vhost: Arc<str>,
    },
    /// Sets the topic permissions of a user. Has no effect if the user does not exist.
    PutTopicPermissions(Arc<TopicPermissionsRecord>),
    /// Deletes the topic permissions of a user for an exchange.
    DeleteTopicPermissions {
        /// Name of the user.
        user: Arc<str>,
        /// Name of the virtual host.
        vhost: Arc<str>,
        /// Name of the exchange.
        exchange: Arc<str>,
    },
    /// Creates or changes a policy. Has no effect if the virtual host does not exist.
    PutPolicy(Arc<Policy>),
    /// Deletes a policy.
    DeletePolicy {
        /// Name of the virtual host.
        vhost: Arc<str>,
        /// Name of the policy.
        name: Arc<str>,
        /// True for an operator policy.
        operator: bool,
    },
    /// Creates or changes a shovel. Has no effect if the virtual host does not exist.
    PutShovel(Arc<Shovel>),
    /// Deletes a shovel.
    DeleteShovel {
        /// Name of the virtual host.
        vhost: Arc<str>,
        /// Name of the shovel.
        name: Arc<str>,
    },
    /// Stores or clears the state of a migration from another broker.
    SetMigration(Option<Arc<MigrationRecord>>),
    /// Creates or changes a global parameter.
    PutGlobalParameter {
        /// Name of the parameter.
        name: Arc<str>,
        /// JSON value.
        value: Arc<str>,
    },
    /// Deletes a global parameter.
    DeleteGlobalParameter {
        /// Name of the parameter.
        name: Arc<str>,
    },
}

impl AdministrationChange {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::PutVhost(record) => encode_vhost(record, out),
            Self::DeleteVhost { name } => put_names(kind::DELETE_VHOST, [name], out),
            Self::PutUser(record) => encode_user(record, out),
            Self::DeleteUser { name } => put_names(kind::DELETE_USER, [name], out),
            Self::PutPermissions(record) => {
                put_names(kind::PUT_PERMISSIONS, [&record.user, &record.vhost], out);
                [&record.configure, &record.write, &record.read]
                    .iter()
                    .for_each(|text| put_text(text.as_str(), out));
            }
            Self::DeletePermissions { user, vhost } => {
                put_names(kind::DELETE_PERMISSIONS, [user, vhost], out)
            }
            Self::PutTopicPermissions(record) => {
                put_names(
                    kind::PUT_TOPIC_PERMISSIONS,
                    [&record.user, &record.vhost, &record.exchange],
                    out,
                );
                [&record.write, &record.read]
                    .iter()
                    .for_each(|text| put_text(text.as_str(), out));
            }
            Self::DeleteTopicPermissions {
                user,
                vhost,
                exchange,
            } => put_names(kind::DELETE_TOPIC_PERMISSIONS, [user, vhost, exchange], out),
            Self::PutPolicy(policy) => encode_policy(policy, out),
            Self::DeletePolicy {
                vhost,
                name,
                operator,
            } => {
                put_names(kind::DELETE_POLICY, [vhost, name], out);
                out.push(u8::from(*operator));
            }
            Self::PutShovel(shovel) => {
                put_names(kind::PUT_SHOVEL, [&shovel.vhost, &shovel.name], out);
                put_name(out, shovel.user.as_deref().unwrap_or_default());
                put_text(&shovel.definition.0, out);
            }
            Self::DeleteShovel { vhost, name } => {
                put_names(kind::DELETE_SHOVEL, [vhost, name], out)
            }
            Self::SetMigration(Some(record)) => encode_migration(record, out),
            Self::SetMigration(None) => out.push(kind::DELETE_MIGRATION),
            Self::PutGlobalParameter { name, value } => {
                put_names(kind::PUT_GLOBAL_PARAMETER, [name], out);
                put_text(value, out);
            }
            Self::DeleteGlobalParameter { name } => {
                put_names(kind::DELETE_GLOBAL_PARAMETER, [name], out)
            }
        }
    }

    /// Decodes the fields of a change. Fails if `kind` isn't an administrative change.
    pub(super) fn decode(kind: u8, reader: &mut Reader<'_>) -> Result<Self, ChangeError> {
        Ok(match kind {
            kind::PUT_VHOST => Self::PutVhost(Arc::new(decode_vhost(reader)?)),
            kind::DELETE_VHOST => Self::DeleteVhost {
                name: reader.name()?,
            },
            kind::PUT_USER => Self::PutUser(Arc::new(decode_user(reader)?)),
            kind::DELETE_USER => Self::DeleteUser {
                name: reader.name()?,
            },
            kind::PUT_PERMISSIONS => Self::PutPermissions(Arc::new(PermissionsRecord {
                user: reader.name()?,
                vhost: reader.name()?,
                configure: reader.permission()?,
                write: reader.permission()?,
                read: reader.permission()?,
            })),
            kind::DELETE_PERMISSIONS => Self::DeletePermissions {
                user: reader.name()?,
                vhost: reader.name()?,
            },
            kind::PUT_TOPIC_PERMISSIONS => {
                Self::PutTopicPermissions(Arc::new(decode_topic_permissions(reader)?))
            }
            kind::DELETE_TOPIC_PERMISSIONS => Self::DeleteTopicPermissions {
                user: reader.name()?,
                vhost: reader.name()?,
                exchange: reader.name()?,
            },
            kind::PUT_POLICY => Self::PutPolicy(Arc::new(decode_policy(reader)?)),
            kind::DELETE_POLICY => Self::DeletePolicy {
                vhost: reader.name()?,
                name: reader.name()?,
                operator: reader.flag()?,
            },
            kind::PUT_GLOBAL_PARAMETER => Self::PutGlobalParameter {
                name: reader.name()?,
                value: Arc::from(reader.text()?),
            },
            kind::DELETE_GLOBAL_PARAMETER => Self::DeleteGlobalParameter {
                name: reader.name()?,
            },
            kind::PUT_SHOVEL => Self::PutShovel(Arc::new(Shovel {
                vhost: reader.name()?,
                name: reader.name()?,
                user: Some(reader.name()?).filter(|user| !user.is_empty()),
                definition: SecretJson(Arc::from(reader.text()?)),
            })),
            kind::DELETE_SHOVEL => Self::DeleteShovel {
                vhost: reader.name()?,
                name: reader.name()?,
            },
            kind::PUT_MIGRATION => Self::SetMigration(Some(Arc::new(decode_migration(reader)?))),
            kind::DELETE_MIGRATION => Self::SetMigration(None),
            unknown => return Err(ChangeError::UnknownKind(unknown)),
        })
    }
}

/// Virtual host flag: a default queue type follows.
const WITH_QUEUE_TYPE: u8 = 1;
/// Virtual host flag: deletion protection is enabled.
const PROTECTED: u8 = 2;
/// Virtual host flag: limits on stored and published bytes follow.
const WITH_BYTE_LIMITS: u8 = 4;

fn encode_vhost(record: &VhostRecord, out: &mut Vec<u8>) {
    put_names(kind::PUT_VHOST, [&record.name], out);
    put_text(&record.description, out);
    put_list(&record.tags, out);
    let limits = &record.limits;
    out.push(
        bit_if(WITH_QUEUE_TYPE, record.default_queue_type.is_some())
            | bit_if(PROTECTED, record.protected)
            | bit_if(WITH_BYTE_LIMITS, limits.limits_bytes()),
    );
    record
        .default_queue_type
        .iter()
        .for_each(|kind| put_name(out, kind));
    put_limit(limits.max_connections, out);
    put_limit(limits.max_queues, out);
    if limits.limits_bytes() {
        put_byte_limit(limits.max_stored_bytes, out);
        put_byte_limit(limits.max_published_bytes_per_second, out);
    }
}

fn decode_vhost(reader: &mut Reader<'_>) -> Result<VhostRecord, ChangeError> {
    let name = reader.name()?;
    let description = Arc::from(reader.text()?);
    let tags = reader.list()?;
    let flags = reader.u8()?;
    if flags & !(WITH_QUEUE_TYPE | PROTECTED | WITH_BYTE_LIMITS) != 0 {
        return Err(ChangeError::UnknownCode(flags));
    }
    Ok(VhostRecord {
        name,
        description,
        tags,
        default_queue_type: if flags & WITH_QUEUE_TYPE != 0 {
            Some(reader.name()?)
        } else {
            None
        },
        protected: flags & PROTECTED != 0,
        limits: decode_vhost_limits(flags, reader)?,
    })
}

fn decode_vhost_limits(flags: u8, reader: &mut Reader<'_>) -> Result<VhostLimits, ChangeError> {
    let mut limits = VhostLimits {
        max_connections: reader.limit()?,
        max_queues: reader.limit()?,
        ..VhostLimits::default()
    };
    if flags & WITH_BYTE_LIMITS != 0 {
        limits.max_stored_bytes = reader.byte_limit()?;
        limits.max_published_bytes_per_second = reader.byte_limit()?;
    }
    Ok(limits)
}

fn encode_user(record: &UserRecord, out: &mut Vec<u8>) {
    put_names(kind::PUT_USER, [&record.name], out);
    put_list(&record.tags, out);
    put_limit(record.limits.max_connections, out);
    put_limit(record.limits.max_channels, out);
    put_password(record.password.as_ref(), out);
    put_password(record.previous.as_ref().map(|previous| &previous.hash), out);
    if let Some(previous) = &record.previous {
        out.extend_from_slice(&previous.until_ms.to_le_bytes());
    }
}

fn put_password(password: Option<&PasswordHash>, out: &mut Vec<u8>) {
    let Some(password) = password else {
        return out.push(0);
    };
    out.push(match password.algorithm {
        HashingAlgorithm::Sha256 => 1,
        HashingAlgorithm::Sha512 => 2,
        HashingAlgorithm::Argon2id => 3,
        HashingAlgorithm::Md5 => 4,
    });
    put_arguments(out, &password.bytes);
}

fn decode_user(reader: &mut Reader<'_>) -> Result<UserRecord, ChangeError> {
    Ok(UserRecord {
        name: reader.name()?,
        tags: reader.list()?,
        limits: UserLimits {
            max_connections: reader.limit()?,
            max_channels: reader.limit()?,
        },
        password: password(reader)?,
        previous: match password(reader)? {
            Some(hash) => Some(PreviousPassword {
                hash,
                until_ms: u64::from_le_bytes(reader.array()?),
            }),
            None => None,
        },
    })
}

fn password(reader: &mut Reader<'_>) -> Result<Option<PasswordHash>, ChangeError> {
    let code = reader.u8()?;
    let Some(number) = code.checked_sub(1) else {
        return Ok(None);
    };
    let algorithm = HashingAlgorithm::ALL
        .get(usize::from(number))
        .copied()
        .ok_or(ChangeError::UnknownCode(code))?;
    Ok(Some(PasswordHash {
        algorithm,
        bytes: reader.arguments()?,
    }))
}

fn decode_topic_permissions(
    reader: &mut Reader<'_>,
) -> Result<TopicPermissionsRecord, ChangeError> {
    let user = reader.name()?;
    let vhost = reader.name()?;
    let exchange = reader.name()?;
    let write = reader.pattern(|text| Pattern::of_topic(text, &user, &vhost))?;
    let read = reader.pattern(|text| Pattern::of_topic(text, &user, &vhost))?;
    Ok(TopicPermissionsRecord {
        user,
        vhost,
        exchange,
        write,
        read,
    })
}

fn encode_policy(policy: &Policy, out: &mut Vec<u8>) {
    put_names(kind::PUT_POLICY, [&policy.vhost, &policy.name], out);
    out.push(u8::from(policy.operator));
    put_text(policy.pattern.as_str(), out);
    out.push(match policy.apply_to {
        ApplyTo::All => 0,
        ApplyTo::Queues => 1,
        ApplyTo::ClassicQueues => 2,
        ApplyTo::QuorumQueues => 3,
        ApplyTo::Streams => 4,
        ApplyTo::Exchanges => 5,
    });
    out.extend_from_slice(&policy.priority.to_le_bytes());
    put_arguments(out, &policy.definition);
}

fn decode_policy(reader: &mut Reader<'_>) -> Result<Policy, ChangeError> {
    Ok(Policy {
        vhost: reader.name()?,
        name: reader.name()?,
        operator: reader.flag()?,
        pattern: reader.pattern(Pattern::of_policy)?,
        apply_to: {
            let code = reader.u8()?;
            ApplyTo::ALL
                .get(usize::from(code))
                .copied()
                .ok_or(ChangeError::UnknownCode(code))?
        },
        priority: i64::from_le_bytes(reader.array()?),
        definition: reader.arguments()?,
    })
}

fn encode_migration(record: &MigrationRecord, out: &mut Vec<u8>) {
    out.push(kind::PUT_MIGRATION);
    put_text(&record.state.0, out);
    out.push(record.stage as u8);
    out.extend_from_slice(&(record.vhosts.len() as u32).to_le_bytes());
    record.vhosts.iter().for_each(|name| put_name(out, name));
}

fn decode_migration(reader: &mut Reader<'_>) -> Result<MigrationRecord, ChangeError> {
    let state = SecretJson(Arc::from(reader.text()?));
    let code = reader.u8()?;
    let stage = *MigrationStage::ALL
        .get(usize::from(code))
        .ok_or(ChangeError::UnknownCode(code))?;
    let count = reader.u32()?;
    Ok(MigrationRecord {
        state,
        stage,
        vhosts: (0..count)
            .map(|_| reader.name())
            .collect::<Result<_, _>>()?,
    })
}

fn put_names<const N: usize>(kind: u8, names: [&Arc<str>; N], out: &mut Vec<u8>) {
    out.push(kind);
    names.into_iter().for_each(|name| put_name(out, name));
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    put_arguments(out, text.as_bytes());
}

fn put_list(names: &[Arc<str>], out: &mut Vec<u8>) {
    out.push(u8::try_from(names.len()).expect("prepare rejects more than TAGS"));
    names.iter().for_each(|name| put_name(out, name));
}

fn put_limit(limit: Option<u32>, out: &mut Vec<u8>) {
    out.push(u8::from(limit.is_some()));
    limit
        .into_iter()
        .for_each(|limit| out.extend_from_slice(&limit.to_le_bytes()));
}

fn put_byte_limit(limit: Option<u64>, out: &mut Vec<u8>) {
    out.push(u8::from(limit.is_some()));
    out.extend(limit.into_iter().flat_map(u64::to_le_bytes));
}

impl<'a> Reader<'a> {
    fn byte_limit(&mut self) -> Result<Option<u64>, ChangeError> {
        let is_set = self.flag()?;
        let limit = is_set.then(|| self.array().map(u64::from_le_bytes));
        limit.transpose()
    }

    fn text(&mut self) -> Result<&'a str, ChangeError> {
        let length = usize::try_from(self.u32()?).map_err(|_| ChangeError::Truncated)?;
        core::str::from_utf8(self.take(length)?).map_err(|_| ChangeError::NotUtf8)
    }

    fn permission(&mut self) -> Result<Pattern, ChangeError> {
        self.pattern(Pattern::of_permission)
    }

    fn pattern(
        &mut self,
        read: impl FnOnce(&str) -> Result<Pattern, PatternError>,
    ) -> Result<Pattern, ChangeError> {
        let text = self.text()?;
        Ok(read(text).unwrap_or_else(|_| Pattern::unreadable(text)))
    }

    fn list(&mut self) -> Result<Vec<Arc<str>>, ChangeError> {
        let count = self.u8()?;
        (0..count).map(|_| self.name()).collect()
    }

    pub(super) fn flag(&mut self) -> Result<bool, ChangeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            unknown => Err(ChangeError::UnknownCode(unknown)),
        }
    }

    fn limit(&mut self) -> Result<Option<u32>, ChangeError> {
        if self.flag()? {
            self.u32().map(Some)
        } else {
            Ok(None)
        }
    }
}
