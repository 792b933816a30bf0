//! Groups `consumers` entries that share a target into workloads, the unit of scaling. Start with [`Workload::all`].

use crate::queue_selector::QueueSelector;
use warren_crds::duration::seconds;
use warren_crds::{Consumer, Target};

/// The entries with the same target, or one entry that has a Job template or no target.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Workload {
    /// The object to scale. Without one, the number of pods is only reported.
    pub target: Option<Target>,
    /// At least one entry, in the order of the specification.
    pub entries: Vec<Entry>,
    /// The selectors of all entries, without duplicates.
    pub selectors: Vec<QueueSelector>,
    /// Selectors that match an operator-declared queue, so no pod needs to start just to declare it.
    pub declared: Vec<QueueSelector>,
    /// True if an entry has `protectBusyPods`.
    pub protects_busy_pods: bool,
    /// True if an entry is paused, which stops all pods.
    pub is_paused: bool,
}

/// An entry of `consumers`.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// Name of the entry.
    pub name: String,
    /// Its queue names and patterns.
    pub selectors: Vec<QueueSelector>,
    /// Its bounds and goal.
    pub rule: ScalingRule,
}

impl Workload {
    /// Groups consumers by their targets. `declared` are the queues that the operator declares.
    pub fn all(consumers: &[Consumer], declared: &[QueueSelector]) -> Vec<Self> {
        let mut workloads: Vec<Self> = Vec::new();
        for consumer in consumers {
            let target = consumer.target.clone().map(Target::normalized);
            // A Job template consumes from one queue, so it has no demand to sum.
            let can_share = target.as_ref().is_some_and(|it| !it.is_job_template());
            let mut earlier = workloads.iter_mut();
            match earlier.find(|workload| can_share && workload.target == target) {
                Some(workload) => workload.add(consumer, declared),
                None => {
                    let mut workload = Self {
                        target,
                        ..Self::default()
                    };
                    workload.add(consumer, declared);
                    workloads.push(workload);
                }
            }
        }
        workloads
    }

    fn add(&mut self, consumer: &Consumer, declared: &[QueueSelector]) {
        let entry = Entry::of(consumer);
        for selector in &entry.selectors {
            if self.selectors.contains(selector) {
                continue;
            }
            self.selectors.push(selector.clone());
            let mut declared = declared.iter();
            if declared.any(|queue| selector.matches(&queue.vhost, &queue.text)) {
                self.declared.push(selector.clone());
            }
        }
        self.protects_busy_pods |= consumer.scaling.protect_busy_pods;
        self.is_paused |= consumer.scaling.paused;
        self.entries.push(entry);
    }

    /// Name of the first entry. It identifies the workload.
    pub fn name(&self) -> &str {
        self.entries.first().map_or("", |entry| &entry.name)
    }

    /// Returns whether both have the same target, entries and queues. Their rules can differ.
    pub fn is_same_work(&self, other: &Self) -> bool {
        let mut pairs = self.entries.iter().zip(&other.entries);
        self.target == other.target
            && self.entries.len() == other.entries.len()
            && pairs.all(|(one, other)| one.name == other.name && one.selectors == other.selectors)
    }

    /// The largest bounds and the longest cooldown of all entries, with the shortest `drainWithin`.
    pub fn rule(&self) -> ScalingRule {
        let mut all = ScalingRule {
            min_replicas: 0,
            max_replicas: 0,
            goal: Goal::DepthPerReplica(1),
            cooldown_ms: 0,
        };
        for Entry { rule, .. } in &self.entries {
            all.min_replicas = all.min_replicas.max(rule.min_replicas);
            all.max_replicas = all.max_replicas.max(rule.max_replicas);
            all.cooldown_ms = all.cooldown_ms.max(rule.cooldown_ms);
            all.goal = match (all.goal, rule.goal) {
                (Goal::DrainWithin(one), Goal::DrainWithin(other)) => {
                    Goal::DrainWithin(one.min(other))
                }
                (goal @ Goal::DrainWithin(_), _) | (_, goal) => goal,
            };
        }
        all
    }

    /// The first entry that selects a queue.
    pub fn entry_of(&self, queue: &QueueSelector) -> Option<&Entry> {
        self.entries.iter().find(|entry| {
            let mut selectors = entry.selectors.iter();
            selectors.any(|selector| selector.matches(&queue.vhost, &queue.text))
        })
    }
}

impl Entry {
    fn of(consumer: &Consumer) -> Self {
        let vhost = &consumer.vhost;
        let mut selectors = Vec::new();
        if let Some(name) = &consumer.queue {
            selectors.push(QueueSelector::name(vhost, name));
        }
        for text in &consumer.queues {
            selectors.push(QueueSelector::parse(vhost, text));
        }
        Self {
            name: consumer.name.clone(),
            selectors,
            rule: ScalingRule::of(consumer),
        }
    }

    /// The queue of an entry that has one name and no pattern.
    pub fn only_queue(&self) -> Option<&QueueSelector> {
        match &self.selectors[..] {
            [queue] if !queue.is_pattern => Some(queue),
            _ => None,
        }
    }
}

/// Rule for the number of pods, from an entry of `spec.consumers`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScalingRule {
    /// Smallest number of pods.
    pub min_replicas: u32,
    /// Largest number of pods.
    pub max_replicas: u32,
    /// What the replica count is sized for.
    pub goal: Goal,
    /// How long the queue must be idle before scaling to zero, in milliseconds.
    pub cooldown_ms: u64,
}

impl ScalingRule {
    /// Converts the fields of a consumer, which the API server has validated.
    pub fn of(consumer: &Consumer) -> Self {
        let scaling = &consumer.scaling;
        let goal = match (&scaling.drain_within, scaling.depth_per_replica) {
            (Some(within), _) => Goal::DrainWithin(milliseconds(within)),
            (None, depth) => {
                Goal::DepthPerReplica(depth.and_then(|it| u64::try_from(it).ok()).unwrap_or(1))
            }
        };
        let min_replicas = u32::try_from(scaling.min_replicas).unwrap_or(0);
        let max_replicas = u32::try_from(scaling.max_replicas).unwrap_or(0);
        Self {
            min_replicas,
            max_replicas: max_replicas.max(min_replicas),
            goal,
            cooldown_ms: milliseconds(&scaling.cooldown),
        }
    }
}

/// Milliseconds of a duration, or one minute if it is invalid.
fn milliseconds(text: &str) -> u64 {
    seconds(text).unwrap_or(60).saturating_mul(1_000)
}

/// Goal of a scaling rule.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// Target queue depth (ready plus unacked) per pod.
    DepthPerReplica(u64),
    /// Longest time until a message is consumed, in milliseconds.
    DrainWithin(u64),
}

#[cfg(test)]
impl Workload {
    /// The workload of the first of these entries. They need no names and targets.
    pub(crate) fn of_entries(entries: &[serde_json::Value]) -> Self {
        let mut consumers = Vec::new();
        for (number, entry) in entries.iter().enumerate() {
            let mut entry = entry.clone();
            entry["name"] = format!("c{number}").into();
            entry["target"] = serde_json::json!({"kind": "Deployment", "name": "workers"});
            consumers.push(serde_json::from_value(entry).unwrap());
        }
        Self::all(&consumers, &[]).remove(0)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn entries_with_the_same_target_are_one_workload_with_the_largest_bounds() {
        let target = |name| json!({"kind": "Deployment", "name": name});
        let consumers = json!([
            {"name": "a", "queue": "a", "target": target("one"), "maxReplicas": 9, "drainWithin": "9s"},
            {"name": "b", "queue": "b", "target": target("two"), "maxReplicas": 1, "depthPerReplica": 1},
            {"name": "c", "queues": ["a", "c*"], "target": target("one"), "minReplicas": 1, "maxReplicas": 2, "depthPerReplica": 1},
            {"name": "d", "queue": "d", "maxReplicas": 1, "depthPerReplica": 1},
            {"name": "e", "queue": "e", "maxReplicas": 1, "depthPerReplica": 1},
        ]);
        let consumers: Vec<Consumer> = serde_json::from_value(consumers).unwrap();
        let workloads = Workload::all(&consumers, &[QueueSelector::name("/", "c1")]);
        assert!(
            workloads
                .iter()
                .map(Workload::name)
                .eq(["a", "b", "d", "e"])
        );
        let selectors = ["a", "c*"].map(|text| QueueSelector::parse("/", text));
        assert_eq!(workloads[0].selectors, selectors);
        assert_eq!(workloads[0].declared, selectors[1..]);
        let rule = workloads[0].rule();
        assert_eq!((rule.min_replicas, rule.max_replicas), (1, 9));
        assert_eq!(rule.goal, Goal::DrainWithin(9_000));
    }
}
