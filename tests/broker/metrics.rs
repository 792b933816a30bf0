//! The metrics pages. The alerts in `deploy/` and the table in `docs/` must match them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_amqp::content::encode_header;
use warren_amqp::{BasicProperties, ToServer, basic};
use warren_testkit::fixtures::broker;
use warren_testkit::fixtures::metrics::{
    PAGES, create_samples, page, use_optional_features, value,
};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_exchange, to_queue, wait_until};

/// An unreachable token issuer, which adds the metrics of issuers, and a cluster of one node, which adds those of
/// members.
const ALL_METRICS: &str = "[[authentication.issuers]]\nissuer = \"http://127.0.0.1:9\"\naudience = \"a\"\nallow_http_on_loopback = true\n\
    [cluster]\nlisten = \"127.0.0.1:0\"\nbootstrap = true\n";

/// Such a page has given its host name the address of this machine.
#[test]
fn websites_cannot_read_metrics() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    for (host, status) in [("evil.example", 403), ("localhost", 200)] {
        let mut stream = TcpStream::connect(broker.metrics)?;
        write!(
            stream,
            "GET /metrics HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n"
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let expected = format!("HTTP/1.1 {status} ");
        ensure!(answer.starts_with(&expected), "{host}: {answer}");
    }
    Ok(())
}

#[test]
fn counters_match_the_operations() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = create_samples(&broker)?;
    let got = connection
        .get_to_acknowledge("depth")?
        .context("there is a message")?;
    connection.ack(got.delivery_tag, false)?;
    ensure!(connection.get("depth")?.is_some());
    connection.publish(to_queue("nobody"), true, b"")?;
    connection.wait_for_confirms_after(7, 8)?;
    let all = page(&broker, "/metrics")?;
    let amqp = "{protocol=\"amqp091\"}";
    let classic = "{protocol=\"amqp091\",queue_type=\"rabbit_classic_queue\"}";
    for (sample, expected) in [
        (
            format!("rabbitmq_global_messages_received_total{amqp}"),
            8.0,
        ),
        (
            format!("rabbitmq_global_messages_confirmed_total{amqp}"),
            8.0,
        ),
        (format!("rabbitmq_global_messages_routed_total{amqp}"), 7.0),
        (
            format!("rabbitmq_global_messages_unroutable_dropped_total{amqp}"),
            1.0,
        ),
        (
            format!("rabbitmq_global_messages_delivered_total{classic}"),
            2.0,
        ),
        (
            format!("rabbitmq_global_messages_delivered_get_manual_ack_total{classic}"),
            1.0,
        ),
        (
            format!("rabbitmq_global_messages_delivered_get_auto_ack_total{classic}"),
            1.0,
        ),
        (
            format!("rabbitmq_global_messages_acknowledged_total{classic}"),
            1.0,
        ),
        (format!("rabbitmq_global_publishers{amqp}"), 1.0),
        (
            "rabbitmq_message_size_bytes_bucket{protocol=\"amqp091\",le=\"100\"}".to_owned(),
            8.0,
        ),
        ("rabbitmq_queue_messages_ready".to_owned(), 5.0),
        ("rabbitmq_consumers".to_owned(), 1.0),
        ("rabbitmq_connections".to_owned(), 1.0),
        ("rabbitmq_channels".to_owned(), 1.0),
        ("rabbitmq_queues_created_total".to_owned(), 2.0),
    ] {
        ensure!(
            value(&all, &sample) == Some(expected),
            "{sample} is {:?}, not {expected}",
            value(&all, &sample)
        );
    }
    ensure!(value(&all, "warren_confirm_duration_seconds_count").is_some_and(|count| count >= 1.0));
    connection.close()?;
    // The broker caches a page for one second.
    let is_closed = || {
        Ok(value(
            &page(&broker, "/metrics")?,
            "rabbitmq_channels_closed_total",
        ) == Some(1.0))
    };
    wait_until(HANG, is_closed).context("the closed channel is not counted")
}

#[test]
fn metrics_of_capacity_report_use_and_limits() -> Result<()> {
    let (_directory, broker) = broker()?;
    let _connection = create_samples(&broker)?;
    let all = page(&broker, "/metrics")?;
    let number = |name: &str| value(&all, name).with_context(|| format!("{name} is missing"));
    let uptime = number("rabbitmq_erlang_uptime_seconds")?;
    let syncing = number("warren_log_sync_duration_seconds_sum")?;
    let busy = number("warren_log_busy_seconds_total")?;
    ensure!(
        0.0 < syncing && syncing < busy && busy < uptime,
        "{syncing} s in syncs, {busy} s busy, {uptime} s in all"
    );
    ensure!(number("warren_process_cpu_seconds_total")? > 0.0);
    ensure!(number("warren_process_cpus")? >= 1.0);
    ensure!(value(&all, "warren_accept_connections_per_second") == Some(500.0));
    ensure!(number("warren_global_parameters")? < number("warren_global_parameters_max")?);
    Ok(())
}

#[test]
fn detailed_page_has_only_the_requested_families_and_queues() -> Result<()> {
    let (_directory, broker) = broker()?;
    let _connection = create_samples(&broker)?;
    let some = page(
        &broker,
        "/metrics/detailed?family=queue_coarse_metrics&vhost=%2F&queue=%5Edep",
    )?;
    ensure!(
        value(
            &some,
            "rabbitmq_detailed_queue_messages{vhost=\"/\",queue=\"depth\"}"
        ) == Some(7.0)
    );
    ensure!(
        !some.contains("quotes")
            && !some.contains("queue_consumers")
            && !some.contains("connections_opened")
    );
    let none = page(
        &broker,
        "/metrics/detailed?family=queue_coarse_metrics&vhost=other",
    )?;
    ensure!(!none.contains("queue=\""));
    let (status, text) = broker.http("/metrics/detailed?family=queue_metrics&queue=%28")?;
    ensure!(
        status.contains("400") && text.contains("queue"),
        "{status}: {text}"
    );
    Ok(())
}

/// Type, help and labels of a metric on all pages.
#[derive(Debug, Default)]
struct Metric {
    kind: String,
    help: String,
    /// Labels by page.
    labels: BTreeMap<&'static str, BTreeSet<String>>,
}

/// All metrics of a broker after use, by name.
fn metrics(broker: &Broker) -> Result<BTreeMap<String, Metric>> {
    let mut metrics: BTreeMap<String, Metric> = BTreeMap::new();
    for (path, name) in PAGES.into_iter().zip(["metrics", "per-object", "detailed"]) {
        let text = page(broker, path)?;
        let mut family = String::new();
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').context("help is a sentence")?;
                name.clone_into(&mut family);
                help.clone_into(&mut metrics.entry(family.clone()).or_default().help);
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let kind = rest.split(' ').nth(1).context("a type")?;
                kind.clone_into(&mut metrics.entry(family.clone()).or_default().kind);
                metrics
                    .entry(family.clone())
                    .or_default()
                    .labels
                    .entry(name)
                    .or_default();
            } else {
                let labels = metrics
                    .entry(family.clone())
                    .or_default()
                    .labels
                    .entry(name)
                    .or_default();
                labels.extend(label_names(line));
            }
        }
    }
    Ok(metrics)
}

/// Names of the labels in a sample or in the selectors of a query.
fn label_names(line: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut rest = line;
    while let Some((before, after)) = rest.split_once("=\"").or_else(|| rest.split_once("=~\"")) {
        let name = before
            .rsplit(['{', ',', ' '])
            .next()
            .unwrap_or_default()
            .trim_end_matches(['=', '~', '!']);
        names.push(name.to_owned());
        // A backslash escapes a quote inside a value.
        let end = after
            .match_indices('"')
            .find(|(at, _)| !after[..*at].ends_with('\\') || after[..*at].ends_with("\\\\"));
        rest = end.map_or("", |(at, _)| &after[at + 1..]);
    }
    names
}

#[test]
fn table_of_metrics_matches_the_broker() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, ALL_METRICS)?;
    let _connection = create_samples(&broker)?;
    use_optional_features(&broker)?;
    let mut table = String::from(
        "| metric | type | labels in sums | labels of single objects | what it is |\n",
    );
    table.push_str("| --- | --- | --- | --- | --- |\n");
    for (name, metric) in metrics(&broker)? {
        if name.starts_with("rabbitmq_detailed_") {
            continue;
        }
        let labels = |page: &str| match metric.labels.get(page) {
            None => String::from("-"),
            Some(labels) => labels
                .iter()
                .map(|label| format!("`{label}`"))
                .collect::<Vec<_>>()
                .join(" "),
        };
        let single = if name.starts_with("rabbitmq_cluster_") {
            labels("detailed")
        } else {
            labels("per-object")
        };
        writeln!(
            table,
            "| `{name}` | {} | {} | {single} | {} |",
            metric.kind,
            labels("metrics"),
            metric.help
        )?;
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/metrics.md");
    let document = std::fs::read_to_string(&path).context("read docs/reference/metrics.md")?;
    let (head, old) = document
        .split_once("| metric |")
        .context("docs/reference/metrics.md has a table")?;
    if std::env::var_os("WRITE_DOCS").is_some() {
        std::fs::write(&path, format!("{head}{table}"))?;
        return Ok(());
    }
    ensure!(
        format!("| metric |{old}") == table,
        "docs/reference/metrics.md is out of date: run this test with WRITE_DOCS=1"
    );
    Ok(())
}

/// Labels and metrics that Prometheus adds.
const PROMETHEUS_LABELS: [&str; 2] = ["instance", "job"];
const PROMETHEUS_METRICS: [&str; 1] = ["up"];

#[test]
fn alerts_use_existing_metrics_and_labels() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, ALL_METRICS)?;
    let _connection = create_samples(&broker)?;
    use_optional_features(&broker)?;
    let metrics = metrics(&broker)?;
    let mut count = 0;
    for query in alert_queries()? {
        count += 1;
        let mut labels: BTreeSet<&str> = PROMETHEUS_LABELS.into_iter().chain(["le"]).collect();
        for name in metric_names(&query) {
            let base = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|end| name.strip_suffix(end));
            let histogram = base
                .and_then(|base| metrics.get(base))
                .filter(|metric| metric.kind == "histogram");
            let known = histogram.or_else(|| metrics.get(&name));
            let known = known.with_context(|| format!("no broker emits {name}"))?;
            labels.extend(known.labels.values().flatten().map(String::as_str));
        }
        for label in label_names(&query).into_iter().chain(grouped_by(&query)) {
            ensure!(
                labels.contains(label.as_str()),
                "no metric of this query has the label {label}: {query}"
            );
        }
    }
    ensure!(count > 40, "only {count} queries were found");
    Ok(())
}

/// Names of the broker's metrics in a query.
fn metric_names(query: &str) -> Vec<String> {
    let outside: String = query.split('"').step_by(2).collect::<Vec<_>>().join("\"\"");
    let words =
        outside.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    let ours = |word: &&str| {
        word.starts_with("rabbitmq_")
            || word.starts_with("warren_")
            || PROMETHEUS_METRICS.contains(word)
    };
    let labels = [
        "rabbitmq_node",
        "rabbitmq_endpoint",
        "rabbitmq_cluster",
        "up",
    ];
    words
        .filter(ours)
        .filter(|word| !labels.contains(word))
        .map(str::to_owned)
        .collect()
}

/// The labels in `by (…)`, `on(…)` and `group_left(…)`.
fn grouped_by(query: &str) -> Vec<String> {
    let lists = ["by (", "on(", "group_left("]
        .iter()
        .flat_map(|word| query.split(word).skip(1));
    let names = lists
        .filter_map(|rest| rest.split(')').next())
        .flat_map(|list| list.split(','));
    names.map(|name| name.trim().to_owned()).collect()
}

/// The expressions of all broker alerts.
fn alert_queries() -> Result<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/prometheus/rules.yaml");
    let rules = std::fs::read_to_string(path).context("read the rules")?;
    let queries = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("expr: "));
    Ok(queries.map(str::to_owned).collect())
}

/// Publishes a message whose routing key matches no queue.
fn publish_unroutable(
    connection: &mut Connection,
    exchange: &str,
    mandatory: bool,
    properties: &BasicProperties<'_>,
) -> Result<()> {
    let publish = basic::Publish {
        mandatory,
        ..to_exchange(exchange, "nowhere")
    };
    let mut frames = Vec::new();
    ToServer::BasicPublish(publish).encode(1, &mut frames);
    encode_header(1, 0, properties, &mut frames);
    Ok(connection.send_bytes(&frames)?)
}

/// Waits until the broker has counted `count` unroutable messages, and returns the exchanges that
/// the alert `UnroutableMessages` would name.
fn exchanges_with_mistakes(broker: &Broker, count: usize) -> Result<Vec<String>> {
    let total = format!("warren_vhost_unroutable_messages_total{{vhost=\"/\"}} {count}\n");
    wait_until(HANG, || Ok(page(broker, "/metrics")?.contains(&total)))?;
    let prefix = "warren_vhost_last_unroutable_message_timestamp_seconds{vhost=\"/\",exchange=\"";
    let page = page(broker, "/metrics/per-object")?;
    let names = page
        .lines()
        .filter_map(|line| line.strip_prefix(prefix)?.split('"').next());
    Ok(names.map(str::to_owned).collect())
}

#[test]
fn only_routing_mistakes_are_reported_with_their_exchange() -> Result<()> {
    // A cluster stores transient messages too, which must not make them look persistent.
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, ALL_METRICS)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let transient = BasicProperties::default();
    let persistent = BasicProperties {
        delivery_mode: Some(2),
        ..transient
    };
    let reply = BasicProperties {
        correlation_id: Some("7"),
        ..transient
    };
    let task = BasicProperties {
        delivery_mode: Some(2),
        ..reply
    };
    // Exchange, type, durable, mandatory, and the message.
    let cases = [
        ("normal-event", "topic", true, false, &persistent),
        ("normal-broadcast", "fanout", true, false, &persistent),
        ("normal-result", "direct", true, false, &reply),
        ("normal-pidbox-reply", "direct", false, false, &transient),
        ("wrong-key", "direct", true, false, &transient),
        ("wrong-mandatory", "topic", true, true, &transient),
        ("wrong-task", "direct", false, false, &task),
    ];
    for (index, (exchange, kind, durable, mandatory, properties)) in cases.into_iter().enumerate() {
        broker.put(
            &format!("/api/exchanges/%2F/{exchange}"),
            &json!({"type": kind, "durable": durable}),
        )?;
        publish_unroutable(&mut connection, exchange, mandatory, properties)?;
        // The broker samples one mistake from each batch that it reads, so wait between them.
        exchanges_with_mistakes(&broker, index + 1)?;
    }
    let reported = exchanges_with_mistakes(&broker, cases.len())?;
    assert_eq!(reported, ["wrong-key", "wrong-mandatory", "wrong-task"]);
    Ok(())
}

#[test]
fn exchanges_with_routing_mistakes_are_limited() -> Result<()> {
    let (_directory, broker) = broker()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.confirm_select()?;
    for number in 1..=20 {
        let exchange = format!("x{number}");
        broker.put(
            &format!("/api/exchanges/%2F/{exchange}"),
            &json!({"type": "direct"}),
        )?;
        connection.publish(to_exchange(&exchange, "nowhere"), true, b"")?;
        connection.wait_for_confirms_after(number - 1, number)?;
    }
    assert_eq!(exchanges_with_mistakes(&broker, 20)?.len(), 16);
    Ok(())
}

#[test]
fn streams_retry_queues_and_unread_reply_queues_need_no_consumers() -> Result<()> {
    let (_directory, broker) = broker()?;
    let retry = json!({"arguments": {"x-message-ttl": 60_000, "x-dead-letter-exchange": "amq.topic"}, "durable": true});
    let cases = [
        ("work", json!({"durable": true}), 1.0),
        (
            "stream",
            json!({"arguments": {"x-queue-type": "stream"}, "durable": true}),
            0.0,
        ),
        ("retry", retry.clone(), 0.0),
        ("consumed-with-ttl", retry, 1.0),
        (
            "results",
            json!({"auto_delete": true, "durable": true}),
            0.0,
        ),
        (
            "consumed-results",
            json!({"auto_delete": true, "durable": true}),
            1.0,
        ),
    ];
    for (queue, declaration, _) in &cases {
        broker.put(&format!("/api/queues/%2F/{queue}"), declaration)?;
    }
    let mut consumers = Vec::new();
    for queue in ["consumed-with-ttl", "consumed-results"] {
        let mut consumer = Connection::with_channel(broker.address)?;
        consumer.consume(queue, false, 1)?;
        consumers.push(consumer);
    }
    let page = page(&broker, "/metrics/detailed?family=queue_metrics")?;
    for (queue, _, expected) in cases {
        let sample = format!("warren_queue_needs_consumers{{vhost=\"/\",queue=\"{queue}\"}}");
        assert_eq!(value(&page, &sample), Some(expected), "{queue}");
    }
    Ok(())
}

#[test]
fn busiest_keys_and_the_limit_of_a_queue_are_reported() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    use_optional_features(&broker)?;
    let page = page(&broker, "/metrics/detailed?family=queue_metrics")?;
    for (family, label, expected) in [
        ("keys", "", 1.0),
        ("key_messages", ",key=\"limited\"", 2.0),
        ("limited", ",limit=\"max-delivery-rate\"", 1.0),
    ] {
        let sample = format!("warren_queue_{family}{{vhost=\"/\",queue=\"limited\"{label}}}");
        assert_eq!(value(&page, &sample), Some(expected), "{sample}");
    }
    Ok(())
}
