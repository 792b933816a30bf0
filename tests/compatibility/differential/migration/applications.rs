//! The example shop and stock clients keep working while they migrate to a cluster, with faults in every step.

use std::io::{BufReader, Read};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::shop::{build, last_lines, wait_until_open};
use warren_testkit::sample::sample_size;
use warren_testkit::services::Switch;
use warren_testkit::services::rabbitmq::Server;
use warren_testkit::{Broker, Cluster, Connection, HANG, wait_until};

use super::programs::{LANGUAGES, Programs};
use super::steps::{
    Addresses, KINDS, STREAM, check_backlog, check_stream, fill_queue, go_back, prepare_blocked,
    start, step, unblock, wait_for, wait_until_blocked,
};
use super::{addresses, with_each_rabbitmq};

/// Messages in each queue without consumers.
const BACKLOG: u64 = 5_000;

/// Size of these messages in bytes.
const BODY_BYTES: usize = 100;

/// A running job is delivered again, as after a restart. After an abort, RabbitMQ marks that only by a header, which the shop
/// does not read. A retry that expires while its mover fails has no mark. The stock clients and the backlogs check the marks.
const EXPECTED_PROBLEMS: [&str; 2] = ["started_twice", "repeated_without_flag"];

#[test]
fn working_shop_survives_an_abort_and_then_a_migration() -> Result<()> {
    with_working_shop(|brokers| {
        brokers.abort()?;
        brokers.cut_over()?;
        step(brokers.leader()?, "finish")?;
        brokers.check_backlogs()
    })
}

#[test]
fn working_shop_survives_the_way_back() -> Result<()> {
    with_working_shop(|brokers| {
        brokers.source()?.prepare(brokers.leader()?)?;
        brokers.cut_over()?;
        brokers.clients.lead_to(&[]);
        let old = addresses(&brokers.old)?;
        let leader = brokers.leader()?;
        wait_until(HANG, || Ok(leader.api("/api/connections")? == json!([])))?;
        go_back(old, leader)?;
        brokers.serve_from(&[old.amqp])
    })
}

/// Runs the shop and the stock clients during `migrate`, and then checks their ledgers.
fn with_working_shop(migrate: impl Fn(&mut BothBrokers) -> Result<()>) -> Result<()> {
    let shop = tempfile::tempdir()?;
    let python = build(shop.path())?;
    with_each_rabbitmq(|old| {
        let mut brokers = BothBrokers::start(old)?;
        let mut run = Command::new(&python)
            .arg(shop.path().join("run.py"))
            .arg(format!("amqp://{}", brokers.clients.address))
            .arg(format!("--timeout={}", HANG.as_secs()))
            .env("JOB_SECONDS", "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("start the shop")?;
        let mut progress = BufReader::new(run.stderr.take().context("standard error is a pipe")?);
        let migrated = wait_until_open(&mut progress).and_then(|()| migrate(&mut brokers));
        // The end of its input closes the shop.
        let output = run.wait_with_output()?;
        let mut details = String::from_utf8_lossy(&output.stdout).into_owned();
        progress.read_to_string(&mut details)?;
        eprintln!("{details}");
        let logs = last_lines(&shop.path().join("logs"));
        migrated.with_context(|| logs.clone())?;
        let verdict: Value = serde_json::from_slice(&output.stdout)?;
        ensure!(verdict["state"] == "closed", "{logs}");
        let problems = verdict["problems"]
            .as_object()
            .context("the verdict has no problems")?;
        ensure!(
            problems
                .keys()
                .all(|it| EXPECTED_PROBLEMS.contains(&it.as_str())),
            "{logs}"
        );
        brokers.check_programs()
    })
}

/// Both brokers and their clients.
struct BothBrokers {
    programs: Vec<Programs>,
    /// The address of the applications.
    clients: Switch,
    /// The address at which the new broker reaches the old one.
    movers: Switch,
    /// Number of queues with a backlog.
    queues: u64,
    /// The warnings at the end of all steps.
    warnings: String,
    old: Server,
    new: Cluster,
}

impl BothBrokers {
    fn start(old: Server) -> Result<Self> {
        let queues = sample_size(4, 20);
        for (number, kind) in (0..queues).zip(KINDS.into_iter().cycle()) {
            fill_queue(
                old.address,
                &format!("backlog-{number}"),
                kind,
                (BACKLOG, BODY_BYTES),
            )?;
        }
        let clients = Switch::new(old.address)?;
        let mut programs = Vec::new();
        for (language, kind) in &LANGUAGES[..sample_size(1, 3) as usize] {
            fill_queue(
                old.address,
                language,
                (kind, "x-max-length", 1 << 30),
                (0, 0),
            )?;
            programs.push(Programs::start(language, clients.address)?);
        }
        Ok(Self {
            programs,
            clients,
            movers: Switch::new(old.address)?,
            queues,
            warnings: String::new(),
            old,
            new: Cluster::start(3)?,
        })
    }

    fn leader(&self) -> Result<&Broker> {
        self.new.node(self.new.leader()?)
    }

    fn source(&self) -> Result<Addresses> {
        Ok(Addresses {
            amqp: self.movers.address,
            ..addresses(&self.old)?
        })
    }

    /// Moves the backlog without admitting clients, aborts, and prepares the migration again.
    fn abort(&mut self) -> Result<()> {
        prepare_blocked(self.source()?, self.leader()?)?;
        self.kill_leader()?;
        start(self.leader()?, "cutover")?;
        self.disturb().context("first cutover")?;
        self.warnings += &wait_until_blocked(self.leader()?)?["warnings"].to_string();
        self.complete("abort")?;
        self.serve_from(&[self.old.address])?;
        unblock(self.leader()?)?;
        self.source()?.prepare(self.leader()?)
    }

    fn cut_over(&mut self) -> Result<()> {
        self.complete("cutover")?;
        // Until now, the applications have tried the broker that refuses them.
        self.serve_from(&self.new.addresses())
    }

    fn complete(&mut self, name: &'static str) -> Result<()> {
        start(self.leader()?, name)?;
        self.disturb().context(name)?;
        let status = wait_for(self.leader()?, |status| status["complete"] == true)?;
        ensure!(status["losses"] == json!([]), "{status}");
        self.warnings += &status["warnings"].to_string();
        Ok(())
    }

    /// Points the applications at a broker, and waits until they work.
    fn serve_from(&self, serving: &[SocketAddr]) -> Result<()> {
        self.clients.lead_to(serving);
        self.programs
            .iter()
            .try_for_each(Programs::wait_for_progress)?;
        let mut client = Connection::with_channel(serving[0])?;
        for queue in ["orders", "payments", "receipts"] {
            wait_until(HANG, || Ok(client.declare_queue(queue, true, true)?.1 > 0))
                .with_context(|| format!("{queue} has no consumer"))?;
        }
        Ok(())
    }

    /// Causes each fault after another part of the backlog has moved.
    fn disturb(&mut self) -> Result<()> {
        let start = self.movers.forwarded_bytes();
        let part = self.queues * BACKLOG * BODY_BYTES as u64 / 5;
        wait_until(HANG, || Ok(self.movers.forwarded_bytes() > start + part))?;
        self.movers.cut();
        wait_until(
            HANG,
            || Ok(self.movers.forwarded_bytes() > start + 2 * part),
        )?;
        self.kill_leader()?;
        wait_until(
            HANG,
            || Ok(self.movers.forwarded_bytes() > start + 3 * part),
        )?;
        self.kill_both()
    }

    /// Kills RabbitMQ when it has stored the retried payments. Even without a migration, RabbitMQ 4 loses the dead letters of a
    /// classic queue that has not become idle since.
    fn kill_both(&mut self) -> Result<()> {
        self.movers.lead_to(&[]);
        self.kill_leader()?;
        self.new.wait_until_repaired()?;
        let old = addresses(&self.old)?;
        let counts = "queues/%2F?columns=name,messages&disable_stats=true&enable_queue_totals=true";
        let empty = json!({"name": "payments.retry", "messages": 0});
        // The counts wake both queues, so that no earlier `idle_since` remains.
        wait_until(HANG, || {
            let is_empty = old
                .get(counts)?
                .as_array()
                .is_some_and(|all| all.contains(&empty));
            Ok(is_empty && idle_payment_queues(old)? == 0)
        })?;
        wait_until(HANG, || Ok(idle_payment_queues(old)? == 2))
            .context("the migration keeps the queues awake")?;
        self.old.kill_and_restart()?;
        self.movers.lead_to(&[self.old.address]);
        Ok(())
    }

    fn kill_leader(&mut self) -> Result<()> {
        self.new.wait_until_repaired()?;
        let leader = self.new.leader()?;
        self.new.kill(leader)?;
        self.new.leader_after(leader)?;
        self.new.start_node(leader)
    }

    fn check_programs(&mut self) -> Result<()> {
        for programs in &mut self.programs {
            let (confirmed, repeated) = programs.finish()?;
            eprintln!(
                "a client has got all {confirmed} messages, and {repeated} flagged repetitions"
            );
        }
        Ok(())
    }

    fn check_backlogs(&self) -> Result<()> {
        let broker = self.leader()?;
        for (number, kind) in (0..self.queues).zip(KINDS.into_iter().cycle()) {
            let queue = format!("backlog-{number}");
            if kind == STREAM {
                check_stream(broker, &queue, BACKLOG).context(queue)?;
            } else {
                check_backlog(broker, &queue, BACKLOG, &self.warnings)?;
            }
        }
        Ok(())
    }
}

/// Returns how many of `payments` and `payments.retry` are idle.
fn idle_payment_queues(rabbitmq: Addresses) -> Result<usize> {
    let queues = rabbitmq.get("queues/%2F?columns=name,idle_since")?;
    let is_idle = |queue: &&Value| {
        (queue["name"] == "payments" || queue["name"] == "payments.retry")
            && queue["idle_since"].is_string()
    };
    Ok(queues
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_idle)
        .count())
}
