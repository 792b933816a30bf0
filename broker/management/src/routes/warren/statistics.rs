//! Streams queue statistics to autoscalers.
//!
//! The response is newline-delimited JSON with one [`Line`] per change.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::stream;
use percent_encoding::percent_decode_str;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use warren_contract::statistics::{Line, PATH, Peer, QueueSnapshot, Statistics};
use warren_engine::statistics::QueueReport;
use warren_model::ShardId;
use warren_net::client_id::ClientId;
use warren_queue::{LimitedBy, QueueFilter, QueueKind, QueueSettings};
use warren_topology::{QueueNames, QueueSelector, Topology};

use crate::handles::ApiHandles;
use crate::limits::{PATTERN_QUEUES, STATISTICS_QUEUES, STREAM_LIFETIME};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, get};

pub(crate) const ROUTES: &[Route] = &[get(
    PATH,
    Access::Monitoring,
    ResponseSize::Fixed,
    "Stream the backlog and counters of the queues selected by `queue=<vhost>/<name>` or \
     `pattern=<vhost>/<pattern>`, as one JSON line per change.",
    Async(|request| Box::pin(statistics(request))),
)];

/// Delay before reporting, to coalesce a burst of messages into one change.
const BURST_DELAY: Duration = Duration::from_millis(50);

/// Minimum interval between updates for a queue.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between keepalive lines.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(1_000);

/// Lines buffered for a slow reader.
const LINES: usize = 16;

/// Virtual host and name of a queue.
type QueueName = (String, String);

/// The queues that a pattern selects.
#[derive(PartialEq)]
struct Matches {
    /// Their names, ascending.
    queues: Vec<Arc<str>>,
    truncated: bool,
}

impl Matches {
    fn of(selector: &QueueSelector, topology: &Topology) -> Self {
        let all = topology.vhost(&selector.vhost).into_iter();
        let mut queues: Vec<_> = all
            .flat_map(|vhost| vhost.queues())
            .filter(|queue| selector.matches(queue))
            .map(|queue| Arc::clone(&queue.name))
            .collect();
        queues.sort_unstable();
        let truncated = queues.len() > PATTERN_QUEUES;
        queues.truncate(PATTERN_QUEUES);
        Self { queues, truncated }
    }
}

async fn statistics(request: ApiRequest) -> ApiResult {
    let selectors = selectors(&request)?;
    let permit = Arc::clone(&request.statistics_readers)
        .try_acquire_owned()
        .map_err(|_| {
            let reason = "too many clients are streaming queue statistics; disconnect one first";
            ApiError::new(axum::http::StatusCode::SERVICE_UNAVAILABLE, "busy", reason)
        })?;
    let (sender, mut lines) = mpsc::channel(LINES);
    let writer = StatisticsWriter {
        handles: Arc::clone(&request.handles),
        selectors,
        topology_version: None,
        matches: BTreeMap::new(),
        queues: BTreeMap::new(),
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

/// Returns the names and patterns in the query without duplicates.
fn selectors(request: &ApiRequest) -> Result<BTreeSet<QueueSelector>, ApiError> {
    let mut selectors = BTreeSet::new();
    for text in request.query.all("queue") {
        let (vhost, name) = vhost_and_name(request, "queue", text)?;
        let names = QueueNames::Name(name);
        selectors.insert(QueueSelector { vhost, names });
    }
    for text in request.query.all("pattern") {
        let (vhost, pattern) = vhost_and_name(request, "pattern", text)?;
        let names = QueueNames::Pattern(pattern);
        selectors.insert(QueueSelector { vhost, names });
    }
    if selectors.is_empty() || selectors.len() > STATISTICS_QUEUES {
        return Err(ApiError::bad_request(format!(
            "select 1 to {STATISTICS_QUEUES} queues with queue=<vhost>/<name> or pattern=<vhost>/<pattern>"
        )));
    }
    Ok(selectors)
}

fn vhost_and_name(
    request: &ApiRequest,
    parameter: &str,
    text: &str,
) -> Result<QueueName, ApiError> {
    let (vhost, name) = text.split_once('/').ok_or_else(|| {
        ApiError::bad_request(format!(
            "{parameter}={text} must be a percent-encoded virtual host, a slash and a percent-encoded name"
        ))
    })?;
    let vhost = decode(vhost);
    if !request.caller.sees(&request.topology, &vhost) {
        return Err(ApiError::not_found());
    }
    Ok((vhost, decode(name)))
}

/// Writes the statistics of queues for one reader.
struct StatisticsWriter {
    handles: Arc<ApiHandles>,
    selectors: BTreeSet<QueueSelector>,
    /// The topology version that `matches` and `queues` were computed from.
    topology_version: Option<u64>,
    /// The last matches reported for each pattern.
    matches: BTreeMap<QueueSelector, Matches>,
    /// The last statistics reported for each queue: `None` if nothing was reported yet, `Some(None)` if the queue
    /// didn't exist.
    queues: BTreeMap<QueueName, Option<Option<Statistics>>>,
    sender: mpsc::Sender<Bytes>,
    /// Notified when the topology or the shard of a selected queue has changed.
    woken: Arc<Notify>,
    _permit: OwnedSemaphorePermit,
}

/// The reader has disconnected.
struct ReaderGone;

/// Whether a poll found anything to report.
enum Written {
    Changes,
    Unchanged,
}

impl StatisticsWriter {
    /// Streams until the reader disconnects or [`STREAM_LIFETIME`] expires, which forces it to authenticate again.
    async fn run(mut self) {
        self.handles
            .statistics
            .watch(ShardId::METADATA, &self.woken);
        let end = Instant::now() + STREAM_LIFETIME;
        let mut alive = interval(KEEPALIVE_INTERVAL);
        alive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // A poll can miss changes that aren't committed yet, so only start the rate limit when a line is actually
        // written.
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

    /// Writes a line for each queue and pattern that has changed.
    async fn write_changes(&mut self) -> Result<Written, ReaderGone> {
        let topology = self.handles.topology.load_full();
        let pattern_lines = self.select_queues(&topology);
        let mut all = self.all_statistics(&topology).await;
        let at_ms = self.handles.clock.unix_millis();
        let since_ms = self.handles.clock.started_ms();
        let mut lines = Vec::new();
        for (queue, last) in &mut self.queues {
            let statistics = all.remove(queue);
            if last.as_ref() == Some(&statistics) {
                continue;
            }
            let snapshot = match statistics.clone() {
                Some(statistics) => QueueSnapshot::Present(Statistics {
                    at_ms,
                    since_ms,
                    ..statistics
                }),
                None => QueueSnapshot::Missing { at_ms, since_ms },
            };
            let (vhost, name) = queue.clone();
            lines.push(line_of(&Line::Queue {
                vhost,
                name,
                snapshot,
            }));
            *last = Some(statistics);
        }
        lines.extend(pattern_lines);
        if lines.is_empty() {
            return Ok(Written::Unchanged);
        }
        for line in lines {
            self.send(line).await?;
        }
        Ok(Written::Changes)
    }

    /// Re-evaluates the selectors if the topology has changed. Returns a line for each pattern whose matches changed.
    fn select_queues(&mut self, topology: &Topology) -> Vec<Bytes> {
        let mut lines = Vec::new();
        if self.topology_version == Some(topology.version()) {
            return lines;
        }
        self.topology_version = Some(topology.version());
        let mut selected = BTreeSet::new();
        for selector in &self.selectors {
            let vhost = &selector.vhost;
            let pattern = match &selector.names {
                QueueNames::Pattern(pattern) => pattern,
                QueueNames::Name(name) => {
                    selected.insert((vhost.clone(), name.clone()));
                    continue;
                }
            };
            let matches = Matches::of(selector, topology);
            let queues: Vec<String> = matches.queues.iter().map(|name| name.to_string()).collect();
            selected.extend(queues.iter().map(|name| (vhost.clone(), name.clone())));
            if self.matches.get(selector) != Some(&matches) {
                lines.push(line_of(&Line::Pattern {
                    vhost: vhost.clone(),
                    pattern: pattern.clone(),
                    queues,
                    truncated: matches.truncated,
                }));
                self.matches.insert(selector.clone(), matches);
            }
        }
        self.queues.retain(|queue, _| selected.contains(queue));
        for queue in selected {
            self.queues.entry(queue).or_default();
        }
        lines
    }

    /// Returns statistics for the selected queues that exist, and subscribes `woken` to their shards.
    async fn all_statistics(&self, topology: &Topology) -> BTreeMap<QueueName, Statistics> {
        let records = self
            .queues
            .keys()
            .filter_map(|(vhost, name)| topology.queue(vhost, name));
        let mut ids = BTreeSet::new();
        for record in records {
            self.handles.statistics.watch(record.shard, &self.woken);
            ids.insert(record.id);
        }
        let filter = QueueFilter {
            queues: Some(ids),
            consumers: true,
            ..QueueFilter::default()
        };
        let reports = self.handles.statistics.queues(topology, &filter).await;
        reports
            .iter()
            .map(|report| {
                (
                    (
                        report.record.vhost.to_string(),
                        report.record.name.to_string(),
                    ),
                    self.statistics(report, &topology.settings(&report.record)),
                )
            })
            .collect()
    }

    fn statistics(&self, report: &QueueReport, settings: &QueueSettings) -> Statistics {
        let statistics = &report.statistics;
        let counters = &statistics.counters;
        let consumers = statistics.consumers.iter();
        Statistics {
            // The times are set when a line is written, so that they don't count as a change.
            at_ms: 0,
            since_ms: 0,
            ready: statistics.messages.ready,
            unacked: statistics.messages.unacked,
            published: counters.published,
            delivered: counters.delivered + counters.delivered_no_ack,
            redelivered: counters.redelivered,
            oldest_redeliveries: statistics.redeliveries.map_or(0, |it| it.count.into()),
            completed: counters.completed(),
            failed_deliveries: statistics.failed_deliveries.into(),
            unacked_message_ms: statistics.unacked_message_ms,
            parallel: statistics.max_parallel,
            parallel_is_limit: statistics.max_parallel.is_some_and(|parallel| {
                settings.ordering_key.is_none()
                    || settings.limits.max_unacked.map(u64::from) == Some(parallel)
            }),
            max_per_second: statistics.max_per_second,
            rate_limited: matches!(
                statistics.limited_by,
                Some(LimitedBy::MaxDeliveryRate | LimitedBy::MaxDeliveryRatePerKey)
            ),
            single_active_consumer: settings.single_active_consumer,
            stream: settings.kind == QueueKind::Stream,
            paused: settings.paused,
            oldest_arrival_ms: statistics.oldest.map(|oldest| oldest.arrival_ms),
            no_ack_consumers: consumers.filter(|consumer| !consumer.ack_required).count() as u64,
            immediate_first_settlements: statistics.first_settlements.immediate.into(),
            later_first_settlements: statistics.first_settlements.later.into(),
            consumer_timeouts: statistics.consumer_timeouts.into(),
            peers: self.peers(report),
        }
    }

    fn peers(&self, report: &QueueReport) -> Vec<Peer> {
        let mut peers: BTreeMap<ClientId, Peer> = BTreeMap::new();
        for consumer in &report.statistics.consumers {
            let Some(client) = self.handles.connections.client(consumer.key.connection) else {
                continue;
            };
            let peer = peers.entry(client).or_insert_with_key(new_peer);
            // A single consumer with unlimited prefetch makes the sum unlimited.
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
        for &(connection, held) in &report.statistics.other_holders {
            if let Some(client) = self.handles.connections.client(connection) {
                peers.entry(client).or_insert_with_key(new_peer).unacked += u64::from(held);
            }
        }
        peers.into_values().collect()
    }

    async fn write_keepalive(&self) -> Result<(), ReaderGone> {
        self.send(line_of(&Line::Alive {
            at_ms: self.handles.clock.unix_millis(),
        }))
        .await
    }

    async fn send(&self, line: Bytes) -> Result<(), ReaderGone> {
        self.sender.send(line).await.map_err(|_| ReaderGone)
    }
}

fn new_peer(client: &ClientId) -> Peer {
    Peer {
        client: client.to_string(),
        ..Peer::default()
    }
}

fn line_of(line: &Line) -> Bytes {
    // Serializing plain numbers, booleans and strings can't fail.
    let mut text = serde_json::to_string(line).unwrap_or_default();
    text.push('\n');
    text.into()
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
