//! The broker's side of AMQP 0-9-1: a [`Protocol`] that translates between frames and the session's [`Client`].
//!
//! ```text
//! protocol header ─▶ start ─▶ login ─▶ tune ─▶ open ─▶ channels ─▶ close
//! ```
//!
//! [`Protocol::receive`] decodes a frame with `warren-amqp`, and calls the matching method of the `Client`. If that is a
//! request, the protocol notes which reply it owes, and sends it when [`Protocol::handle`] brings the answer. This crate
//! only has the rules that concern frames: their order, their size limits and what their flags mean.
//!
//! Its tests drive a whole [`Session`] with a real topology and real shards, so they cover `warren-session` too.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod channel;
mod claims;
mod close;
mod consume;
mod declare;
mod frames;
mod handshake;
mod origin;
mod publish;
mod reply;

#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use warren_amqp::frame::HEARTBEAT;
use warren_amqp::limits::FRAME_MAX_BEFORE_OPEN;
use warren_amqp::{ToClient, claim, connection};
use warren_session::{
    Client, ClientEvent, NumberMap, OutgoingMessage, Protocol, Session, SessionContext,
    SessionOutput,
};

use handshake::{Capabilities, Handshake};
use origin::Origin;
use publish::Assembly;
use reply::Reply;

/// The AMQP 0-9-1 state of one connection.
#[derive(Debug)]
pub struct Amqp091 {
    handshake: Handshake,
    capabilities: Capabilities,
    /// Maximum payload of a frame. The negotiated limit applies from `connection.open` on.
    frame_max: u32,
    /// The messages that are being received, by channel.
    assemblies: NumberMap<u16, Assembly>,
    /// The last request, and the reply that it gets once it is answered.
    pending: Option<(Origin, Reply)>,
    /// The last frame of a channel or the connection, held back until [`ClientEvent::Closed`].
    last_frame: Vec<u8>,
}

impl Amqp091 {
    /// Creates a session that expects the protocol header.
    pub fn session(client: Client) -> Session<Self> {
        let protocol = Self {
            handshake: Handshake::Header,
            capabilities: Capabilities::default(),
            frame_max: FRAME_MAX_BEFORE_OPEN,
            assemblies: NumberMap::new(),
            pending: None,
            last_frame: Vec::new(),
        };
        Session { client, protocol }
    }
}

impl Protocol for Amqp091 {
    #[inline]
    fn receive(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> usize {
        if self.handshake == Handshake::Header {
            return self.protocol_header(client, bytes, out);
        }
        match self.whole_publish(client, context, bytes, out) {
            Some(len) => len,
            None => self.next_frame(client, context, bytes, out),
        }
    }

    fn deliver(&mut self, message: &OutgoingMessage<'_>, frames: &mut Vec<u8>) {
        consume::send_delivery(message, self.frame_max, frames);
    }

    fn handle(&mut self, client: &mut Client, event: ClientEvent, out: &mut SessionOutput) {
        let reports_blocking = self.capabilities.connection_blocked && client.is_open();
        match event {
            ClientEvent::Answer(answer) => self.answered(client, answer, out),
            ClientEvent::Confirm(channel, confirm) => publish::send_confirm(channel, confirm, out),
            ClientEvent::Returned(channel, message) => self.send_return(channel, &message, out),
            ClientEvent::Cancelled {
                channel,
                tag,
                reason,
            } => self.consumer_cancelled(client, channel, tag, reason, out),
            ClientEvent::GetTimedOut(channel) => self.close_timed_out(client, channel, out),
            ClientEvent::Resumed(channel, resumed) => claims::send_resumed(channel, &resumed, out),
            ClientEvent::Synced => send(0, &ToClient::ClaimSyncOk(claim::SyncOk), out),
            ClientEvent::Blocked(reason) if reports_blocking => {
                let blocked = connection::Blocked { reason };
                send(0, &ToClient::ConnectionBlocked(blocked), out);
            }
            ClientEvent::Unblocked if reports_blocking => {
                send(
                    0,
                    &ToClient::ConnectionUnblocked(connection::Unblocked),
                    out,
                );
            }
            ClientEvent::Blocked(_) | ClientEvent::Unblocked => {}
            ClientEvent::Heartbeat => out.frames.extend_from_slice(&HEARTBEAT),
            ClientEvent::Close(code, text) => self.close(client, Origin::none(0), code, &text, out),
            ClientEvent::Detached => self.assemblies.clear(),
            ClientEvent::Closed => out.frames.extend(core::mem::take(&mut self.last_frame)),
        }
    }
}

fn send(channel: u16, method: &ToClient<'_>, out: &mut SessionOutput) {
    method.encode(channel, &mut out.frames);
}
