//! The resume extension (AMQP class `claim`), which lets a client keep its unacknowledged messages
//! across a reconnect.
//!
//! ```text
//! client                                   broker
//!   basic.consume                     ──▶
//!                                     ◀──  claim.identity (token), basic.consume-ok
//!                                     ◀──  claim.identity (token, sequence), basic.deliver
//!   ····· the connection fails ·····
//!   claim.request (token, sequences,  ──▶
//!                  basic.consume)     ◀──  claim.request-ok (new token, delivery tags), basic.consume-ok
//!   basic.ack, claim.sync             ──▶
//!                                     ◀──  claim.sync-ok, after the commit of the acknowledgement
//! ```
//!
//! These methods are only exchanged with clients that advertise [`CLAIM_CAPABILITY`].

use alloc::format;
use alloc::vec::Vec;

use warren_amqp::{CLAIM_CAPABILITY, ReplyCode, ToClient, ToServer, claim};
use warren_model::{ClaimToken, Exception};
use warren_queue::Claim;
use warren_session::{Client, Resumed, SessionContext, SessionOutput};

use crate::declare::queue_name;
use crate::origin::Origin;
use crate::{Amqp091, send};

impl Amqp091 {
    pub(crate) fn claim_request(
        &mut self,
        client: &mut Client,
        context: &mut SessionContext<'_>,
        number: u16,
        request: &claim::Request<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        check_capability(client)?;
        let (sequences, []) = request.sequences.as_chunks() else {
            let text = "the sequences of claim.request must have 8 bytes each";
            return Err(Exception::connection(ReplyCode::SyntaxError, text));
        };
        let claim = Claim {
            token: ClaimToken(request.token),
            sequences: sequences.iter().copied().map(u64::from_be_bytes).collect(),
        };
        if request.consume.is_empty() {
            // A missing queue only refuses the claim.
            let queue = queue_name(client, number, request.queue).unwrap_or_default();
            client.resume(context, number, &queue, claim, out);
            return Ok(());
        }
        let Ok(method @ ToServer::BasicConsume(consume)) = ToServer::decode(request.consume) else {
            let text = "the field consume of claim.request must be empty or a basic.consume";
            return Err(Exception::connection(ReplyCode::SyntaxError, text));
        };
        // The application sees an error, so attribute it to the `basic.consume` that it sent.
        let origin = Origin::of(number, &method);
        let result = self.basic_consume(client, context, origin, &consume, Some(claim), out);
        if let Err(exception) = result {
            self.fail(client, origin, exception, out);
        }
        Ok(())
    }
}

pub(crate) fn claim_sync(client: &mut Client, out: &mut SessionOutput) -> Result<(), Exception> {
    check_capability(client)?;
    client.sync(out)
}

fn check_capability(client: &Client) -> Result<(), Exception> {
    if client.can_resume() {
        return Ok(());
    }
    let text = format!("the class claim needs the client capability {CLAIM_CAPABILITY}");
    Err(Exception::connection(ReplyCode::NotImplemented, text))
}

/// Sends `claim.identity`, which applies to the next method on the channel.
#[inline]
pub(crate) fn send_identity(channel: u16, token: ClaimToken, sequence: u64, frames: &mut Vec<u8>) {
    let token = token.0;
    claim::Identity { token, sequence }.encode(channel, frames);
}

/// Sends `claim.request-ok`.
pub(crate) fn send_resumed(channel: u16, resumed: &Resumed, out: &mut SessionOutput) {
    let granted: Vec<u8> = resumed.granted.iter().copied().map(u8::from).collect();
    let ok = claim::RequestOk {
        token: resumed.token.0,
        first_tag: resumed.first_tag,
        granted: &granted,
    };
    send(channel, &ToClient::ClaimRequestOk(ok), out);
}
