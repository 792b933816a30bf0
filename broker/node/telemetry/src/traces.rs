//! Sends spans of traced messages to an OpenTelemetry collector, as OTLP over HTTP with protobuf.
//!
//! A session selects the traced messages and reports their events
//! (`warren_session::TraceEvent`). The [`Tracer`] of its connection adds the time and puts
//! finished spans into a bounded queue without waiting. One task sends them to the collector, up to
//! [`SPANS_AT_ONCE`] in a request. Spans that do not fit or that the collector refuses are dropped
//! and counted, because traces must not delay messages.
//!
//! opentelemetry-otlp encodes the requests. The queue is our own, because the SDK's batch processor
//! doesn't expose how many spans it drops.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use async_trait::async_trait;
use http_body_util::Full;
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{
    ExporterBuildError, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanExporter as _, SpanLinks};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{error, info, warn};
use warren_config::TracesConfig;
use warren_platform::https_client::{HttpsClient, HttpsError};
use warren_platform::random::random;
use warren_queue::Settlement;
use warren_session::{TraceEvent, TraceOutcome, TracedMessage};
use warren_topology::Topology;

use crate::limits::{SPANS_AT_ONCE, SPANS_DELAY, SPANS_WAITING, TRACES_SHUTDOWN_TIMEOUT};
use crate::metrics::TraceMetrics;

/// The queue of spans. Clones share it.
#[derive(Debug, Clone)]
pub struct Traces {
    jobs: Sender<Job>,
    metrics: TraceMetrics,
    /// Sampling rate: one in this many traces is recorded.
    pub one_in: NonZeroU32,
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
    begun: SystemTime,
    ended: SystemTime,
    outcome: TraceOutcome,
}

/// The unfinished spans of one connection.
#[derive(Debug)]
pub struct Tracer {
    traces: Traces,
    open: HashMap<u64, Box<Span>>,
}

impl Traces {
    /// Starts the task that sends spans.
    pub fn start(config: TracesConfig, metrics: TraceMetrics) -> Self {
        let (jobs, queue) = mpsc::channel(SPANS_WAITING);
        let one_in = config.one_in;
        match Exporter::new(config, metrics.clone()) {
            Ok(exporter) => {
                // The task ends when all senders are dropped, with the last connection and the node.
                tokio::spawn(exporter.run(queue));
            }
            Err(error) => error!(%error, "cannot start the trace exporter; dropping all spans"),
        }
        Self {
            jobs,
            metrics,
            one_in,
        }
    }

    /// Waits until finished spans are sent, up to [`TRACES_SHUTDOWN_TIMEOUT`] and not beyond `end`.
    pub async fn flush(&self, end: Instant) {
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
    /// Creates the tracer for one connection. It exports finished spans through `traces`.
    pub fn new(traces: Traces) -> Self {
        Self {
            traces,
            open: HashMap::new(),
        }
    }

    /// Handles a session's trace events. Call this promptly, because it timestamps them.
    pub fn take(&mut self, events: &mut Vec<TraceEvent>, topology: &Topology) {
        let now = SystemTime::now();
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
    otlp: SpanExporter,
    metrics: TraceMetrics,
}

impl Exporter {
    fn new(config: TracesConfig, metrics: TraceMetrics) -> Result<Self, ExporterBuildError> {
        let mut otlp = SpanExporter::builder()
            .with_http()
            .with_endpoint(&config.endpoint)
            .with_http_client(CollectorClient {
                client: HttpsClient::new(config.ca.clone(), config.plain_http()),
                is_failing: AtomicBool::new(false),
            })
            // With a custom client, the library's backoff would block a runtime thread.
            .with_retry_policy(RetryPolicy::disabled())
            .build()?;
        otlp.set_resource(&resource());
        Ok(Self { otlp, metrics })
    }

    async fn run(self, mut queue: Receiver<Job>) {
        let mut jobs = Vec::new();
        while queue.recv_many(&mut jobs, 1).await > 0 {
            self.gather(&mut queue, &mut jobs).await;
            let mut spans = Vec::with_capacity(jobs.len());
            let mut waiting = Vec::new();
            for job in jobs.drain(..) {
                match job {
                    Job::Span(span) => spans.push(span.into_data()),
                    Job::Flush(done) => waiting.push(done),
                }
            }
            if !spans.is_empty() {
                self.send(spans).await;
            }
            for done in waiting {
                // The requester may have stopped waiting.
                let _ = done.send(());
            }
        }
    }

    /// Waits briefly for more spans to fill the batch, unless a flush is pending.
    async fn gather(&self, queue: &mut Receiver<Job>, jobs: &mut Vec<Job>) {
        let more = async {
            while jobs.len() < SPANS_AT_ONCE && !matches!(jobs.last(), Some(Job::Flush(_))) {
                if queue.recv_many(jobs, 1).await == 0 {
                    return;
                }
            }
        };
        // On timeout, send what has arrived so far.
        let _ = timeout(SPANS_DELAY, more).await;
    }

    async fn send(&self, spans: Vec<SpanData>) {
        let count = spans.len() as u64;
        match self.otlp.export(spans).await {
            Ok(()) => self.metrics.exported.inc_by(count),
            Err(_) => self.metrics.dropped_refused.inc_by(count),
        }
    }
}

/// Sends the exporter's requests. It also logs failures, because the exporter reduces every cause to
/// "network error".
#[derive(Debug)]
struct CollectorClient {
    client: HttpsClient,
    /// Whether the last request failed, so that an outage is logged only once.
    is_failing: AtomicBool,
}

#[async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let endpoint = request.uri().to_string();
        let sent = match self.client.send(&endpoint, request.map(Full::new)).await {
            Ok(response) if !response.status().is_success() => {
                Err(HttpsError::Status(response.status()))
            }
            sent => sent,
        };
        let was_failing = self.is_failing.swap(sent.is_err(), Ordering::Relaxed);
        match &sent {
            Err(error) if !was_failing => {
                warn!(%error, endpoint, "cannot send trace spans to the collector; dropping them")
            }
            Ok(_) if was_failing => info!(endpoint, "the collector is accepting trace spans again"),
            _ => {}
        }
        Ok(sent?)
    }
}

/// Describes this broker. `OTEL_RESOURCE_ATTRIBUTES` adds attributes and overrides ours.
fn resource() -> Resource {
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    Resource::builder_empty()
        .with_attributes([
            KeyValue::new("service.name", "warren-broker"),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", host),
        ])
        .with_detector(Box::new(EnvResourceDetector::new()))
        .build()
}

impl Span {
    /// Converts the span for export. Names and attributes follow OpenTelemetry's conventions for
    /// messaging and RabbitMQ.
    fn into_data(self) -> SpanData {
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
        // The broker serves a publish, and acts as a client for a delivery.
        let (operation, kind, of_type) = if self.message.queue.is_none() {
            ("publish", SpanKind::Server, "send")
        } else {
            ("deliver", SpanKind::Client, "receive")
        };
        let destination = match &self.queue {
            Some(queue) if **queue == **routing_key => format!("{exchange_name}:{queue}"),
            Some(queue) => format!("{exchange_name}:{routing_key}:{queue}"),
            None => format!("{exchange_name}:{routing_key}"),
        };
        let name = self.queue.as_deref().unwrap_or(exchange_name);
        let (outcome, failed) = outcome(self.outcome);
        let body_bytes = i64::try_from(*body_bytes).unwrap_or(i64::MAX);
        SpanData {
            span_context: SpanContext::new(
                TraceId::from_bytes(context.trace_id),
                SpanId::from_bytes(self.id),
                TraceFlags::SAMPLED,
                false,
                // W3C Trace Context allows discarding a malformed `tracestate`.
                context.state.parse().unwrap_or_default(),
            ),
            parent_span_id: SpanId::from_bytes(context.span_id),
            parent_span_is_remote: true,
            span_kind: kind,
            name: format!("{operation} {name}").into(),
            start_time: self.begun,
            end_time: self.ended,
            attributes: vec![
                KeyValue::new("messaging.system", "rabbitmq"),
                KeyValue::new("messaging.operation.name", operation),
                KeyValue::new("messaging.operation.type", of_type),
                KeyValue::new("messaging.destination.name", destination),
                KeyValue::new(
                    "messaging.rabbitmq.destination.routing_key",
                    routing_key.clone(),
                ),
                KeyValue::new("messaging.message.body.size", body_bytes),
                KeyValue::new("warren.outcome", outcome),
            ],
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: if failed {
                Status::error(outcome)
            } else {
                Status::Unset
            },
            instrumentation_scope: InstrumentationScope::builder("warren-broker")
                .with_version(env!("CARGO_PKG_VERSION"))
                .build(),
        }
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
        TraceOutcome::Settled(settlement) if settlement.is_rejection() => ("rejected", true),
        TraceOutcome::Settled(_) => ("requeued", true),
        TraceOutcome::Abandoned => ("abandoned", true),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use axum::Router;
    use axum::routing::post;
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
    use opentelemetry_proto::tonic::common::v1::any_value::Value;
    use opentelemetry_proto::tonic::trace::v1 as otlp;
    use prost::Message;
    use warren_model::QueueId;
    use warren_session::TraceContext;

    use super::*;
    use crate::metrics::Metrics;

    fn metrics() -> TraceMetrics {
        Metrics::new().expect("metrics").traces
    }

    fn span(queue: Option<&str>, outcome: TraceOutcome) -> Box<Span> {
        let context = TraceContext {
            trace_id: [0xab; 16],
            span_id: [0xcd; 8],
            state: String::from("vendor=1"),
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
            begun: UNIX_EPOCH + Duration::from_nanos(10),
            ended: UNIX_EPOCH + Duration::from_nanos(20),
            outcome,
        })
    }

    /// Starts an exporter and a collector, which passes on the decoded spans of each request.
    async fn start() -> (Traces, Receiver<Vec<otlp::Span>>) {
        let (sender, requests) = mpsc::channel(8);
        let take = move |body: Bytes| async move {
            let mut request = ExportTraceServiceRequest::decode(body).expect("protobuf");
            let spans = request.resource_spans.remove(0).scope_spans.remove(0).spans;
            sender.send(spans).await.expect("the test is running");
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            axum::serve(listener, Router::new().route("/v1/traces", post(take))).await
        });
        let config = TracesConfig {
            endpoint: format!("http://{address}/v1/traces"),
            ca: None,
            allow_http: true,
            one_in: NonZeroU32::MIN,
        };
        (Traces::start(config, metrics()), requests)
    }

    fn attribute(span: &otlp::Span, key: &str) -> Option<Value> {
        let attribute = span.attributes.iter().find(|it| it.key == key)?;
        attribute.value.clone()?.value
    }

    #[tokio::test]
    async fn collector_can_decode_the_spans() {
        let (traces, mut requests) = start().await;
        traces.finished(span(Some("q"), TraceOutcome::Settled(Settlement::Reject)));
        traces.finished(span(None, TraceOutcome::Confirmed));
        traces.flush(Instant::now() + TRACES_SHUTDOWN_TIMEOUT).await;
        let spans = requests.recv().await.expect("a request");
        let [delivery, publish] = &spans[..] else {
            panic!("{spans:#?}");
        };
        assert_eq!(delivery.trace_id, [0xab; 16]);
        assert_eq!(delivery.span_id, [1; 8]);
        assert_eq!(delivery.parent_span_id, [0xcd; 8]);
        assert_eq!(delivery.trace_state, "vendor=1");
        assert_eq!(delivery.flags, 0x301, "sampled, with a remote parent");
        assert_eq!(delivery.name, "deliver q");
        assert_eq!(delivery.kind(), otlp::span::SpanKind::Client);
        assert_eq!(delivery.start_time_unix_nano, 10);
        assert_eq!(delivery.end_time_unix_nano, 20);
        let status = delivery.status.clone().unwrap_or_default();
        assert_eq!(status.code(), otlp::status::StatusCode::Error);
        assert_eq!(status.message, "rejected");
        assert_eq!(
            attribute(delivery, "messaging.destination.name"),
            Some(Value::StringValue("ex:k\"\n:q".into()))
        );
        assert_eq!(
            attribute(delivery, "messaging.message.body.size"),
            Some(Value::IntValue(5))
        );
        assert_eq!(publish.name, "publish ex");
        assert_eq!(publish.kind(), otlp::span::SpanKind::Server);
        assert_eq!(
            publish.status.clone().unwrap_or_default(),
            otlp::Status::default()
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
        let (traces, mut requests) = start().await;
        for count in [SPANS_AT_ONCE, SPANS_AT_ONCE + 1] {
            (0..count).for_each(|_| traces.finished(span(None, TraceOutcome::Accepted)));
            assert_eq!(
                requests.recv().await.map(|spans| spans.len()),
                Some(SPANS_AT_ONCE)
            );
        }
        traces.flush(Instant::now() + TRACES_SHUTDOWN_TIMEOUT).await;
        assert_eq!(requests.try_recv().map(|spans| spans.len()), Ok(1));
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
