//! Ten messages from a producer to consumers, with programs like those of RabbitMQ's first
//! tutorial.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use warren_testkit::applications::client::{Access, Client, Program, Sidecar};
use warren_testkit::kubernetes::Kubernetes;

const PRODUCER: Program<'_> = program("producer", include_str!("producer.py"));
const CONSUMER: Program<'_> = program("consumer", include_str!("consumer.py"));
const FORGETFUL_CONSUMER: Program<'_> =
    program("forgetful-consumer", include_str!("forgetful_consumer.py"));

const fn program(name: &'static str, source: &'static str) -> Program<'static> {
    Program {
        name,
        source,
        arguments: &[],
    }
}

/// Where programs run and get the broker's URI.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Location<'a> {
    /// In a new pod for each program, with the URI from this Secret.
    Pod {
        kubernetes: &'a Kubernetes,
        namespace: &'a str,
        binding: &'a str,
    },
    /// In a new pod for each program, with localhost as the URI.
    BesideSidecar {
        kubernetes: &'a Kubernetes,
        namespace: &'a str,
        sidecar: Sidecar<'a>,
    },
    /// On this machine, outside Kubernetes.
    Outside { access: &'a Access },
}

/// Numbers of messages.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MessageCounts {
    pub(crate) sent: usize,
    pub(crate) received: usize,
}

impl std::iter::Sum for MessageCounts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, next| Self {
            sent: sum.sent + next.sent,
            received: sum.received + next.received,
        })
    }
}

impl Location<'_> {
    fn start(&self, program: Program<'_>) -> Result<Client<'_>> {
        match self {
            Self::Pod {
                kubernetes,
                namespace,
                binding,
            } => Client::in_pod(kubernetes, namespace, binding, program),
            Self::BesideSidecar {
                kubernetes,
                namespace,
                sidecar,
            } => Client::beside_sidecar(kubernetes, namespace, *sidecar, program),
            Self::Outside { access } => Client::here(access, program),
        }
        .with_context(|| format!("start the {}", program.name))
    }
}

/// Runs all programs in order.
///
/// # Errors
/// A program fails, or messages are not redelivered in order. A lost message is counted and is no
/// error.
pub(crate) fn run_programs(location: Location<'_>) -> Result<MessageCounts> {
    let sent = produce(location)?;

    // After a restart, the consumer that never acknowledges gets all messages again, in order and
    // with the redelivered flag.
    for expected in ["received ", "redelivered "] {
        let given = read_received(&location.start(FORGETFUL_CONSUMER)?, &sent)?;
        let wanted: Vec<_> = sent
            .iter()
            .map(|body| format!("{expected}{body}"))
            .collect();
        ensure!(
            given == wanted,
            "the consumer that never acknowledges got {given:#?}, not {wanted:#?}"
        );
    }

    consume(location, &sent)
}

/// Runs the producer and then the consumer.
///
/// # Errors
/// A program fails, or a message is delivered twice. A lost message is counted and is no error.
pub(crate) fn run_producer_and_consumer(location: Location<'_>) -> Result<MessageCounts> {
    consume(location, &produce(location)?)
}

/// Returns the messages that the producer has sent.
fn produce(location: Location<'_>) -> Result<Vec<String>> {
    let output = location.start(PRODUCER)?.finish()?;
    let sent = output.iter().filter_map(|line| line.strip_prefix("sent "));
    Ok(sent.map(str::to_owned).collect())
}

fn consume(location: Location<'_>, sent: &[String]) -> Result<MessageCounts> {
    let received = read_received(&location.start(CONSUMER)?, sent)?;
    let distinct: BTreeSet<_> = received
        .iter()
        .filter_map(|line| line.strip_prefix("received "))
        .collect();
    ensure!(
        distinct.len() == received.len(),
        "messages were delivered twice: {received:#?}"
    );
    Ok(MessageCounts {
        sent: sent.len(),
        received: distinct.len(),
    })
}

/// Reads the output of `consumer` until it has received all `sent` messages or prints no more.
/// Ignores messages of earlier runs.
fn read_received(consumer: &Client<'_>, sent: &[String]) -> Result<Vec<String>> {
    let mut received_lines = Vec::new();
    while received_lines.len() < sent.len() {
        let line = match consumer.next_line() {
            Ok(line) => {
                line.with_context(|| format!("the consumer ended after {received_lines:#?}"))?
            }
            Err(error) => {
                eprintln!(
                    "    {} of {} messages arrived: {error:#}",
                    received_lines.len(),
                    sent.len()
                );
                break;
            }
        };
        ensure!(
            !line.starts_with("Traceback"),
            "the consumer failed: {}",
            rest(consumer, line)
        );
        if sent.iter().any(|body| line.ends_with(body.as_str())) {
            received_lines.push(line);
        }
    }
    Ok(received_lines)
}

/// The remaining output of a failed program after its first line.
fn rest(client: &Client<'_>, first: String) -> String {
    std::iter::from_fn(|| client.next_line().ok().flatten())
        .fold(first, |text, line| text + "\n    " + &line)
}
