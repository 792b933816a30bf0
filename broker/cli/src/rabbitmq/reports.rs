//! The commands that describe the node and its cluster.

use clap::Subcommand;
use serde_json::{Value, json};
use warren_config::rabbitmq::plugins::CONTAINED;
use warren_contract::node::{self, RABBITMQ_VERSION};

use super::formatter::plain;
use super::node::{Node, print};
use crate::error::CommandError;

#[derive(Debug, Subcommand)]
pub(super) enum ReportCommand {
    /// Print memory, disk, alarms, totals and ports of the node.
    Status,
    /// Print the nodes of the cluster.
    #[command(name = "cluster_status")]
    ClusterStatus,
    /// Print the ports of the node.
    Listeners,
    /// Print the memory of the node by category.
    #[command(name = "memory_breakdown")]
    MemoryBreakdown {
        /// Unit of the numbers: gb, mb, kb or bytes.
        #[arg(long, default_value = "gb", value_parser = ["gb", "mb", "kb", "bytes"])]
        unit: String,
    },
    /// Print the version of RabbitMQ that the node imitates.
    #[command(name = "server_version")]
    ServerVersion,
    /// Print the version of RabbitMQ whose commands this binary understands.
    Version,
}

impl ReportCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        let name = node::name();
        match self {
            Self::Status => {
                node.introduce(&format!("Status of node {name} ..."))?;
                print_report(node, &status(node)?, describe_status)
            }
            Self::ClusterStatus => {
                node.introduce(&format!("Cluster status of node {name} ..."))?;
                print_report(node, &cluster_status(node)?, describe_cluster)
            }
            Self::Listeners => {
                node.introduce(&format!(
                    "Asking node {name} to report its protocol listeners ..."
                ))?;
                let listeners = json!({"listeners": to_listeners(&node.resources()?)});
                print_report(node, &listeners, |report| listener_lines(report).join("\n"))
            }
            Self::MemoryBreakdown { unit } => {
                node.introduce(&format!("Reporting memory breakdown on node {name}..."))?;
                print_report(node, &node.resources()?["memory"], |memory| {
                    memory_lines(memory, unit).join("\n")
                })
            }
            Self::ServerVersion => {
                node.introduce(&format!("Asking node {name} for its RabbitMQ version..."))?;
                print(&plain(&node.get("/api/overview")?["rabbitmq_version"]))
            }
            Self::Version => print(RABBITMQ_VERSION),
        }
    }
}

fn print_report(
    node: &Node,
    report: &Value,
    describe: impl FnOnce(&Value) -> String,
) -> Result<(), CommandError> {
    if node.is_json() {
        return print(&report.to_string());
    }
    print(&describe(report))
}

/// Returns the node's state with RabbitMQ's names.
fn status(node: &Node) -> Result<Value, CommandError> {
    let overview = node.get("/api/overview")?;
    let own = node.resources()?;
    let vhosts = node.get("/api/vhosts?disable_stats=true&columns=name")?;
    Ok(json!({
        "pid": plain(&own["os_pid"]).parse::<u64>().ok(),
        "os": "Linux",
        "uptime": own["uptime"].as_u64().unwrap_or_default() / 1_000,
        "is_under_maintenance": own["being_drained"] == true,
        "node_name": own["name"],
        "rabbitmq_version": overview["rabbitmq_version"],
        "product_name": overview["product_name"],
        "product_version": overview["product_version"],
        "active_plugins": CONTAINED,
        // An alarm on the leader also blocks clients connected to a follower.
        "alarms": all_alarms(&node.get("/api/nodes")?),
        "memory": own["memory"],
        "vm_memory_high_watermark_limit": own["mem_limit"],
        "disk_free_limit": own["disk_free_limit"],
        "disk_free": own["disk_free"],
        "totals": {
            "connection_count": overview["object_totals"]["connections"],
            "queue_count": overview["object_totals"]["queues"],
            "virtual_host_count": vhosts.as_array().map(Vec::len),
        },
        "listeners": to_listeners(&own),
    }))
}

fn cluster_status(node: &Node) -> Result<Value, CommandError> {
    let overview = node.get("/api/overview")?;
    let own = node.resources()?;
    let name = plain(&own["name"]);
    let nodes = node.get("/api/nodes")?;
    let alarms = all_alarms(&nodes);
    let nodes = || nodes.as_array().into_iter().flatten();
    let names: Vec<_> = nodes().map(|node| &node["name"]).collect();
    let running: Vec<_> = nodes()
        .filter(|node| node["running"] == true)
        .map(|node| &node["name"])
        .collect();
    Ok(json!({
        "cluster_name": overview["cluster_name"],
        "node": name,
        "disk_nodes": names,
        "running_nodes": running,
        "versions": {
            &name: {
                "rabbitmq_name": overview["product_name"],
                "rabbitmq_version": overview["rabbitmq_version"],
            },
        },
        "alarms": alarms,
        "partitions": {},
        "listeners": {&name: to_listeners(&own)},
    }))
}

fn all_alarms(nodes: &Value) -> Vec<Value> {
    nodes
        .as_array()
        .into_iter()
        .flatten()
        .flat_map(alarms)
        .collect()
}

/// Returns the node's resources that have an active alarm.
fn alarms(node: &Value) -> Vec<Value> {
    let resources = [("mem_alarm", "memory"), ("disk_free_alarm", "disk")];
    let raised = resources.iter().filter(|(field, _)| node[field] == true);
    raised
        .map(|(_, resource)| json!({"node": node["name"], "resource": resource}))
        .collect()
}

/// Returns the ports of a node with RabbitMQ's names.
fn to_listeners(node: &Value) -> Value {
    let listeners = node["listeners"].as_array().into_iter().flatten();
    listeners
        .map(|listener| {
            json!({
                "node": listener["node"],
                "interface": listener["ip_address"],
                "port": listener["port"],
                "protocol": listener["protocol"],
                "purpose": purpose(&plain(&listener["protocol"])),
            })
        })
        .collect()
}

fn purpose(protocol: &str) -> &'static str {
    match protocol {
        "amqp" => "AMQP 0-9-1",
        "amqp/ssl" => "AMQP 0-9-1 over TLS",
        "http" => "HTTP API",
        "https" => "HTTP API over TLS (HTTPS)",
        "http/prometheus" => "Prometheus exporter API over HTTP",
        "https/prometheus" => "Prometheus exporter API over TLS (HTTPS)",
        _ => "other",
    }
}

fn describe_status(status: &Value) -> String {
    let text = |name: &str| plain(&status[name]);
    let runtime = vec![
        format!("OS PID: {}", text("pid")),
        format!("OS: {}", text("os")),
        format!("Uptime (seconds): {}", text("uptime")),
        format!("Is under maintenance?: {}", text("is_under_maintenance")),
        format!("RabbitMQ version: {}", text("rabbitmq_version")),
        format!(
            "Product: {} {}",
            text("product_name"),
            text("product_version")
        ),
        format!("Node name: {}", text("node_name")),
    ];
    let active = CONTAINED.iter().map(|name| format!(" * {name}"));
    let limit = gigabytes(&status["vm_memory_high_watermark_limit"]);
    let mut memory = vec![
        format!(
            "Total memory used: {}",
            gigabytes(&status["memory"]["total"]["rss"])
        ),
        format!("Memory high watermark: {limit}"),
        String::new(),
    ];
    memory.extend(memory_lines(&status["memory"], "gb"));
    let disk = vec![
        format!(
            "Low free disk space watermark: {}",
            gigabytes(&status["disk_free_limit"])
        ),
        format!("Free disk space: {}", gigabytes(&status["disk_free"])),
    ];
    let total = |name: &str| plain(&status["totals"][name]);
    let totals = vec![
        format!("Connection count: {}", total("connection_count")),
        format!("Queue count: {}", total("queue_count")),
        format!("Virtual host count: {}", total("virtual_host_count")),
    ];
    sections([
        ("Runtime", runtime),
        ("Plugins", active.collect()),
        ("Alarms", alarm_lines(status)),
        ("Memory", memory),
        ("Free Disk Space", disk),
        ("Totals", totals),
        ("Listeners", listener_lines(status)),
    ])
}

fn describe_cluster(status: &Value) -> String {
    let names = |field: &str| {
        let names = status[field].as_array().into_iter().flatten();
        names.map(plain).collect::<Vec<_>>()
    };
    let name = &plain(&status["node"]);
    let version = plain(&status["versions"][name]["rabbitmq_version"]);
    sections([
        (
            "Basics",
            vec![format!("Cluster name: {}", plain(&status["cluster_name"]))],
        ),
        ("Disk Nodes", names("disk_nodes")),
        ("Running Nodes", names("running_nodes")),
        ("Versions", vec![format!("{name}: RabbitMQ {version}")]),
        ("Alarms", alarm_lines(status)),
        ("Network Partitions", Vec::new()),
        (
            "Listeners",
            listener_lines(&json!({"listeners": status["listeners"][name]})),
        ),
    ])
}

/// Formats titled sections, printing `(none)` for an empty one.
fn sections<const N: usize>(sections: [(&str, Vec<String>); N]) -> String {
    let texts = sections.map(|(heading, lines)| {
        let text = if lines.is_empty() {
            "(none)".to_owned()
        } else {
            lines.join("\n")
        };
        format!("{heading}\n\n{text}\n")
    });
    texts.join("\n").trim_end().to_owned()
}

fn alarm_lines(report: &Value) -> Vec<String> {
    let alarms = report["alarms"].as_array().into_iter().flatten();
    let lines = alarms.map(|alarm| {
        let resource = plain(&alarm["resource"]);
        let node = plain(&alarm["node"]);
        format!("{resource} alarm on node {node}")
    });
    lines.collect()
}

fn listener_lines(report: &Value) -> Vec<String> {
    let listeners = report["listeners"].as_array().into_iter().flatten();
    let lines = listeners.map(|listener| {
        let text = |name: &str| plain(&listener[name]);
        let interface = match text("interface") {
            address if address.contains(':') => format!("[{address}]"),
            address => address,
        };
        format!(
            "Interface: {interface}, port: {}, protocol: {}, purpose: {}",
            text("port"),
            text("protocol"),
            text("purpose")
        )
    });
    lines.collect()
}

/// Returns a line for each category that uses memory, the largest one first.
fn memory_lines(memory: &Value, unit: &str) -> Vec<String> {
    let mut categories: Vec<_> = memory
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(name, bytes)| Some((name, bytes.as_u64()?)))
        .filter(|(_, bytes)| *bytes > 0)
        .collect();
    categories.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let total: u64 = categories.iter().map(|(_, bytes)| bytes).sum();
    let lines = categories.iter().map(|(name, bytes)| {
        let percent = *bytes as f64 * 100.0 / total.max(1) as f64;
        format!("{name}: {} ({percent:.2}%)", in_unit(*bytes, unit))
    });
    lines.collect()
}

fn gigabytes(bytes: &Value) -> String {
    in_unit(bytes.as_u64().unwrap_or_default(), "gb")
}

fn in_unit(bytes: u64, unit: &str) -> String {
    let size = match unit {
        "gb" => 1e9,
        "mb" => 1e6,
        "kb" => 1e3,
        _ => return format!("{bytes} bytes"),
    };
    format!("{:.4} {unit}", bytes as f64 / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_sorted_and_has_percentages() {
        let memory =
            json!({"queue_procs": 1_000_000, "other_system": 3_000_000, "strategy": "rss"});
        let expected = [
            "other_system: 3.0000 mb (75.00%)",
            "queue_procs: 1.0000 mb (25.00%)",
        ];
        assert_eq!(memory_lines(&memory, "mb"), expected);
    }

    #[test]
    fn status_has_rabbitmqs_sections() {
        let status = json!({
            "alarms": [{"node": "warren@a", "resource": "disk"}],
            "listeners": [{"interface": "::", "port": 5672, "protocol": "amqp", "purpose": "AMQP 0-9-1"}],
            "totals": {"queue_count": 7},
        });
        let text = describe_status(&status);
        for expected in [
            "Runtime\n\nOS PID: ",
            "\n\nAlarms\n\ndisk alarm on node warren@a\n\n",
            "\nQueue count: 7\n",
            "\n\nListeners\n\nInterface: [::], port: 5672, protocol: amqp, purpose: AMQP 0-9-1",
        ] {
            assert!(text.contains(expected), "{expected} is not in:\n{text}");
        }
    }
}
