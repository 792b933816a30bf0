//! The health checks of `rabbitmq-diagnostics`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::Value;
use warren_contract::node;

use super::exit_code;
use super::node::{FAILED, Node, failure, path, print};
use crate::error::CommandError;

/// Default timeout of `await_startup` in seconds, as in RabbitMQ.
const STARTUP_SECONDS: u64 = 300;

/// Retry interval while waiting for a node to start.
const INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for connecting to one of the node's ports.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Subcommand)]
pub(super) enum CheckCommand {
    /// Check that the node responds.
    Ping,
    /// Check that the node serves clients.
    #[command(name = "check_running", alias = "is_running")]
    Running,
    /// Check that no resource alarm is in effect.
    #[command(name = "check_alarms", visible_alias = "alarms")]
    Alarms,
    /// Check that no resource alarm is in effect on this node.
    #[command(name = "check_local_alarms")]
    LocalAlarms,
    /// Check that all of the node's ports accept connections.
    #[command(name = "check_port_connectivity")]
    PortConnectivity,
    /// Check that the node listens on a port.
    #[command(name = "check_port_listener")]
    PortListener {
        /// Port number.
        port: u16,
    },
    /// Check that the node listens for a protocol.
    #[command(name = "check_protocol_listener")]
    ProtocolListener {
        /// Name of the protocol, such as amqp or http.
        protocol: String,
    },
    /// Check that all virtual hosts are running.
    #[command(name = "check_virtual_hosts")]
    VirtualHosts,
    /// Check that the cluster keeps its majority if this node stops.
    #[command(name = "check_if_node_is_quorum_critical")]
    QuorumCritical,
    /// Check that the node serves clients and has no alarm.
    #[command(name = "node_health_check")]
    NodeHealth,
    /// Wait until the node responds.
    #[command(name = "await_startup")]
    AwaitStartup,
    /// Wait until enough cluster nodes are running.
    #[command(name = "await_online_nodes")]
    AwaitOnlineNodes {
        /// Number of nodes.
        count: usize,
    },
    /// Wait until the node responds.
    Wait {
        /// Has no effect: the command finds the node on this host.
        #[arg(value_name = "PID_FILE")]
        _pid_file: Option<String>,
        /// Has no effect: the command finds the node on this host.
        #[arg(short = 'P', long = "pid", value_name = "PID")]
        _pid: Option<String>,
    },
}

impl CheckCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        match self {
            Self::Ping => {
                node.introduce(&format!("Will ping {} ...", node::name()))?;
                node.get("/api/cluster-name")?;
                print("Ping succeeded")
            }
            Self::Running => Check {
                question: "Checking if RabbitMQ is running on node NODE ...",
                path: "is-in-service",
                answer: "RabbitMQ on node NODE is fully booted and running",
            }
            .run(node),
            Self::Alarms | Self::LocalAlarms => Check {
                question: "Asking node NODE to report any local resource alarms ...",
                path: "local-alarms",
                answer: "Node NODE reported no alarms, local or clusterwide",
            }
            .run(node),
            Self::VirtualHosts => Check {
                question: "Checking if all vhosts are running on node NODE ...",
                path: "virtual-hosts",
                answer: "Node NODE reported all vhosts as running",
            }
            .run(node),
            Self::QuorumCritical => Check {
                question: "Checking if node NODE is critical for quorum of any queues/streams ...",
                path: "node-is-quorum-critical",
                answer: "Node NODE reported no queues/streams with minimum quorum",
            }
            .run(node),
            Self::PortConnectivity => check_connectivity(node),
            Self::PortListener { port } => {
                check_listener(node, "port-listener/{}", "port", &port.to_string())
            }
            Self::ProtocolListener { protocol } => {
                check_listener(node, "protocol-listener/{}", "protocol", protocol)
            }
            Self::NodeHealth => {
                pass(node, "is-in-service")?;
                pass(node, "local-alarms")?;
                print("Health check passed")
            }
            Self::AwaitStartup | Self::Wait { .. } => {
                wait_until(node, "the node is still not serving clients", || {
                    matches!(node.failed_check("is-in-service"), Ok(None))
                })
            }
            Self::AwaitOnlineNodes { count } => wait_until(
                node,
                &format!("fewer than {count} nodes are running"),
                || running_nodes(node) >= *count,
            ),
        }
    }
}

/// A management API health check, with RabbitMQ's wording. `NODE` is a placeholder for the node name.
struct Check {
    question: &'static str,
    path: &'static str,
    answer: &'static str,
}

impl Check {
    fn run(&self, node: &Node) -> Result<(), CommandError> {
        node.introduce(&self.question.replace("NODE", node::name()))?;
        pass(node, self.path)?;
        print(&self.answer.replace("NODE", node::name()))
    }
}

/// Checks that the node listens on a port or for a protocol.
fn check_listener(node: &Node, check: &str, kind: &str, value: &str) -> Result<(), CommandError> {
    let name = node::name();
    node.introduce(&format!(
        "Asking node {name} if there's an active listener for {kind} {value} ..."
    ))?;
    pass(node, &path(check, &[value]))?;
    print(&format!(
        "A listener for {kind} {value} is running on node {name}."
    ))
}

/// Returns an error if a health check of the management API fails.
fn pass(node: &Node, check: &str) -> Result<(), CommandError> {
    let Some(answer) = node.failed_check(check)? else {
        return Ok(());
    };
    let mut reason = answer["reason"].as_str().unwrap_or("unknown").to_owned();
    for field in ["missing", "ports", "protocols", "alarms"] {
        if !answer[field].is_null() {
            reason += &format!("; {field}: {}", answer[field]);
        }
    }
    let hint = "run `rabbitmqctl status` to see the node's ports and alarms";
    Err(failure(reason, hint))
}

/// Connects to each port on which the node listens.
fn check_connectivity(node: &Node) -> Result<(), CommandError> {
    let name = node::name();
    node.introduce(&format!(
        "Testing TCP connections to all active listeners on node {name} ..."
    ))?;
    let own = node.resources()?;
    let mut ports = Vec::new();
    for listener in own["listeners"].as_array().into_iter().flatten() {
        let Some(address) = local_address(listener) else {
            continue;
        };
        print(&format!("Will connect to {address}"))?;
        if let Err(error) = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            let reason = format!("cannot connect to {address}: {error}");
            return Err(failure(reason, "check the node's logs"));
        }
        ports.push(address.port());
    }
    ports.sort_unstable();
    ports.dedup();
    let ports: Vec<_> = ports.iter().map(u16::to_string).collect();
    print(&format!(
        "Successfully connected to ports {} on node {name}",
        ports.join(", ")
    ))
}

/// Returns the address at which this host reaches a port of the node.
fn local_address(listener: &Value) -> Option<SocketAddr> {
    let address: IpAddr = listener["ip_address"].as_str()?.parse().ok()?;
    let port = u16::try_from(listener["port"].as_u64()?).ok()?;
    let address = match address {
        // A container may have no IPv6 loopback address, and a port on `[::]` accepts IPv4 clients.
        address if address.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        address => address,
    };
    Some(SocketAddr::from((address, port)))
}

/// Returns the number of running nodes, or 0 if this node is unresponsive.
fn running_nodes(node: &Node) -> usize {
    let nodes = node.get("/api/nodes").unwrap_or_default();
    nodes
        .as_array()
        .into_iter()
        .flatten()
        .filter(|node| node["running"] == true)
        .count()
}

/// Waits for a condition, and fails with `problem` on timeout.
fn wait_until(
    node: &Node,
    problem: &str,
    condition: impl Fn() -> bool,
) -> Result<(), CommandError> {
    let seconds = node.timeout().unwrap_or(STARTUP_SECONDS);
    let started = Instant::now();
    while !condition() {
        if started.elapsed() >= Duration::from_secs(seconds) {
            let reason = format!("{problem} after {seconds} s");
            let hint = "check the node's logs, or increase --timeout";
            return Err(CommandError::new(
                FAILED,
                exit_code::TEMPORARY,
                reason,
                hint,
            ));
        }
        sleep(INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_of_all_addresses_are_reached_on_the_loopback_address() {
        let address = |ip: &str| local_address(&json!({"ip_address": ip, "port": 5672}));
        assert_eq!(address("0.0.0.0"), "127.0.0.1:5672".parse().ok());
        assert_eq!(address("::"), "127.0.0.1:5672".parse().ok());
        assert_eq!(address("10.0.0.7"), "10.0.0.7:5672".parse().ok());
        assert_eq!(address("here"), None);
    }
}
