//! Streams copies of the messages that are routed to a queue, as newline-delimited JSON.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use axum::body::Body;
use futures::stream;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};
use warren_engine::mailbox::tail::{TailReceiver, TailedMessage};
use warren_model::QueueId;
use warren_transfer::message::Message;

use super::peek::readable_queue;
use crate::limits::{STREAM_LIFETIME, TAIL_PAYLOAD_BYTES};
use crate::request::ApiRequest;
use crate::response::{ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, get};
use crate::routes::messages::{PayloadFormat, charge_json, to_json};

pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/queues/{vhost}/{queue}/tail",
    Access::Management,
    ResponseSize::Tail,
    "Stream a copy of each message that is routed to the queue from now on, as one JSON line with up to `truncate` \
     bytes of the payload (at most 65,536). Consumers are not affected. Reconnect when the stream ends.",
    Async(|request| Box::pin(tail(request))),
)];

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

async fn tail(request: ApiRequest) -> ApiResult {
    let queue = readable_queue(&request)?;
    let truncate = request.query.number("truncate")?.unwrap_or(usize::MAX);
    let truncate = truncate.min(TAIL_PAYLOAD_BYTES);
    let mut keepalive = interval(KEEPALIVE_INTERVAL);
    keepalive.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let tail = Tail {
        queue: queue.id,
        messages: request.handles.messages.tail(queue, truncate)?,
        keepalive,
        end: Instant::now() + STREAM_LIFETIME,
        request,
    };
    let lines = stream::unfold(tail, async |mut tail| {
        let line = format!("{}\n", tail.next_line().await?);
        Some((Ok::<_, Infallible>(line), tail))
    });
    Ok(ApiResponse::Lines(Body::from_stream(lines)))
}

/// The state of one response.
struct Tail {
    request: ApiRequest,
    queue: QueueId,
    messages: TailReceiver,
    keepalive: Interval,
    end: Instant,
}

impl Tail {
    /// Waits for the next [`TailLine`](warren_contract::messages::TailLine). Returns `None` to end the stream.
    async fn next_line(&mut self) -> Option<Json> {
        let tailed = tokio::select! {
            // The first tick is immediate, and tells the client that the tail has started.
            biased;
            _ = self.keepalive.tick() => None,
            tailed = self.messages.recv() => Some(tailed?),
        };
        if !self.may_continue() {
            return None;
        }
        let mut missed = self.messages.take_missed();
        if let Some(tailed) = tailed {
            match self.render(&tailed).await {
                Some(message) => return Some(json!({"message": message, "missed": missed})),
                None => missed += 1,
            }
        }
        Some(json!({"missed": missed}))
    }

    /// Returns whether the queue still exists and the caller may still read it.
    fn may_continue(&mut self) -> bool {
        // Replacing the snapshot also frees the old one.
        self.request.topology = self.request.handles.topology.load_full();
        let expires = self.request.caller.expires;
        readable_queue(&self.request).is_ok_and(|queue| queue.id == self.queue)
            && expires.is_none_or(|at| SystemTime::now() < at)
            && Instant::now() < self.end
    }

    /// Returns `None` if the node has no memory for the message.
    async fn render(&self, tailed: &TailedMessage) -> Option<Json> {
        let head = Message {
            is_redelivered: tailed.message.extensions().is_redelivered(),
            ..Message::head_of(&tailed.message)
        };
        let format = PayloadFormat {
            base64: false,
            truncate: usize::MAX,
        };
        let body = tailed.message.body();
        // The previous line has been sent by now.
        self.request.memory.refund_to(0);
        let charged = charge_json(&head, body, format, &self.request.memory);
        charged.await.ok()?;
        let mut message = to_json(&head, body, format);
        message["payload_bytes"] = tailed.body_bytes.into();
        Some(message)
    }
}
