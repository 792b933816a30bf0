//! Takes over the queues of a running RabbitMQ while programs use them, connections are cut, and brokers stop.

mod programs;
mod refusals;
mod speed;
mod switch;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use programs::{LANGUAGES, Programs};
use serde_json::{Value, json};
use switch::Switch;
use warren_amqp::Header;
use warren_testkit::sample::{is_full, sample_size};
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{
    Broker, Cluster, Connection, HANG, Message, request_as, to_queue, wait_until,
};

const MIGRATION: &str = "/api/warren/migration";

/// Types of the queues with a backlog, each with an argument.
const KINDS: [(&str, &str, i32); 4] = [
    ("classic", "x-message-ttl", 86_400_000),
    ("classic", "x-max-priority", 5),
    ("quorum", "x-delivery-limit", 20),
    ("stream", "x-max-length-bytes", 1 << 30),
];

/// Messages in each of these queues.
const BACKLOG: u64 = 5_000;

#[test]
fn running_rabbitmq_is_taken_over_without_a_lost_message() -> Result<()> {
    take_over(&Chroot::of_rabbitmq()?)?;
    if is_full() {
        take_over(&Chroot::of_rabbitmq_3()?)?;
    }
    Ok(())
}

fn take_over(chroot: &Chroot) -> Result<()> {
    let mut brokers = BothBrokers::start(chroot)?;
    let begin = Instant::now();
    let amqp = Some(brokers.moves.address);
    begin_migration(brokers.leader()?, &brokers.old, amqp)?;
    brokers.disturb()?;
    // No message may overtake those at the old broker, so the publishers pause until it is empty.
    brokers.publishers.lead_to(&[]);
    brokers.wait_for_messages(1.0)?;
    let mut migration = Value::Null;
    wait_until(HANG, || {
        migration = brokers.leader()?.api(MIGRATION)?;
        Ok(migration["complete"] == true)
    })
    .with_context(|| migration.to_string())?;
    brokers.publishers.lead_to(&brokers.new.addresses());
    eprintln!("{}: complete after {:?}", chroot.version, begin.elapsed());
    brokers.check()
}

/// Both brokers and their clients.
struct BothBrokers {
    programs: Vec<Programs>,
    /// The addresses of the programs, and that at which the new broker reaches the old one.
    publishers: Switch,
    consumers: Switch,
    moves: Switch,
    /// The queues with a backlog, and their types.
    queues: Vec<(String, &'static str)>,
    old: Server,
    new: Cluster,
}

impl BothBrokers {
    fn start(chroot: &Chroot) -> Result<Self> {
        let old = Server::start_with_management(chroot)?;
        let mut queues = Vec::new();
        for (number, kind) in (0..sample_size(4, 200)).zip(KINDS.iter().cycle()) {
            let name = format!("backlog-{number}");
            fill_queue(old.address, &name, *kind, (BACKLOG, 100))?;
            queues.push((name, kind.0));
        }
        let publishers = Switch::new(old.address)?;
        let consumers = Switch::new(old.address)?;
        let mut programs = Vec::new();
        for (language, kind) in &LANGUAGES[..sample_size(1, 3) as usize] {
            fill_queue(
                old.address,
                language,
                (kind, "x-max-length", 1 << 30),
                (0, 0),
            )?;
            programs.push(Programs::start(
                language,
                [publishers.address, consumers.address],
            )?);
        }
        Ok(Self {
            programs,
            publishers,
            consumers,
            moves: Switch::new(old.address)?,
            queues,
            old,
            new: Cluster::start(3)?,
        })
    }

    fn leader(&self) -> Result<&Broker> {
        self.new.node(self.new.leader()?)
    }

    /// Causes each fault after another part of the backlog has moved. The consumers switch after the first three.
    fn disturb(&mut self) -> Result<()> {
        let faults: [fn(&mut Self) -> Result<()>; 7] = [
            Self::cut_connections,
            Self::close_connections_of_moves,
            |brokers| brokers.old.restart(),
            Self::switch_consumers,
            Self::kill_leader,
            Self::cut_connections,
            Self::restart_all_nodes,
        ];
        for (number, fault) in (1..).zip(faults) {
            self.wait_for_messages(f64::from(number) / 9.0)?;
            fault(self)?;
            self.programs
                .iter()
                .try_for_each(Programs::wait_for_progress)?;
        }
        Ok(())
    }

    /// Waits until the new broker has this part of the backlog.
    fn wait_for_messages(&self, part: f64) -> Result<()> {
        let expected = (self.queues.len() as f64 * BACKLOG as f64 * part) as u64;
        let mut moved = 0;
        while moved < expected {
            let before = moved;
            wait_until(HANG, || {
                let overview = self.leader()?.api("/api/overview").unwrap_or_default();
                moved = overview["queue_totals"]["messages"].as_u64().unwrap_or(0);
                Ok(moved > before)
            })
            .with_context(|| format!("no message moves after {before}"))?;
        }
        Ok(())
    }

    fn cut_connections(&mut self) -> Result<()> {
        for switch in [&self.moves, &self.publishers, &self.consumers] {
            switch.cut();
        }
        Ok(())
    }

    /// Closes the connections with which the moves publish in the new broker.
    fn close_connections_of_moves(&mut self) -> Result<()> {
        let leader = self.leader()?;
        let mut names = Vec::new();
        wait_until(HANG, || {
            let connections = leader.api("/api/connections?columns=name")?;
            let connections = connections.as_array().into_iter().flatten();
            names = connections
                .filter_map(|it| it["name"].as_str().map(String::from))
                .collect();
            Ok(names.len() >= self.queues.len())
        })?;
        for name in names {
            let name = utf8_percent_encode(&name, NON_ALPHANUMERIC);
            let path = format!("/api/connections/{name}");
            request_as("guest:guest", leader.management, "DELETE", &path, None)?;
        }
        Ok(())
    }

    fn switch_consumers(&mut self) -> Result<()> {
        self.consumers.lead_to(&self.new.addresses());
        Ok(())
    }

    fn kill_leader(&mut self) -> Result<()> {
        let leader = self.new.leader()?;
        self.new.kill(leader)?;
        self.new.leader_after(leader)?;
        self.new.start_node(leader)
    }

    fn restart_all_nodes(&mut self) -> Result<()> {
        (0..3).try_for_each(|node| self.new.kill(node))?;
        (0..3).try_for_each(|node| self.new.start_node(node))
    }

    /// Checks all queues and all programs.
    fn check(&mut self) -> Result<()> {
        for programs in &mut self.programs {
            programs.wait_for_progress()?;
            let (confirmed, repeated) = programs.finish()?;
            eprintln!(
                "a program has got all {confirmed} messages, and {repeated} flagged repetitions"
            );
        }
        let broker = self.leader()?;
        let mut repeated = 0;
        for (queue, kind) in &self.queues {
            let state = broker.api(&format!("/api/queues/%2F/{queue}"))?;
            ensure!(state["type"] == *kind, "{state}");
            if *kind == "stream" {
                // A stream has no repetitions: the broker knows the number of each message.
                ensure!(state["messages"] == BACKLOG, "{state}");
                continue;
            }
            let numbers = take_numbers(broker.address, queue)?;
            repeated += check_numbers(&numbers, BACKLOG as usize).with_context(|| queue.clone())?;
        }
        let queues = self.queues.len();
        eprintln!(
            "{queues} queues have all {BACKLOG} messages, and {repeated} flagged repetitions in total"
        );
        Ok(())
    }
}

/// Begins the migration. `amqp`: the address of the old broker, instead of the one that it reports.
fn begin_migration(new: &Broker, old: &Server, amqp: Option<SocketAddr>) -> Result<()> {
    let management = old.management.context("it has a management API")?;
    // RabbitMQ accepts clients before it has its first statistics.
    wait_until(HANG, || {
        Ok(request_as("guest:guest", management, "GET", "/api/overview", None)?.0 == 200)
    })?;
    let settings = json!({
        "management_uri": format!("http://{management}"),
        "amqp_uri": amqp.map(|address| format!("amqp://{address}")),
        "username": "guest",
        "password": "guest",
    });
    new.put(MIGRATION, &settings)
}

/// Declares a queue with its type and an argument, and publishes `count` numbered messages of `size` bytes.
fn fill_queue(
    broker: SocketAddr,
    queue: &str,
    (kind, argument, value): (&str, &str, i32),
    (count, size): (u64, usize),
) -> Result<()> {
    let mut connection = Connection::with_channel(broker)?;
    connection.declare_queue_with(queue, |arguments| {
        arguments.put("x-queue-type", kind).put(argument, value);
    })?;
    connection.confirm_select()?;
    let body = |number: u64| format!("{number:0size$}").into_bytes();
    for first in (0..count).step_by(5_000) {
        let end = count.min(first + 5_000);
        connection.publish_all((first..end).map(|number| (to_queue(queue), true, body(number))))?;
        connection.wait_for_confirms_after(first, end)?;
    }
    connection.close()
}

/// Consumes all messages of a queue, and returns their numbers with their flags.
fn take_numbers(broker: SocketAddr, queue: &str) -> Result<Vec<(u64, bool)>> {
    let mut connection = Connection::with_channel(broker)?;
    let (count, _) = connection.declare_queue(queue, true, true)?;
    connection.consume(queue, true, 0)?;
    let next = |_| {
        let message = connection.receive_message()?;
        Ok((
            str::from_utf8(&message.body)?.parse()?,
            is_flagged(&message)?,
        ))
    };
    (0..count).map(next).collect()
}

fn is_flagged(message: &Message) -> Result<bool> {
    let headers = Header::decode(&message.header)?.properties.headers()?;
    let flag = headers.map(|headers| headers.get("x-redelivered"));
    Ok(message.redelivered || flag.transpose()?.flatten().is_some())
}

/// Checks that there are `expected` different numbers, in order, and that all repetitions are flagged. Returns their count.
fn check_numbers(numbers: &[(u64, bool)], expected: usize) -> Result<usize> {
    let mut seen = BTreeSet::new();
    for (number, is_flagged) in numbers {
        let last = seen.last().copied();
        if seen.insert(*number) {
            ensure!(last < Some(*number), "{number} comes after {last:?}");
        } else {
            ensure!(*is_flagged, "{number} comes again without a flag");
        }
    }
    ensure!(
        seen.len() == expected,
        "{} of {expected} messages",
        seen.len()
    );
    Ok(numbers.len() - expected)
}
