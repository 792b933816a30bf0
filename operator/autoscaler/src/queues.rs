//! Resolves a workload's queue names and patterns to queues, and routes each statistics line to its [`QueueLoad`].

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::queue_load::{Moment, QueueLoad};
use crate::queue_selector::QueueSelector;
use crate::rates::Rates;
use crate::statistics::Line;
use crate::workload::Workload;
use warren_contract::scaling::Reason;

#[derive(Debug, Default)]
pub(crate) struct Queues {
    /// Keyed by queue name. An explicitly named queue keeps its rates even while it doesn't exist.
    loads: BTreeMap<QueueSelector, QueueLoad>,
    /// The patterns that the broker has reported.
    patterns: BTreeMap<QueueSelector, Matches>,
}

/// The queues of a pattern.
#[derive(Debug)]
struct Matches {
    queues: BTreeSet<QueueSelector>,
    is_truncated: bool,
}

/// Existing queues by name, without streams.
pub(crate) type Selected<'a> = BTreeMap<&'a QueueSelector, &'a QueueLoad>;

/// A problem with a name or a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueProblem {
    /// What is wrong.
    pub reason: Reason,
    /// The name or pattern.
    pub queue: QueueSelector,
}

impl QueueProblem {
    /// Returns whether the queue may have messages that the statistics don't show.
    pub(crate) fn hides_messages(&self) -> bool {
        matches!(
            self.reason,
            Reason::StatisticsMissing | Reason::TooManyQueues
        )
    }
}

impl Queues {
    /// Sets the service rate of a pod for a queue, for example from a status.
    pub(crate) fn set_pod_rate(&mut self, queue: &QueueSelector, pod_rate: Option<f64>) {
        self.loads.entry(queue.clone()).or_default().rates = Rates::with_pod_rate(pod_rate);
    }

    /// The measured service rate of a pod for a queue.
    pub(crate) fn pod_rate(&self, queue: &QueueSelector) -> Option<f64> {
        self.loads.get(queue)?.rates.pod_rate()
    }

    /// Records a line of the broker. Returns whether the broker has restarted.
    pub(crate) fn record(&mut self, line: &Line, workload: &Workload, moment: Moment) -> bool {
        match line {
            Line::Alive => {
                for (queue, load) in &mut self.loads {
                    if let Some(entry) = workload.entry_of(queue) {
                        load.record_unchanged(entry.rule.goal, moment);
                    }
                }
            }
            Line::Queue {
                vhost,
                name,
                statistics,
            } => {
                let queue = QueueSelector::name(vhost, name);
                if let Some(entry) = workload.entry_of(&queue) {
                    let load = self.loads.entry(queue).or_default();
                    return load.record(statistics.clone(), entry.rule.goal, moment);
                }
            }
            Line::Pattern {
                selector,
                queues,
                is_truncated,
            } => {
                let named = |name: &String| QueueSelector::name(&selector.vhost, name);
                let matches = Matches {
                    queues: queues.iter().map(named).collect(),
                    is_truncated: *is_truncated,
                };
                self.patterns.insert(selector.clone(), matches);
                self.forget_unselected(selector, workload);
            }
        }
        false
    }

    /// Drops queues that no longer match `pattern`. Other queues stay, since the line for their own pattern may still be coming.
    fn forget_unselected(&mut self, pattern: &QueueSelector, workload: &Workload) {
        self.loads.retain(|queue, _| {
            !pattern.matches(&queue.vhost, &queue.text)
                || workload.selectors.contains(queue)
                || self.patterns.values().any(|it| it.queues.contains(queue))
        });
    }

    /// Splits each busy pod's time evenly across the queues it holds messages from, so that it isn't counted more than once.
    pub(crate) fn divide_pod_time(&mut self) {
        let mut queue_counts: HashMap<String, f64> = HashMap::new();
        for load in self.loads.values() {
            for client in busy_clients(load) {
                *queue_counts.entry(client.to_owned()).or_default() += 1.0;
            }
        }
        for load in self.loads.values_mut() {
            let shares: Vec<f64> = busy_clients(load)
                .filter_map(|client| Some(1.0 / queue_counts.get(client)?))
                .collect();
            load.share = match shares.len() {
                0 => None,
                count => Some(shares.iter().sum::<f64>() / count as f64),
            };
        }
    }

    /// The queues that these names and patterns select.
    pub(crate) fn selected(&self, selectors: &[QueueSelector]) -> Selected<'_> {
        let mut selected = Selected::new();
        for selector in selectors {
            let matches = self.patterns.get(selector).into_iter();
            for queue in matches.flat_map(|it| &it.queues).chain([selector]) {
                if let Some((queue, load)) = self.loads.get_key_value(queue)
                    && load
                        .statistics
                        .as_ref()
                        .is_some_and(|statistics| !statistics.stream)
                {
                    selected.insert(queue, load);
                }
            }
        }
        selected
    }

    /// The problems of these names and patterns, in their order.
    pub(crate) fn problems(&self, selectors: &[QueueSelector]) -> Vec<QueueProblem> {
        let mut problems = Vec::new();
        for selector in selectors {
            if let Some(reason) = self.problem(selector) {
                problems.push(QueueProblem {
                    reason,
                    queue: selector.clone(),
                });
            }
        }
        problems
    }

    fn problem(&self, selector: &QueueSelector) -> Option<Reason> {
        if selector.is_pattern {
            return match self.patterns.get(selector) {
                None => Some(Reason::StatisticsMissing),
                Some(matches) if matches.is_truncated => Some(Reason::TooManyQueues),
                Some(matches) if matches.queues.is_empty() => Some(Reason::QueueMissing),
                Some(_) => None,
            };
        }
        let Some(load) = self
            .loads
            .get(selector)
            .filter(|it| it.reported_ms.is_some())
        else {
            return Some(Reason::StatisticsMissing);
        };
        match &load.statistics {
            None => Some(Reason::QueueMissing),
            Some(statistics) if statistics.stream => Some(Reason::StreamQueue),
            Some(_) => None,
        }
    }
}

/// The clients that hold messages of a queue.
fn busy_clients(load: &QueueLoad) -> impl Iterator<Item = &str> {
    let peers = load
        .statistics
        .iter()
        .flat_map(|statistics| &statistics.peers);
    peers
        .filter(|peer| peer.unacked > 0)
        .map(|peer| peer.client.as_str())
}
