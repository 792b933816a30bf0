//! Administrative requests: virtual hosts, users, permissions, limits and policies.
//!
//! These come from definition imports and the management API rather than from AMQP methods. They
//! apply to the virtual host in [`super::Request::vhost`].

mod user_requests;

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::ReplyCode;
use warren_model::Exception;

use super::Topology;
use super::access_control::{Resource, Verb};
use super::administration_change::AdministrationChange;
use super::arguments::{self, precondition};
use super::change::Change;
use super::migration::MigrationRecord;
use super::pattern::{Pattern, PatternError};
use super::policy::{ApplyTo, Policy};
use super::policy_keys;
use super::prepare::first_to_delete;
use super::queue_type::QueueType;
use super::records::{VhostLimits, VhostRecord};
use super::request::{Outcome, Prepared, Request};
use super::shovel::SecretJson;
use super::users::{PasswordHash, UserLimits};
use super::vhost::Vhost;
use crate::limits;

/// An administrative request. Creating an existing object updates it, and deleting a missing object
/// succeeds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Administration {
    /// Creates or updates the virtual host, preserving its limits and deletion protection.
    PutVhost {
        /// Description for administrators.
        description: String,
        /// Tags for administrators.
        tags: Vec<String>,
        /// Default queue type: `classic`, `quorum` or `stream`. With `None`, a new virtual host
        /// uses the node's default, and an existing one keeps its type so that applications can
        /// still redeclare their queues.
        default_queue_type: Option<String>,
    },
    /// Deletes the virtual host with its contents and permissions, unless it is protected.
    DeleteVhost {
        /// Return an error if the virtual host has queues or delayed exchanges.
        if_empty: bool,
    },
    /// Enables or disables deletion protection of the virtual host.
    ProtectVhost {
        /// True to protect the virtual host.
        protected: bool,
    },
    /// Sets the limits of the virtual host.
    SetVhostLimits(VhostLimits),
    /// Creates a user or updates the password and tags, preserving permissions and limits. Ignores
    /// the request's virtual host.
    PutUser {
        /// Name of the user.
        name: String,
        /// Password hash. `None` disables password logins.
        password: Option<PasswordHash>,
        /// How long the old password stays valid, as milliseconds since the Unix epoch. `None`
        /// revokes it immediately. If the hash is unchanged, any previous password keeps its
        /// existing expiry.
        previous_until_ms: Option<u64>,
        /// RabbitMQ's user tags.
        tags: Vec<String>,
    },
    /// Stores the built-in user as an administrator with full permissions. Does nothing if a stored
    /// user has ever existed, since that replaced the built-in one. Ignores the request's virtual
    /// host.
    StoreBuiltInUser {
        /// Name of the user.
        name: String,
        /// Password hash.
        password: PasswordHash,
    },
    /// Replaces a password's hash without changing the password. Does nothing unless the current
    /// hash is `old`. Ignores the request's virtual host.
    RehashPassword {
        /// Name of the user.
        user: String,
        /// The hash to replace.
        old: PasswordHash,
        /// The new hash.
        new: PasswordHash,
    },
    /// Deletes a user and their permissions. Ignores the request's virtual host.
    DeleteUser {
        /// Name of the user.
        name: String,
    },
    /// Sets a user's limits. Ignores the request's virtual host.
    SetUserLimits {
        /// Name of the user.
        user: String,
        /// The new limits.
        limits: UserLimits,
    },
    /// Sets the permissions of a user in the virtual host.
    SetPermissions {
        /// Name of the user.
        user: String,
        /// Pattern for objects that the user may declare and delete.
        configure: String,
        /// Pattern for objects that the user may write to.
        write: String,
        /// Pattern for objects that the user may read from.
        read: String,
    },
    /// Deletes the permissions of a user in the virtual host. Topic permissions remain.
    ClearPermissions {
        /// Name of the user.
        user: String,
    },
    /// Sets the topic permissions of a user for an exchange.
    SetTopicPermissions {
        /// Name of the user.
        user: String,
        /// Name of the exchange, which does not have to exist.
        exchange: String,
        /// Pattern for the routing keys of publishes.
        write: String,
        /// Pattern for binding keys.
        read: String,
    },
    /// Deletes the topic permissions of a user for an exchange, so that all keys are allowed.
    ClearTopicPermissions {
        /// Name of the user.
        user: String,
        /// Name of the exchange.
        exchange: String,
    },
    /// Creates or changes a policy.
    PutPolicy(PolicyDeclaration),
    /// Creates or updates several policies atomically. Applied one by one, a length limit could
    /// briefly hit a queue that a later policy exempts. Requires permission to manage operator
    /// policies.
    PutPolicies(Vec<PolicyDeclaration>),
    /// Deletes a policy.
    DeletePolicy {
        /// True for an operator policy.
        operator: bool,
        /// Name of the policy.
        name: String,
    },
    /// Creates or changes a shovel.
    PutShovel {
        /// Name of the shovel.
        name: String,
        /// The shovel's settings.
        definition: SecretJson,
    },
    /// Deletes a shovel.
    DeleteShovel {
        /// Name of the shovel.
        name: String,
        /// If set, the shovel is only deleted if its current settings equal these.
        definition: Option<SecretJson>,
    },
    /// Stores or clears the state of a migration from another broker. Ignores the request's virtual
    /// host.
    SetMigration(Option<Arc<MigrationRecord>>),
    /// Pauses or resumes deliveries from a queue. A paused queue still accepts messages.
    PauseQueue {
        /// Name of the queue.
        name: String,
        /// True to pause, false to resume.
        paused: bool,
    },
    /// Creates or updates a global parameter. Only `cluster_name` has any effect. Ignores the
    /// request's virtual host.
    PutGlobalParameter {
        /// Name of the parameter.
        name: String,
        /// JSON value.
        value: String,
    },
    /// Deletes a global parameter. Ignores the request's virtual host.
    DeleteGlobalParameter {
        /// Name of the parameter.
        name: String,
    },
}

/// A policy as requested, before validation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyDeclaration {
    /// Name of the policy.
    pub name: String,
    /// True for an operator policy.
    pub operator: bool,
    /// Pattern for the names of queues and exchanges.
    pub pattern: String,
    /// Types of objects that the policy applies to.
    pub apply_to: ApplyTo,
    /// Priority. Of all matching policies, the one with the highest priority applies.
    pub priority: i64,
    /// The definition as an encoded field table, without the length prefix.
    pub definition: Bytes,
}

impl Administration {
    fn resource(&self) -> Resource {
        match self {
            Self::PutVhost { .. }
            | Self::DeleteVhost { .. }
            | Self::ProtectVhost { .. }
            | Self::SetVhostLimits(_) => Resource::Vhost,
            Self::PutUser { .. }
            | Self::StoreBuiltInUser { .. }
            | Self::RehashPassword { .. }
            | Self::DeleteUser { .. }
            | Self::SetUserLimits { .. } => Resource::User,
            Self::SetPermissions { .. } | Self::ClearPermissions { .. } => Resource::Permissions,
            Self::SetTopicPermissions { .. } | Self::ClearTopicPermissions { .. } => {
                Resource::Permissions
            }
            Self::PutPolicy(declaration) if declaration.operator => Resource::OperatorPolicy,
            Self::PutPolicies(_) | Self::DeletePolicy { operator: true, .. } => {
                Resource::OperatorPolicy
            }
            Self::PutPolicy(_)
            | Self::DeletePolicy { .. }
            | Self::PutShovel { .. }
            | Self::DeleteShovel { .. }
            | Self::PauseQueue { .. } => Resource::Policy,
            Self::PutGlobalParameter { .. }
            | Self::DeleteGlobalParameter { .. }
            | Self::SetMigration(_) => Resource::OperatorPolicy,
        }
    }
}

impl Topology {
    /// Checks an administrative request and returns the necessary changes.
    pub(super) fn administer(
        &self,
        request: &Request,
        asked: &Administration,
    ) -> Result<Prepared, Exception> {
        self.check(
            &request.identity,
            Verb::Administer,
            asked.resource(),
            &request.vhost,
            "",
        )?;
        let change = match asked {
            Administration::PutVhost {
                description,
                tags,
                default_queue_type,
            } => self.put_vhost(
                &request.vhost,
                description,
                tags,
                default_queue_type.as_deref(),
            )?,
            Administration::DeleteVhost { if_empty } => {
                return self.delete_vhost(&request.vhost, *if_empty);
            }
            Administration::ProtectVhost { protected } => {
                protect_vhost(self.vhost_of(request)?, *protected)
            }
            Administration::SetVhostLimits(limits) => limit_vhost(self.vhost_of(request)?, *limits),
            Administration::PutUser {
                name,
                password,
                previous_until_ms,
                tags,
            } => self.put_user(name, password.as_ref(), *previous_until_ms, tags)?,
            Administration::StoreBuiltInUser { name, password } => {
                return self.store_built_in_user(name, password);
            }
            Administration::RehashPassword { user, old, new } => {
                match self.rehash(user, old, new)? {
                    Some(change) => change,
                    None => {
                        return Ok(Prepared {
                            changes: Vec::new(),
                            outcome: Outcome::Done,
                        });
                    }
                }
            }
            Administration::DeleteUser { name } => return Ok(self.delete_user(name)),
            Administration::SetUserLimits { user, limits } => self.limit_user(user, *limits)?,
            Administration::SetPermissions {
                user,
                configure,
                write,
                read,
            } => self.set_permissions(self.vhost_of(request)?, user, [configure, write, read])?,
            Administration::ClearPermissions { user } => {
                let user = Arc::from(user.as_str());
                let vhost = Arc::clone(&request.vhost);
                AdministrationChange::DeletePermissions { user, vhost }
            }
            Administration::SetTopicPermissions {
                user,
                exchange,
                write,
                read,
            } => {
                self.set_topic_permissions(self.vhost_of(request)?, user, exchange, [write, read])?
            }
            Administration::ClearTopicPermissions { user, exchange } => {
                AdministrationChange::DeleteTopicPermissions {
                    user: Arc::from(user.as_str()),
                    vhost: Arc::clone(&request.vhost),
                    exchange: Arc::from(exchange.as_str()),
                }
            }
            Administration::PutPolicies(declarations) => {
                return self.put_policies(request, declarations);
            }
            Administration::PutPolicy(declaration) => {
                self.put_policy(self.vhost_of(request)?, declaration)?
            }
            Administration::DeletePolicy { operator, name } => {
                let vhost = Arc::clone(&request.vhost);
                let name = Arc::from(name.as_str());
                AdministrationChange::DeletePolicy {
                    vhost,
                    name,
                    operator: *operator,
                }
            }
            Administration::PutShovel { name, definition } => {
                let vhost = self.vhost_of(request)?;
                self.put_shovel(&request.identity, vhost, name, definition)?
            }
            Administration::DeleteShovel { name, definition } => {
                let vhost = Arc::clone(&request.vhost);
                let name = Arc::from(name.as_str());
                let shovel = self.vhost(&vhost).and_then(|vhost| vhost.shovel(&name));
                if let (Some(shovel), Some(expected)) = (shovel, definition)
                    && shovel.definition != *expected
                {
                    return Ok(Prepared {
                        changes: Vec::new(),
                        outcome: Outcome::Done,
                    });
                }
                AdministrationChange::DeleteShovel { vhost, name }
            }
            Administration::SetMigration(record) => {
                for vhost in record.iter().flat_map(|record| &record.vhosts) {
                    check_name("vhost", vhost)?;
                }
                AdministrationChange::SetMigration(record.clone())
            }
            Administration::PauseQueue { name, paused } => {
                return self.pause_queue(self.vhost_of(request)?, name, *paused);
            }
            Administration::PutGlobalParameter { name, value } => {
                self.put_global_parameter(name, value)?
            }
            Administration::DeleteGlobalParameter { name } => {
                AdministrationChange::DeleteGlobalParameter {
                    name: Arc::from(name.as_str()),
                }
            }
        };
        let changes = if self.has_no_effect(&change) {
            Vec::new()
        } else {
            Vec::from([Change::Administration(change)])
        };
        Ok(Prepared {
            changes,
            outcome: Outcome::Done,
        })
    }

    /// Returns true if `change` is a no-op. No-ops aren't logged, because definitions are
    /// reimported on every start.
    fn has_no_effect(&self, change: &AdministrationChange) -> bool {
        let users = &self.users;
        match change {
            AdministrationChange::PutVhost(record) => self
                .vhost(&record.name)
                .is_some_and(|vhost| *vhost.record() == *record),
            AdministrationChange::DeleteVhost { name } => self.vhost(name).is_none(),
            AdministrationChange::PutUser(record) => users
                .get(&record.name)
                .is_some_and(|user| user.record == *record),
            AdministrationChange::DeleteUser { name } => users.get(name).is_none(),
            AdministrationChange::PutPermissions(record) => users
                .get(&record.user)
                .is_some_and(|user| user.permissions.get(&record.vhost) == Some(record)),
            AdministrationChange::DeletePermissions { user: name, vhost } => users
                .get(name)
                .is_none_or(|user| !user.permissions.contains_key(vhost)),
            AdministrationChange::PutTopicPermissions(record) => {
                let key = (Arc::clone(&record.vhost), Arc::clone(&record.exchange));
                users
                    .get(&record.user)
                    .is_some_and(|user| user.topics.get(&key) == Some(record))
            }
            AdministrationChange::DeleteTopicPermissions {
                user: name,
                vhost,
                exchange,
            } => {
                let key = (Arc::clone(vhost), Arc::clone(exchange));
                users
                    .get(name)
                    .is_none_or(|user| !user.topics.contains_key(&key))
            }
            AdministrationChange::PutPolicy(policy) => {
                self.vhost(&policy.vhost).is_some_and(|vhost| {
                    vhost.policies.get(policy.operator, &policy.name) == Some(policy)
                })
            }
            AdministrationChange::DeletePolicy {
                vhost,
                name,
                operator,
            } => self
                .vhost(vhost)
                .is_none_or(|vhost| vhost.policies.get(*operator, name).is_none()),
            AdministrationChange::PutShovel(shovel) => self
                .vhost(&shovel.vhost)
                .is_some_and(|vhost| vhost.shovel(&shovel.name) == Some(shovel)),
            AdministrationChange::DeleteShovel { vhost, name } => self
                .vhost(vhost)
                .is_none_or(|vhost| vhost.shovel(name).is_none()),
            AdministrationChange::SetMigration(record) => self.migration == *record,
            AdministrationChange::PutGlobalParameter { name, value } => {
                self.global_parameters.get(name) == Some(value)
            }
            AdministrationChange::DeleteGlobalParameter { name } => {
                !self.global_parameters.contains_key(name)
            }
        }
    }

    fn put_vhost(
        &self,
        name: &Arc<str>,
        description: &str,
        tags: &[String],
        default_queue_type: Option<&str>,
    ) -> Result<AdministrationChange, Exception> {
        check_name("vhost", name)?;
        check_text(description)?;
        let present = self.vhost(name).map(|vhost| vhost.record());
        if present.is_none() && self.vhosts.size() >= self.limits.vhosts {
            return Err(limit_reached("vhost", self.limits.vhosts));
        }
        if let Some(unknown) =
            default_queue_type.filter(|kind| QueueType::from_name(kind).is_none())
        {
            return Err(precondition(format!(
                "{} is not a valid queue type",
                unknown.escape_debug()
            )));
        }
        Ok(AdministrationChange::PutVhost(Arc::new(VhostRecord {
            name: Arc::clone(name),
            description: Arc::from(description),
            tags: check_tags(tags)?,
            default_queue_type: match default_queue_type {
                Some(kind) => Some(Arc::from(kind)),
                None => present.and_then(|record| record.default_queue_type.clone()),
            },
            protected: present.is_some_and(|record| record.protected),
            limits: present.map(|record| record.limits).unwrap_or_default(),
        })))
    }

    /// Deletes a user along with their shovels, which would otherwise start running again if a user
    /// with the same name were created.
    fn delete_user(&self, name: &str) -> Prepared {
        let shovels = self
            .vhosts()
            .flat_map(Vhost::shovels)
            .filter(|shovel| shovel.user.as_deref() == Some(name))
            .map(|shovel| AdministrationChange::DeleteShovel {
                vhost: Arc::clone(&shovel.vhost),
                name: Arc::clone(&shovel.name),
            });
        let user = AdministrationChange::DeleteUser {
            name: Arc::from(name),
        };
        let changes = shovels
            .chain([user])
            .filter(|change| !self.has_no_effect(change));
        Prepared {
            changes: changes.map(Change::Administration).collect(),
            outcome: Outcome::Done,
        }
    }

    fn delete_vhost(&self, name: &Arc<str>, if_empty: bool) -> Result<Prepared, Exception> {
        let Some(vhost) = self.vhost(name) else {
            return Ok(Prepared {
                changes: Vec::new(),
                outcome: Outcome::Released(Vec::new()),
            });
        };
        if vhost.record().protected {
            let text = format!(
                "Refusing to delete virtual host '{name}' because it is protected from deletion"
            );
            return Err(precondition(text));
        }
        if if_empty && vhost.queue_count() > 0 {
            return Err(precondition(format!(
                "virtual host '{name}' has queues or delayed exchanges"
            )));
        }
        let (mut queues, is_last) = first_to_delete(vhost.queues());
        queues.sort_unstable_by_key(|queue| queue.id);
        let deletes = queues.iter().map(|queue| Change::DeleteQueue {
            id: queue.id,
            logged: queue.is_logged(),
        });
        let end = AdministrationChange::DeleteVhost {
            name: Arc::clone(name),
        };
        if !is_last {
            return Ok(Prepared {
                changes: deletes.collect(),
                outcome: Outcome::PartlyReleased(queues),
            });
        }
        let changes = deletes.chain([Change::Administration(end)]).collect();
        Ok(Prepared {
            changes,
            outcome: Outcome::Released(queues),
        })
    }

    fn put_policies(
        &self,
        request: &Request,
        declarations: &[PolicyDeclaration],
    ) -> Result<Prepared, Exception> {
        // Apply each policy to a scratch copy, so that it counts towards the limits for the next.
        let mut trial = self.clone();
        let mut changes = Vec::new();
        for declaration in declarations {
            let asked = Administration::PutPolicy(declaration.clone());
            for change in trial.administer(request, &asked)?.changes {
                trial.apply(&change);
                changes.push(change);
            }
        }
        Ok(Prepared {
            changes,
            outcome: Outcome::Done,
        })
    }

    fn put_policy(
        &self,
        vhost: &Vhost,
        declared: &PolicyDeclaration,
    ) -> Result<AdministrationChange, Exception> {
        check_name("policy", &declared.name)?;
        let replaced = vhost.policies.get(declared.operator, &declared.name);
        if replaced.is_none() && vhost.policies.len() >= self.limits.policies {
            return Err(limit_reached("policy", self.limits.policies));
        }
        arguments::check_size(&format!("policy '{}'", declared.name), &declared.definition)?;
        policy_keys::check_definition(&declared.definition, declared.apply_to, declared.operator)
            .map_err(precondition)?;
        let pattern = Pattern::of_policy(&declared.pattern)
            .map_err(|error| invalid_pattern(&declared.pattern, &error))?;
        let policy = Policy {
            vhost: Arc::clone(vhost.name()),
            name: Arc::from(declared.name.as_str()),
            operator: declared.operator,
            pattern,
            apply_to: declared.apply_to,
            priority: declared.priority,
            definition: declared.definition.clone(),
        };
        if vhost.belongs_to_tenant() {
            policy.check_for_tenant().map_err(precondition)?;
        }
        let freed = replaced.map_or(0, |replaced| replaced.memory_bytes());
        self.check_policy_memory(&policy, freed)?;
        Ok(AdministrationChange::PutPolicy(Arc::new(policy)))
    }

    /// Checks that `policy` fits in the memory budget. `freed` is the size of the policy it
    /// replaces.
    ///
    /// # Errors
    /// 406 if all policies would exceed half of [`crate::limits::TopologyLimits::memory_bytes`].
    fn check_policy_memory(&self, policy: &Policy, freed: usize) -> Result<(), Exception> {
        let policies = self.vhosts().flat_map(Vhost::policies);
        let all: usize = policies.map(|policy| policy.memory_bytes()).sum();
        let used = all - freed;
        let limit = self.limits.memory_bytes / 2;
        if (used + policy.memory_bytes()) as u64 <= limit {
            return Ok(());
        }
        let name = &policy.name;
        Err(precondition(format!(
            "cannot declare policy '{name}': all policies use {used} of {limit} bytes of memory; \
             use fewer repetitions in patterns, delete unused policies, or give the broker more memory"
        )))
    }

    fn pause_queue(&self, vhost: &Vhost, name: &str, paused: bool) -> Result<Prepared, Exception> {
        let found = vhost
            .queue(name)
            .filter(|queue| queue.delayed_exchange().is_none());
        let queue = found.ok_or_else(|| {
            let text = format!(
                "no queue '{}' in vhost '{}'",
                name.escape_debug(),
                vhost.name()
            );
            Exception::channel(ReplyCode::NotFound, text)
        })?;
        let change = Change::PauseQueue {
            id: queue.id,
            paused,
            logged: queue.is_logged(),
        };
        let changes = if self.is_paused(queue.id) == paused {
            Vec::new()
        } else {
            Vec::from([change])
        };
        Ok(Prepared {
            changes,
            outcome: Outcome::Done,
        })
    }

    fn put_global_parameter(
        &self,
        name: &str,
        value: &str,
    ) -> Result<AdministrationChange, Exception> {
        check_name("global parameter", name)?;
        if value.len() > limits::GLOBAL_PARAMETER_BYTES {
            let length = value.len();
            let limit = limits::GLOBAL_PARAMETER_BYTES;
            return Err(precondition(format!(
                "global parameter of {length} bytes is longer than {limit}"
            )));
        }
        if !self.global_parameters.contains_key(name)
            && self.global_parameters.size() >= limits::GLOBAL_PARAMETERS
        {
            return Err(limit_reached("global parameter", limits::GLOBAL_PARAMETERS));
        }
        Ok(AdministrationChange::PutGlobalParameter {
            name: Arc::from(name),
            value: Arc::from(value),
        })
    }
}

fn limit_vhost(vhost: &Vhost, limits: VhostLimits) -> AdministrationChange {
    AdministrationChange::PutVhost(Arc::new(VhostRecord {
        limits,
        ..VhostRecord::clone(vhost.record())
    }))
}

fn protect_vhost(vhost: &Vhost, protected: bool) -> AdministrationChange {
    AdministrationChange::PutVhost(Arc::new(VhostRecord {
        protected,
        ..VhostRecord::clone(vhost.record())
    }))
}

pub(super) fn limit_reached(what: &str, limit: usize) -> Exception {
    precondition(format!("{what} limit of {limit} is reached"))
}

fn invalid_pattern(pattern: &str, error: &PatternError) -> Exception {
    let shown: String = pattern.chars().take(64).collect();
    precondition(format!(
        "pattern '{}' cannot be used: {error}",
        shown.escape_debug()
    ))
}

pub(super) fn check_name(what: &str, name: &str) -> Result<(), Exception> {
    let wrong = if name.is_empty() && what != "exchange" {
        "is empty"
    } else if name.len() > limits::NAME_BYTES {
        "is longer than 255 bytes"
    } else if name.chars().any(char::is_control) {
        "contains control characters"
    } else {
        return Ok(());
    };
    let shown: String = name.chars().take(64).collect();
    Err(precondition(format!(
        "{what} name '{}' {wrong}",
        shown.escape_debug()
    )))
}

fn check_text(description: &str) -> Result<(), Exception> {
    let limit = limits::DESCRIPTION_BYTES;
    if description.len() <= limit {
        return Ok(());
    }
    Err(precondition(format!(
        "description of {} bytes is longer than {limit}",
        description.len()
    )))
}

fn check_tags(tags: &[String]) -> Result<Vec<Arc<str>>, Exception> {
    if tags.len() > limits::TAGS {
        return Err(precondition(format!(
            "{} tags are more than {}",
            tags.len(),
            limits::TAGS
        )));
    }
    tags.iter()
        .map(|tag| check_name("tag", tag).map(|()| Arc::from(tag.as_str())))
        .collect()
}
