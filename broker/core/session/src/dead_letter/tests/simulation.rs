//! Random runs of a router: shards answer late or reject, and the topology changes.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use proptest::prelude::*;
use warren_amqp::BasicProperties;
use warren_model::QueueId;
use warren_queue::{DeadLetterReason, Settlement};
use warren_topology::ExchangeKind;

use super::*;

/// Messages that a queue has in flight.
const WINDOW: usize = 8;
const SOURCES: usize = 3;
const TARGETS: usize = 5;
const STEPS: usize = 400;

/// State of a dead letter.
#[derive(Debug, PartialEq, Eq)]
enum MessageState {
    /// The router has the message.
    InFlight,
    /// The queue will send the message again.
    Returned,
}

struct Simulation {
    node: Node,
    state: u64,
    /// Source queues. The last one has the strategy `at-most-once`, the others `at-least-once`.
    sources: Vec<QueueId>,
    targets: Vec<QueueId>,
    /// Dead letters by source and position.
    messages: BTreeMap<(QueueId, u64), MessageState>,
    last_position: u64,
    /// Unconfirmed publishes.
    unanswered: VecDeque<Sent>,
    /// Message bodies and the queues that accepted them.
    arrived: BTreeSet<(Vec<u8>, QueueId)>,
    settled: usize,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut node = Node::new();
        node.exchange("dlx", ExchangeKind::Fanout);
        let sure = [
            ("x-dead-letter-exchange", "dlx"),
            ("x-dead-letter-strategy", "at-least-once"),
            ("x-queue-type", "quorum"),
            ("x-overflow", "reject-publish"),
        ];
        let sources = (0..SOURCES).map(|index| {
            let arguments = if index < 2 { &sure[..] } else { &sure[..1] };
            node.queue(&alloc::format!("source{index}"), arguments)
        });
        let sources = sources.collect();
        let targets = (0..TARGETS)
            .map(|index| node.queue(&alloc::format!("target{index}"), &[]))
            .collect();
        Self {
            node,
            state: seed | 1,
            sources,
            targets,
            messages: BTreeMap::new(),
            last_position: 0,
            unanswered: VecDeque::new(),
            arrived: BTreeSet::new(),
            settled: 0,
        }
    }

    /// Returns a random number below `bound` (xorshift64).
    fn below(&mut self, bound: usize) -> usize {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        (self.state >> 11) as usize % bound
    }

    fn step(&mut self) {
        match self.below(9) {
            0..=2 => self.dead_letter_new(),
            3 => self.retry(),
            4..=6 => self.answer(true),
            7 => self.answer(false),
            _ => self.change_topology(),
        }
        self.check_output();
    }

    /// Dead-letters a new message, unless its queue has too many in flight.
    fn dead_letter_new(&mut self) {
        let index = self.below(SOURCES);
        let source = self.sources[index];
        if self
            .messages
            .keys()
            .filter(|(queue, _)| *queue == source)
            .count()
            < WINDOW
        {
            self.last_position += 1;
            self.dead_letter(source, self.last_position);
        }
    }

    fn dead_letter(&mut self, source: QueueId, position: u64) {
        let body = position.to_le_bytes();
        let outgoing = message("", "key", &BasicProperties::default(), &body);
        self.messages
            .insert((source, position), MessageState::InFlight);
        self.node
            .dead_letter(source, position, DeadLetterReason::Expired, &outgoing);
    }

    /// Sends a returned message again.
    fn retry(&mut self) {
        let back = self
            .messages
            .iter()
            .find(|(_, state)| **state == MessageState::Returned)
            .map(|(key, _)| *key);
        if let Some((source, position)) = back {
            self.dead_letter(source, position);
        }
    }

    /// Confirms or rejects a random publish.
    fn answer(&mut self, confirmed: bool) {
        let count = self.unanswered.len();
        if count == 0 {
            return;
        }
        let index = self.below(count);
        if let Some(sent) = self.unanswered.remove(index) {
            if confirmed {
                self.arrived.extend(
                    sent.queues
                        .iter()
                        .map(|queue| (sent.message.body().to_vec(), *queue)),
                );
            }
            self.node.answer(&sent, confirmed);
        }
    }

    fn change_topology(&mut self) {
        let index = self.below(TARGETS);
        let target = self.targets[index];
        match self.below(8) {
            0..=3 => self.node.bind("dlx", target, ""),
            4..=6 => self.node.unbind("dlx", target, ""),
            _ => {
                self.node.delete_queue(target);
                self.targets[index] = self.node.queue(&alloc::format!("again{}", target.0), &[]);
            }
        }
    }

    /// Checks and records the outputs of the router.
    fn check_output(&mut self) {
        let output = self.node.take_output();
        self.unanswered.extend(output.sent);
        for (source, position, settlement) in output.settled {
            let body = position.to_le_bytes().to_vec();
            assert!(
                self.unanswered
                    .iter()
                    .all(|sent| sent.message.body() != body),
                "{position} has unconfirmed publishes"
            );
            let state = self
                .messages
                .get_mut(&(source, position))
                .expect("the router settles only messages in flight");
            assert_eq!(*state, MessageState::InFlight);
            if settlement == Settlement::Return {
                assert_ne!(
                    source, self.sources[2],
                    "an at-most-once dead letter is not returned"
                );
                *state = MessageState::Returned;
                continue;
            }
            assert_eq!(settlement, Settlement::Ack);
            self.messages.remove(&(source, position));
            self.settled += 1;
            let has_arrived = self.arrived.iter().any(|(found, _)| *found == body);
            assert!(
                has_arrived || source == self.sources[2],
                "{position} is lost"
            );
        }
        let out = self
            .messages
            .values()
            .filter(|state| **state == MessageState::InFlight)
            .count();
        assert_eq!(
            self.node.router.in_flight_count(),
            out,
            "the router has exactly the messages in flight"
        );
    }

    /// Makes all messages deliverable and runs until none is left.
    fn deliver_all(&mut self) {
        let target = self.targets[0];
        self.node.bind("dlx", target, "");
        for _ in 0..10_000 {
            if self.messages.is_empty() {
                break;
            }
            self.answer(true);
            self.retry();
            self.check_output();
        }
        assert!(
            self.messages.is_empty() && self.unanswered.is_empty(),
            "{} stay",
            self.messages.len()
        );
        assert!(self.settled > 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn dead_letters_are_settled_after_delivery_and_never_lost(seed in any::<u64>()) {
        let mut simulation = Simulation::new(seed);
        for _ in 0..STEPS {
            simulation.step();
        }
        simulation.deliver_all();
    }
}
