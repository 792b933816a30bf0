//! Gives the source the policies, exchanges, queues and bindings that have changed in this broker since the switch.
//!
//! Queues and exchanges are never deleted at the source.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use axum::http::StatusCode;
use serde_json::{Map, Value as Json, json};
use tokio::time::sleep;
use warren_amqp::{Table, ToServer, exchange, queue};
use warren_core::topology::{ApplyTo, ExchangeRecord, Policy, QueueRecord, Topology};
use warren_definitions::GENERATED_PREFIX;
use warren_json::tables::of_table;
use warren_transfer::amqp_client::{CHANNEL, ClientError, durable_queue};

use crate::difference::{Binding, Difference};
use crate::movers::{Side, UNDO_EXCHANGE_PREFIX, in_time};
use crate::policies::PolicyConflicts;
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::{has_status, path};
use crate::status::names;

/// Time after which the statistics of RabbitMQ show a new operator policy.
const STATISTICS_TIME: Duration = Duration::from_secs(6);

/// Reasons in the refusal of an undo.
const LISTED_REFUSALS: usize = 10;

impl Run<'_> {
    /// Gives the source the new policies, exchanges and queues while this broker still serves.
    ///
    /// # Errors
    /// The source refuses one of them, or applies other policies. It would then drop messages that this broker keeps.
    pub(crate) async fn try_copy_back(&mut self, snapshot: &Snapshot) -> Result<()> {
        let topology = self.topology();
        check_none_is_redeclared(&topology, snapshot)?;
        let mut refusals = Vec::new();
        self.check_backlog_keeps_its_policies(&topology, snapshot)?;
        for vhost in &self.vhosts_here() {
            let mut added = Difference::of(&topology, &snapshot.topology, vhost);
            let removed = Difference::of(&snapshot.topology, &topology, vhost);
            refusals.extend(self.copy_policies_back(&added, &removed, snapshot).await?);
            added.queues.retain(|it| !is_temporary(it));
            refusals.extend(self.try_at_source(vhost, declarations(&added)).await?);
        }
        if refusals.is_empty() {
            let snapshot = self.read_snapshot().await?;
            let mut conflicts = PolicyConflicts::find(&topology, &self.source, &snapshot).await?;
            if !conflicts.queues.is_empty() {
                sleep(STATISTICS_TIME).await;
                conflicts = PolicyConflicts::find(&topology, &self.source, &snapshot).await?;
            }
            refusals.extend(conflicts.into_texts());
        }
        refusals.truncate(LISTED_REFUSALS);
        ensure!(refusals.is_empty(), refusals.join(". Also, "));
        Ok(())
    }

    /// Checks that no changed policy matches a queue with messages at the source. RabbitMQ cuts a classic queue to a new length
    /// limit, even with `reject-publish`.
    fn check_backlog_keeps_its_policies(&self, ours: &Topology, source: &Snapshot) -> Result<()> {
        for vhost in &self.vhosts_here() {
            let mut changed = Difference::of(ours, &source.topology, vhost).policies;
            changed.extend(Difference::of(&source.topology, ours, vhost).policies);
            changed.retain(|it| it.apply_to != ApplyTo::Exchanges);
            let unmoved = self.state.switch.unmoved.iter();
            for (_, queue) in unmoved.filter(|(of_queue, _)| of_queue == vhost) {
                if let Some(policy) = changed.iter().find(|it| it.pattern.matches(queue)) {
                    bail!(
                        "the policy '{}' differs between the brokers, and its change could drop the messages that '{queue} in {vhost}' \
                         still has at the source; wait until they have moved, or give this broker the source's policies",
                        policy.name
                    );
                }
            }
        }
        Ok(())
    }

    /// Applies all changes to the source, whose definitions are `snapshot`. A change that it refuses becomes a warning.
    pub(crate) async fn copy_back(&mut self, snapshot: &Snapshot) -> Result<()> {
        let topology = self.topology();
        for vhost in self.vhosts_here() {
            let added = Difference::of(&topology, &snapshot.topology, &vhost);
            let mut removed = Difference::default();
            if self.state.switch.has_served {
                removed = Difference::of(&snapshot.topology, &topology, &vhost);
                removed
                    .bindings
                    .retain(|it| !it.bind.source.starts_with(UNDO_EXCHANGE_PREFIX));
                if let Some(refusal) = self.copy_policies_back(&added, &removed, snapshot).await? {
                    self.state.warn(refusal);
                }
            }
            let unbound: BTreeSet<_> = removed
                .bindings
                .iter()
                .filter(|it| it.to_queue && topology.queue(&vhost, &it.bind.destination).is_none())
                .map(|it| &it.bind.destination)
                .collect();
            if !unbound.is_empty() {
                self.state.warn(format!(
                    "in virtual host '{vhost}', this broker has deleted the queues {}, so they lose their bindings at the source",
                    names(unbound)
                ));
            }
            let mut methods = declarations(&added);
            // In the other order, an auto-delete exchange could end with its last binding.
            methods.extend(added.bindings.iter().map(bind));
            methods.extend(removed.bindings.iter().map(unbind));
            self.send_to_source(&vhost, methods).await?;
        }
        Ok(())
    }

    /// Declares a queue at the source, without its bindings.
    pub(crate) async fn copy_queue_back(&mut self, queue: &QueueRecord) -> Result<()> {
        self.send_to_source(&queue.vhost, vec![declare_queue(queue)])
            .await
    }

    /// Stops at the first refusal, and returns it. Policies have descending priorities, so a later one could take the place of the
    /// refused one, and drop messages that are still at the source.
    async fn copy_policies_back(
        &mut self,
        added: &Difference,
        removed: &Difference,
        source: &Snapshot,
    ) -> Result<Option<String>> {
        let is_same = |a: &Policy, b: &Policy| a.name == b.name && a.operator == b.operator;
        let changed = added.policies.iter().map(|it| (it, definition_of(it)));
        let deleted = removed
            .policies
            .iter()
            .filter(|theirs| !added.policies.iter().any(|it| is_same(it, theirs)))
            .map(|it| (it, Map::new()));
        let policies: Vec<_> = changed.chain(deleted).collect();
        for (policy, ours) in policies {
            let theirs = removed.policies.iter().find(|it| is_same(it, policy));
            let mut definition = theirs.map(|it| definition_of(it)).unwrap_or_default();
            definition.retain(|key, _| !source.is_of_warren && is_for_rabbitmq(key));
            definition.extend(ours);
            let warning = theirs.and_then(|it| replacement_warning(it, policy, &definition));
            match self.set_policy_at_source(policy, definition).await {
                Err(error) if has_status(&error, StatusCode::BAD_REQUEST) => {
                    return Ok(Some(format!(
                        "{error}; change or delete the policy in this broker"
                    )));
                }
                result => result?,
            }
            if let Some(warning) = warning {
                self.state.warn(warning);
            }
        }
        Ok(None)
    }

    /// An empty definition deletes the policy.
    async fn set_policy_at_source(
        &self,
        policy: &Policy,
        definition: Map<String, Json>,
    ) -> Result<()> {
        if definition.is_empty() {
            return self.source.delete(&policy_path(policy)).await.map(drop);
        }
        let body = json!({
            "pattern": policy.pattern.as_str(),
            "apply-to": policy.apply_to.name(),
            "definition": definition,
            "priority": policy.priority,
        });
        self.source.put(&policy_path(policy), &body).await
    }

    /// Sends methods in order. A refused one becomes a warning.
    pub(crate) async fn send_to_source(
        &mut self,
        vhost: &str,
        methods: Vec<ToServer<'_>>,
    ) -> Result<()> {
        for refusal in self.try_at_source(vhost, methods).await? {
            self.state.warn(refusal);
        }
        Ok(())
    }

    /// Sends methods in order, and returns the refusals.
    async fn try_at_source(&self, vhost: &str, methods: Vec<ToServer<'_>>) -> Result<Vec<String>> {
        let mut refusals = Vec::new();
        let brokers = self.brokers()?;
        let mut link = brokers.link(Side::Source, vhost);
        for method in methods {
            let object = match &method {
                ToServer::ExchangeDeclare(it) => format!("the exchange '{}'", it.exchange),
                ToServer::QueueDeclare(it) => format!("the queue '{}'", it.queue),
                _ => "a change".to_owned(),
            };
            let Err(error) = in_time(link.client().await?.request(CHANNEL, method, |_| true)).await
            else {
                continue;
            };
            link.abandon();
            if !error
                .downcast_ref()
                .is_some_and(ClientError::is_about_request)
            {
                return Err(error);
            }
            refusals.push(format!(
                "the source refuses {object} in virtual host '{vhost}': {error}; remove the cause there, or delete the object in \
                 this broker"
            ));
        }
        link.close().await;
        Ok(refusals)
    }
}

/// Checks that no queue or exchange of this broker has other settings at the source, where a declaration cannot change them.
pub(crate) fn check_none_is_redeclared(ours: &Topology, source: &Snapshot) -> Result<()> {
    let mut objects = Vec::new();
    for vhost in &source.vhosts {
        let Some(theirs) = source.topology.vhost(vhost) else {
            continue;
        };
        let changed = Difference::of(ours, &source.topology, vhost);
        for exchange in changed.exchanges {
            if theirs.exchange(&exchange.name).is_some() {
                objects.push(format!("exchange {} in {vhost}", exchange.name));
            }
        }
        for queue in changed.queues {
            if !is_temporary(&queue) && source.topology.queue(vhost, &queue.name).is_some() {
                objects.push(format!("queue {} in {vhost}", queue.name));
            }
        }
    }
    ensure!(
        objects.is_empty(),
        "the objects {} have other settings at the source. When the switch is complete, delete them there; the undo declares \
         them with their bindings",
        names(objects)
    );
    Ok(())
}

/// Returns whether a queue probably ends with its clients.
fn is_temporary(queue: &QueueRecord) -> bool {
    queue.auto_delete || queue.name.starts_with(GENERATED_PREFIX)
}

fn declarations(added: &Difference) -> Vec<ToServer<'_>> {
    let exchanges = added.exchanges.iter().map(|it| declare_exchange(it));
    let queues = added.queues.iter().map(|it| declare_queue(it));
    exchanges.chain(queues).collect()
}

/// Returns whether a policy key is for mirrors or federation. It has no effect here, so its removal was not meant for the source.
fn is_for_rabbitmq(key: &str) -> bool {
    key.starts_with("ha-") || key.starts_with("federation-")
}

fn definition_of(policy: &Policy) -> Map<String, Json> {
    match of_table(&policy.definition) {
        Json::Object(keys) => keys,
        _ => Map::new(),
    }
}

fn policy_path(policy: &Policy) -> String {
    let list = if policy.operator {
        "operator-policies"
    } else {
        "policies"
    };
    path(list, &[&policy.vhost, &policy.name])
}

/// Describes a policy of the source that an undo replaces with `policy` and `definition`. An administrator may have set it there
/// since the switch. `None`: it stays as it is.
fn replacement_warning(
    theirs: &Policy,
    policy: &Policy,
    definition: &Map<String, Json>,
) -> Option<String> {
    let before = definition_of(theirs);
    let selects_same = theirs.pattern == policy.pattern
        && theirs.apply_to == policy.apply_to
        && theirs.priority == policy.priority;
    if selects_same && before == *definition {
        return None;
    }
    let change = if definition.is_empty() {
        "deleted"
    } else {
        "replaced"
    };
    Some(format!(
        "the undo has {change} the source's policy '{}' in virtual host '{}', because it gives the source the policies of this \
         broker. That policy had the pattern '{}', the priority {} and the definition {}; if you need it, set it again after the undo",
        theirs.name,
        theirs.vhost,
        theirs.pattern.as_str(),
        theirs.priority,
        Json::Object(before)
    ))
}

fn declare_exchange(record: &ExchangeRecord) -> ToServer<'_> {
    ToServer::ExchangeDeclare(exchange::Declare {
        exchange: &record.name,
        kind: record.type_name(),
        passive: false,
        durable: record.durable,
        auto_delete: record.auto_delete,
        internal: record.internal,
        no_wait: false,
        arguments: Table::new(&record.arguments),
    })
}

fn declare_queue(record: &QueueRecord) -> ToServer<'_> {
    ToServer::QueueDeclare(queue::Declare {
        durable: record.durable,
        auto_delete: record.auto_delete,
        ..durable_queue(&record.name, Table::new(&record.arguments))
    })
}

fn bind(Binding { to_queue, bind }: &Binding) -> ToServer<'_> {
    let routing_key = &bind.routing_key;
    let arguments = Table::new(&bind.arguments);
    if *to_queue {
        ToServer::QueueBind(queue::Bind {
            queue: &bind.destination,
            exchange: &bind.source,
            routing_key,
            no_wait: false,
            arguments,
        })
    } else {
        ToServer::ExchangeBind(exchange::Bind {
            destination: &bind.destination,
            source: &bind.source,
            routing_key,
            no_wait: false,
            arguments,
        })
    }
}

fn unbind(Binding { to_queue, bind }: &Binding) -> ToServer<'_> {
    let routing_key = &bind.routing_key;
    let arguments = Table::new(&bind.arguments);
    if *to_queue {
        ToServer::QueueUnbind(queue::Unbind {
            queue: &bind.destination,
            exchange: &bind.source,
            routing_key,
            arguments,
        })
    } else {
        ToServer::ExchangeUnbind(exchange::Unbind {
            destination: &bind.destination,
            source: &bind.source,
            routing_key,
            no_wait: false,
            arguments,
        })
    }
}
