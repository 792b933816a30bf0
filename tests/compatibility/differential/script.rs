//! Random scripts of client actions.

use warren_storage::Random;

/// Numbers of queues and exchanges in a script.
pub(crate) const QUEUES: usize = 3;
const EXCHANGES: usize = 3;
/// Connections, each with two channels.
pub(crate) const CONNECTIONS: usize = 2;

/// Changes of policies in a script.
const POLICY_CHANGES: usize = 6;

/// The arguments that a policy can set.
const POLICIES: [Arguments; 8] = [
    Arguments::None,
    Arguments::MaxLength,
    Arguments::MaxLengthReject,
    Arguments::MaxLengthBytes,
    Arguments::ExpiresAtOnce,
    Arguments::DeadLetters,
    Arguments::DeadLettersOfShortQueue,
    Arguments::DeadLettersAtOnce,
];

/// Routing keys and binding keys, some of which match each other. The first ones are names of
/// queues.
const KEYS: [&str; 9] = ["", "a", "a.b", "a.b.c", "*", "a.*", "#", "a.#", "#.b.#"];

/// A channel: the index of its connection and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChannelId {
    pub(crate) connection: usize,
    pub(crate) channel: u16,
}

/// An action of a client on a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) channel_id: ChannelId,
    pub(crate) action: Action,
}

/// The deliveries that a client settles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// An unacknowledged message: this index modulo their number, from the oldest on.
    Held(usize),
    /// Delivery tag 0.
    Zero,
    /// An unknown delivery tag.
    Unknown,
}

/// Method with which a client settles messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settlement {
    Ack { multiple: bool },
    Nack { multiple: bool, requeue: bool },
    Reject { requeue: bool },
}

/// Arguments of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Arguments {
    None,
    MaxLength,
    MaxLengthReject,
    MaxLengthBytes,
    ExpiresAtOnce,
    Priorities,
    /// Dead letters go to the first queue.
    DeadLetters,
    DeadLettersOfShortQueue,
    DeadLettersAtOnce,
    SingleActiveConsumer,
    /// An invalid argument.
    Invalid(usize),
}

/// Properties of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Properties {
    None,
    Persistent,
    Priority(u8),
    Headers(usize),
    CarbonCopies,
    ExpiresAtOnce,
    ExpiresNever,
    Invalid(usize),
}

/// An action of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    CloseChannel,
    CloseConnection,
    DeclareQueue {
        queue: usize,
        passive: bool,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
        arguments: Arguments,
    },
    DeleteQueue {
        queue: usize,
        if_unused: bool,
        if_empty: bool,
    },
    Purge {
        queue: usize,
    },
    DeclareExchange {
        exchange: usize,
        kind: &'static str,
        passive: bool,
        auto_delete: bool,
        internal: bool,
        alternate: Option<usize>,
    },
    DeleteExchange {
        exchange: usize,
        if_unused: bool,
    },
    Bind {
        queue: usize,
        exchange: usize,
        key: &'static str,
        headers: Option<usize>,
        unbind: bool,
    },
    BindExchange {
        destination: usize,
        source: usize,
        key: &'static str,
        unbind: bool,
    },
    /// Publishes to an exchange, or without one to a queue by its name.
    Publish {
        exchange: Option<usize>,
        queue: usize,
        key: &'static str,
        mandatory: bool,
        properties: Properties,
    },
    ConfirmSelect,
    Get {
        queue: usize,
        no_ack: bool,
    },
    Settle {
        target: Target,
        settlement: Settlement,
    },
    Consume {
        queue: usize,
        tag: usize,
        no_ack: bool,
        exclusive: bool,
        priority: Option<i32>,
    },
    Cancel {
        tag: usize,
    },
    Qos {
        count: u16,
    },
    Recover {
        requeue: bool,
    },
    TxSelect,
    TxCommit,
    TxRollback,
    /// Sets the policy of a queue through the management API. [`Arguments::None`] deletes it.
    SetPolicy {
        queue: usize,
        definition: Arguments,
    },
}

impl Action {
    /// Returns the arguments that this action gives to a queue, by a declaration or by a policy.
    pub(crate) fn arguments(&self) -> Arguments {
        match *self {
            Self::DeclareQueue { arguments, .. } => arguments,
            Self::SetPolicy { definition, .. } => definition,
            _ => Arguments::None,
        }
    }
}

/// Returns a script with this number of steps, and with changes of policies between them. Equal random numbers give equal scripts.
pub(crate) fn script(random: &mut Random, steps: usize) -> Vec<Step> {
    // Most scripts are about messages, so they start with queues.
    let mut script = Vec::new();
    for queue in 0..QUEUES {
        let channel_id = ChannelId {
            connection: 0,
            channel: 1,
        };
        let arguments = arguments(random);
        let durable = random.once_in(2);
        let action = Action::DeclareQueue {
            queue,
            passive: false,
            durable,
            exclusive: false,
            auto_delete: false,
            arguments,
        };
        script.push(Step { channel_id, action });
    }
    script.extend((0..steps).map(|_| {
        let channel_id = ChannelId {
            connection: random.below(CONNECTIONS),
            channel: 1 + u16::from(random.once_in(3)),
        };
        Step {
            channel_id,
            action: action(random),
        }
    }));
    for _ in 0..POLICY_CHANGES {
        // In the second half, the queues have had time for a backlog.
        let at = script.len() - random.below(script.len() / 2);
        let step = Step {
            channel_id: script[at - 1].channel_id,
            action: Action::SetPolicy {
                queue: random.below(QUEUES),
                definition: random.pick(&POLICIES),
            },
        };
        script.insert(at, step);
    }
    script
}

fn action(random: &mut Random) -> Action {
    let queue = random.below(QUEUES);
    let exchange = random.below(EXCHANGES);
    let key = random.pick(&KEYS);
    match random.below(100) {
        0 => Action::CloseChannel,
        1 => Action::CloseConnection,
        2..=7 => Action::DeclareQueue {
            queue,
            passive: random.once_in(4),
            durable: random.once_in(2),
            exclusive: random.once_in(5),
            auto_delete: random.once_in(5),
            arguments: arguments(random),
        },
        8..=9 => Action::DeleteQueue {
            queue,
            if_unused: random.once_in(3),
            if_empty: random.once_in(3),
        },
        10..=11 => Action::Purge { queue },
        12..=16 => Action::DeclareExchange {
            exchange,
            kind: random.pick(&["direct", "fanout", "topic", "topic", "headers", "nonsense"]),
            passive: random.once_in(6),
            auto_delete: random.once_in(5),
            internal: random.once_in(8),
            alternate: random.once_in(3).then(|| random.below(EXCHANGES)),
        },
        17 => Action::DeleteExchange {
            exchange,
            if_unused: random.once_in(2),
        },
        18..=24 => Action::Bind {
            queue,
            exchange,
            key,
            headers: random.once_in(3).then(|| random.below(6)),
            unbind: random.once_in(6),
        },
        25..=26 => Action::BindExchange {
            destination: exchange,
            source: random.below(EXCHANGES),
            key,
            unbind: random.once_in(5),
        },
        27..=54 => Action::Publish {
            exchange: random.once_in(2).then_some(exchange),
            queue,
            key,
            mandatory: random.once_in(3),
            properties: properties(random),
        },
        55..=56 => Action::ConfirmSelect,
        57..=68 => Action::Get {
            queue,
            no_ack: random.once_in(3),
        },
        69..=83 => Action::Settle {
            target: target(random),
            settlement: settlement(random),
        },
        84..=88 => Action::Consume {
            queue,
            tag: random.below(4),
            no_ack: random.once_in(3),
            exclusive: random.once_in(8),
            priority: random.once_in(4).then(|| random.below(3) as i32),
        },
        89..=91 => Action::Cancel {
            tag: random.below(4),
        },
        92..=93 => Action::Qos {
            count: random.below(3) as u16,
        },
        94 => Action::Recover {
            requeue: !random.once_in(6),
        },
        95 => Action::TxSelect,
        96..=98 => Action::TxCommit,
        _ => Action::TxRollback,
    }
}

fn arguments(random: &mut Random) -> Arguments {
    match random.below(24) {
        0..=8 => Arguments::None,
        9 => Arguments::MaxLength,
        10 => Arguments::MaxLengthReject,
        11 => Arguments::MaxLengthBytes,
        12 => Arguments::ExpiresAtOnce,
        13..=14 => Arguments::Priorities,
        15..=17 => Arguments::DeadLetters,
        18..=19 => Arguments::DeadLettersOfShortQueue,
        20 => Arguments::DeadLettersAtOnce,
        21..=22 => Arguments::SingleActiveConsumer,
        _ => Arguments::Invalid(random.below(8)),
    }
}

fn properties(random: &mut Random) -> Properties {
    match random.below(20) {
        0..=7 => Properties::None,
        8..=10 => Properties::Persistent,
        11..=12 => Properties::Priority(random.below(6) as u8),
        13..=15 => Properties::Headers(random.below(6)),
        16 => Properties::CarbonCopies,
        17 => Properties::ExpiresAtOnce,
        18 => Properties::ExpiresNever,
        _ => Properties::Invalid(random.below(4)),
    }
}

fn target(random: &mut Random) -> Target {
    match random.below(24) {
        0 => Target::Unknown,
        1 => Target::Zero,
        held => Target::Held(held),
    }
}

fn settlement(random: &mut Random) -> Settlement {
    match random.below(3) {
        0 => Settlement::Ack {
            multiple: random.once_in(3),
        },
        1 => Settlement::Nack {
            multiple: random.once_in(3),
            requeue: random.once_in(2),
        },
        _ => Settlement::Reject {
            requeue: random.once_in(2),
        },
    }
}
