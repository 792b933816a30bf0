//! Trace spans that a real broker exports to an OTLP collector.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use anyhow::{Context, Result, ensure};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{Span, Status};
use prost::Message;
use warren_testkit::applications::client::{Access, Client, Program};
use warren_testkit::{Broker, DataDirectory, HANG, wait_until};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

/// Publishes three messages to `orders`: one of a sampled trace, one of an unsampled trace, one
/// without a trace. Then gets and acknowledges them, and prints their headers.
const PROGRAM: &str = r#"
import json, os, pika
connection = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URI"]))
channel = connection.channel()
channel.queue_declare("orders", durable=True)
channel.confirm_delivery()
trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-"
for headers in [{"traceparent": trace + "01", "tracestate": "vendor=1"}, {"traceparent": trace + "00"}, None]:
    properties = pika.BasicProperties(delivery_mode=2, headers=headers)
    channel.basic_publish("", "orders", b"canary-body", properties)
for method, properties, body in channel.consume("orders", inactivity_timeout=30):
    print(json.dumps(properties.headers), flush=True)
    channel.basic_ack(method.delivery_tag)
    if method.delivery_tag == 3:
        break
channel.cancel()
connection.close()
"#;

/// A collector: an HTTP server that records requests and answers with a fixed status.
struct Collector {
    address: SocketAddr,
    documents: Receiver<ExportTraceServiceRequest>,
}

impl Collector {
    fn start(status: u16) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let (sender, documents) = channel();
        // The thread ends with the process.
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // An invalid request gets no answer, and the test then misses its spans.
                let _ = serve(stream, status, &sender);
            }
        });
        Ok(Self { address, documents })
    }

    fn config(&self, more: &str) -> String {
        format!(
            "[telemetry.traces]\nendpoint = \"http://{}/v1/traces\"\nallow_http = true\n{more}",
            self.address
        )
    }

    /// Returns the next `count` spans.
    fn spans(&self, count: usize) -> Result<Vec<Span>> {
        let mut spans = Vec::new();
        while spans.len() < count {
            let document = self.documents.recv_timeout(HANG).context("no spans come")?;
            for batch in document.resource_spans {
                let resource = batch.resource.context("no resource")?;
                let service = attribute(&resource.attributes, "service.name");
                ensure!(service == "warren-broker", "{resource:#?}");
                spans.extend(batch.scope_spans.into_iter().flat_map(|scope| scope.spans));
            }
        }
        Ok(spans)
    }
}

fn serve(
    stream: TcpStream,
    status: u16,
    documents: &Sender<ExportTraceServiceRequest>,
) -> Result<()> {
    stream.set_read_timeout(Some(HANG))?;
    let mut reader = BufReader::new(&stream);
    let mut head = String::new();
    let mut length = 0;
    reader.read_line(&mut head)?;
    ensure!(head.starts_with("POST /v1/traces HTTP/1.1"), "{head}");
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let line = line.trim().to_ascii_lowercase();
        if let Some(value) = line.strip_prefix("content-length: ") {
            length = value.parse()?;
        }
        ensure!(
            !line.starts_with("content-type") || line == "content-type: application/x-protobuf",
            "{line}"
        );
        if line.is_empty() {
            break;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    documents.send(ExportTraceServiceRequest::decode(&body[..])?)?;
    (&stream)
        .write_all(format!("HTTP/1.1 {status} answer\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
    Ok(())
}

/// Returns a string or integer attribute as text, or an empty string if it is missing.
fn attribute(attributes: &[KeyValue], key: &str) -> String {
    let attribute = attributes.iter().find(|attribute| attribute.key == key);
    match attribute.and_then(|attribute| attribute.value.clone()?.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        _ => String::new(),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn publish_and_consume(broker: &Broker) -> Result<Vec<String>> {
    let uri = format!("amqp://guest:guest@{}", broker.address);
    Client::here(
        &Access::plain(uri),
        Program {
            name: "traced",
            source: PROGRAM,
            arguments: &[],
        },
    )?
    .finish()
}

#[test]
fn collector_gets_spans_of_publish_and_delivery() -> Result<()> {
    let collector = Collector::start(200)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &collector.config(""))?;
    let headers = publish_and_consume(&broker)?;
    let unchanged =
        format!(r#"{{"traceparent": "00-{TRACE}-{PARENT}-01", "tracestate": "vendor=1"}}"#);
    ensure!(
        headers[0] == unchanged && headers[2] == "null",
        "consumers get other headers: {headers:?}"
    );
    let spans = collector.spans(2)?;
    ensure!(spans.len() == 2, "not one sampled message: {spans:#?}");
    for (span, name, kind, outcome, destination) in [
        (
            &spans[0],
            "publish amq.default",
            SpanKind::Server,
            "confirmed",
            "amq.default:orders",
        ),
        (
            &spans[1],
            "deliver orders",
            SpanKind::Client,
            "acknowledged",
            "amq.default:orders",
        ),
    ] {
        ensure!(span.name == name && span.kind() == kind, "{span:#?}");
        ensure!(
            hex(&span.trace_id) == TRACE && hex(&span.parent_span_id) == PARENT,
            "{span:#?}"
        );
        ensure!(span.trace_state == "vendor=1", "{span:#?}");
        ensure!(
            span.status.clone().unwrap_or_default() == Status::default(),
            "{span:#?}"
        );
        ensure!(
            span.span_id.len() == 8 && span.span_id != span.parent_span_id,
            "{span:#?}"
        );
        for (key, value) in [
            ("messaging.system", "rabbitmq"),
            ("messaging.destination.name", destination),
            ("messaging.message.body.size", "11"),
            ("warren.outcome", outcome),
        ] {
            ensure!(
                attribute(&span.attributes, key) == value,
                "{key}: {span:#?}"
            );
        }
        ensure!(
            !format!("{span:?}").contains("canary"),
            "the span contains a body: {span:#?}"
        );
    }
    ensure!(spans[0].span_id != spans[1].span_id);
    let begun = spans[0].start_time_unix_nano;
    ensure!(
        begun > 1_700_000_000_000_000_000 && begun < spans[0].end_time_unix_nano,
        "the span has no duration: {:#?}",
        spans[0]
    );
    ensure!(spans[1].start_time_unix_nano >= begun, "{:#?}", spans[1]);
    wait_until(HANG, || {
        Ok(broker.metric("warren_trace_spans_exported_total")? == 2.0)
    })
}

#[test]
fn stopping_node_exports_its_last_spans() -> Result<()> {
    let collector = Collector::start(200)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &collector.config(""))?;
    publish_and_consume(&broker)?;
    broker.stop()?;
    ensure!(
        collector.documents.try_iter().count() >= 1,
        "the spans are lost"
    );
    Ok(())
}

#[test]
fn failing_collector_loses_spans_and_no_messages() -> Result<()> {
    let collector = Collector::start(503)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, &collector.config(""))?;
    ensure!(
        publish_and_consume(&broker)?.len() == 3,
        "messages were lost"
    );
    let dropped = "warren_trace_spans_dropped_total{reason=\"collector\"}";
    wait_until(HANG, || Ok(broker.metric(dropped)? == 2.0))?;
    wait_until(HANG, || {
        Ok(broker.has_logged("cannot send trace spans to the collector"))
    })
    .context("the log lacks the reason")
}

#[test]
fn tracing_needs_its_section_and_https() -> Result<()> {
    let collector = Collector::start(200)?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    publish_and_consume(&broker)?;
    broker.terminate()?;
    broker.wait()?;
    ensure!(collector.documents.try_recv().is_err());
    let config = collector.config("").replace("allow_http = true", "");
    let refused = Broker::start_with_config(&directory, &config);
    let text = format!("{:#}", refused.err().context("it starts")?);
    ensure!(
        text.contains("telemetry.traces.endpoint: the URL must begin with https://"),
        "{text}"
    );
    Ok(())
}
