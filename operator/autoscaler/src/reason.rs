//! The reasons for a replica count, as shown in `status.consumers`.

/// Why a workload has its desired replica count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The queue has no messages.
    Idle,
    /// The consumer or its queue is paused, so messages start no pods.
    Paused,
    /// Sized by queue depth divided by `depthPerReplica`.
    Depth,
    /// Sized to clear the backlog within `drainWithin`.
    Backlog,
    /// Sized to keep up with the arrival rate.
    Load,
    /// Pods hold unacknowledged messages.
    Unacked,
    /// Messages wait, and the rate of a pod is not known yet.
    Measuring,
    /// The load needs more pods than `maxReplicas`.
    MaxReplicas,
    /// The load needs fewer pods than `minReplicas`.
    MinReplicas,
    /// Additional pods did not increase the throughput.
    DownstreamSaturated,
    /// The queue delivers to one consumer at a time.
    SingleActiveConsumer,
    /// More pods would wait for messages with the same ordering key.
    OrderingKeys,
    /// Waiting for a burst to end before scaling out.
    Gathering,
    /// Waiting out the scale-in stabilization window, or for the last scale-out to take effect.
    Stabilizing,
    /// Scale-in is waiting for the surplus pods to finish their messages.
    Draining,
    /// Scale-in is waiting for a rollout, during which we can't predict which pods would be removed.
    RollingOut,
    /// The queue is empty, but `cooldown` hasn't elapsed.
    CoolingDown,
    /// The broker sends no statistics.
    StatisticsMissing,
    /// A queue does not exist, or a pattern selects none.
    QueueMissing,
    /// A pattern selects more queues than the broker reports.
    TooManyQueues,
    /// The queue is a stream. It keeps consumed messages, so it has no backlog.
    StreamQueue,
    /// The target does not exist.
    TargetMissing,
    /// The target is already scaled for another MessageQueue or another set of Queues.
    TargetTaken,
    /// Another client, such as an HPA, keeps changing the replica count.
    TargetContested,
    /// The target's rollout has exceeded its progress deadline.
    RolloutFailed,
    /// Messages wait, pods are requested, and none of them consumes.
    ConsumersMissing,
    /// Requests to the scale subresource keep failing.
    ScaleRefused,
}

impl Reason {
    /// Problems that a user must solve. Each has a message.
    pub const PROBLEMS: [Self; 10] = [
        Self::StatisticsMissing,
        Self::QueueMissing,
        Self::TooManyQueues,
        Self::StreamQueue,
        Self::TargetMissing,
        Self::TargetTaken,
        Self::TargetContested,
        Self::RolloutFailed,
        Self::ConsumersMissing,
        Self::ScaleRefused,
    ];

    /// Returns whether the reason is one of [`Self::PROBLEMS`].
    pub fn is_problem(self) -> bool {
        Self::PROBLEMS.contains(&self)
    }

    /// Returns whether the reason is a problem with the target. It is more severe than one with a queue.
    pub fn is_about_target(self) -> bool {
        matches!(
            self,
            Self::TargetMissing
                | Self::TargetTaken
                | Self::TargetContested
                | Self::RolloutFailed
                | Self::ScaleRefused
        )
    }

    /// The problem with this name in the status.
    pub fn problem_named(name: &str) -> Option<Self> {
        Self::PROBLEMS
            .into_iter()
            .find(|problem| problem.as_str() == name)
    }

    /// Name in the status.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Idle => "Idle",
            Self::Paused => "Paused",
            Self::Depth => "Depth",
            Self::Backlog => "Backlog",
            Self::Load => "Load",
            Self::Unacked => "Unacked",
            Self::Measuring => "Measuring",
            Self::MaxReplicas => "MaxReplicas",
            Self::MinReplicas => "MinReplicas",
            Self::DownstreamSaturated => "DownstreamSaturated",
            Self::SingleActiveConsumer => "SingleActiveConsumer",
            Self::OrderingKeys => "OrderingKeys",
            Self::Gathering => "Gathering",
            Self::Stabilizing => "Stabilizing",
            Self::Draining => "Draining",
            Self::RollingOut => "RollingOut",
            Self::CoolingDown => "CoolingDown",
            Self::StatisticsMissing => "StatisticsMissing",
            Self::QueueMissing => "QueueMissing",
            Self::TooManyQueues => "TooManyQueues",
            Self::StreamQueue => "StreamQueue",
            Self::TargetMissing => "TargetMissing",
            Self::TargetTaken => "TargetTaken",
            Self::TargetContested => "TargetContested",
            Self::RolloutFailed => "RolloutFailed",
            Self::ConsumersMissing => "ConsumersMissing",
            Self::ScaleRefused => "ScaleRefused",
        }
    }
}
