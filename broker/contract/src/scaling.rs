//! The operator's autoscaling report, and the reasons for a replica count.

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};

/// `PUT` takes a [`Report`], and `GET` lists [`ExplainedConsumer`]s.
pub const PATH: &str = "/api/warren/scaling";

/// All consumers that the operator scales.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Report {
    /// One entry per consumer and queue.
    pub consumers: Vec<ScaledConsumer>,
}

/// An autoscaled consumer of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ScaledConsumer {
    /// The consumer's name in the MessageQueue.
    pub name: String,
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub queue: String,
    /// Kind and name of the scaled object.
    pub target: Option<String>,
    /// The number of pods now.
    pub current_replicas: u32,
    /// The number of pods that the operator wants.
    pub wanted_replicas: u32,
    /// Why, such as `Backlog`. A string, so that the broker can pass on a newer operator's reasons.
    pub reason: String,
    /// What is wrong and how to fix it, if anything.
    pub message: Option<String>,
    /// The measured throughput of one pod.
    pub messages_per_second_and_pod: Option<String>,
}

/// An autoscaled consumer, as the UI shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ExplainedConsumer {
    /// What the operator reported.
    #[serde(flatten)]
    pub consumer: ScaledConsumer,
    /// The message, or else a sentence that explains the reason.
    pub explanation: Option<String>,
}

/// Why a workload has its desired replica count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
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
    /// More pods would wait for the queue's limit on unacknowledged messages or on the delivery rate.
    QueueLimits,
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
    /// The target is a Job template, and every message that can be delivered has its Job.
    JobPerMessage,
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
    /// Requests to scale the target or to create Jobs keep failing.
    ScaleRefused,
    /// The operator has no permission to start Jobs in the namespace.
    JobsForbidden,
    /// The CronJob isn't suspended, or doesn't handle a single message of the queue.
    TemplateInvalid,
    /// Jobs keep ending without attempting a message.
    JobsFailing,
}

impl Reason {
    /// Problems that a user must solve. Each has a message.
    pub const PROBLEMS: [Self; 13] = [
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
        Self::JobsForbidden,
        Self::TemplateInvalid,
        Self::JobsFailing,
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

    /// Parses a name from the status. Returns `None` for a reason that only a newer operator knows.
    pub fn named(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<Error>::new(name)).ok()
    }

    /// Explains the reason in a sentence. Returns `None` for a problem, which comes with its own message.
    pub fn explanation(self) -> Option<&'static str> {
        Some(match self {
            Self::Idle => "the queue is empty",
            Self::Paused => "the consumer or its queue is paused, so no pods are started",
            Self::CoolingDown => "the queue is empty, and the cooldown has not passed yet",
            Self::Depth => "the pod count is the queue depth divided by depthPerReplica",
            Self::Backlog => {
                "the pods are needed to clear the backlog within drainWithin, or to make up for pods that aren't consuming"
            }
            Self::Load => "the pods are needed to keep up with incoming messages",
            Self::Unacked => "the pods are needed for jobs in progress",
            Self::Measuring => "the operator is still measuring the throughput of a pod",
            Self::MinReplicas => "the pod count is held at minReplicas",
            Self::MaxReplicas => "the queue needs more pods, but is capped by maxReplicas",
            Self::DownstreamSaturated => {
                "adding pods did not raise the throughput, so the bottleneck is downstream"
            }
            Self::SingleActiveConsumer => "the queue serves one consumer at a time",
            Self::OrderingKeys => "more pods would wait for messages with the same ordering key",
            Self::QueueLimits => {
                "more pods would sit idle, because the queue limits its delivery rate or its unacknowledged messages"
            }
            Self::Gathering => "the operator is waiting to see the size of a burst",
            Self::Stabilizing => {
                "the operator is waiting for a recent change in load or pods to settle"
            }
            Self::Draining => "surplus pods are finishing their messages before they are removed",
            Self::RollingOut => "scale-in is waiting for a rollout to finish",
            Self::JobPerMessage => "each message gets its own Job",
            Self::StatisticsMissing
            | Self::QueueMissing
            | Self::TooManyQueues
            | Self::StreamQueue
            | Self::TargetMissing
            | Self::TargetTaken
            | Self::TargetContested
            | Self::RolloutFailed
            | Self::ConsumersMissing
            | Self::ScaleRefused
            | Self::JobsForbidden
            | Self::TemplateInvalid
            | Self::JobsFailing => return None,
        })
    }

    /// The problem with this name in the status.
    pub fn problem_named(name: &str) -> Option<Self> {
        Self::named(name).filter(|reason| reason.is_problem())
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
            Self::QueueLimits => "QueueLimits",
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
            Self::JobPerMessage => "JobPerMessage",
            Self::JobsForbidden => "JobsForbidden",
            Self::TemplateInvalid => "TemplateInvalid",
            Self::JobsFailing => "JobsFailing",
        }
    }
}
