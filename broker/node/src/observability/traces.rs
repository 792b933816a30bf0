//! Sends spans of traced messages to an OpenTelemetry collector, as OTLP over HTTP in JSON.
//!
//! A session selects the traced messages and reports their events
//! (`warren_core::session::TraceEvent`). The [`Tracer`] of its connection adds the time and puts
//! finished spans into a bounded queue without waiting. One task sends them to the collector, up to
//! [`SPANS_AT_ONCE`] in a request. Spans that do not fit or that the collector refuses are dropped
//! and counted, because traces must not delay messages.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};
use warren_config::TracesConfig;
use warren_core::queue::Settlement;
use warren_core::session::{TraceEvent, TraceOutcome, TracedMessage};
use warren_core::topology::Topology;
use warren_platform::https_client::HttpsClient;
use warren_platform::random::random;

use crate::limits::{SPANS_AT_ONCE, SPANS_DELAY, SPANS_WAITING, TRACES_SHUTDOWN_TIMEOUT};
use crate::observability::metrics::TraceMetrics;

/// The queue of spans. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Traces {
    jobs: Sender<Job>,
    metrics: TraceMetrics,
    /// The node follows one in this number of traces.
    pub(crate) one_in: NonZeroU32,
}

#[derive(Debug)]
enum Job {
    Span(Box<Span>),
    /// Reply when all earlier spans have been sent or dropped.
    Flush(oneshot::Sender<()>),
}

/// A span. Its parent is the publisher's span.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Span {
    id: [u8; 8],
    message: TracedMessage,
    /// The source queue, for a delivery.
    queue: Option<Arc<str>>,
    /// Start time in nanoseconds since the Unix epoch.
    begun: u64,
    ended: u64,
    outcome: TraceOutcome,
}

/// The unfinished spans of one connection.
#[derive(Debug)]
pub(crate) struct Tracer {
    traces: Traces,
    open: HashMap<u64, Box<Span>>,
}

impl Traces {
    /// Starts the task that sends spans.
    pub(crate) fn start(config: TracesConfig, metrics: TraceMetrics) -> Self {
        let (jobs, queue) = mpsc::channel(SPANS_WAITING);
        let one_in = config.one_in;
        let exporter = Exporter {
            client: HttpsClient::new(config.ca.clone(), config.plain_http()),
            config,
            resource: resource(),
            metrics: metrics.clone(),
            fails: false,
        };
        // The task ends when all senders are dropped, with the last connection and the node.
        tokio::spawn(exporter.run(queue));
        Self {
            jobs,
            metrics,
            one_in,
        }
    }

    /// Waits until finished spans are sent, up to [`TRACES_SHUTDOWN_TIMEOUT`] and not beyond `end`.
    pub(crate) async fn flush(&self, end: Instant) {
        let (done, finished) = oneshot::channel();
        let flush = async {
            if self.jobs.send(Job::Flush(done)).await.is_ok() {
                // Fails if the task has ended.
                let _ = finished.await;
            }
        };
        // Unsent spans are lost.
        let _ = timeout_at(end.min(Instant::now() + TRACES_SHUTDOWN_TIMEOUT), flush).await;
    }

    fn finished(&self, span: Box<Span>) {
        if self.jobs.try_send(Job::Span(span)).is_err() {
            self.metrics.dropped_full.inc();
        }
    }
}

impl Tracer {
    pub(crate) fn new(traces: Traces) -> Self {
        Self {
            traces,
            open: HashMap::new(),
        }
    }

    /// Handles a session's events. Must be called right after them, because it adds the time.
    pub(crate) fn take(&mut self, events: &mut Vec<TraceEvent>, topology: &Topology) {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        for event in events.drain(..) {
            match event {
                TraceEvent::Begun { span, message } => {
                    let queue = message
                        .queue
                        .and_then(|queue| topology.queue_by_id(queue))
                        .map(|record| Arc::clone(&record.name));
                    // An id of zeros is invalid in OpenTelemetry.
                    let id = (random() as u64).max(1).to_be_bytes();
                    let outcome = TraceOutcome::Abandoned;
                    self.open.insert(
                        span,
                        Box::new(Span {
                            id,
                            message,
                            queue,
                            begun: now,
                            ended: now,
                            outcome,
                        }),
                    );
                }
                TraceEvent::Ended { span, outcome } => {
                    if let Some(mut span) = self.open.remove(&span) {
                        span.ended = now;
                        span.outcome = outcome;
                        self.traces.finished(span);
                    }
                }
                TraceEvent::Missed => self.traces.metrics.dropped_under_way.inc(),
            }
        }
    }
}

/// The task that sends spans.
struct Exporter {
    config: TracesConfig,
    client: HttpsClient,
    resource: Value,
    metrics: TraceMetrics,
    /// True if the last request failed. The log reports each failure once.
    fails: bool,
}

impl Exporter {
    async fn run(mut self, mut queue: Receiver<Job>) {
        let mut jobs = Vec::new();
        while queue.recv_many(&mut jobs, 1).await > 0 {
            self.gather(&mut queue, &mut jobs).await;
            let mut spans = Vec::with_capacity(jobs.len());
            let mut waiting = Vec::new();
            for job in jobs.drain(..) {
                match job {
                    Job::Span(span) => spans.push(span),
                    Job::Flush(done) => waiting.push(done),
                }
            }
            if !spans.is_empty() {
                self.send(&spans).await;
            }
            for done in waiting {
                // The requester may have stopped waiting.
                let _ = done.send(());
            }
        }
    }

    /// Waits a moment for more spans, unless a requester waits for a flush.
    async fn gather(&self, queue: &mut Receiver<Job>, jobs: &mut Vec<Job>) {
        let more = async {
            while jobs.len() < SPANS_AT_ONCE && !matches!(jobs.last(), Some(Job::Flush(_))) {
                if queue.recv_many(jobs, 1).await == 0 {
                    return;
                }
            }
        };
        // After the timeout, the received jobs are handled.
        let _ = timeout(SPANS_DELAY, more).await;
    }

    async fn send(&mut self, spans: &[Box<Span>]) {
        let endpoint = &self.config.endpoint;
        let document = document(&self.resource, spans).to_string();
        let sent = self
            .client
            .post_json(endpoint, None, document.into_bytes())
            .await;
        match &sent {
            Ok(_) => self.metrics.exported.inc_by(spans.len() as u64),
            Err(_) => self.metrics.dropped_refused.inc_by(spans.len() as u64),
        }
        match &sent {
            Err(error) if !self.fails => {
                warn!(%error, endpoint, "cannot send trace spans to the collector; dropping them")
            }
            Ok(_) if self.fails => info!(endpoint, "the collector accepts trace spans again"),
            _ => {}
        }
        self.fails = sent.is_err();
    }
}

/// Returns an `ExportTraceServiceRequest` in OTLP's JSON encoding, which has ids in hexadecimal
/// digits.
fn document(resource: &Value, spans: &[Box<Span>]) -> Value {
    let spans: Vec<_> = spans.iter().map(|span| span.json()).collect();
    let scope = json!({"name": "warren-broker", "version": env!("CARGO_PKG_VERSION")});
    json!({"resourceSpans": [{"resource": resource, "scopeSpans": [{"scope": scope, "spans": spans}]}]})
}

fn resource() -> Value {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    json!({"attributes": [
        text("service.name", "warren-broker"),
        text("service.version", env!("CARGO_PKG_VERSION")),
        text("service.instance.id", &host),
    ]})
}

fn text(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

/// Protobuf's JSON encoding has 64-bit numbers as strings.
fn number(key: &str, value: usize) -> Value {
    json!({"key": key, "value": {"intValue": value.to_string()}})
}

impl Span {
    /// Returns the span in OTLP's JSON encoding. Names and attributes follow OpenTelemetry's
    /// conventions for messaging and RabbitMQ.
    fn json(&self) -> Value {
        let TracedMessage {
            context,
            exchange,
            routing_key,
            body_bytes,
            ..
        } = &self.message;
        let exchange_name = if exchange.is_empty() {
            "amq.default"
        } else {
            exchange
        };
        // The span kinds are CLIENT (3) and SERVER (2). The broker serves a publish, and acts as a
        // client for a delivery.
        let (operation, kind, of_type) = if self.message.queue.is_none() {
            ("publish", 2, "send")
        } else {
            ("deliver", 3, "receive")
        };
        let destination = match &self.queue {
            Some(queue) if **queue == **routing_key => format!("{exchange_name}:{queue}"),
            Some(queue) => format!("{exchange_name}:{routing_key}:{queue}"),
            None => format!("{exchange_name}:{routing_key}"),
        };
        let name = self.queue.as_deref().unwrap_or(exchange_name);
        let (outcome, failed) = outcome(self.outcome);
        json!({
            "traceId": hex(&context.trace_id),
            "spanId": hex(&self.id),
            "parentSpanId": hex(&context.span_id),
            "traceState": context.state,
            // The flags mean that the span is sampled and its parent is remote.
            "flags": 0x301,
            "name": format!("{operation} {name}"),
            "kind": kind,
            "startTimeUnixNano": self.begun.to_string(),
            "endTimeUnixNano": self.ended.to_string(),
            "attributes": [
                text("messaging.system", "rabbitmq"),
                text("messaging.operation.name", operation),
                text("messaging.operation.type", of_type),
                text("messaging.destination.name", &destination),
                text("messaging.rabbitmq.destination.routing_key", routing_key),
                number("messaging.message.body.size", *body_bytes),
                text("warren.outcome", outcome),
            ],
            "status": if failed { json!({"code": 2, "message": outcome}) } else { json!({}) },
        })
    }
}

/// Returns the name of an outcome, and whether it is an error.
fn outcome(outcome: TraceOutcome) -> (&'static str, bool) {
    match outcome {
        TraceOutcome::Accepted => ("taken", false),
        TraceOutcome::Unroutable => ("unroutable", false),
        TraceOutcome::Confirmed => ("confirmed", false),
        TraceOutcome::Refused => ("refused", true),
        TraceOutcome::Sent => ("sent", false),
        TraceOutcome::Settled(Settlement::Ack) => ("acknowledged", false),
        TraceOutcome::Settled(Settlement::Reject) => ("rejected", true),
        TraceOutcome::Settled(_) => ("requeued", true),
        TraceOutcome::Abandoned => ("abandoned", true),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::post;
    use warren_core::QueueId;
    use warren_core::session::TraceContext;

    use super::*;
    use crate::observability::metrics::Metrics;

    fn metrics() -> TraceMetrics {
        Metrics::new().expect("metrics").traces
    }

    fn span(queue: Option<&str>, outcome: TraceOutcome) -> Box<Span> {
        let context = TraceContext {
            trace_id: [0xab; 16],
            span_id: [0xcd; 8],
            state: String::new(),
        };
        let queue = queue.map(Arc::from);
        let exchange = String::from("ex");
        let routing_key = String::from("k\"\n");
        let id = queue.as_ref().map(|_| QueueId(1));
        let message = TracedMessage {
            context,
            queue: id,
            exchange,
            routing_key,
            body_bytes: 5,
        };
        Box::new(Span {
            id: [1; 8],
            message,
            queue,
            begun: 10,
            ended: u64::MAX,
            outcome,
        })
    }

    #[test]
    fn span_has_the_otlp_format() {
        let json = span(Some("q"), TraceOutcome::Settled(Settlement::Reject)).json();
        assert_eq!(json["traceId"], "abababababababababababababababab");
        assert_eq!(
            (&json["spanId"], &json["parentSpanId"]),
            (&json!("0101010101010101"), &json!("cdcdcdcdcdcdcdcd"))
        );
        assert_eq!(
            (&json["name"], &json["kind"], &json["flags"]),
            (&json!("deliver q"), &json!(3), &json!(769))
        );
        assert_eq!(
            (&json["startTimeUnixNano"], &json["endTimeUnixNano"]),
            (&json!("10"), &json!("18446744073709551615"))
        );
        assert_eq!(json["status"], json!({"code": 2, "message": "rejected"}));
        let attributes = json["attributes"].as_array().expect("attributes");
        assert!(
            attributes.contains(&text("messaging.destination.name", "ex:k\"\n:q")),
            "{attributes:#?}"
        );
        assert!(
            attributes.contains(
                &json!({"key": "messaging.message.body.size", "value": {"intValue": "5"}})
            )
        );
        let json = span(None, TraceOutcome::Refused).json();
        assert_eq!(
            (&json["name"], &json["kind"], &json["status"]["code"]),
            (&json!("publish ex"), &json!(2), &json!(2))
        );
    }

    #[test]
    fn outcomes_that_lose_or_repeat_a_message_are_errors() {
        use TraceOutcome::{Abandoned, Accepted, Confirmed, Refused, Sent, Settled, Unroutable};
        for good in [
            Accepted,
            Unroutable,
            Confirmed,
            Sent,
            Settled(Settlement::Ack),
        ] {
            assert!(!outcome(good).1, "{good:?}");
        }
        let again = [
            Settlement::Requeue,
            Settlement::Fail,
            Settlement::Return,
            Settlement::Reject,
        ]
        .map(Settled);
        for bad in again.into_iter().chain([Abandoned, Refused]) {
            assert!(outcome(bad).1, "{bad:?}");
        }
    }

    #[test]
    fn spans_beyond_the_queue_limit_are_dropped_and_counted() {
        let (jobs, _queue) = mpsc::channel(SPANS_WAITING);
        let traces = Traces {
            jobs,
            metrics: metrics(),
            one_in: NonZeroU32::MIN,
        };
        let before = traces.metrics.dropped_full.get();
        for dropped in [0, 1] {
            let count = if dropped == 0 { SPANS_WAITING } else { 1 };
            (0..count).for_each(|_| traces.finished(span(None, TraceOutcome::Accepted)));
            assert_eq!(traces.metrics.dropped_full.get() - before, dropped);
        }
    }

    #[tokio::test]
    async fn request_has_at_most_512_spans() {
        let (sender, mut sizes) = mpsc::channel(8);
        let take = move |document: axum::body::Bytes| async move {
            let document: Value = serde_json::from_slice(&document).expect("JSON");
            let spans = document["resourceSpans"][0]["scopeSpans"][0]["spans"]
                .as_array()
                .map_or(0, Vec::len);
            sender.send(spans).await.expect("somebody counts");
            "{}"
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let endpoint = format!(
            "http://{}/v1/traces",
            listener.local_addr().expect("an address")
        );
        tokio::spawn(async move {
            axum::serve(listener, Router::new().route("/v1/traces", post(take))).await
        });
        let config = TracesConfig {
            endpoint,
            ca: None,
            allow_http: true,
            one_in: NonZeroU32::MIN,
        };
        let traces = Traces::start(config, metrics());
        for count in [SPANS_AT_ONCE, SPANS_AT_ONCE + 1] {
            (0..count).for_each(|_| traces.finished(span(None, TraceOutcome::Accepted)));
            assert_eq!(sizes.recv().await, Some(SPANS_AT_ONCE));
        }
        traces.flush(Instant::now() + TRACES_SHUTDOWN_TIMEOUT).await;
        assert_eq!(sizes.try_recv(), Ok(1));
        assert_eq!(traces.metrics.exported.get(), 2 * SPANS_AT_ONCE as u64 + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn flush_waits_at_most_two_seconds() {
        let (jobs, _queue) = mpsc::channel(1);
        let traces = Traces {
            jobs,
            metrics: metrics(),
            one_in: NonZeroU32::MIN,
        };
        let begun = Instant::now();
        traces.flush(begun + 10 * TRACES_SHUTDOWN_TIMEOUT).await;
        assert_eq!(begun.elapsed(), TRACES_SHUTDOWN_TIMEOUT);
        traces.flush(Instant::now()).await;
        assert_eq!(begun.elapsed(), TRACES_SHUTDOWN_TIMEOUT, "not beyond `end`");
    }
}
