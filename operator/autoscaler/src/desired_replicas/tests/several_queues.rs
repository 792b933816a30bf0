//! Workloads with several queues, with patterns, and with queues that are paused or missing. Their warnings.

use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::warnings::{PodFacts, warnings};

/// A workload with its demand and a clock.
struct Scaled {
    workload: Workload,
    demand: Demand,
    now_ms: u64,
}

impl Scaled {
    fn of(entries: &[Value]) -> Self {
        Self {
            workload: Workload::of_entries(entries),
            demand: Demand::default(),
            now_ms: T0,
        }
    }

    /// One entry with `depthPerReplica: 100`.
    fn by_depth(queues: &[&str]) -> Self {
        Self::of(&[
            json!({"queues": queues, "maxReplicas": 50, "depthPerReplica": 100, "cooldown": "1s"}),
        ])
    }

    /// One entry with `drainWithin: 100s`.
    fn by_time(queues: &[&str]) -> Self {
        Self::of(&[json!({"queues": queues, "maxReplicas": 500, "drainWithin": "100s"})])
    }

    fn record(&mut self, lines: &[Line]) {
        self.demand.record(lines, &self.workload, self.now_ms);
    }

    fn desired(&mut self, current: u32) -> DesiredReplicas {
        self.demand
            .desired_replicas(&self.workload, current, self.now_ms)
    }

    /// The desired number after some seconds without a change.
    fn desired_after(&mut self, seconds: u64, current: u32) -> DesiredReplicas {
        for _ in 0..seconds {
            self.now_ms += 1_000;
            self.record(&[Line::Alive]);
        }
        self.desired(current)
    }

    fn problem(&self) -> Option<(Reason, String)> {
        let problem = self.demand.problem(&self.workload, self.now_ms)?;
        Some((problem.reason, problem.queue.text))
    }

    fn warnings(&self, grace_seconds: u64) -> Vec<String> {
        let pods = PodFacts {
            grace_period: Some(Duration::from_secs(grace_seconds)),
            ..PodFacts::default()
        };
        let warnings = warnings(&self.demand, &self.workload, &pods);
        warnings.into_iter().map(|warning| warning.reason).collect()
    }

    /// One pod holds a message of each queue for `seconds`, and completes `per_second` of each. 1,000 wait.
    fn work(&mut self, queues: &[&str], per_second: u64, seconds: u64) {
        for second in 0..=seconds {
            self.now_ms += 1_000;
            let pod = Peer {
                client: "pod".into(),
                consumers: 1,
                prefetch: 1,
                unacked: 1,
            };
            let statistics = Statistics {
                completed: second * per_second,
                unacked_message_ms: second * 1_000,
                peers: vec![pod],
                ..statistics(self.now_ms, 1_000, 1)
            };
            let lines: Vec<_> = queues
                .iter()
                .map(|it| line(it, Some(statistics.clone())))
                .collect();
            self.record(&lines);
        }
    }
}

fn waiting(queue: &str, ready: u64) -> Line {
    line(queue, Some(statistics(T0, ready, 0)))
}

fn pattern(pattern: &str, queues: &[&str], is_truncated: bool) -> Line {
    Line::Pattern {
        selector: QueueSelector::parse("/", pattern),
        queues: queues.iter().map(|&queue| queue.to_owned()).collect(),
        is_truncated,
    }
}

#[test]
fn message_in_any_queue_starts_one_pod_at_once() {
    for queue in ["a", "b"] {
        for mut scaled in [Scaled::by_depth(&["a", "b"]), Scaled::by_time(&["a", "b"])] {
            scaled.record(&[waiting("a", 0), waiting("b", 0)]);
            assert_eq!(scaled.desired_after(60, 0), is(0, Reason::Idle));
            scaled.record(&[waiting(queue, 1)]);
            assert_eq!(scaled.desired(0).replicas, 1);
            scaled.record(&[waiting("a", 1), waiting("b", 1)]);
            assert_eq!(scaled.desired_after(1, 1).replicas, 1, "they share the pod");
        }
    }
}

#[test]
fn needs_add_up_as_time_of_work() {
    let mut scaled = Scaled::by_time(&["fast", "slow"]);
    for (queue, rate) in [("fast", 100.0), ("slow", 0.1)] {
        let queue = QueueSelector::name("/", queue);
        scaled.demand.queues.set_pod_rate(&queue, Some(rate));
    }
    // 200 s and 400 s of work within 100 s, with a fifth for random peaks.
    scaled.record(&[waiting("fast", 20_000), waiting("slow", 40)]);
    assert_eq!(scaled.desired_after(1, 0), is(8, Reason::Backlog));
}

#[test]
fn time_of_a_pod_with_two_queues_counts_once() {
    let mut scaled = Scaled::by_time(&["a", "b"]);
    scaled.work(&["a", "b"], 1, 30);
    // The pod completes 2 messages per second, so 2,000 are 1,000 s of work.
    assert_eq!(scaled.desired(0), is(13, Reason::Backlog));
}

#[test]
fn each_entry_has_its_rule_and_a_queue_counts_once() {
    let mut scaled = Scaled::of(&[
        json!({"queue": "a", "maxReplicas": 2, "depthPerReplica": 10}),
        json!({"queues": ["a", "b"], "maxReplicas": 9, "depthPerReplica": 100}),
    ]);
    scaled.record(&[waiting("a", 1_000), waiting("b", 300)]);
    assert_eq!(scaled.desired_after(1, 0), is(5, Reason::Depth));
    scaled.record(&[waiting("b", 3_000)]);
    assert_eq!(scaled.desired_after(1, 0), is(9, Reason::MaxReplicas));
}

#[test]
fn pattern_follows_new_and_deleted_queues() {
    let mut scaled = Scaled::by_depth(&["t.*"]);
    scaled.record(&[waiting("t.a", 0), pattern("t.*", &["t.a"], false)]);
    assert_eq!(scaled.desired_after(60, 0), is(0, Reason::Idle));
    scaled.record(&[waiting("t.new", 1)]);
    scaled.record(&[pattern("t.*", &["t.a", "t.new"], false)]);
    assert_eq!(scaled.desired(0), is(1, Reason::Depth));
    scaled.record(&[pattern("t.*", &["t.a"], false)]);
    assert_eq!(scaled.desired_after(60, 1), is(0, Reason::Idle));
}

#[test]
fn no_pod_is_removed_while_a_pattern_has_unreported_queues() {
    for (lines, reason) in [
        (vec![], Reason::StatisticsMissing),
        (vec![pattern("t.*", &[], true)], Reason::TooManyQueues),
    ] {
        let mut scaled = Scaled::by_depth(&["a", "t.*"]);
        scaled.record(&lines);
        scaled.record(&[waiting("a", 1)]);
        assert_eq!(scaled.desired(0).replicas, 1);
        assert_eq!(scaled.desired_after(40, 7).replicas, 7);
        assert_eq!(scaled.problem(), Some((reason, "t.*".into())));
    }
}

#[test]
fn missing_queue_gets_one_pod_unless_the_operator_declares_it() {
    for (queues, lines) in [
        (&["a"][..], vec![line("a", None)]),
        (&["a", "b"], vec![line("a", None), waiting("b", 0)]),
        (&["a*"], vec![pattern("a*", &[], false)]),
    ] {
        let mut scaled = Scaled::by_depth(queues);
        scaled.record(&lines);
        assert_eq!(scaled.desired(0), is(1, Reason::QueueMissing));
        assert_eq!(scaled.desired_after(60, 1), is(1, Reason::QueueMissing));
        scaled.workload.declared = scaled.workload.selectors.clone();
        assert_eq!(scaled.desired(0).replicas, 0);
        assert_eq!(
            scaled.problem(),
            Some((Reason::QueueMissing, queues[0].into()))
        );
    }
}

#[test]
fn paused_queue_starts_no_pods_and_keeps_those_at_work() {
    let paused = |ready, unacked| {
        let statistics = Statistics {
            paused: true,
            ..statistics(T0, ready, unacked)
        };
        line("a", Some(statistics))
    };
    let mut scaled = Scaled::by_depth(&["a", "b"]);
    scaled.record(&[paused(5_000, 1), waiting("b", 0)]);
    assert_eq!(scaled.desired_after(20, 1), is(1, Reason::Unacked));
    scaled.record(&[paused(6_000, 0)]);
    assert_eq!(scaled.desired_after(20, 1), is(0, Reason::Paused));
    scaled.record(&[waiting("b", 1)]);
    assert_eq!(scaled.desired(0), is(1, Reason::Depth));
    scaled.record(&[waiting("a", 900)]);
    assert_eq!(scaled.desired_after(1, 0), is(10, Reason::Depth));
}

#[test]
fn queue_that_no_pod_consumes_is_named() {
    let mut scaled = Scaled::by_depth(&["a", "b"]);
    scaled.record(&[waiting("a", 0), waiting("b", 5)]);
    scaled.desired(1);
    scaled.desired_after(60, 1);
    assert_eq!(
        scaled.problem(),
        Some((Reason::ConsumersMissing, "b".into()))
    );
}

#[test]
fn job_longer_than_the_grace_period_causes_a_warning() {
    let mut scaled = Scaled::by_depth(&["a"]);
    scaled.work(&["a"], 0, 40);
    scaled.record(&[line("a", Some(statistics(scaled.now_ms + 1, 0, 0)))]);
    assert_eq!(scaled.warnings(30), ["GracePeriodTooShort"]);
    assert_eq!(scaled.warnings(60), [""; 0]);
}

#[test]
fn immediate_acknowledgements_cause_a_warning_unless_jobs_are_known_to_be_late_or_short() {
    let settled = |queue, immediate, later| {
        let statistics = Statistics {
            immediate_first_settlements: immediate,
            later_first_settlements: later,
            ..statistics(T0, 0, 0)
        };
        line(queue, Some(statistics))
    };
    let mut scaled = Scaled::by_depth(&["a", "b"]);
    scaled.record(&[settled("a", 0, 0), settled("b", 0, 0)]);
    assert_eq!(scaled.warnings(30), [""; 0]);
    scaled.record(&[settled("a", 1, 0)]);
    assert_eq!(scaled.warnings(30), ["EarlyAcknowledgements"]);
    scaled.record(&[settled("a", 1, 3)]);
    assert_eq!(scaled.warnings(30), [""; 0], "the worker was repaired");
    scaled.record(&[settled("a", 9, 3), settled("b", 0, 1)]);
    assert_eq!(scaled.warnings(30), [""; 0], "the jobs of a are short");

    let mut scaled = Scaled::by_depth(&["a"]);
    scaled.record(&[settled("a", 9, 0)]);
    scaled.work(&["a"], 200, 5);
    assert_eq!(scaled.warnings(30), [""; 0], "a backlog shows short jobs");
    let no_ack = Statistics {
        no_ack_consumers: 1,
        ..statistics(scaled.now_ms, 0, 0)
    };
    scaled.record(&[line("a", Some(no_ack))]);
    assert_eq!(scaled.warnings(30), ["EarlyAcknowledgements"]);
}

#[test]
fn short_job_behind_a_long_one_of_another_queue_gets_a_pod() {
    // It waits for half of `drainWithin`, or until the other job counts as long.
    check_wait_of_short_job("20s", 10);
    check_wait_of_short_job("100s", 30);
}

fn check_wait_of_short_job(drain_within: &str, seconds: u64) {
    let entry =
        json!({"queues": ["long", "short"], "maxReplicas": 500, "drainWithin": drain_within});
    let mut scaled = Scaled::of(&[entry]);
    let short = QueueSelector::name("/", "short");
    scaled.demand.queues.set_pod_rate(&short, Some(10.0));
    let with_pod = |ready, unacked| {
        let pod = Peer {
            client: "pod".into(),
            consumers: 1,
            prefetch: 1,
            unacked,
        };
        Some(Statistics {
            peers: vec![pod],
            ..statistics(T0, ready, unacked)
        })
    };
    scaled.record(&[line("long", with_pod(0, 1)), line("short", with_pod(1, 0))]);
    assert_eq!(scaled.desired_after(seconds, 1).replicas, 1);
    assert_eq!(scaled.desired_after(1, 1).replicas, 2);
    // The second pod is still starting, or was being drained.
    assert_eq!(scaled.desired_after(50, 2).replicas, 2);
    // It hangs.
    assert_eq!(scaled.desired_after(50, 2), is(3, Reason::Backlog));
}

/// Reports for `seconds` that each of `pods` runs one job of the queue `long`, while messages wait there and in `short`.
fn run_long_jobs(scaled: &mut Scaled, pods: u64, seconds: u64, long_ready: u64, short_ready: u64) {
    for _ in 0..seconds {
        scaled.now_ms += 1_000;
        let with_pods = |ready, unacked| {
            let peer = |number| Peer {
                client: format!("pod-{number}"),
                consumers: 1,
                prefetch: 1,
                unacked,
            };
            Some(Statistics {
                peers: (0..pods).map(peer).collect(),
                unacked_message_ms: scaled.now_ms * pods * unacked,
                ..statistics(scaled.now_ms, ready, pods * unacked)
            })
        };
        let lines = [
            line("long", with_pods(long_ready, 1)),
            line("short", with_pods(short_ready, 0)),
        ];
        scaled.record(&lines);
    }
}

#[test]
fn pods_with_long_jobs_are_not_free_for_another_queue() {
    let mut scaled = Scaled::of(&[
        json!({"queue": "long", "maxReplicas": 50, "drainWithin": "2h"}),
        json!({"queue": "short", "maxReplicas": 50, "depthPerReplica": 1}),
    ]);
    run_long_jobs(&mut scaled, 10, 60, 0, 0);
    assert_eq!(scaled.desired(10).replicas, 10);
    run_long_jobs(&mut scaled, 10, 1, 0, 5);
    assert_eq!(scaled.desired(10).replicas, 15);
}

#[test]
fn starving_queue_keeps_the_maximum_of_its_entry() {
    let mut scaled = Scaled::of(&[
        json!({"queue": "long", "maxReplicas": 2, "drainWithin": "10s"}),
        json!({"queue": "short", "maxReplicas": 50, "depthPerReplica": 1}),
    ]);
    run_long_jobs(&mut scaled, 2, 60, 100, 0);
    assert_eq!(scaled.desired(2), is(2, Reason::MaxReplicas));
}

#[test]
fn consumer_timeout_causes_a_warning_for_a_day() {
    let mut scaled = Scaled::by_depth(&["a"]);
    let timed_out = Statistics {
        consumer_timeouts: 1,
        ..statistics(T0, 1, 0)
    };
    scaled.record(&[line("a", Some(timed_out))]);
    scaled.now_ms += 23 * 3_600_000;
    scaled.record(&[Line::Alive]);
    assert_eq!(scaled.warnings(30), ["ConsumerTimedOut"]);
    scaled.now_ms += 2 * 3_600_000;
    scaled.record(&[Line::Alive]);
    assert_eq!(scaled.warnings(30), [""; 0]);
}

#[test]
fn pods_that_do_not_consume_within_a_minute_cause_a_warning() {
    let scaled = Scaled::by_depth(&["a"]);
    let mut pods = PodFacts::default();
    for (seconds, consuming, expected) in [
        (0, 1, &[][..]),
        (59, 1, &[]),
        (60, 1, &["PodsNotConsuming"]),
        (61, 2, &[]),
    ] {
        pods.record_consuming(consuming, 2, seconds * 1_000);
        let warnings = warnings(&scaled.demand, &scaled.workload, &pods);
        let reasons: Vec<_> = warnings.iter().map(|it| it.reason.as_str()).collect();
        assert_eq!(reasons, expected);
    }
}

#[test]
fn workload_whose_pods_do_not_consume_gets_one_more_pod() {
    let with_minimum =
        json!({"queue": "a", "minReplicas": 3, "maxReplicas": 9, "depthPerReplica": 5});
    for (mut scaled, pods) in [
        (Scaled::by_depth(&["a"]), 1),
        (Scaled::by_time(&["a"]), 1),
        (Scaled::of(&[with_minimum]), 3),
    ] {
        scaled.record(&[waiting("a", 2)]);
        assert_eq!(scaled.desired(pods).replicas, pods);
        scaled.demand.started_pods = pods as usize;
        assert_eq!(scaled.desired_after(45, pods).replicas, pods);
        assert_eq!(scaled.desired_after(10, pods).replicas, pods + 1);
        scaled.demand.started_pods += 1;
        assert_eq!(scaled.desired_after(600, pods + 1).replicas, pods + 1);
    }
}

#[test]
fn messages_behind_a_terminating_pod_get_one_more_pod() {
    let mut scaled = Scaled::by_depth(&["long", "short"]);
    scaled.demand.started_pods = 1;
    for (is_terminating, waiting, pods) in [(false, 2, 1), (true, 0, 1), (true, 2, 2)] {
        scaled.demand.has_pods_without_consumers = is_terminating;
        run_long_jobs(&mut scaled, 1, 1, waiting, 0);
        assert_eq!(scaled.desired(1).replicas, pods);
    }
}

/// One pod with this prefetch count, which has held `unacked` messages since [`T0`].
fn holding(scaled: &Scaled, prefetch: u64, unacked: u64) -> Statistics {
    let peer = Peer {
        client: "pod".into(),
        consumers: 1,
        prefetch,
        unacked,
    };
    Statistics {
        at_ms: scaled.now_ms,
        unacked,
        unacked_message_ms: (scaled.now_ms - T0) * unacked,
        oldest_arrival_ms: Some(T0),
        peers: vec![peer],
        ..Statistics::default()
    }
}

fn queue_a(statistics: Statistics) -> Line {
    Line::Queue {
        vhost: "/".into(),
        name: "a".into(),
        statistics: Some(statistics),
    }
}

#[test]
fn prefetched_backlog_warns_once_it_misses_the_goal() {
    for (held, seconds, pods, warns) in [
        (8, 101, 1, true),
        (8, 99, 1, false),
        (2, 101, 1, false),
        (8, 101, 500, false),
    ] {
        let mut scaled = Scaled::by_time(&["a"]);
        scaled.record(&[queue_a(holding(&scaled, 8, held))]);
        scaled.desired_after(seconds, pods);
        let expected = Vec::from_iter(warns.then_some("PrefetchHidesBacklog"));
        assert_eq!(scaled.warnings(3_600), expected, "{held} {seconds} {pods}");
    }
}

#[test]
fn long_jobs_get_more_pods_while_another_message_loops() {
    // If both of the pod's messages loop, more pods would only fail faster.
    for (looping, scales_out) in [(1, true), (2, false)] {
        let mut scaled = Scaled::by_time(&["a"]);
        scaled.desired(1);
        for second in 0..60 {
            scaled.record(&[queue_a(Statistics {
                ready: 50,
                delivered: second * 20 * looping,
                redelivered: second * 20 * looping,
                oldest_redeliveries: second * 20,
                ..holding(&scaled, 2, 2)
            })]);
            scaled.now_ms += 1_000;
        }
        assert_eq!(scaled.desired(1).replicas > 1, scales_out, "{looping}");
    }
}

#[test]
fn paused_consumer_needs_no_pods_whatever_its_load_and_minimum() {
    let entry = json!({"queue": "a", "minReplicas": 2, "maxReplicas": 9, "depthPerReplica": 1, "paused": true});
    let mut scaled = Scaled::of(&[entry]);
    assert_eq!(scaled.desired(0), is(0, Reason::StatisticsMissing));
    assert_eq!(scaled.desired(3), is(3, Reason::StatisticsMissing));
    scaled.record(&[waiting("a", 500)]);
    assert_eq!(scaled.desired(3), is(0, Reason::Paused));
}

#[test]
fn jobs_that_a_worker_postpones_are_not_long_jobs() {
    let warnings = |prefetch_counts: [u64; 3]| {
        let mut scaled = Scaled::by_time(&["a"]);
        for (prefetch, seconds) in prefetch_counts.into_iter().zip([1, 200, 1]) {
            for _ in 0..seconds {
                scaled.record(&[queue_a(holding(&scaled, prefetch, 4))]);
                scaled.now_ms += 1_000;
            }
        }
        scaled.warnings(30)
    };
    let of_long_jobs = ["GracePeriodTooShort", "PrefetchHidesBacklog"];
    assert_eq!(warnings([8, 8, 8]), of_long_jobs);
    assert_eq!(warnings([8, 12, 12]), [""; 0]);
    assert_eq!(warnings([12, 12, 11]), [""; 0]);
}
