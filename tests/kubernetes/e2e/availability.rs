//! Measures how long clients wait while replicas, nodes and the operator change. A queue has a backlog meanwhile.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Access, Client, Program, access_at};
use warren_testkit::applications::workers::{Workers, found, reader};
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{self, TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;

use crate::ledger::Ledger;
use crate::orders::{NAMESPACE, manifest};

const NAME: &str = "trio";
/// Messages in the queue `backlog`.
const BACKLOG: u32 = 1_000_000;

/// Messages that are published at once.
const BURST: u32 = 50_000;

/// Number of operator kills during each kind of change.
const KILLS: u32 = 20;

/// The node that connects this machine to Kubernetes.
const ENTRY: &str = "node-1";

struct Measurement<'a> {
    replicas: Replicas<'a>,
    access: Access,
    ledger: Ledger,
}

/// Prints a line for each change. Needs a Kubernetes with several nodes.
pub(crate) fn measure(kubernetes: &Kubernetes) -> Result<()> {
    let mut measurement = Measurement::start(kubernetes)?;
    let replicas = measurement.replicas;
    for count in [3, 5, 3, 1, 3] {
        measurement.observe(&format!("{count} replicas"), || resize(replicas, count))?;
    }
    measurement.observe("the leader's pod is killed", || kill_leader(replicas))?;
    measurement.observe("the leader's node is drained", || drain(replicas))?;
    while replicas.node_of_leader()? == ENTRY {
        kill_leader(replicas)?;
    }
    measurement.observe("the leader's node is cut off", || {
        let node = replicas.node_of_leader()?;
        kubernetes.set_connected(&node, false)?;
        thread::sleep(Duration::from_secs(20));
        kubernetes.set_connected(&node, true)?;
        replicas.wait_for(3)
    })?;
    for kill in 0..KILLS {
        let count = if kill % 2 == 0 { 1 } else { 3 };
        let name = format!("{count} replicas, and the operator is killed");
        measurement.observe_killed_operator(&name, kill, count, &json!({"replicas": count}))?;
    }
    for kill in 0..KILLS {
        let requests = json!({"memory": format!("{}Mi", 100 + kill)});
        let change = json!({"resources": {"requests": requests}});
        let name = "all brokers restart, and the operator is killed";
        measurement.observe_killed_operator(name, kill, 3, &change)?;
    }
    measurement.check()
}

impl<'a> Measurement<'a> {
    fn start(kubernetes: &'a Kubernetes) -> Result<Self> {
        let entry = kubernetes.node_address()?;
        let spec = json!({
            "replicas": 1, "storage": {"size": "4Gi"}, "service": {"type": "NodePort"}, "tls": {"ipAddresses": [entry]},
        });
        kubernetes.apply(&manifest(NAME, spec))?;
        wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{NAME}"))?;
        let port = kubernetes.kubectl(&[
            "-n",
            NAMESPACE,
            "get",
            "service",
            NAME,
            "-o",
            "jsonpath={.spec.ports[0].nodePort}",
        ])?;
        let binding = format!("{NAME}-default-user");
        let access = access_at(kubernetes, NAMESPACE, &binding, &format!("{entry}:{port}"))?;
        let backlog = Workers {
            kubernetes,
            namespace: NAMESPACE,
            name: "backlog",
        };
        for _ in 0..BACKLOG / BURST {
            backlog.send(&access, "waiting", BURST)?;
        }
        let replicas = Replicas {
            kubernetes,
            namespace: NAMESPACE,
            queue: NAME,
        };
        Ok(Self {
            replicas,
            access,
            ledger: Ledger::default(),
        })
    }

    /// Publishes during a change, and prints how long the publisher waited for a confirm.
    fn observe(&mut self, name: &str, change: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let prefix = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        let prefix = format!("{prefix}_{}", self.ledger.confirmed());
        let publisher = Program {
            name: "steady",
            source: include_str!("steady.py"),
            arguments: &[&prefix],
        };
        let publisher = Client::here(&self.access, publisher)?;
        self.next_confirm(&publisher)?;
        let begun = Instant::now();
        let mut longest = Duration::ZERO;
        let mut disconnects = 0;
        let took = thread::scope(|scope| {
            let change = scope.spawn(move || change().map(|()| begun.elapsed()));
            loop {
                let has_ended = change.is_finished();
                let before = Instant::now();
                disconnects += self.next_confirm(&publisher)?;
                longest = longest.max(before.elapsed());
                if has_ended {
                    return change.join().expect("it returns errors");
                }
            }
        })?;
        let rest = publisher.kill()?;
        rest.iter().for_each(|line| self.ledger.record(line));
        eprintln!(
            "{name}: {:.0} s; the publisher waited for {:.1} s at most, and connected again {disconnects} times",
            took.as_secs_f64(),
            longest.as_secs_f64()
        );
        Ok(())
    }

    /// [`Self::observe`] a change of the specification during which the operator is killed. `kill`: the number of the
    /// kill, which selects its moment. `replicas`: their number after the change.
    fn observe_killed_operator(
        &mut self,
        name: &str,
        kill: u32,
        replicas: u32,
        change: &Value,
    ) -> Result<()> {
        let changed = self.replicas;
        self.observe(name, || {
            changed.patch(change)?;
            // The kills are spread over the time that a change takes.
            thread::sleep(Duration::from_millis(u64::from(kill) * 500));
            kill_operator(changed.kubernetes)?;
            changed.wait_for(replicas)
        })
    }

    /// Records the output of the publisher until its next confirm. Returns how often it lost its connection.
    fn next_confirm(&mut self, publisher: &Client<'_>) -> Result<u32> {
        let mut disconnects = 0;
        loop {
            let line = publisher.next_line()?.context("the publisher ended")?;
            self.ledger.record(&line);
            disconnects += u32::from(line == "disconnected");
            if line.starts_with("confirmed") {
                return Ok(disconnects);
            }
        }
    }

    fn check(&self) -> Result<()> {
        let reader = reader(&["orders", "keep"]);
        self.ledger
            .check(&found(Client::here(&self.access, reader)?)?)?;
        let waiting = Program {
            name: "waiting",
            source: include_str!("waiting.py"),
            arguments: &["backlog"],
        };
        let waiting = Client::here(&self.access, waiting)?.finish()?;
        ensure!(waiting == [BACKLOG.to_string()], "the backlog: {waiting:?}");
        eprintln!("{}", self.ledger);
        Ok(())
    }
}

fn resize(replicas: Replicas<'_>, count: u32) -> Result<()> {
    replicas.request(count)?;
    replicas.wait_for(count)
}

fn kill_leader(replicas: Replicas<'_>) -> Result<()> {
    let leader = replicas.leader()?;
    replicas.kill(&leader)?;
    replicas.leader_after(&leader)?;
    replicas.wait_for(3)
}

fn drain(replicas: Replicas<'_>) -> Result<()> {
    let node = replicas.node_of_leader()?;
    let options = [
        "--ignore-daemonsets",
        "--delete-emptydir-data",
        "--force",
        TIMEOUT,
    ];
    let kubernetes = replicas.kubernetes;
    kubernetes.kubectl(&[&["drain", &node], &options[..]].concat())?;
    kubernetes.kubectl(&["uncordon", &node])?;
    replicas.wait_for(3)
}

/// Deletes all pods of the operator without a grace period.
fn kill_operator(kubernetes: &Kubernetes) -> Result<()> {
    let pods = [
        "delete",
        "pods",
        "-l",
        "app.kubernetes.io/name=warren-operator",
    ];
    let options = [
        "-n",
        installation::NAMESPACE,
        "--grace-period=0",
        "--force",
        "--wait=false",
    ];
    kubernetes
        .kubectl(&[&pods[..], &options].concat())
        .map(drop)
}
