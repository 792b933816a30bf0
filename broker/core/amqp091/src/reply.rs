//! Turns the answer to a request into the reply that its method expects.

use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::{ToClient, basic, queue};
use warren_model::Exception;
use warren_session::{Answer, Client, SessionOutput};

use crate::claims::send_identity;
use crate::origin::Origin;
use crate::{Amqp091, send};

/// What to send once a request has succeeded.
#[derive(Debug)]
pub(crate) enum Reply {
    /// Nothing, because `no-wait` is set.
    Silence,
    /// A method without fields.
    Fixed(ToClient<'static>),
    /// `connection.tune`, after a login.
    Tune,
    DeclareOk,
    DeleteOk {
        no_wait: bool,
        /// Tags of the cancelled consumers on the channel of `queue.delete`. Their `basic.cancel` follows
        /// `queue.delete-ok`, as in RabbitMQ, because clients treat an earlier `basic.cancel` as an error.
        cancelled: Vec<Arc<str>>,
    },
    PurgeOk,
    ConsumeOk,
    CancelOk(Arc<str>),
    GetOk,
}

impl Reply {
    pub(crate) fn unless(self, no_wait: bool) -> Self {
        if no_wait { Self::Silence } else { self }
    }
}

impl Amqp091 {
    /// Notes the reply that the method at `origin` gets once its request is answered.
    pub(crate) fn expect(&mut self, origin: Origin, reply: Reply) {
        self.pending = Some((origin, reply));
    }

    pub(crate) fn answered(
        &mut self,
        client: &mut Client,
        answer: Result<Answer, Exception>,
        out: &mut SessionOutput,
    ) {
        let (origin, reply) = self.pending.take().expect("only requests are answered");
        match (reply, answer) {
            (Reply::Tune, result) => self.logged_in(client, result.map(drop), out),
            (_, Err(exception)) => self.fail(client, origin, exception, out),
            (reply, Ok(answer)) => self.send_reply(origin.channel, reply, answer, out),
        }
    }

    fn send_reply(&self, channel: u16, reply: Reply, answer: Answer, out: &mut SessionOutput) {
        match (reply, answer) {
            (Reply::Silence, _) => {}
            (Reply::Fixed(method), _) => send(channel, &method, out),
            (
                Reply::DeclareOk,
                Answer::Queue {
                    name,
                    ready,
                    consumers,
                },
            ) => {
                let ok = queue::DeclareOk {
                    queue: &name,
                    message_count: count_field(ready),
                    consumer_count: count_field(consumers),
                };
                send(channel, &ToClient::QueueDeclareOk(ok), out);
            }
            (Reply::DeleteOk { no_wait, cancelled }, Answer::Deleted(count)) => {
                if !no_wait {
                    let message_count = count_field(count);
                    let ok = queue::DeleteOk { message_count };
                    send(channel, &ToClient::QueueDeleteOk(ok), out);
                }
                for tag in cancelled {
                    self.send_cancel(channel, &tag, out);
                }
            }
            (Reply::PurgeOk, Answer::Deleted(count)) => {
                let message_count = count_field(count);
                let ok = queue::PurgeOk { message_count };
                send(channel, &ToClient::QueuePurgeOk(ok), out);
            }
            (Reply::ConsumeOk, Answer::Subscribed { tag, token }) => {
                if let Some(token) = token {
                    send_identity(channel, token, 0, &mut out.frames);
                }
                let ok = basic::ConsumeOk { consumer_tag: &tag };
                send(channel, &ToClient::BasicConsumeOk(ok), out);
            }
            (Reply::CancelOk(tag), _) => {
                let ok = basic::CancelOk { consumer_tag: &tag };
                send(channel, &ToClient::BasicCancelOk(ok), out);
            }
            (Reply::GetOk, Answer::Got(Some(fetched))) => self.send_get_ok(channel, &fetched, out),
            (Reply::GetOk, Answer::Got(None)) => {
                send(channel, &ToClient::BasicGetEmpty(basic::GetEmpty), out);
            }
            (reply, answer) => unreachable!("{answer:?} is no answer for {reply:?}"),
        }
    }
}

/// Converts a count to a 32-bit protocol field, saturating on overflow.
pub(crate) fn count_field(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
