//! Tracks synchronous methods, such as `queue.declare`, until the broker replies.

use alloc::boxed::Box;
use alloc::vec::Vec;

use warren_amqp::{ReplyCode, ToClient, ToServer, basic, confirm, exchange, queue};

use super::application::ApplicationState;
use super::broker::BrokerState;
use super::{Connection, Output};
use crate::channel::{Answer, Channel, ChannelState, Consumer, Mode, Request, StreamPosition};
use crate::declarations::decode;
use crate::error::Refusal;

impl Connection {
    /// Handles a synchronous method from the application.
    pub(super) fn channel_request(&mut self, number: u16, method: &ToServer<'_>, out: &mut Output) {
        let consumer_tag = alloc::format!("amq.ctag-{:032x}", self.unique());
        if matches!(method, ToServer::ConfirmSelect(_)) {
            self.enable_confirms(number, out);
        }
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        match method {
            ToServer::ConfirmSelect(_) if channel.mode == Mode::Confirms => {
                let next = channel.next_publish();
                channel.confirms_from.get_or_insert(next);
            }
            ToServer::TxSelect(_) if channel.mode == Mode::Undecided => {
                channel.mode = Mode::Transactions;
            }
            _ => {}
        }
        let last_queue = channel.known_last_queue();
        channel.declaring += usize::from(matches!(method, ToServer::QueueDeclare(_)));
        let (method, waits) = with_names(*method, last_queue.as_deref(), &consumer_tag);
        let answer = if waits { Answer::Forward } else { Answer::Drop };
        self.request(number, &method, answer, out);
    }

    /// Sends a method that has no reply. While the broker is disconnected the method is dropped,
    /// because any delivery tags in it belong to the lost connection.
    pub(super) fn send(&mut self, number: u16, method: &ToServer<'_>, out: &mut Output) {
        if self.broker.is_open() {
            method.encode(number, out.broker.end());
        }
    }

    /// Sends a request to the broker, now or after the next reconnect, and keeps it until the reply
    /// arrives.
    pub(super) fn request(
        &mut self,
        number: u16,
        method: &ToServer<'_>,
        answer: Answer,
        out: &mut Output,
    ) {
        let mut frame = Vec::new();
        method.encode(number, &mut frame);
        self.request_frame(number, frame.into(), answer, out);
    }

    pub(super) fn request_frame(
        &mut self,
        number: u16,
        frame: Box<[u8]>,
        answer: Answer,
        out: &mut Output,
    ) {
        let order = self.next_order();
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        if self.broker == BrokerState::Open {
            out.broker.end().extend_from_slice(&frame);
        }
        let request = Request {
            order,
            frame,
            answer,
        };
        self.buffered += request.size();
        channel.requests.push_back(request);
    }

    /// Handles the broker's reply to a channel's oldest pending request.
    pub(super) fn answered(
        &mut self,
        number: u16,
        answer: &ToClient<'_>,
        raw: &[u8],
        out: &mut Output,
    ) -> Result<(), Refusal> {
        let is_running = self.application == ApplicationState::Running;
        let Some(channel) = self.channels.get_mut(&number) else {
            return Ok(());
        };
        let Some(request) = channel.requests.pop_front() else {
            if !is_running || !channel.is_usable() {
                // The request was dropped when the connection or the channel closed.
                return Ok(());
            }
            let text = alloc::format!("received {} with no request pending", answer.name());
            return Err(Refusal::new(ReplyCode::UnexpectedFrame, text));
        };
        if request.answer == Answer::Restored {
            if channel.state == ChannelState::Restoring && channel.requests.is_empty() {
                self.remove_channel(number);
            }
            self.check_restored(out);
            return Ok(());
        }
        self.buffered -= request.size();
        if let ToClient::ChannelCloseOk(_) = answer {
            self.channel_closed(number, raw, out);
            return Ok(());
        }
        if request.answer == Answer::Forward {
            out.application.end().extend_from_slice(raw);
        }
        self.complete(number, &request, answer, out);
        Ok(())
    }

    /// Records the effect of a successful request so that it can be restored after a reconnect.
    fn complete(
        &mut self,
        number: u16,
        request: &Request,
        answer: &ToClient<'_>,
        out: &mut Output,
    ) {
        let (Some(method), Some(channel)) =
            (decode(&request.frame), self.channels.get_mut(&number))
        else {
            return;
        };
        let ended = match method {
            ToServer::BasicCancel(cancel) => channel.consumers.remove(cancel.consumer_tag),
            _ => None,
        };
        channel.complete(&method, answer, &request.frame);
        self.forget_ended_queues(ended.into_iter());
        let queue = match answer {
            ToClient::QueueDeclareOk(declared) => declared.queue,
            _ => "",
        };
        if let Err(refusal) = self.declarations.apply(&method, queue) {
            self.refuse_application(&refusal, out);
        }
    }
}

impl Channel {
    /// Records the effect of a successful request on the channel.
    fn complete(&mut self, method: &ToServer<'_>, answer: &ToClient<'_>, frame: &[u8]) {
        match (method, answer) {
            (ToServer::ChannelOpen(_), _) if self.state == ChannelState::Opening => {
                self.state = ChannelState::Open;
            }
            (ToServer::QueueDeclare(_), ToClient::QueueDeclareOk(declared)) => {
                self.declaring -= 1;
                self.last_queue = Some(declared.queue.into());
            }
            (ToServer::ConfirmSelect(_), _) => self.is_confirming = true,
            // The broker also requeued any deliveries that arrived while the request was in flight.
            (ToServer::BasicRecover(_), _) => self.claims.forget_unsettled(),
            (ToServer::BasicQos(qos), _) if qos.global => {
                self.channel_prefetch = qos.prefetch_count
            }
            (ToServer::BasicQos(qos), _) => self.prefetch = qos.prefetch_count,
            (ToServer::BasicConsume(consume), _) if self.is_usable() => {
                let consumer = Consumer {
                    frame: frame.into(),
                    queue: consume.queue.into(),
                    token: None,
                    prefetch: self.prefetch,
                    stream: StreamPosition::Unknown,
                };
                self.consumers.insert(consume.consumer_tag.into(), consumer);
            }
            _ => {}
        }
    }
}

/// Makes a method safe to replay after a reconnect by filling in empty names and clearing
/// `no-wait`. Also returns whether the application expects a reply.
fn with_names<'a>(
    method: ToServer<'a>,
    last_queue: Option<&'a str>,
    consumer_tag: &'a str,
) -> (ToServer<'a>, bool) {
    let named = |queue: &'a str| match last_queue {
        Some(last) if queue.is_empty() => last,
        _ => queue,
    };
    match method {
        ToServer::QueueDeclare(declare) => {
            let method = queue::Declare {
                no_wait: false,
                ..declare
            };
            (ToServer::QueueDeclare(method), !declare.no_wait)
        }
        ToServer::QueueBind(bind) => {
            // If both are empty, RabbitMQ uses the queue name as the routing key.
            let routing_key = if bind.queue.is_empty() && bind.routing_key.is_empty() {
                named("")
            } else {
                bind.routing_key
            };
            let method = queue::Bind {
                queue: named(bind.queue),
                routing_key,
                no_wait: false,
                ..bind
            };
            (ToServer::QueueBind(method), !bind.no_wait)
        }
        ToServer::QueueUnbind(unbind) => {
            let method = queue::Unbind {
                queue: named(unbind.queue),
                ..unbind
            };
            (ToServer::QueueUnbind(method), true)
        }
        ToServer::QueuePurge(purge) => {
            let method = queue::Purge {
                queue: named(purge.queue),
                no_wait: false,
            };
            (ToServer::QueuePurge(method), !purge.no_wait)
        }
        ToServer::QueueDelete(delete) => {
            let method = queue::Delete {
                queue: named(delete.queue),
                no_wait: false,
                ..delete
            };
            (ToServer::QueueDelete(method), !delete.no_wait)
        }
        ToServer::BasicGet(get) => (
            ToServer::BasicGet(basic::Get {
                queue: named(get.queue),
                ..get
            }),
            true,
        ),
        ToServer::BasicConsume(consume) => {
            let tag = if consume.consumer_tag.is_empty() {
                consumer_tag
            } else {
                consume.consumer_tag
            };
            let method = basic::Consume {
                queue: named(consume.queue),
                consumer_tag: tag,
                no_wait: false,
                ..consume
            };
            (ToServer::BasicConsume(method), !consume.no_wait)
        }
        other => without_no_wait(other),
    }
}

/// The part of [`with_names`] for methods that have no names to fill in.
fn without_no_wait(method: ToServer<'_>) -> (ToServer<'_>, bool) {
    match method {
        ToServer::BasicCancel(cancel) => {
            let method = basic::Cancel {
                no_wait: false,
                ..cancel
            };
            (ToServer::BasicCancel(method), !cancel.no_wait)
        }
        ToServer::ExchangeDeclare(declare) => {
            let method = exchange::Declare {
                no_wait: false,
                ..declare
            };
            (ToServer::ExchangeDeclare(method), !declare.no_wait)
        }
        ToServer::ExchangeDelete(delete) => {
            let method = exchange::Delete {
                no_wait: false,
                ..delete
            };
            (ToServer::ExchangeDelete(method), !delete.no_wait)
        }
        ToServer::ExchangeBind(bind) => {
            let method = exchange::Bind {
                no_wait: false,
                ..bind
            };
            (ToServer::ExchangeBind(method), !bind.no_wait)
        }
        ToServer::ExchangeUnbind(unbind) => {
            let method = exchange::Unbind {
                no_wait: false,
                ..unbind
            };
            (ToServer::ExchangeUnbind(method), !unbind.no_wait)
        }
        ToServer::ConfirmSelect(select) => {
            let method = confirm::Select { no_wait: false };
            (ToServer::ConfirmSelect(method), !select.no_wait)
        }
        other => (other, true),
    }
}

impl Channel {
    /// Returns true while restore requests are awaiting a reply.
    pub(super) fn is_restoring(&self) -> bool {
        self.requests
            .front()
            .is_some_and(|request| request.answer == Answer::Restored)
    }
}
