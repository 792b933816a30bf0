//! Figures of queues, for programs that scale consumers.
//!
//! The response is a stream with one line of JSON for each change. [`Line`] is the format.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::stream;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use warren_core::queue::{QueueFilter, QueueKind, QueueSettings};
use warren_core::topology::Topology;

use super::request::ApiRequest;
use super::response::{ApiError, ApiResponse, ApiResult};
use super::route::Handler::Async;
use super::route::{Access, ResponseSize, Route, get};
use crate::limits::{FIGURES_LIFETIME, FIGURES_QUEUES};
use crate::network::connections::ClientId;
use crate::node::Shared;
use crate::observability::statistics::QueueReport;

pub(super) const ROUTES: &[Route] = &[get(
    "/api/warren/statistics",
    Access::Monitoring,
    ResponseSize::Fixed,
    "Stream the backlog and counters of the queues `queue=<vhost>/<name>`: one JSON line for each change.",
    Async(|request| Box::pin(figures(request))),
)];

/// Waiting time before a line, so that a burst of messages is one change.
const BURST_DELAY: Duration = Duration::from_millis(50);

/// Minimum time between two lines of one queue.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// Time between two lines without changes. New and deleted queues are detected at the same interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(1_000);

/// Lines that can wait for the reader.
const LINES: usize = 16;

/// A line of the response.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Line<'a> {
    /// A queue has changed.
    Queue {
        vhost: &'a str,
        name: &'a str,
        /// Time of the change: milliseconds since the Unix epoch, by the broker's clock.
        at_ms: u64,
        /// Start of the counters: the broker's start.
        since_ms: u64,
        /// Absent if the queue does not exist.
        #[serde(flatten)]
        figures: Option<&'a Figures>,
    },
    /// No queue has changed.
    Alive {
        /// The current time: milliseconds since the Unix epoch, by the broker's clock.
        at_ms: u64,
    },
}

/// The backlog and the counters of a queue. Counters start at `since_ms`, or when the queue is declared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Figures {
    /// Messages that wait for a consumer.
    ready: u64,
    /// Messages that consumers hold.
    unacked: u64,
    /// Messages that were routed to the queue.
    published: u64,
    /// Messages that were delivered.
    delivered: u64,
    /// Delivered messages that had been delivered before.
    redelivered: u64,
    /// Messages that were acknowledged, rejected without requeueing, or delivered without acknowledgement.
    completed: u64,
    /// The time that consumers held messages, summed over all messages, in milliseconds. This is the integral of
    /// `unacked`.
    unacked_message_ms: u64,
    /// Messages that consumers can work on at the same time. Absent without an ordering key.
    #[serde(skip_serializing_if = "Option::is_none")]
    parallel: Option<u64>,
    /// True if one consumer at a time gets messages.
    single_active_consumer: bool,
    /// True for a stream. Its `ready` counts all messages, consumed or not.
    stream: bool,
    /// The consumers by client.
    peers: Vec<Peer>,
}

/// The consumers of a queue from one pod or address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
struct Peer {
    /// UID of the pod if the client has logged in with the pod's token, and the IP address otherwise.
    client: String,
    /// Number of consumers.
    consumers: u64,
    /// The sum of their prefetch limits. 0 is unlimited.
    prefetch: u64,
    /// Messages that they hold.
    unacked: u64,
}

/// A queue of the request with the figures of its last line.
struct WatchedQueue {
    vhost: String,
    name: String,
    /// The figures of the last line. The outer `None`: there is no line yet.
    last: Option<Option<Figures>>,
}

async fn figures(request: ApiRequest) -> ApiResult {
    let queues = watched_queues(&request)?;
    let permit = Arc::clone(&request.figure_readers)
        .try_acquire_owned()
        .map_err(|_| {
            let reason = "too many clients read queue statistics; disconnect one of them first";
            ApiError::new(axum::http::StatusCode::SERVICE_UNAVAILABLE, "busy", reason)
        })?;
    let (sender, mut lines) = mpsc::channel(LINES);
    let writer = FigureWriter {
        shared: Arc::clone(&request.shared),
        queues,
        sender,
        woken: Arc::default(),
        _permit: permit,
    };
    tokio::spawn(writer.run());
    let lines = stream::poll_fn(move |context| {
        lines
            .poll_recv(context)
            .map(|line| line.map(Ok::<Bytes, Infallible>))
    });
    Ok(ApiResponse::Lines(Body::from_stream(lines)))
}

/// Returns the queues in the query without duplicates.
fn watched_queues(request: &ApiRequest) -> Result<Vec<WatchedQueue>, ApiError> {
    let mut queues = BTreeMap::new();
    for text in request.query.all("queue") {
        let (vhost, name) = text.split_once('/').ok_or_else(|| {
            ApiError::bad_request(format!(
                "queue={text} must be a percent-encoded virtual host, a slash and a percent-encoded name"
            ))
        })?;
        let vhost = decode(vhost);
        if !request.caller.sees(&request.topology, &vhost) {
            return Err(ApiError::not_found());
        }
        queues.insert((vhost, decode(name)), ());
    }
    if queues.is_empty() || queues.len() > FIGURES_QUEUES {
        return Err(ApiError::bad_request(format!(
            "name 1 to {FIGURES_QUEUES} queues with queue=<vhost>/<name>"
        )));
    }
    Ok(queues
        .into_keys()
        .map(|(vhost, name)| WatchedQueue {
            vhost,
            name,
            last: None,
        })
        .collect())
}

/// Writes the figures of queues for one reader.
struct FigureWriter {
    shared: Arc<Shared>,
    queues: Vec<WatchedQueue>,
    sender: mpsc::Sender<Bytes>,
    /// Notified when a shard has changed one of the queues.
    woken: Arc<Notify>,
    _permit: OwnedSemaphorePermit,
}

/// The reader has disconnected.
struct ReaderGone;

/// The result of a look at the figures.
enum Written {
    Changes,
    Unchanged,
}

impl FigureWriter {
    /// Runs until the reader disconnects, at most for [`FIGURES_LIFETIME`]. Then the reader has to authenticate
    /// again.
    async fn run(mut self) {
        let end = Instant::now() + FIGURES_LIFETIME;
        let mut alive = interval(KEEPALIVE_INTERVAL);
        alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Figures leave out changes that wait for the log. The interval therefore starts with the line, not with the
        // look.
        let mut earliest = Instant::now();
        let mut due: Option<Instant> = None;
        loop {
            let changes = tokio::select! {
                () = sleep_until(end) => return,
                () = self.sender.closed() => return,
                () = sleep_until(due.unwrap_or(end)), if due.is_some() => {
                    due = None;
                    self.write_changes().await
                }
                () = self.woken.notified(), if due.is_none() => {
                    due = Some((Instant::now() + BURST_DELAY).max(earliest));
                    Ok(Written::Unchanged)
                }
                _ = alive.tick() => match self.write_changes().await {
                    Ok(changes) => self.write_keepalive().await.map(|()| changes),
                    gone => gone,
                },
            };
            match changes {
                Ok(Written::Changes) => earliest = Instant::now() + UPDATE_INTERVAL,
                Ok(Written::Unchanged) => {}
                Err(ReaderGone) => return,
            }
        }
    }

    /// Writes a line for each queue whose figures have changed.
    async fn write_changes(&mut self) -> Result<Written, ReaderGone> {
        let mut changes = Written::Unchanged;
        let topology = self.shared.topology.load_full();
        let mut all = self.all_figures(&topology).await;
        let (at_ms, since_ms) = (
            self.shared.clock.unix_millis(),
            self.shared.clock.started_ms(),
        );
        for index in 0..self.queues.len() {
            let queue = &mut self.queues[index];
            let figures = all.remove(&(queue.vhost.clone(), queue.name.clone()));
            if queue.last.as_ref() == Some(&figures) {
                continue;
            }
            let (vhost, name) = (&queue.vhost, &queue.name);
            let line = line_of(&Line::Queue {
                vhost,
                name,
                at_ms,
                since_ms,
                figures: figures.as_ref(),
            });
            queue.last = Some(figures);
            changes = Written::Changes;
            self.send(line).await?;
        }
        Ok(changes)
    }

    /// Returns the figures of existing queues by virtual host and name. From now on, their shards notify `woken`.
    async fn all_figures(&self, topology: &Topology) -> BTreeMap<(String, String), Figures> {
        let records = self
            .queues
            .iter()
            .filter_map(|queue| topology.queue(&queue.vhost, &queue.name));
        let ids = records
            .inspect(|record| self.shared.statistics.watch(record.shard, &self.woken))
            .map(|record| record.id);
        let filter = QueueFilter {
            queues: Some(ids.collect()),
            consumers: true,
            ..QueueFilter::default()
        };
        let reports = self.shared.statistics.queues(topology, &filter).await;
        reports
            .iter()
            .map(|report| {
                (
                    (
                        report.record.vhost.to_string(),
                        report.record.name.to_string(),
                    ),
                    self.figures(report, &topology.settings(&report.record)),
                )
            })
            .collect()
    }

    fn figures(&self, report: &QueueReport, settings: &QueueSettings) -> Figures {
        let statistics = &report.statistics;
        let counters = &statistics.counters;
        Figures {
            ready: statistics.ready,
            unacked: statistics.unacked,
            published: counters.published,
            delivered: counters.delivered + counters.delivered_no_ack,
            redelivered: counters.redelivered,
            completed: counters.completed(),
            unacked_message_ms: statistics.unacked_message_ms,
            parallel: statistics
                .keys
                .as_ref()
                .map(|keys| statistics.ready + statistics.unacked - keys.behind),
            single_active_consumer: settings.single_active_consumer,
            stream: settings.kind == QueueKind::Stream,
            peers: self.peers(report),
        }
    }

    fn peers(&self, report: &QueueReport) -> Vec<Peer> {
        let mut peers: BTreeMap<ClientId, Peer> = BTreeMap::new();
        for consumer in &report.statistics.consumers {
            let Some(client) = self.shared.connections.client(consumer.key.connection) else {
                continue;
            };
            let name = client.to_string();
            let peer = peers.entry(client).or_insert_with(|| Peer {
                client: name,
                ..Peer::default()
            });
            // One consumer without a limit makes the sum unlimited.
            let is_bounded =
                consumer.prefetch_count > 0 && (peer.consumers == 0 || peer.prefetch > 0);
            peer.prefetch = if is_bounded {
                peer.prefetch + u64::from(consumer.prefetch_count)
            } else {
                0
            };
            peer.consumers += 1;
            peer.unacked += u64::from(consumer.held);
        }
        peers.into_values().collect()
    }

    async fn write_keepalive(&self) -> Result<(), ReaderGone> {
        self.send(line_of(&Line::Alive {
            at_ms: self.shared.clock.unix_millis(),
        }))
        .await
    }

    async fn send(&self, line: Bytes) -> Result<(), ReaderGone> {
        self.sender.send(line).await.map_err(|_| ReaderGone)
    }
}

fn line_of(line: &Line<'_>) -> Bytes {
    // Numbers, booleans and texts always serialize.
    let mut text = serde_json::to_string(line).unwrap_or_default();
    text.push('\n');
    text.into()
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
