//! Requests that change users and their permissions.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::ReplyCode;
use warren_model::Exception;

use super::{check_name, check_tags, invalid_pattern, limit_reached};
use crate::Topology;
use crate::administration_change::AdministrationChange;
use crate::arguments::precondition;
use crate::change::Change;
use crate::pattern::Pattern;
use crate::permission_records::{PermissionsRecord, TopicPermissionsRecord};
use crate::request::{Outcome, Prepared};
use crate::users::{PasswordHash, PreviousPassword, UserLimits, UserRecord};
use crate::vhost::Vhost;

impl Topology {
    pub(super) fn put_user(
        &self,
        name: &str,
        password: Option<&PasswordHash>,
        previous_until_ms: Option<u64>,
        tags: &[String],
    ) -> Result<AdministrationChange, Exception> {
        check_name("user", name)?;
        let present = self.user(name);
        if present.is_none() && self.users.len() >= self.limits.users {
            return Err(limit_reached("user", self.limits.users));
        }
        password.map_or(Ok(()), |hash| check_hash(name, hash))?;
        Ok(AdministrationChange::PutUser(Arc::new(UserRecord {
            name: Arc::from(name),
            password: password.cloned(),
            previous: present
                .zip(previous_until_ms)
                .and_then(|(record, until_ms)| previous(record, password?, until_ms)),
            tags: check_tags(tags)?,
            limits: present.map(|record| record.limits).unwrap_or_default(),
        })))
    }

    pub(super) fn store_built_in_user(
        &self,
        name: &str,
        password: &PasswordHash,
    ) -> Result<Prepared, Exception> {
        let mut changes = Vec::new();
        if !self.has_had_users() {
            let tags = [String::from("administrator")];
            changes.push(self.put_user(name, Some(password), None, &tags)?);
            for vhost in self.vhosts() {
                let record = PermissionsRecord {
                    user: Arc::from(name),
                    vhost: Arc::clone(vhost.name()),
                    configure: permission_pattern(".*")?,
                    write: permission_pattern(".*")?,
                    read: permission_pattern(".*")?,
                };
                changes.push(AdministrationChange::PutPermissions(Arc::new(record)));
            }
        }
        Ok(Prepared {
            changes: changes.into_iter().map(Change::Administration).collect(),
            outcome: Outcome::Done,
        })
    }

    pub(super) fn rehash(
        &self,
        user: &str,
        old: &PasswordHash,
        new: &PasswordHash,
    ) -> Result<Option<AdministrationChange>, Exception> {
        check_hash(user, new)?;
        let record = self
            .user(user)
            .filter(|record| record.password.as_ref() == Some(old));
        Ok(record.map(|record| {
            let record = UserRecord {
                password: Some(new.clone()),
                ..UserRecord::clone(record)
            };
            AdministrationChange::PutUser(Arc::new(record))
        }))
    }

    pub(super) fn limit_user(
        &self,
        user: &str,
        limits: UserLimits,
    ) -> Result<AdministrationChange, Exception> {
        let record = UserRecord {
            limits,
            ..UserRecord::clone(self.require_user(user)?)
        };
        Ok(AdministrationChange::PutUser(Arc::new(record)))
    }

    pub(super) fn set_permissions(
        &self,
        vhost: &Vhost,
        user: &str,
        [configure, write, read]: [&String; 3],
    ) -> Result<AdministrationChange, Exception> {
        let user = Arc::clone(&self.require_user(user)?.name);
        let vhost = Arc::clone(vhost.name());
        let known = self
            .users
            .get(&user)
            .is_some_and(|user| user.permissions.contains_key(&vhost));
        self.check_permission_limit(known)?;
        let configure = permission_pattern(configure)?;
        let write = permission_pattern(write)?;
        let read = permission_pattern(read)?;
        let record = PermissionsRecord {
            user,
            vhost,
            configure,
            write,
            read,
        };
        Ok(AdministrationChange::PutPermissions(Arc::new(record)))
    }

    pub(super) fn set_topic_permissions(
        &self,
        vhost: &Vhost,
        user: &str,
        exchange: &str,
        [write, read]: [&String; 2],
    ) -> Result<AdministrationChange, Exception> {
        let user = Arc::clone(&self.require_user(user)?.name);
        let vhost = Arc::clone(vhost.name());
        let exchange: Arc<str> = Arc::from(exchange);
        check_name("exchange", &exchange)?;
        let key = (Arc::clone(&vhost), Arc::clone(&exchange));
        self.check_permission_limit(
            self.users
                .get(&user)
                .is_some_and(|user| user.topics.contains_key(&key)),
        )?;
        let record = TopicPermissionsRecord {
            write: topic_pattern(write, &user, &vhost)?,
            read: topic_pattern(read, &user, &vhost)?,
            user,
            vhost,
            exchange,
        };
        Ok(AdministrationChange::PutTopicPermissions(Arc::new(record)))
    }

    fn require_user(&self, name: &str) -> Result<&Arc<UserRecord>, Exception> {
        self.user(name).ok_or_else(|| {
            Exception::channel(
                ReplyCode::NotFound,
                format!("no user '{}'", name.escape_debug()),
            )
        })
    }

    fn check_permission_limit(&self, known: bool) -> Result<(), Exception> {
        let limit = self.limits.permissions;
        if known || self.users.permission_count < limit {
            Ok(())
        } else {
            Err(limit_reached("permission", limit))
        }
    }
}

fn topic_pattern(text: &str, user: &Arc<str>, vhost: &Arc<str>) -> Result<Pattern, Exception> {
    Pattern::of_topic(text, user, vhost).map_err(|error| invalid_pattern(text, &error))
}

/// Returns the old password that stays valid alongside `password` during a rotation.
fn previous(
    present: &UserRecord,
    password: &PasswordHash,
    until_ms: u64,
) -> Option<PreviousPassword> {
    if present.password.as_ref() == Some(password) {
        return present.previous.clone();
    }
    present
        .password
        .clone()
        .map(|hash| PreviousPassword { hash, until_ms })
}

fn check_hash(user: &str, hash: &PasswordHash) -> Result<(), Exception> {
    let expected = hash.algorithm.salt_bytes() + hash.algorithm.digest_bytes();
    if hash.bytes.len() == expected {
        return Ok(());
    }
    let found = hash.bytes.len();
    let algorithm = hash.algorithm.name();
    let text = format!(
        "password hash of user '{user}' has {found} bytes instead of {expected} for {algorithm}"
    );
    Err(precondition(text))
}

fn permission_pattern(text: &str) -> Result<Pattern, Exception> {
    Pattern::of_permission(text).map_err(|error| invalid_pattern(text, &error))
}
