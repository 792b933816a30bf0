//! The `exchange.*` and `queue.*` methods.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::{ReplyCode, Table, ToClient, ToServer, exchange, limits, queue};
use warren_model::Exception;
use warren_queue::DeleteConditions;
use warren_session::{Client, SessionContext, SessionOutput};
use warren_topology::{Action, Bind, ExchangeDeclaration, QueueDeclaration};

use crate::reply::Reply;

/// Makes the request that `method` stands for, and returns its reply.
pub(crate) fn request(
    client: &mut Client,
    context: &mut SessionContext<'_>,
    number: u16,
    method: ToServer<'_>,
    out: &mut SessionOutput,
) -> Result<Reply, Exception> {
    match method {
        ToServer::QueueDeclare(declare) => {
            let declaration = QueueDeclaration {
                name: declare.queue.to_string(),
                generated_name: String::new(),
                passive: declare.passive,
                durable: declare.durable,
                exclusive: declare.exclusive,
                auto_delete: declare.auto_delete,
                arguments: arguments(declare.arguments)?,
            };
            client.declare_queue(context, number, declaration, out)?;
            Ok(Reply::DeclareOk.unless(declare.no_wait))
        }
        ToServer::QueuePurge(purge) => {
            let name = queue_name(client, number, purge.queue)?;
            client.purge(context.topology, number, &name, out)?;
            Ok(Reply::PurgeOk.unless(purge.no_wait))
        }
        ToServer::QueueDelete(delete) => {
            let name = queue_name(client, number, delete.queue)?;
            let conditions = DeleteConditions {
                unused: delete.if_unused,
                empty: delete.if_empty,
                ..DeleteConditions::default()
            };
            client.delete_queue(number, &name, conditions, out);
            Ok(Reply::DeleteOk {
                no_wait: delete.no_wait,
                cancelled: Vec::new(),
            })
        }
        method => {
            let (action, reply) = topology_change(client, number, method)?;
            client.change_topology(number, action, out);
            Ok(reply)
        }
    }
}

/// Translates a method for an exchange or a binding.
fn topology_change(
    client: &Client,
    number: u16,
    method: ToServer<'_>,
) -> Result<(Action, Reply), Exception> {
    let (action, ok, no_wait) = match method {
        ToServer::ExchangeDeclare(declare) => {
            let declaration = ExchangeDeclaration {
                name: declare.exchange.to_string(),
                kind: declare.kind.to_string(),
                passive: declare.passive,
                durable: declare.durable,
                auto_delete: declare.auto_delete,
                internal: declare.internal,
                arguments: arguments(declare.arguments)?,
            };
            let ok = ToClient::ExchangeDeclareOk(exchange::DeclareOk);
            (Action::DeclareExchange(declaration), ok, declare.no_wait)
        }
        ToServer::ExchangeDelete(delete) => {
            let action = Action::DeleteExchange {
                name: delete.exchange.to_string(),
                if_unused: delete.if_unused,
            };
            let ok = ToClient::ExchangeDeleteOk(exchange::DeleteOk);
            (action, ok, delete.no_wait)
        }
        ToServer::ExchangeBind(it) => {
            let bind = bind(it.source, it.destination, it.routing_key, it.arguments)?;
            let ok = ToClient::ExchangeBindOk(exchange::BindOk);
            (Action::BindExchange(bind), ok, it.no_wait)
        }
        ToServer::ExchangeUnbind(it) => {
            let bind = bind(it.source, it.destination, it.routing_key, it.arguments)?;
            let ok = ToClient::ExchangeUnbindOk(exchange::UnbindOk);
            (Action::UnbindExchange(bind), ok, it.no_wait)
        }
        ToServer::QueueBind(it) => {
            let queue = queue_name(client, number, it.queue)?;
            let key = default_key(it.queue, it.routing_key, &queue);
            let bind = bind(it.exchange, &queue, key, it.arguments)?;
            let ok = ToClient::QueueBindOk(queue::BindOk);
            (Action::BindQueue(bind), ok, it.no_wait)
        }
        ToServer::QueueUnbind(it) => {
            let queue = queue_name(client, number, it.queue)?;
            let key = default_key(it.queue, it.routing_key, &queue);
            let bind = bind(it.exchange, &queue, key, it.arguments)?;
            let ok = ToClient::QueueUnbindOk(queue::UnbindOk);
            (Action::UnbindQueue(bind), ok, false)
        }
        // Methods of the class `connection` are only valid on channel 0.
        _ => {
            let text = "unimplemented method";
            return Err(Exception::connection(ReplyCode::CommandInvalid, text));
        }
    };
    Ok((action, Reply::Fixed(ok).unless(no_wait)))
}

/// Returns the queue name of a method. An empty name means the last queue that was declared on
/// the channel.
pub(crate) fn queue_name(client: &Client, number: u16, name: &str) -> Result<String, Exception> {
    if !name.is_empty() {
        return Ok(name.to_string());
    }
    match client.last_queue(number) {
        Some(last) => Ok(last.to_string()),
        None => Err(Exception::channel(
            ReplyCode::NotFound,
            "no previously declared queue",
        )),
    }
}

/// Returns the binding key. If both the queue name and the key are empty, it defaults to the name
/// of the last declared queue (spec, `queue.bind`).
fn default_key<'a>(queue_given: &str, key_given: &'a str, queue: &'a str) -> &'a str {
    if queue_given.is_empty() && key_given.is_empty() {
        queue
    } else {
        key_given
    }
}

fn bind(
    source: &str,
    destination: &str,
    routing_key: &str,
    table: Table<'_>,
) -> Result<Bind, Exception> {
    Ok(Bind {
        source: source.to_string(),
        destination: destination.to_string(),
        routing_key: routing_key.to_string(),
        arguments: arguments(table)?,
    })
}

fn arguments(table: Table<'_>) -> Result<Bytes, Exception> {
    check_arguments(table)?;
    Ok(Bytes::copy_from_slice(table.as_bytes()))
}

/// Checks that the `arguments` table of a method is well-formed and within limits.
pub(crate) fn check_arguments(table: Table<'_>) -> Result<(), Exception> {
    table
        .validate(&limits::TABLE)
        .map_err(|error| Exception::connection(error.reply_code(), format!("arguments: {error}")))
}
