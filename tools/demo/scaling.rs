//! Autoscaling of consumers from zero to the number that a burst needs, and back to zero.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use warren_testkit::applications::client::Access;
use warren_testkit::applications::workers::{Sent, Sizes, Work, Workers};
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT};
use warren_testkit::kubernetes::Kubernetes;

use crate::conversation::MessageCounts;
use crate::step::step;

/// Name of the Deployment and its queue.
const NAME: &str = "workers";

/// Number of messages of the burst.
const BURST: u32 = 10_000;

/// Time for each message. A pod processes about sixty a second.
const WORK: Work = Work {
    seconds: 0.01,
    prefetch: 10,
};

/// Rules of the MessageQueue: the time in which pods drain the backlog, their maximum, and the idle
/// time before they stop.
const DRAIN_WITHIN: Duration = Duration::from_secs(60);
const PODS_MAX: u32 = 10;
const COOLDOWN: Duration = Duration::from_secs(5);

/// Durations and numbers of pods.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScalingResult {
    pub(crate) counts: MessageCounts,
    /// Maximum number of requested pods.
    pub(crate) peak: u32,
    /// Number of pods at the end.
    pub(crate) last: u32,
}

/// Lets the MessageQueue `queue` of `namespace` scale a Deployment, and publishes messages to it.
pub(crate) fn run_scaling(
    kubernetes: &Kubernetes,
    namespace: &str,
    queue: &str,
    binding: &str,
    access: &Access,
) -> Result<ScalingResult> {
    let workers = Workers {
        kubernetes,
        namespace,
        name: NAME,
    };
    let mut sizes = declare(workers, queue, binding)?;
    let run = std::process::id();
    let first = step("One message for an idle queue", || {
        let sent = workers.send(access, &format!("first-{run}"), 1)?;
        let woken = sizes.wait_for(KUBERNETES_HANG, |replicas| replicas == 1)?;
        // The operator learns the rate of a pod from this message.
        let rate = "--for=jsonpath={.status.consumers[0].messagesPerSecondAndPod}";
        kubernetes.kubectl(&[
            "-n",
            namespace,
            "wait",
            rate,
            &format!("mq/{queue}"),
            TIMEOUT,
        ])?;
        let milliseconds = (woken.at - sent.first_at) * 1e3;
        Ok((
            format!("the Deployment asks for one pod {milliseconds:.0} ms after it was published"),
            sent,
        ))
    })?;
    let burst = step(
        &format!("{BURST} messages at once, persistent and confirmed"),
        || {
            let sent = workers.send(access, &format!("burst-{run}"), BURST)?;
            let grown = sizes.wait_for(KUBERNETES_HANG, |replicas| replicas > 1)?;
            let said = format!(
                "all are confirmed after {:.1} s\nthe Deployment asks for {} pods after {:.1} s\n{}",
                sent.last_at - sent.first_at,
                grown.replicas,
                grown.at - sent.first_at,
                kubernetes.kubectl(&[
                    "-n",
                    namespace,
                    "get",
                    "mq",
                    queue,
                    "-o",
                    "jsonpath={.status.consumers}"
                ])?,
            );
            Ok((said, sent))
        },
    )?;
    step("Pods process the messages and stop", || {
        finish(workers, access, &mut sizes, &[first, burst])
    })
}

/// Applies the Deployment and adds it to the MessageQueue's consumers. Without a declared queue, the operator would start
/// a pod to declare it.
fn declare(workers: Workers<'_>, queue: &str, binding: &str) -> Result<Sizes> {
    let consumers = json!({"spec": {"topology": {"queues": [{"name": NAME}]}, "consumers": [{
        "name": NAME,
        "queue": NAME,
        "target": {"kind": "Deployment", "name": NAME},
        "drainWithin": format!("{}s", DRAIN_WITHIN.as_secs()),
        "maxReplicas": PODS_MAX,
        "cooldown": format!("{}s", COOLDOWN.as_secs()),
    }]}});
    let patch = consumers.to_string();
    step(
        &format!("kubectl patch mq {queue} --type=merge -p '{patch}'"),
        || {
            workers.apply(binding, WORK)?;
            let kubectl =
                |arguments: &[&str]| workers.kubernetes.kubectl_in(workers.namespace, arguments);
            kubectl(&["patch", "mq", queue, "--type=merge", "-p", &patch])?;
            let is_idle = "--for=jsonpath={.status.consumers[0].reason}=Idle";
            kubectl(&["wait", is_idle, &format!("mq/{queue}"), TIMEOUT])?;
            let mut sizes = workers.sizes()?;
            sizes.wait_for(KUBERNETES_HANG, |replicas| replicas == 0)?;
            Ok((
                format!(
                    "the Deployment {NAME} has no pods; each will need {:.0} ms for a message",
                    WORK.seconds * 1e3
                ),
                sizes,
            ))
        },
    )
}

/// Waits until no pod remains, and reads the results.
fn finish(
    workers: Workers<'_>,
    access: &Access,
    sizes: &mut Sizes,
    sent: &[Sent],
) -> Result<(String, ScalingResult)> {
    let gone = sizes.wait_for(KUBERNETES_HANG, |replicas| replicas == 0)?;
    let results = workers.results(access)?;
    let count: usize = sent.iter().map(|sent| sent.count as usize).sum();
    let counts = MessageCounts {
        sent: count,
        received: count - results.lost(sent),
    };
    let confirmed = sent.iter().map(|sent| sent.last_at).fold(0.0, f64::max);
    let drained = results.last_at - confirmed;
    let numbers = sizes.numbers();
    let said = format!(
        "done {drained:.1} s after the last message was confirmed, by {} pods; declared: within {} s\n\
         {} redelivered, {} done twice\n\
         the last pod went {:.1} s after the last message was done\n\
         pods asked for: {numbers:?}",
        results.pods.len(),
        DRAIN_WITHIN.as_secs(),
        results.redelivered,
        results.duplicates(),
        gone.at - results.last_at,
    );
    let run_scaling = ScalingResult {
        counts,
        peak: numbers.into_iter().max().unwrap_or(0),
        last: gone.replicas,
    };
    Ok((said, run_scaling))
}
