//! Opens and closes channels and closes connections, whichever side initiates it.

use alloc::vec::Vec;

use warren_amqp::{Frame, ReplyCode, ToClient, ToServer, channel, connection};

use super::application::ApplicationState;
use super::broker::BrokerState;
use super::{Connection, Output};
use crate::channel::{Answer, Channel, ChannelState, Mode, open_frame};
use crate::error::{REGULAR_CLOSE, Refusal};
use crate::limits::{DECLARED_MILLIS, HANDSHAKE_MILLIS};

impl Connection {
    /// Handles the application's `connection.close`. The reply is held back until all publishes are
    /// confirmed and all settlements are committed.
    pub(super) fn application_closes(&mut self, out: &mut Output) {
        self.application = ApplicationState::Closing;
        self.stop_consuming();
        self.close_broker_if_settled(out);
    }

    /// Sends `connection.close-ok` to the application.
    pub(super) fn finish_application_close(&mut self, out: &mut Output) {
        ToClient::ConnectionCloseOk(connection::CloseOk).encode(0, out.application.end());
        self.application = ApplicationState::Closed;
    }

    /// Handles a frame that arrives after the sidecar has sent `connection.close`. Everything
    /// except `connection.close-ok` and `connection.close` is ignored.
    pub(super) fn refused_frame(&mut self, frame: Frame<'_>) {
        if let Frame::Method {
            channel: 0,
            payload,
        } = frame
            && let Ok(ToServer::ConnectionCloseOk(_) | ToServer::ConnectionClose(_)) =
                ToServer::decode(payload)
        {
            self.end_application();
        }
    }

    /// Stops waiting for the application to respond. Buffered publishes are still sent after its
    /// socket closes.
    pub(super) fn end_application(&mut self) {
        self.deadline = None;
        self.application = if self.has_unconfirmed() {
            ApplicationState::Left
        } else {
            ApplicationState::Closed
        };
    }

    /// Closes the application's connection with an error and drops its buffered publishes.
    pub(super) fn refuse_application(&mut self, refusal: &Refusal, out: &mut Output) {
        self.send_refusal(refusal, out);
        self.drop_channels(out);
        self.close_broker_if_settled(out);
    }

    /// Sends `connection.close` to the application.
    pub(super) fn send_refusal(&mut self, refusal: &Refusal, out: &mut Output) {
        out.notices.push(alloc::format!(
            "closing the application's connection: {}",
            refusal.text
        ));
        let text = refusal.reply_text();
        ToClient::ConnectionClose(refusal.connection_close(&text)).encode(0, out.application.end());
        self.application = ApplicationState::Refused;
        self.deadline = Some(self.now.saturating_add(HANDSHAKE_MILLIS));
    }

    /// Closes the broker connection if the application is gone and nothing is left to confirm or
    /// commit.
    pub(super) fn close_broker_if_settled(&mut self, out: &mut Output) {
        if self.needs_broker() {
            return;
        }
        match self.broker {
            BrokerState::Disconnected if self.application == ApplicationState::Closing => {
                self.finish_application_close(out);
            }
            BrokerState::Disconnected | BrokerState::Closing => {}
            BrokerState::Open => {
                let close = connection::Close {
                    reply_code: ReplyCode::ReplySuccess.code(),
                    reply_text: "the application closed its connection",
                    class_id: 0,
                    method_id: 0,
                };
                ToServer::ConnectionClose(close).encode(0, out.broker.end());
                self.broker = BrokerState::Closing;
            }
            BrokerState::Start | BrokerState::Tune | BrokerState::OpenOk => {
                out.close_broker = Some("the application disconnected".into());
            }
        }
    }

    /// Handles the broker's `connection.close`. Temporary errors lead to a reconnect and are hidden
    /// from the application.
    pub(super) fn broker_closes(&mut self, close: &connection::Close<'_>, out: &mut Output) {
        ToServer::ConnectionCloseOk(connection::CloseOk).encode(0, out.broker.end());
        let code = ReplyCode::from_code(close.reply_code).unwrap_or(ReplyCode::InternalError);
        let text = without_code(close.reply_text);
        out.close_broker = Some(close.reply_text.into());
        let is_open = self.broker.is_open();
        self.broker = BrokerState::Closing;
        // A resource error with no failing method means that the broker is low on memory.
        let is_temporary = code == ReplyCode::ConnectionForced
            || code == ReplyCode::ResourceError && close.class_id == 0;
        let refusal = Refusal::new(code, text).caused_by((close.class_id, close.method_id));
        match self.application {
            _ if !is_open => self.broker_refuses(code, text, out),
            _ if is_temporary => {}
            ApplicationState::Running => self.refuse_application(&refusal, out),
            _ => self.drop_publishes(&refusal, out),
        }
    }

    /// Drops the remaining publishes of a disconnected application after the broker has refused
    /// them.
    pub(super) fn drop_publishes(&mut self, refusal: &Refusal, out: &mut Output) {
        out.notices.push(alloc::format!(
            "the broker refused the remaining publishes of a disconnected application: {}",
            refusal.text
        ));
        self.drop_channels(out);
    }

    fn drop_channels(&mut self, out: &mut Output) {
        if let count @ 1.. = self.entrusted_publishes() {
            out.notices.push(alloc::format!(
                "dropping publishes that the broker never confirmed: {count}"
            ));
        }
        for channel in core::mem::take(&mut self.channels).into_values() {
            self.buffered -= channel.size();
        }
    }

    pub(super) fn open_channel(&mut self, number: u16, out: &mut Output) -> Result<(), Refusal> {
        if number > self.tune.channel_max {
            let text = alloc::format!(
                "number of channels opened ({number}) has reached the negotiated channel_max ({})",
                self.tune.channel_max
            );
            return Err(Refusal::new(ReplyCode::NotAllowed, text));
        }
        let publisher = self.unique();
        let mut channel = Channel::new(publisher);
        match self.remove_channel(number) {
            None => {}
            // The number is in use for restoring declarations. That channel's `channel.close` has
            // already been sent, so the broker will handle it before this `channel.open`.
            Some(restoring) if restoring.state == ChannelState::Restoring => {
                channel.requests = restoring.requests;
            }
            Some(_) => {
                let text = "second 'channel.open' seen";
                return Err(Refusal::new(ReplyCode::ChannelError, text));
            }
        }
        self.channels.insert(number, channel);
        let frame = open_frame(number, publisher, 1);
        self.request_frame(number, frame, Answer::Forward, out);
        Ok(())
    }

    pub(super) fn channel_close_ok(&mut self, number: u16, out: &mut Output) {
        if let Some(ChannelState::Refused { broker_waits }) =
            self.channels.get(&number).map(|channel| channel.state)
        {
            self.remove_channel(number);
            if broker_waits {
                let close_ok = ToServer::ChannelCloseOk(channel::CloseOk);
                self.send(number, &close_ok, out);
            }
        }
    }

    pub(super) fn close_channel(&mut self, number: u16, out: &mut Output) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        match channel.state {
            ChannelState::Opening | ChannelState::Open => self.end_channel(number, out),
            // The sidecar was already closing the channel because of an error, which no longer
            // needs reporting.
            ChannelState::Closing => channel.refusal = None,
            ChannelState::Restoring | ChannelState::Refused { .. } => {
                let close_ok = ToClient::ChannelCloseOk(channel::CloseOk);
                close_ok.encode(number, out.application.end());
            }
        }
    }

    /// Starts closing a channel. [`Self::close_channel_if_settled`] finishes the job.
    pub(super) fn end_channel(&mut self, number: u16, out: &mut Output) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        channel.state = ChannelState::Closing;
        channel.publish = None;
        let consumers = channel.end_consumers();
        self.close_channel_if_settled(number, out);
        self.forget_ended_queues(consumers.into_values());
    }

    /// Sends a closing channel's `channel.close` to the broker once no publish or settlement can be
    /// lost by doing so.
    pub(super) fn close_channel_if_settled(&mut self, number: u16, out: &mut Output) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        let is_due = channel.state == ChannelState::Closing && !channel.is_close_requested;
        if !is_due || channel.has_unconfirmed() {
            return;
        }
        channel.is_close_requested = true;
        channel.claims.forget_returned();
        let close = ToServer::ChannelClose(REGULAR_CLOSE);
        self.request(number, &close, Answer::Forward, out);
    }

    /// Closes the application's channel with an error. Set `broker_waits` if the broker initiated
    /// the close and expects a `channel.close-ok`.
    pub(super) fn refuse_channel(
        &mut self,
        number: u16,
        close: &channel::Close<'_>,
        broker_waits: bool,
        out: &mut Output,
    ) {
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        if self.application == ApplicationState::Left && !channel.publishes.is_empty() {
            out.notices.push(alloc::format!(
                "dropping publishes that the broker never confirmed: {}; {}",
                channel.publishes.len(),
                close.reply_text
            ));
        }
        self.buffered -= channel.clear();
        let refused = ChannelState::Refused { broker_waits };
        let before = core::mem::replace(&mut channel.state, refused);
        ToClient::ChannelClose(*close).encode(number, out.application.end());
        if before == ChannelState::Closing && channel.refusal.take().is_none() {
            // Both sides are closing the channel at once, so the application expects a
            // `channel.close-ok` too.
            ToClient::ChannelCloseOk(channel::CloseOk).encode(number, out.application.end());
        }
        self.unblock(out);
    }

    /// Handles the broker's `channel.close`.
    pub(super) fn broker_closes_channel(
        &mut self,
        number: u16,
        close: &channel::Close<'_>,
        out: &mut Output,
    ) {
        let Some(channel) = self.channels.get(&number) else {
            return;
        };
        let state = channel.state;
        let is_restoring = channel.is_restoring();
        if state == ChannelState::Closing && channel.is_close_requested {
            return self.both_close_channel(number, out);
        }
        let code = ReplyCode::from_code(close.reply_code).unwrap_or(ReplyCode::InternalError);
        let text = without_code(close.reply_text);
        if is_restoring && self.may_succeed_later(code) {
            self.record_refusal(Refusal::new(code, text));
            out.close_broker = Some(close.reply_text.into());
        } else if state == ChannelState::Restoring {
            let text = alloc::format!(
                "failed to restore this connection's queues after an outage: {text}"
            );
            self.refuse_application(&Refusal::new(code, text), out);
        } else {
            self.refuse_channel(number, close, true, out);
            self.check_restored(out);
            self.close_broker_if_settled(out);
        }
    }

    /// Returns true if restoring a channel failed with an error that another reconnect may resolve.
    fn may_succeed_later(&self, code: ReplyCode) -> bool {
        match code {
            // The broker may not have noticed that the old connection is gone, in which case that
            // connection still owns exclusive queues and consumers.
            ReplyCode::ResourceLocked | ReplyCode::AccessRefused => !self.is_time_over(),
            // The application that declares the queue or exchange may not have reconnected yet.
            ReplyCode::NotFound => self
                .refused_since
                .is_none_or(|since| self.now < since.saturating_add(DECLARED_MILLIS)),
            _ => false,
        }
    }

    /// Handles a `channel.close` from the broker that crossed the application's own. The broker
    /// will still reply to the application's close, and that reply is all the application needs to
    /// see.
    fn both_close_channel(&mut self, number: u16, out: &mut Output) {
        if let Some(channel) = self.channels.get_mut(&number) {
            let close = channel.requests.pop_back();
            self.buffered -= channel.clear();
            channel.requests.extend(close);
        }
        let close_ok = ToServer::ChannelCloseOk(channel::CloseOk);
        self.send(number, &close_ok, out);
        self.check_restored(out);
    }

    /// Handles `channel.close-ok` by forwarding it, or by reporting the error that made the sidecar
    /// close the channel.
    pub(super) fn channel_closed(&mut self, number: u16, raw: &[u8], out: &mut Output) {
        let channel = self.channels.get_mut(&number);
        let Some(refusal) = channel.and_then(|channel| channel.refusal.clone()) else {
            self.remove_channel(number);
            out.application.end().extend_from_slice(raw);
            return;
        };
        let text = refusal.reply_text();
        self.refuse_channel(number, &refusal.channel_close(&text), false, out);
    }

    /// Closes all transactional channels after the broker connection is lost, because the outcome
    /// of their transactions is unknown.
    pub(super) fn end_transactions(&mut self, out: &mut Output) {
        let ended: Vec<u16> = self
            .channels
            .iter()
            .filter(|(_, channel)| channel.mode == Mode::Transactions && channel.is_usable())
            .map(|(number, _)| *number)
            .collect();
        let refusal = Refusal::new(
            ReplyCode::PreconditionFailed,
            "the connection to the broker was lost during a transaction; open a new channel and retry the transaction",
        );
        let text = refusal.reply_text();
        for number in ended {
            self.refuse_channel(number, &refusal.channel_close(&text), false, out);
        }
    }
}

/// Strips the reply code prefix (such as `NOT_FOUND - `), which [`Refusal::reply_text`] adds back.
fn without_code(text: &str) -> &str {
    match text.split_once(" - ") {
        Some((code, rest))
            if code
                .bytes()
                .all(|byte| byte.is_ascii_uppercase() || byte == b'_') =>
        {
            rest
        }
        _ => text,
    }
}
