//! Rules for the number of pods.

use super::*;
use crate::need::ceil;
use crate::statistics::Peer;
use crate::workload::Entry;

mod several_queues;
mod simulation;

const T0: u64 = 1_000_000;

/// The demand of a workload with one queue.
#[derive(Default)]
struct OneQueue(Demand);

impl OneQueue {
    fn with_pod_rate(pod_rate: Option<f64>) -> Self {
        let mut demand = Demand::default();
        let queue = QueueSelector::name("/", "q");
        demand.queues.set_pod_rate(&queue, pod_rate);
        Self(demand)
    }

    fn workload(rule: &ScalingRule) -> Workload {
        let selectors = vec![QueueSelector::name("/", "q")];
        let entry = Entry {
            name: String::new(),
            selectors: selectors.clone(),
            rule: *rule,
        };
        Workload {
            entries: vec![entry],
            selectors,
            ..Workload::default()
        }
    }

    fn record(&mut self, statistics: Option<Statistics>, rule: &ScalingRule, now_ms: u64) {
        self.0
            .record([&line("q", statistics)], &Self::workload(rule), now_ms);
    }

    fn record_unchanged(&mut self, rule: &ScalingRule, now_ms: u64) {
        self.0.record([&Line::Alive], &Self::workload(rule), now_ms);
    }

    fn record_scale_up(&mut self, now_ms: u64) {
        self.0.record_scale_up(now_ms);
    }

    fn desired_replicas(
        &mut self,
        rule: &ScalingRule,
        current: u32,
        now_ms: u64,
    ) -> DesiredReplicas {
        self.0
            .desired_replicas(&Self::workload(rule), current, now_ms)
    }
}

fn line(queue: &str, statistics: Option<Statistics>) -> Line {
    Line::Queue {
        vhost: "/".into(),
        name: queue.into(),
        statistics,
    }
}

fn rule(goal: Goal) -> ScalingRule {
    ScalingRule {
        min_replicas: 0,
        max_replicas: 50,
        goal,
        cooldown_ms: 30_000,
    }
}

fn statistics(at_ms: u64, ready: u64, unacked: u64) -> Statistics {
    Statistics {
        at_ms,
        ready,
        unacked,
        published: ready + unacked,
        ..Statistics::default()
    }
}

/// The desired number after a second with the same statistics.
fn desired_for(rule: &ScalingRule, statistics: Statistics, current: u32) -> DesiredReplicas {
    let mut demand = OneQueue::with_pod_rate(Some(10.0));
    demand.record(Some(statistics), rule, T0);
    demand.record_unchanged(rule, T0 + 1_000);
    demand.desired_replicas(rule, current, T0 + 1_000)
}

pub(super) fn is(replicas: u32, reason: Reason) -> DesiredReplicas {
    DesiredReplicas { replicas, reason }
}

#[test]
fn depth_includes_ready_and_unacknowledged_messages() {
    let rule = rule(Goal::DepthPerReplica(100));
    assert_eq!(
        desired_for(&rule, statistics(T0, 0, 0), 0),
        is(0, Reason::Idle)
    );
    assert_eq!(
        desired_for(&rule, statistics(T0, 1, 0), 0),
        is(1, Reason::Depth)
    );
    assert_eq!(
        desired_for(&rule, statistics(T0, 900, 101), 0),
        is(11, Reason::Depth)
    );
    assert_eq!(
        desired_for(&rule, statistics(T0, 10_000, 0), 0),
        is(50, Reason::MaxReplicas)
    );
}

#[test]
fn a_backlog_is_drained_in_the_time_that_is_declared() {
    let rule = rule(Goal::DrainWithin(30_000));
    // 10,000 messages in 30 s at 10 per second and pod, with a fifth for random peaks.
    assert_eq!(
        desired_for(&rule, statistics(T0, 10_000, 0), 0),
        is(42, Reason::Backlog)
    );
    assert_eq!(
        desired_for(&rule, statistics(T0, 1, 0), 0),
        is(1, Reason::Backlog)
    );
}

#[test]
fn more_pods_are_requested_when_less_time_remains() {
    let rule = rule(Goal::DrainWithin(30_000));
    let peer = |number| Peer {
        client: format!("10.0.0.{number}"),
        consumers: 1,
        prefetch: 1,
        unacked: 1,
    };
    for (pods, expected) in [(10, is(20, Reason::Backlog)), (9, is(10, Reason::Backlog))] {
        let mut demand = OneQueue::with_pod_rate(Some(10.0));
        demand.record(Some(statistics(T0 - 1_000, 2_400, 0)), &rule, T0 - 1_000);
        demand.record_unchanged(&rule, T0);
        assert_eq!(
            demand.desired_replicas(&rule, 0, T0),
            is(10, Reason::Backlog)
        );
        demand.record_scale_up(T0);
        for seconds in 1..=20 {
            let now = T0 + seconds * 1_000;
            let peers = (0..pods).map(peer).collect();
            let late = Statistics {
                published: 2_400,
                peers,
                ..statistics(now, 2_390, 10)
            };
            demand.desired_replicas(&rule, 10, now);
            demand.record(Some(late), &rule, now);
        }
        assert_eq!(
            demand.desired_replicas(&rule, 10, T0 + 20_000),
            expected,
            "{pods} of 10 are there"
        );
    }
}

#[test]
fn one_pod_starts_until_its_rate_is_measured() {
    let rule = rule(Goal::DrainWithin(30_000));
    let mut demand = OneQueue::default();
    demand.record(Some(statistics(T0, 99, 0)), &rule, T0);
    assert_eq!(
        demand.desired_replicas(&rule, 0, T0),
        is(1, Reason::Measuring)
    );
}

#[test]
fn work_in_hand_needs_its_pods() {
    let rule = rule(Goal::DepthPerReplica(1_000));
    let peer = |number| Peer {
        client: format!("10.0.0.{number}"),
        consumers: 1,
        prefetch: 1,
        unacked: 1,
    };
    let busy = Statistics {
        peers: (0..5).map(peer).collect(),
        ..statistics(T0, 0, 5)
    };
    assert_eq!(desired_for(&rule, busy, 5), is(5, Reason::Unacked));
}

#[test]
fn enough_pods_remain_for_the_unacknowledged_messages() {
    let rule = rule(Goal::DrainWithin(30_000));
    let peer = |number| Peer {
        client: format!("10.0.0.{number}"),
        consumers: 1,
        prefetch: 1_000,
        unacked: 300,
    };
    let mut demand = OneQueue::with_pod_rate(Some(10.0));
    for now in (T0..=T0 + SHRINK_AFTER_MS).step_by(1_000) {
        let busy = Statistics {
            peers: (0..20).map(peer).collect(),
            ..statistics(now, 0, 6_000)
        };
        demand.record(Some(busy), &rule, now);
    }
    assert_eq!(
        demand.desired_replicas(&rule, 20, T0 + SHRINK_AFTER_MS),
        is(6, Reason::Unacked),
        "each pod holds up to 1,000 of the 6,000 messages"
    );
}

#[test]
fn drain_ends_if_the_other_pods_take_no_waiting_message() {
    let rule = rule(Goal::DepthPerReplica(5));
    let peer = |number| Peer {
        client: format!("10.0.0.{number}"),
        consumers: 1,
        prefetch: 2,
        unacked: 1,
    };
    let mut demand = OneQueue::default();
    let mut now = T0;
    for (ready, seconds, expected) in [(0, 20, 1), (1, 5, 2)] {
        for _ in 0..seconds {
            now += 1_000;
            let busy = Statistics {
                peers: (0..2).map(peer).collect(),
                ..statistics(now, ready, 2)
            };
            demand.record(Some(busy), &rule, now);
        }
        assert_eq!(demand.desired_replicas(&rule, 2, now).replicas, expected);
    }
}

#[test]
fn more_pods_do_not_complete_unacknowledged_messages_sooner() {
    let rule = rule(Goal::DrainWithin(30_000));
    let peer = |number| Peer {
        client: format!("10.0.0.{number}"),
        consumers: 1,
        prefetch: 3_000,
        unacked: 3_000,
    };
    let mut demand = OneQueue::with_pod_rate(Some(10.0));
    for second in 0..60 {
        let now = T0 + second * 1_000;
        demand.record(
            Some(Statistics {
                peers: (0..2).map(peer).collect(),
                ..statistics(now, 0, 6_000)
            }),
            &rule,
            now,
        );
        assert_eq!(
            demand.desired_replicas(&rule, 2, now),
            is(2, Reason::Unacked)
        );
    }
}

#[test]
fn pods_with_unfinished_first_jobs_are_not_saturated() {
    let rule = rule(Goal::DepthPerReplica(1));
    let mut demand = OneQueue::default();
    let mut held_ms = 0;
    let mut reason = Reason::Idle;
    for second in 0..40 {
        // Each message takes five seconds. From the 30th second on there are twice as many pods.
        let pods = if second < 30 { 10 } else { 20 };
        held_ms += pods * 1_000;
        let peer = |number| Peer {
            client: format!("{number}"),
            consumers: 1,
            prefetch: 1,
            unacked: 1,
        };
        let now = T0 + second * 1_000;
        let statistics = Statistics {
            peers: (0..pods).map(peer).collect(),
            completed: second * 2,
            delivered: second * 2 + pods,
            unacked_message_ms: held_ms,
            published: 10_000,
            ..statistics(now, 10_000 - second * 2 - pods, pods)
        };
        demand.record(Some(statistics), &rule, now);
        reason = demand.desired_replicas(&rule, 20, now).reason;
    }
    assert_ne!(reason, Reason::DownstreamSaturated);
}

#[test]
fn bounds_hold_and_say_so() {
    let rule = ScalingRule {
        min_replicas: 2,
        ..rule(Goal::DepthPerReplica(100))
    };
    assert_eq!(
        desired_for(&rule, statistics(T0, 0, 0), 0),
        is(2, Reason::MinReplicas)
    );
    assert_eq!(
        desired_for(&rule, statistics(T0, 1 << 60, 0), 0),
        is(50, Reason::MaxReplicas)
    );
}

#[test]
fn a_single_active_consumer_needs_one_pod() {
    let rule = rule(Goal::DepthPerReplica(1));
    let queue = Statistics {
        single_active_consumer: true,
        ..statistics(T0, 500, 0)
    };
    assert_eq!(
        desired_for(&rule, queue, 0),
        is(1, Reason::SingleActiveConsumer)
    );
}

#[test]
fn more_pods_than_ordering_keys_are_of_no_use() {
    let rule = rule(Goal::DepthPerReplica(1));
    let queue = Statistics {
        parallel: Some(1),
        ..statistics(T0, 500, 0)
    };
    assert_eq!(desired_for(&rule, queue, 0), is(1, Reason::OrderingKeys));
}

#[test]
fn max_unacked_caps_the_pods_only_if_it_holds_messages_back() {
    let rule = rule(Goal::DepthPerReplica(1));
    let queue = |ready: u64| Statistics {
        parallel: Some(ready.min(8)),
        parallel_is_limit: true,
        ..statistics(T0, ready, 0)
    };
    assert_eq!(
        desired_for(&rule, queue(500), 0),
        is(8, Reason::QueueLimits)
    );
    assert_eq!(desired_for(&rule, queue(5), 0), is(5, Reason::Depth));
}

#[test]
fn rate_limit_caps_the_pods_but_leaves_one() {
    for goal in [Goal::DepthPerReplica(1), Goal::DrainWithin(10_000)] {
        for (max_per_second, pods) in [(80.0, 10), (0.001, 1)] {
            let queue = Statistics {
                max_per_second: Some(max_per_second),
                ..statistics(T0, 50_000, 0)
            };
            assert_eq!(
                desired_for(&rule(goal), queue, 0),
                is(pods, Reason::QueueLimits)
            );
        }
    }
}

#[test]
fn without_statistics_pods_stay_and_the_least_number_is_kept() {
    let rule = ScalingRule {
        min_replicas: 1,
        ..rule(Goal::DepthPerReplica(100))
    };
    let mut demand = OneQueue::default();
    assert_eq!(
        demand.desired_replicas(&rule, 7, T0),
        is(7, Reason::StatisticsMissing)
    );
    assert_eq!(
        demand.desired_replicas(&rule, 0, T0),
        is(1, Reason::StatisticsMissing)
    );
    demand.record(Some(statistics(T0, 0, 0)), &rule, T0);
    assert_eq!(
        demand.desired_replicas(&rule, 7, T0 + STATISTICS_AGE_MAX_MS + 1),
        is(7, Reason::StatisticsMissing)
    );
    demand.record(None, &rule, T0 + 1_000);
    assert_eq!(
        demand.desired_replicas(&rule, 7, T0 + 1_000),
        is(7, Reason::QueueMissing)
    );
}

/// Records an idle queue from `from_ms` for `for_ms`, and returns the desired number at the end.
fn idle(
    demand: &mut OneQueue,
    rule: &ScalingRule,
    current: u32,
    from_ms: u64,
    for_ms: u64,
) -> DesiredReplicas {
    for elapsed in (0..=for_ms).step_by(1_000) {
        demand.record(
            Some(statistics(from_ms + elapsed, 0, 0)),
            rule,
            from_ms + elapsed,
        );
    }
    demand.desired_replicas(rule, current, from_ms + for_ms)
}

#[test]
fn pods_are_removed_after_stabilization_and_the_last_after_the_cooldown() {
    let rule = rule(Goal::DepthPerReplica(100));
    let mut demand = OneQueue::default();
    demand.record(Some(statistics(T0 - 1_000, 700, 0)), &rule, T0 - 1_000);
    assert_eq!(
        idle(&mut demand, &rule, 7, T0, 10_000),
        is(7, Reason::Stabilizing)
    );
    assert_eq!(
        idle(&mut demand, &rule, 7, T0 + 10_000, 6_000),
        is(1, Reason::CoolingDown)
    );
    assert_eq!(
        idle(&mut demand, &rule, 1, T0 + 16_000, 13_000),
        is(1, Reason::CoolingDown)
    );
    assert_eq!(
        idle(&mut demand, &rule, 1, T0 + 29_000, 2_000),
        is(0, Reason::Idle)
    );
}

#[test]
fn a_new_scaler_removes_no_pods() {
    let rule = rule(Goal::DepthPerReplica(100));
    let mut demand = OneQueue::default();
    assert_eq!(
        idle(&mut demand, &rule, 7, T0, 14_000),
        is(7, Reason::Stabilizing)
    );
}

#[test]
fn a_restarted_broker_is_observed_for_the_full_time_again() {
    let rule = rule(Goal::DepthPerReplica(100));
    let mut demand = OneQueue::default();
    idle(&mut demand, &rule, 7, T0, 60_000);
    let anew = Statistics {
        since_ms: T0 + 60_000,
        ..statistics(T0 + 61_000, 0, 0)
    };
    demand.record(Some(anew), &rule, T0 + 61_000);
    assert_eq!(
        demand.desired_replicas(&rule, 7, T0 + 61_000),
        is(7, Reason::Stabilizing)
    );
}

#[test]
fn pods_are_requested_at_the_end_of_a_burst() {
    let rule = rule(Goal::DepthPerReplica(100));
    let mut demand = OneQueue::default();
    let mut wanted = |at: u64, depth, current| {
        demand.record(Some(statistics(T0 + at, depth, 0)), &rule, T0 + at);
        demand.desired_replicas(&rule, current, T0 + at)
    };
    assert_eq!(
        wanted(0, 1, 0),
        is(1, Reason::Depth),
        "the first message waits for nothing"
    );
    assert_eq!(wanted(5_000, 1, 1), is(1, Reason::Depth));
    for (at, depth) in [(5_200, 500), (5_400, 1_200), (5_600, 2_000)] {
        assert_eq!(wanted(at, depth, 1), is(1, Reason::Gathering));
    }
    assert_eq!(
        wanted(6_000, 2_010, 1),
        is(1, Reason::Gathering),
        "it may pause"
    );
    assert_eq!(wanted(6_100, 2_010, 1), is(21, Reason::Depth));
    for step in 0..=10 {
        assert_eq!(
            wanted(6_300 + 490 * step, 3_000 << step, 1).reason,
            Reason::Gathering
        );
    }
    assert_eq!(
        wanted(11_350, 3_000 << 11, 1),
        is(50, Reason::MaxReplicas),
        "it does not end soon"
    );
}

#[test]
fn a_repeated_report_does_not_end_a_burst() {
    let rule = rule(Goal::DepthPerReplica(100));
    let mut demand = OneQueue::default();
    demand.record(Some(statistics(T0, 1, 0)), &rule, T0);
    demand.record_unchanged(&rule, T0 + 1_000);
    demand.record(Some(statistics(T0 + 5_000, 500, 0)), &rule, T0 + 5_000);
    // The broker reports each second that the statistics are unchanged, also right after a change.
    demand.record_unchanged(&rule, T0 + 5_001);
    assert_eq!(
        demand.desired_replicas(&rule, 1, T0 + 5_001),
        is(1, Reason::Gathering)
    );
    demand.record(Some(statistics(T0 + 5_200, 2_000, 0)), &rule, T0 + 5_200);
    demand.record_unchanged(&rule, T0 + 6_000);
    assert_eq!(
        demand.desired_replicas(&rule, 1, T0 + 6_000),
        is(20, Reason::Depth)
    );
}
