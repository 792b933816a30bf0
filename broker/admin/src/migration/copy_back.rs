//! Gives the source the policies, exchanges, queues and bindings that have changed in this broker since the switch.
//!
//! Queues and exchanges are never deleted at the source.

use anyhow::Result;
use axum::http::StatusCode;
use serde_json::json;
use warren_amqp::{Table, ToServer, exchange, queue};
use warren_core::topology::{ExchangeRecord, Policy, QueueRecord};

use super::difference::{Binding, Difference};
use super::movers::{Side, UNDO_EXCHANGE_PREFIX, in_time};
use super::run::Run;
use super::snapshot::Snapshot;
use super::source::{has_status, path};
use crate::amqp_client::{CHANNEL, ClientError, durable_queue};
use crate::json::tables::of_table;

impl Run<'_> {
    /// Applies all changes to the source, whose definitions are `snapshot`. A change that it refuses becomes a warning.
    pub(super) async fn copy_back(&mut self, snapshot: &Snapshot) -> Result<()> {
        let topology = self.topology();
        for vhost in self.state.vhosts.clone() {
            let added = Difference::of(&topology, &snapshot.topology, &vhost);
            let mut removed = Difference::default();
            if self.state.switch.has_served {
                removed = Difference::of(&snapshot.topology, &topology, &vhost);
                removed
                    .bindings
                    .retain(|it| !it.bind.source.starts_with(UNDO_EXCHANGE_PREFIX));
                self.copy_policies_back(&added, &removed).await?;
            }
            let mut methods: Vec<_> = added
                .exchanges
                .iter()
                .map(|it| declare_exchange(it))
                .collect();
            methods.extend(added.queues.iter().map(|it| declare_queue(it)));
            // In the other order, an auto-delete exchange could end with its last binding.
            methods.extend(added.bindings.iter().map(bind));
            methods.extend(removed.bindings.iter().map(unbind));
            self.send_to_source(&vhost, methods).await?;
        }
        Ok(())
    }

    /// Declares a queue at the source, without its bindings.
    pub(super) async fn copy_queue_back(&mut self, queue: &QueueRecord) -> Result<()> {
        self.send_to_source(&queue.vhost, vec![declare_queue(queue)])
            .await
    }

    async fn copy_policies_back(&mut self, added: &Difference, removed: &Difference) -> Result<()> {
        for policy in &added.policies {
            let body = json!({
                "pattern": policy.pattern.as_str(),
                "apply-to": policy.apply_to.name(),
                "definition": of_table(&policy.definition),
                "priority": policy.priority,
            });
            match self.source.put(&policy_path(policy), &body).await {
                Err(error) if has_status(&error, StatusCode::BAD_REQUEST) => {
                    self.state.warn(error.to_string())
                }
                result => result?,
            }
        }
        for path in removed.policies.iter().map(|it| policy_path(it)) {
            if !added.policies.iter().any(|it| policy_path(it) == path) {
                self.source.delete(&path).await?;
            }
        }
        Ok(())
    }

    /// Sends methods in order. A refused one becomes a warning.
    pub(super) async fn send_to_source(
        &mut self,
        vhost: &str,
        methods: Vec<ToServer<'_>>,
    ) -> Result<()> {
        let brokers = self.brokers()?;
        let mut link = brokers.link(Side::Source, vhost);
        for method in methods {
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
            self.state.warn(format!(
                "the source refuses a declaration from this broker: {error}"
            ));
        }
        link.close().await;
        Ok(())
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
