//! Autoscaling of consumers by the MessageQueue `jobs`: start with the first message, scale with a
//! burst, never stop a busy pod, and stop all idle pods.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Access, access_at};
use warren_testkit::applications::workers::{Results, Sent, Sizes, Work, Workers};
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::{Container, Kubernetes};
use warren_testkit::machine::process::retry;
use warren_testkit::sample::is_full;

use crate::orders::{NAMESPACE, manifest, serving_pod};
use crate::step;

const BINDING: &str = "jobs-default-user";

/// Sample sizes of a test.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SampleSizes {
    /// Messages that each start a consumer, a multiple of `idle_deployments`.
    wakes: usize,
    /// Deployments without pods that these messages start.
    idle_deployments: usize,
    /// Jobs of a burst.
    burst: u32,
    /// `drainWithin` of the MessageQueue for the burst, in seconds. One pod is too slow for it.
    drain_within: f64,
    /// Number of times that the operator removes busy pods.
    scale_ins: u32,
    /// Deployments of these pods.
    groups: u32,
    /// Time without statistics from the broker, after the operator has noticed the gap.
    silence: Duration,
}

impl SampleSizes {
    /// Returns the sizes for `make test-system`, or for `make test-long`.
    pub(crate) fn of_sample() -> Self {
        if is_full() { Self::FULL } else { Self::QUICK }
    }

    const QUICK: Self = Self {
        wakes: 3,
        idle_deployments: 3,
        burst: 1_000,
        drain_within: 5.0,
        scale_ins: 3,
        groups: 1,
        silence: Duration::from_secs(5),
    };

    const FULL: Self = Self {
        wakes: 10,
        idle_deployments: 10,
        burst: 10_000,
        drain_within: 60.0,
        scale_ins: 9,
        groups: 3,
        silence: Duration::from_secs(5),
    };

    /// Sizes for `make limits`.
    pub(crate) const MEASUREMENT: Self = Self {
        wakes: 50,
        scale_ins: 200,
        groups: 6,
        silence: Duration::from_secs(60),
        ..Self::FULL
    };
}

/// `cooldown` in seconds: idle time before the last pod stops.
const COOLDOWN: f64 = 5.0;

/// Maximum of pods of each Deployment whose number of pods changes.
const PODS_MAX: u32 = 4;

/// Runs the steps that disturb no other MessageQueue. Leaves `jobs` for [`check_faults`].
pub(crate) fn check(kubernetes: &Kubernetes, samples: SampleSizes) -> Result<()> {
    let jobs = step("a MessageQueue for consumers", || Jobs::apply(kubernetes))?;
    step("messages wake consumers", || {
        jobs.first_message_starts_consumers(samples)
    })?;
    step("consumers do a burst", || {
        jobs.burst_starts_more_pods(samples)
    })?;
    step("pods are removed at work", || {
        jobs.busy_pods_are_not_removed(samples.groups, samples.scale_ins)
    })
}

/// Scales consumers while the broker and the operator fail, and deletes `jobs`.
///
/// It kills the operator that all MessageQueues share, so no other step may run beside it.
pub(crate) fn check_faults(kubernetes: &Kubernetes, samples: SampleSizes) -> Result<()> {
    let jobs = Jobs::apply(kubernetes)?;
    step("statistics are missing", || {
        jobs.no_pod_is_removed_without_statistics(samples.silence)
    })?;
    jobs.kubectl(&["delete", "mq", "jobs", TIMEOUT]).map(drop)
}

/// The MessageQueue.
struct Jobs<'a> {
    kubernetes: &'a Kubernetes,
    access: Access,
}

impl<'a> Jobs<'a> {
    fn apply(kubernetes: &'a Kubernetes) -> Result<Self> {
        kubernetes.apply(&queue(kubernetes, &[])?)?;
        wait_until_ready(kubernetes, NAMESPACE, "mq/jobs")?;
        let port = "jsonpath={.spec.ports[0].nodePort}";
        let port = kubernetes.kubectl(&["-n", NAMESPACE, "get", "service", "jobs", "-o", port])?;
        let access = access_at(
            kubernetes,
            NAMESPACE,
            BINDING,
            &format!("{}:{port}", kubernetes.node_address()?),
        )?;
        Ok(Self { kubernetes, access })
    }

    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubernetes.kubectl_in(NAMESPACE, arguments)
    }

    /// Replaces the consumers of the MessageQueue and their rules.
    fn scale(&self, consumers: &[(&str, Value)]) -> Result<()> {
        self.kubernetes
            .apply(&queue(self.kubernetes, consumers)?)
            .map(drop)
    }

    /// Waits until the status of a consumer has this reason.
    fn wait_for_reason(&self, consumer: &str, reason: &str) -> Result<()> {
        let path = format!(
            "--for=jsonpath={{.status.consumers[?(@.name==\"{consumer}\")].reason}}={reason}"
        );
        self.kubectl(&["wait", &path, "mq/jobs", TIMEOUT]).map(drop)
    }

    /// Measures the time from a client's publish to the new number of replicas in the API, on idle
    /// queues.
    fn first_message_starts_consumers(&self, samples: SampleSizes) -> Result<()> {
        let wakes = samples.wakes;
        let names: Vec<String> = (0..samples.idle_deployments)
            .map(|number| format!("idle-{number}"))
            .collect();
        let rule = json!({"depthPerReplica": 1, "maxReplicas": 1, "cooldown": "0s"});
        let mut idle_deployments = names
            .iter()
            .map(|name| self.idle_deployment(name))
            .collect::<Result<Vec<_>>>()?;
        self.scale(
            &names
                .iter()
                .map(|name| (name.as_str(), rule.clone()))
                .collect::<Vec<_>>(),
        )?;
        let mut latencies = Vec::new();
        while latencies.len() < wakes {
            for WorkerGroup { workers, sizes, .. } in &mut idle_deployments {
                self.wait_for_reason(workers.name, "Idle")?;
                sizes.wait_for(KUBERNETES_HANG, |replicas| replicas == 0)?;
                let sent = workers.send(&self.access, "wake", 1)?;
                let woken = sizes.wait_for(KUBERNETES_HANG, |replicas| replicas == 1)?;
                latencies.push(woken.at - sent.first_at);
                ensure!(
                    workers.take_jobs(&self.access)? == ["wake-1"],
                    "a job is missing although no pod runs"
                );
            }
        }
        latencies.sort_by(f64::total_cmp);
        let part = |part: usize| latencies[(latencies.len() * part).div_ceil(100) - 1] * 1e3;
        let median = part(50);
        let p99 = part(99);
        let most = part(100);
        eprintln!(
            "publish to replicas, {wakes} times: p50 {median:.0} ms, p99 {p99:.0} ms, max {most:.0} ms"
        );
        Ok(())
    }

    /// A Deployment that the scheduler ignores. The test looks only at its number of replicas.
    fn idle_deployment<'b>(&self, name: &'b str) -> Result<WorkerGroup<'b>>
    where
        'a: 'b,
    {
        let idle_deployment = self.group(
            name,
            Work {
                seconds: 0.0,
                prefetch: 1,
            },
        )?;
        let unscheduled =
            json!({"spec": {"template": {"spec": {"schedulerName": "nobody"}}}}).to_string();
        self.kubectl(&[
            "patch",
            "deployment",
            name,
            "--type=merge",
            "-p",
            &unscheduled,
        ])?;
        Ok(idle_deployment)
    }

    /// Publishes a burst after the operator has learned the rate of a pod.
    fn burst_starts_more_pods(&self, samples: SampleSizes) -> Result<()> {
        let SampleSizes {
            burst: count,
            drain_within,
            ..
        } = samples;
        let mut group = self.group(
            "burst",
            Work {
                seconds: 0.01,
                prefetch: 10,
            },
        )?;
        let rule = json!({
            "drainWithin": format!("{drain_within}s"), "maxReplicas": 10, "cooldown": format!("{COOLDOWN}s"),
        });
        self.scale(&[(group.workers.name, rule)])?;
        self.wait_for_reason(group.workers.name, "Idle")?;
        let rate = self.learn_rate(&mut group)?;

        let burst = group.workers.send(&self.access, "burst", count)?;
        group.sent.push(burst.clone());
        let grown = group
            .sizes
            .wait_for(KUBERNETES_HANG, |replicas| replicas > 1)?;
        let gone = group
            .sizes
            .wait_for(KUBERNETES_HANG, |replicas| replicas == 0)?;
        let results = group.results(&self.access)?;
        let drained = results.last_at - burst.last_at;
        let idle = gone.at - results.last_at;
        eprintln!(
            "{count} messages came in {:.1} s, and were done {drained:.1} s later, within {drain_within} s if all is well; a pod does {rate} \
             a second; pods: {:?}, {:.1} s after the last message came, and none {idle:.1} s after it was done; {results}",
            burst.last_at - burst.first_at,
            group.sizes.numbers(),
            grown.at - burst.last_at,
        );
        ensure!(results.is_exact(), "a job was done twice");
        ensure!(
            idle >= COOLDOWN,
            "the last pod went {idle} s after the last message"
        );
        Ok(())
    }

    /// Publishes one message, from which the operator learns the rate of a pod. A new leader of the operators has not seen
    /// this message and needs another one.
    fn learn_rate(&self, group: &mut WorkerGroup<'_>) -> Result<f64> {
        const RATE: &str = "jsonpath={.status.consumers[0].completionsPerSecondPerPod}";
        const MESSAGES_MAX: u32 = 3;
        let mut number = 1;
        loop {
            let elections = self.elections()?;
            let sent = group
                .workers
                .send(&self.access, &format!("first-{number}"), 1)?;
            group.sent.push(sent);
            group
                .sizes
                .wait_for(KUBERNETES_HANG, |replicas| replicas == 1)?;
            let known = self.kubectl(&["wait", &format!("--for={RATE}"), "mq/jobs", TIMEOUT]);
            if known.is_ok() || number == MESSAGES_MAX || self.elections()? == elections {
                known.with_context(|| state_of(self.kubernetes, NAMESPACE, "mq/jobs"))?;
                let rate = self.kubectl(&["get", "mq/jobs", "-o", RATE])?;
                return rate.parse().context("a rate");
            }
            number += 1;
        }
    }

    /// Changes the number of pods while each of them is busy.
    fn busy_pods_are_not_removed(&self, groups: u32, scale_ins: u32) -> Result<()> {
        let names: Vec<String> = (0..groups)
            .map(|number| format!("workers-{number}"))
            .collect();
        let work = Work {
            seconds: 5.0,
            prefetch: 1,
        };
        let mut groups = names
            .iter()
            .map(|name| self.group(name, work))
            .collect::<Result<Vec<_>>>()?;
        let scale = |most: u32| {
            let rule = json!({"depthPerReplica": 1, "maxReplicas": most, "cooldown": "1s"});
            self.scale(
                &names
                    .iter()
                    .map(|name| (name.as_str(), rule.clone()))
                    .collect::<Vec<_>>(),
            )
        };
        let mut gone = 0;
        while gone < scale_ins {
            for group in &mut groups {
                group.sent.push(group.workers.send(
                    &self.access,
                    &format!("job-{gone}"),
                    10 * PODS_MAX,
                )?);
            }
            scale(PODS_MAX)?;
            for group in &mut groups {
                group
                    .sizes
                    .wait_for(KUBERNETES_HANG, |replicas| replicas == PODS_MAX)?;
                group.workers.wait_for_consumers(&self.access, PODS_MAX)?;
            }
            scale(1)?;
            for group in &mut groups {
                group
                    .sizes
                    .wait_for(KUBERNETES_HANG, |replicas| replicas == 1)?;
            }
            gone += (PODS_MAX - 1) * u32::try_from(groups.len())?;
        }
        let patches: usize = groups.iter().map(|group| group.sizes.decreases()).sum();
        eprintln!("{patches} patches removed {gone} pods while all had jobs of 5 s");
        for (group, results) in self.finish(&mut groups)? {
            eprintln!(
                "{}: {results}; pods: {:?}",
                group.workers.name,
                group.sizes.numbers()
            );
            ensure!(
                results.is_exact(),
                "jobs of {} were done twice",
                group.workers.name
            );
        }
        Ok(())
    }

    /// The number of pods stays while statistics are missing, and grows afterwards.
    fn no_pod_is_removed_without_statistics(&self, silence: Duration) -> Result<()> {
        let work = Work {
            seconds: 1.0,
            prefetch: 1,
        };
        let mut groups = [self.group("by-depth", work)?, self.group("by-time", work)?];
        for group in &mut groups {
            group
                .sent
                .push(group.workers.send(&self.access, "job", 1_000)?);
        }
        self.scale_up(&mut groups, 2)?;
        self.kill_the_broker().context("kill the broker")?;
        self.scale_up(&mut groups, 3)?;
        Container::of(self.kubernetes, installation::NAMESPACE, &self.leader()?)?
            .kill()
            .context("kill the operator")?;
        self.scale_up(&mut groups, 4)?;
        self.cut_off_the_broker(&mut groups, silence)
            .context("cut off the broker")?;
        self.scale_up(&mut groups, 5)?;
        for group in &groups {
            let numbers = group.sizes.numbers();
            ensure!(
                numbers.is_sorted(),
                "{} had {numbers:?} pods",
                group.workers.name
            );
        }
        for (group, results) in self.finish(&mut groups)? {
            eprintln!(
                "{}: {results}; pods: {:?}",
                group.workers.name,
                group.sizes.numbers()
            );
        }
        Ok(())
    }

    /// Raises the number of pods, which shows that the operator gets statistics and acts on them.
    fn scale_up(&self, groups: &mut [WorkerGroup<'_>; 2], most: u32) -> Result<()> {
        let rules = [json!({"depthPerReplica": 1}), json!({"drainWithin": "1s"})];
        let consumers = groups.iter().zip(rules).map(|(group, mut rule)| {
            rule["maxReplicas"] = json!(most);
            rule["cooldown"] = json!("1s");
            (group.workers.name, rule)
        });
        self.scale(&consumers.collect::<Vec<_>>())?;
        groups.iter_mut().try_for_each(|group| {
            group
                .sizes
                .wait_for(KUBERNETES_HANG, |replicas| replicas == most)
                .map(drop)
        })
    }

    fn kill_the_broker(&self) -> Result<()> {
        let pod = serving_pod(self.kubernetes, "jobs")?;
        Container::of(self.kubernetes, NAMESPACE, &pod)?.kill()?;
        let pod = format!("pod/{pod}");
        let again = "--for=jsonpath={.status.containerStatuses[0].restartCount}=1";
        self.kubectl(&["wait", again, &pod, TIMEOUT])?;
        wait_until_ready(self.kubernetes, NAMESPACE, &pod)
    }

    /// Blocks the access of all operators to the broker's metrics.
    fn cut_off_the_broker(&self, groups: &mut [WorkerGroup<'_>], silence: Duration) -> Result<()> {
        let selector = "warrenmq.dev/messagequeue=jobs";
        let addresses = "jsonpath={.items[*].status.podIP}";
        let brokers = self.kubectl(&["get", "pods", "-l", selector, "-o", addresses])?;
        let brokers: Vec<_> = brokers.split_whitespace().collect();
        let names = "jsonpath={.items[*].metadata.name}";
        let operators = ["-n", installation::NAMESPACE, "get", "pods", "-o", names];
        let operators = self.kubernetes.kubectl(&operators)?;
        let _cuts = operators
            .split_whitespace()
            .map(|operator| self.running_operator(operator)?.block_traffic_to(&brokers))
            .collect::<Result<Vec<_>>>()?;
        for group in &*groups {
            self.wait_for_reason(group.workers.name, "StatisticsMissing")?;
        }
        groups
            .iter_mut()
            .try_for_each(|group| group.sizes.record_for(silence))
    }

    /// Waits until the container of this operator runs. It may have been killed shortly before.
    fn running_operator(&self, pod: &str) -> Result<Container> {
        retry(KUBERNETES_HANG, || {
            Container::of(self.kubernetes, installation::NAMESPACE, pod)
        })
    }

    /// Completes all jobs, waits until no pod remains, and returns the results.
    fn finish<'b, 'c>(
        &self,
        groups: &'b mut [WorkerGroup<'c>],
    ) -> Result<Vec<(&'b WorkerGroup<'c>, Results)>> {
        let help = groups
            .iter()
            .map(|group| group.workers.start_local_worker(&self.access))
            .collect::<Result<Vec<_>>>()?;
        groups.iter_mut().try_for_each(|group| {
            group
                .sizes
                .wait_for(KUBERNETES_HANG, |replicas| replicas == 0)
                .map(drop)
        })?;
        drop(help);
        groups
            .iter()
            .map(|group| Ok((group, group.results(&self.access)?)))
            .collect()
    }

    fn group<'b>(&self, name: &'b str, work: Work) -> Result<WorkerGroup<'b>>
    where
        'a: 'b,
    {
        let workers = Workers {
            kubernetes: self.kubernetes,
            namespace: NAMESPACE,
            name,
        };
        workers.apply(BINDING, work)?;
        Ok(WorkerGroup {
            workers,
            sizes: workers.sizes()?,
            sent: Vec::new(),
        })
    }

    /// The operator's leader.
    fn leader(&self) -> Result<String> {
        self.lease("holderIdentity")
    }

    /// The number of elections among the operators after the first one.
    fn elections(&self) -> Result<String> {
        self.lease("leaseTransitions")
    }

    /// A field of the Lease of the operators.
    fn lease(&self, field: &str) -> Result<String> {
        let field = format!("jsonpath={{.items[0].spec.{field}}}");
        self.kubernetes
            .kubectl(&["-n", installation::NAMESPACE, "get", "lease", "-o", &field])
    }
}

/// A Deployment of workers with its number of pods and its jobs.
struct WorkerGroup<'a> {
    workers: Workers<'a>,
    sizes: Sizes,
    sent: Vec<Sent>,
}

impl WorkerGroup<'_> {
    /// Returns the results of all jobs. Fails if a job is lost.
    fn results(&self, access: &Access) -> Result<Results> {
        let results = self.workers.results(access)?;
        let lost = results.lost(&self.sent);
        ensure!(
            lost == 0,
            "of the jobs of {} {lost} are lost",
            self.workers.name
        );
        Ok(results)
    }
}

/// The MessageQueue with these consumers and their queues.
fn queue(kubernetes: &Kubernetes, consumers: &[(&str, Value)]) -> Result<String> {
    let queues: Vec<_> = consumers
        .iter()
        .map(|(name, _)| json!({"vhost": "/", "name": name}))
        .collect();
    let consumers = consumers.iter().map(|(name, rule)| {
        let mut consumer = rule.clone();
        consumer["name"] = json!(name);
        // A pattern must wake its workload as fast as a name does.
        match name.strip_prefix("idle") {
            Some(number) if *name != "idle-0" => {
                consumer["queues"] = json!([format!("id*{number}")])
            }
            _ => consumer["queue"] = json!(name),
        }
        consumer["target"] = json!({"kind": "Deployment", "name": name});
        consumer
    });
    let spec = json!({
        "storage": {"size": "1Gi"},
        "service": {"type": "NodePort"},
        "tls": {"ipAddresses": [kubernetes.node_address()?]},
        "topology": {"queues": queues},
        "consumers": consumers.collect::<Vec<_>>(),
    });
    Ok(manifest("jobs", spec))
}
