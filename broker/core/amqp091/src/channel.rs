//! Opens channels and dispatches their methods.

use alloc::format;

use warren_amqp::{Failure, RabbitMqVersion, ReplyCode, ToClient, ToServer};
use warren_amqp::{access, basic, channel, confirm, job, tx};
use warren_model::Exception;
use warren_queue::Settlement;
use warren_session::{ChannelState, Client, PrefetchScope, SessionContext, SessionOutput};

use crate::origin::Origin;
use crate::reply::Reply;
use crate::{Amqp091, send};

impl Amqp091 {
    /// Handles a method on a channel other than 0.
    pub(crate) fn channel_method(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        origin: Origin,
        method: ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let number = origin.channel;
        match client.channel_state(number) {
            None => return self.first_method(client, context, number, &method, out),
            Some(ChannelState::Closing) => {
                closing_method(client, number, &method, out);
                return Ok(());
            }
            Some(ChannelState::Open) => {}
        }
        if let Some(assembly) = self.assembly_of(number) {
            let exception = assembly.interrupted();
            self.fail(client, self.content_origin(number), exception, out);
            return Ok(());
        }
        match method {
            ToServer::BasicPublish(publish) => self.basic_publish(client, number, &publish, out),
            ToServer::BasicAck(ack) => {
                client.settle(number, ack.delivery_tag, ack.multiple, Settlement::Ack, out)
            }
            ToServer::BasicNack(nack) => {
                let settlement = nack_settlement(client, nack);
                client.settle(number, nack.delivery_tag, nack.multiple, settlement, out)
            }
            ToServer::BasicReject(reject) => {
                let settlement = reject_settlement(reject.requeue, None);
                client.settle(number, reject.delivery_tag, false, settlement, out)
            }
            // With a cause that this version doesn't know, `job.fail` is a `basic.reject`.
            ToServer::JobFail(fail) => {
                let settlement = reject_settlement(fail.requeue, Failure::of(&fail));
                client.settle(number, fail.delivery_tag, false, settlement, out)
            }
            // Unlike `basic.nack`, this never counts as a failed delivery.
            ToServer::JobRelease(job::Release { delivery_tag }) => {
                client.settle(number, delivery_tag, false, Settlement::Requeue, out)
            }
            ToServer::BasicRecover(recover) => {
                basic_recover(client, number, recover.requeue, out)?;
                send(number, &ToClient::BasicRecoverOk(basic::RecoverOk), out);
                Ok(())
            }
            ToServer::BasicRecoverAsync(recover) => {
                basic_recover(client, number, recover.requeue, out)
            }
            ToServer::BasicGet(get) => self.basic_get(client, context, origin, &get, out),
            ToServer::BasicConsume(consume) => {
                self.basic_consume(client, context, origin, &consume, None, out)
            }
            ToServer::ClaimRequest(request) => {
                self.claim_request(client, context, number, &request, out)
            }
            ToServer::BasicCancel(cancel) => {
                client.unsubscribe(number, cancel.consumer_tag, out)?;
                let reply = Reply::CancelOk(cancel.consumer_tag.into());
                self.expect(origin, reply.unless(cancel.no_wait));
                Ok(())
            }
            ToServer::BasicCancelOk(_) | ToServer::ChannelFlowOk(_) => Ok(()),
            ToServer::BasicQos(qos) => basic_qos(client, number, qos, out),
            ToServer::ConfirmSelect(select) => {
                client.enable_confirms(number)?;
                if !select.no_wait {
                    send(number, &ToClient::ConfirmSelectOk(confirm::SelectOk), out);
                }
                Ok(())
            }
            ToServer::ChannelClose(_) => {
                let close_ok = ToClient::ChannelCloseOk(channel::CloseOk);
                self.end_channel(client, number, &close_ok, out);
                client.release_channel(number);
                Ok(())
            }
            ToServer::ChannelFlow(flow) => channel_flow(number, flow, out),
            ToServer::AccessRequest(_) => {
                // Deprecated, but answered for the sake of older clients, as in RabbitMQ.
                let ok = access::RequestOk { ticket: 1 };
                send(number, &ToClient::AccessRequestOk(ok), out);
                Ok(())
            }
            ToServer::TxSelect(_) => {
                client.enable_transactions(number)?;
                send(number, &ToClient::TxSelectOk(tx::SelectOk), out);
                Ok(())
            }
            ToServer::TxCommit(_) => {
                client.commit(context, number, out)?;
                self.expect(origin, Reply::Fixed(ToClient::TxCommitOk(tx::CommitOk)));
                Ok(())
            }
            ToServer::TxRollback(_) => {
                client.roll_back(number)?;
                send(number, &ToClient::TxRollbackOk(tx::RollbackOk), out);
                Ok(())
            }
            ToServer::ChannelOpen(_) => Err(Exception::connection(
                ReplyCode::ChannelError,
                "second 'channel.open' seen",
            )),
            method => {
                let reply = crate::declare::request(client, context, number, method, out)?;
                self.expect(origin, reply);
                Ok(())
            }
        }
    }

    /// Handles a method on a channel that is not open. Only `channel.open` is allowed.
    fn first_method(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        number: u16,
        method: &ToServer<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let open = match method {
            ToServer::ChannelOpen(open) => open,
            // Client and broker closed the channel at the same time.
            ToServer::ChannelCloseOk(_) => return Ok(()),
            _ => {
                let text = "expected 'channel.open'";
                return Err(Exception::connection(ReplyCode::ChannelError, text));
            }
        };
        // As in RabbitMQ, channel-max limits the number of open channels, not their highest number.
        let (count, channel_max) = (client.channel_count(), client.tuning().channel_max);
        if count >= usize::from(channel_max) {
            let text = format!(
                "number of channels opened ({count}) has reached the negotiated channel_max ({channel_max})"
            );
            // RabbitMQ reports this error without a method.
            self.close(client, Origin::none(0), ReplyCode::NotAllowed, &text, out);
            return Ok(());
        }
        client.open_channel(context, number, open.out_of_band, out)?;
        send(number, &ToClient::ChannelOpenOk(channel::OpenOk), out);
        Ok(())
    }
}

/// Handles a method after `channel.close` was sent. Everything but the reply is ignored (spec 1.5.2.5).
fn closing_method(
    client: &mut Client,
    number: u16,
    method: &ToServer<'_>,
    out: &mut SessionOutput,
) {
    match method {
        ToServer::ChannelCloseOk(_) => client.release_channel(number),
        ToServer::ChannelClose(_) => {
            client.release_channel(number);
            send(number, &ToClient::ChannelCloseOk(channel::CloseOk), out);
        }
        _ => {}
    }
}

fn nack_settlement(client: &Client, nack: basic::Nack) -> Settlement {
    let options = client.options();
    // When an internal client requeues a message, no application has tried to process it.
    if !nack.requeue {
        Settlement::Reject
    } else if options.rabbitmq_version == RabbitMqVersion::V4_3 || options.is_internal {
        Settlement::Requeue
    } else {
        Settlement::Nack
    }
}

fn reject_settlement(requeue: bool, failure: Option<Failure>) -> Settlement {
    match (failure, requeue) {
        (Some(failure), true) => Settlement::FailWith(failure),
        (Some(failure), false) => Settlement::RejectWith(failure),
        (None, true) => Settlement::Fail,
        (None, false) => Settlement::Reject,
    }
}

fn basic_recover(
    client: &mut Client,
    number: u16,
    requeue: bool,
    out: &mut SessionOutput,
) -> Result<(), Exception> {
    if !requeue {
        // Redelivery to the original consumer is not supported. The text is RabbitMQ's.
        let text = "requeue=false";
        return Err(Exception::connection(ReplyCode::NotImplemented, text));
    }
    client.requeue_all(number, out)
}

fn basic_qos(
    client: &mut Client,
    number: u16,
    qos: basic::Qos,
    out: &mut SessionOutput,
) -> Result<(), Exception> {
    if qos.prefetch_size != 0 {
        let text = format!("prefetch_size!=0 ({})", qos.prefetch_size);
        return Err(Exception::connection(ReplyCode::NotImplemented, text));
    }
    // RabbitMQ 4.3 applies the global limit to each consumer. Clients of earlier versions
    // expect one limit for the channel.
    let scope = if qos.global {
        PrefetchScope::Channel
    } else {
        PrefetchScope::Consumer
    };
    client.set_prefetch(number, scope, qos.prefetch_count, out)?;
    send(number, &ToClient::BasicQosOk(basic::QosOk), out);
    Ok(())
}

fn channel_flow(
    number: u16,
    flow: channel::Flow,
    out: &mut SessionOutput,
) -> Result<(), Exception> {
    if !flow.active {
        let text = "active=false";
        return Err(Exception::connection(ReplyCode::NotImplemented, text));
    }
    let ok = channel::FlowOk { active: true };
    send(number, &ToClient::ChannelFlowOk(ok), out);
    Ok(())
}
