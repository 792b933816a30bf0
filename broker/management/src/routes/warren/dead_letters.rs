//! Replays dead letters: moves them back to the queues that they came from.

use serde_json::json;
use sha2::{Digest as _, Sha256};
use warren_amqp::{Header, Table};
use warren_contract::queues::{ReplayRequest, Replayed};
use warren_topology::{REPLACED, Vhost};
use warren_transfer::message::{Changes, Message};

use super::mover::{message_count, move_first, uninterrupted};
use super::peek::{read_messages, readable_queue};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, Route, post};

pub(crate) const ROUTES: &[Route] = &[post(
    "/api/warren/queues/{vhost}/{queue}/replay",
    Access::Management,
    "Move the first `count` dead letters back to the queues that they came from. The response has the number of \
     `replayed` messages.",
    Async(|request| Box::pin(uninterrupted(replay(request)))),
)];

/// Headers stripped from a replayed message.
const REMOVED_HEADERS: [&str; 8] = [
    "x-death",
    "x-first-death-exchange",
    "x-first-death-queue",
    "x-first-death-reason",
    "x-last-death-exchange",
    "x-last-death-queue",
    "x-last-death-reason",
    "CC",
];

/// A dead letter selected for replay.
struct DeadLetter {
    origin: Origin,
    digest: Digest,
}

/// The queue a dead letter came from, and the exchange and routing key it had there.
struct Origin {
    queue: String,
    address: Address,
}

#[derive(Default)]
struct Address {
    exchange: String,
    routing_key: Vec<u8>,
}

impl Origin {
    /// If the origin queue was replaced and is gone, redirects to its successor.
    fn after_replacement(mut self, vhost: &Vhost) -> Self {
        if vhost.queue(&self.queue).is_none()
            && let Some((successor, id)) = self.queue.rsplit_once(REPLACED)
            && id.parse::<u64>().is_ok()
        {
            self.queue.truncate(successor.len());
        }
        self
    }
}

/// The SHA-256 hash of a header and a body.
type Digest = [u8; 32];

async fn replay(request: ApiRequest) -> ApiResult {
    let ReplayRequest { count } = request.json()?;
    let count = message_count(count)?;
    let charged = request.memory.charged();
    let letters = first_dead_letters(&request, count).await?;
    request.memory.refund_to(charged);
    let sources: Vec<&str> = letters.iter().map(|it| it.origin.queue.as_str()).collect();
    // Check each message against what we peeked, since another client may have taken it.
    let prepare = |position: usize, message: &mut Message| {
        let digest = digest(&message.header, &message.body);
        let Some(letter) = letters.get(position).filter(|it| it.digest == digest) else {
            return Err(ApiError::bad_request(
                "another client takes messages from this queue; stop it, or try again",
            ));
        };
        let address = &letter.origin.address;
        let changes = Changes {
            exchange: Some(address.exchange.as_str().into()),
            routing_key: Some(&address.routing_key),
            removed_headers: REMOVED_HEADERS.into(),
            removes_user_id: true,
            ..Changes::default()
        };
        Ok(changes.apply(message)?)
    };
    let replayed = move_first(&request, &sources, prepare).await?;
    Ok(ApiResponse::Json(json!(Replayed {
        replayed: replayed as u64
    })))
}

/// Peeks at the head of the queue, stopping at the first message that can't be replayed.
///
/// We peek first because fetching a message and putting it back would flag it as redelivered.
async fn first_dead_letters(
    request: &ApiRequest,
    count: usize,
) -> Result<Vec<DeadLetter>, ApiError> {
    let vhost = request.vhost()?;
    let queue = readable_queue(request)?;
    let mut letters = Vec::new();
    for delivery in read_messages(request, queue, 0, count).await? {
        let origin = origin(&delivery.message).map(|origin| origin.after_replacement(vhost));
        let problem = match origin {
            None => String::from(
                "the next message is not a dead letter: a client published it to this queue, or it was moved, migrated or restored there; move it to its queue instead",
            ),
            Some(Origin { queue: name, .. }) if vhost.queue(&name).is_none() => {
                format!(
                    "the next message came from queue '{name}', which no longer exists: declare it again, or move the message to another queue"
                )
            }
            Some(origin) => {
                let digest = digest(&delivery.header(), delivery.message.body());
                letters.push(DeadLetter { origin, digest });
                continue;
            }
        };
        if letters.is_empty() {
            return Err(ApiError::bad_request(problem));
        }
        break;
    }
    Ok(letters)
}

fn digest(header: &[u8], body: &[u8]) -> Digest {
    let mut hash = Sha256::new();
    // The header includes the body size, so the concatenation is unambiguous.
    hash.update(header);
    hash.update(body);
    hash.finalize().into()
}

/// Reads the newest `x-death` entry, but only from real dead letters. A client could forge the header to target a queue
/// it may not write to.
fn origin(message: &warren_model::Message) -> Option<Origin> {
    if !message.is_dead_letter() {
        return None;
    }
    let header = Header::decode(message.header()).ok()?;
    let headers = header.properties.headers().ok()??;
    let newest = headers.get("x-death").ok()??.as_array()?.iter().next()?;
    let death = newest.ok()?.as_table()?;
    Some(Origin {
        queue: death.get("queue").ok()??.as_str()?.to_owned(),
        address: address_in(death).unwrap_or_default(),
    })
}

/// Returns the address in an `x-death` entry that the broker wrote. An entry with a higher count may have come from the
/// publisher, so it isn't trusted.
fn address_in(death: Table<'_>) -> Option<Address> {
    if death.get("count").ok()??.as_integer()? != 1 {
        return None;
    }
    let keys = death.get("routing-keys").ok()??.as_array()?;
    Some(Address {
        exchange: death.get("exchange").ok()??.as_str()?.to_owned(),
        routing_key: keys.iter().next()?.ok()?.as_str()?.into(),
    })
}
