//! Checks the budget and the eviction policy against simple models.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use warren_budget::{Budget, Candidate, Charge, Class, MemoryLevel, Owner, select_victims};

const LIMIT: u64 = 1_000_000;

fn using(bytes: u64) -> MemoryLevel {
    MemoryLevel {
        resident: bytes,
        in_use: bytes,
        ..MemoryLevel::empty(LIMIT)
    }
}

fn budget_at(level: MemoryLevel) -> Budget {
    let budget = Budget::default();
    budget.set_level(level);
    budget
}

fn owner(vhost: usize) -> Owner {
    Owner {
        vhost: Arc::from(vhost.to_string()),
        user: None,
    }
}

#[test]
fn capacity_shrinks_from_the_ceiling_to_the_guarantee_as_the_node_fills() {
    let capacity = |used| budget_at(using(used)).usage(Class::Output).capacity;
    assert_eq!(
        [0, 800_000, 990_000].map(capacity),
        [250_000, 120_000, 12_000]
    );
}

#[test]
fn class_is_not_squeezed_by_its_own_memory() {
    let budget = budget_at(using(700_000));
    let _input = budget.node().charge(Class::IncompleteInput, 100_000);
    assert_eq!(budget.usage(Class::IncompleteInput).capacity, 150_000);
    budget.set_level(using(800_000));
    assert_eq!(budget.usage(Class::IncompleteInput).capacity, 150_000);
}

#[test]
fn classes_cannot_take_the_same_free_memory() {
    let budget = budget_at(using(700_000));
    let input = budget.node().charge(Class::IncompleteInput, 100_000);
    assert!(budget.try_charge(Class::Tasks, 100_000).is_none());
    drop(input);
    assert!(budget.try_charge(Class::Tasks, 100_000).is_some());
}

#[test]
fn work_that_frees_memory_continues_beyond_the_hard_stop() {
    let budget = budget_at(using(860_000));
    assert!(budget.try_charge(Class::Tasks, 40_000).is_none());
    assert!(budget.try_charge(Class::Essential, 40_000).is_some());
}

#[test]
fn only_lasting_memory_makes_way_for_the_backlog_reserve() {
    let budget = budget_at(MemoryLevel {
        backlog_reserve: 500_000,
        ..using(400_000)
    });
    assert!(budget.try_charge(Class::Shovels, 50_000).is_none());
    assert!(budget.try_charge(Class::Tasks, 50_000).is_some());
}

#[test]
fn worker_can_log_in_while_blocked_publishers_fill_the_sockets() {
    const MIB: u64 = 1 << 20;
    let mut level = MemoryLevel::empty(512 * MIB);
    (level.resident, level.in_use) = (360 * MIB, 360 * MIB);
    level.sockets = level.full() - level.resident;
    let budget = budget_at(level);
    assert!(budget.try_charge(Class::Essential, 19 * MIB).is_some());
    assert!(budget.try_charge(Class::Connections, 20 * MIB).is_some());
}

#[test]
fn one_item_at_a_time_may_exceed_the_ceiling() {
    let budget = budget_at(using(0));
    let first = budget.try_charge(Class::DeadLetters, 100_000);
    assert!(first.is_some());
    assert!(budget.try_charge(Class::DeadLetters, 100_000).is_none());
}

#[test]
fn shares_follow_a_new_limit() {
    let budget = budget_at(using(0));
    let _output = budget.node().charge(Class::Output, 200_000);
    assert!(!budget.usage(Class::Output).is_exceeded());
    budget.set_level(MemoryLevel::empty(LIMIT / 2));
    assert!(budget.usage(Class::Output).is_exceeded());
    assert!(budget.is_exceeded(Class::Output));
}

#[derive(Debug, Clone)]
enum Step {
    Ask {
        vhost: usize,
        class: Class,
        bytes: u64,
    },
    Release(prop::sample::Index),
    Measure,
}

fn step() -> impl Strategy<Value = Step> {
    let class = prop::sample::select(Class::ALL.to_vec());
    let bytes = prop_oneof![1..10_000_u64, 1..300_000_u64];
    prop_oneof![
        6 => (0..3_usize, class, bytes).prop_map(|(vhost, class, bytes)| Step::Ask { vhost, class, bytes }),
        1 => any::<prop::sample::Index>().prop_map(Step::Release),
        1 => Just(Step::Measure),
    ]
}

proptest! {
    /// Every admitted byte is allocated at once, next to `backlog` bytes of queued messages.
    #[test]
    fn admitted_charges_never_exceed_the_limit(backlog in 0..850_000_u64, steps in vec(step(), 0..200)) {
        let budget = budget_at(using(backlog));
        let mut held: Vec<(usize, Class, Charge)> = Vec::new();
        let allocated = |held: &[(usize, Class, Charge)]| {
            backlog + held.iter().map(|(_, _, charge)| charge.bytes()).sum::<u64>()
        };
        for step in steps {
            match step {
                Step::Ask { vhost, class, bytes } => {
                    let mut charge = budget.account(owner(vhost)).child().charge(class, 0);
                    if budget.try_grow(&mut charge, bytes) {
                        held.push((vhost, class, charge));
                    }
                }
                Step::Release(index) if !held.is_empty() => drop(held.remove(index.index(held.len()))),
                Step::Release(_) => {}
                Step::Measure => budget.set_level(using(allocated(&held))),
            }
            prop_assert!(allocated(&held) <= LIMIT);
            prop_assert_eq!(budget.node().total(), allocated(&held) - backlog);
            for class in Class::ALL {
                prop_assert_eq!(budget.is_exceeded(class), budget.usage(class).is_exceeded());
            }
            for vhost in 0..3 {
                for class in Class::ALL {
                    let own = held.iter().filter(|it| (it.0, it.1) == (vhost, class));
                    let expected: u64 = own.map(|it| it.2.bytes()).sum();
                    prop_assert_eq!(budget.account(owner(vhost)).charged(class), expected);
                }
            }
        }
        held.clear();
        prop_assert_eq!(budget.node().total(), 0);
        prop_assert!(budget.owners().is_empty());
    }

    #[test]
    fn each_victim_is_the_largest_member_of_the_largest_remaining_group(
        all in vec((0..4_u8, 1..50_u64), 0..30),
        excess in 0..600_u64,
    ) {
        let mut left: Vec<_> = all
            .iter()
            .enumerate()
            .map(|(item, &(group, weight))| Candidate { group, weight, item })
            .collect();
        let mut freed = 0;
        for victim in select_victims(left.clone(), excess) {
            prop_assert!(freed < excess, "evicted more than necessary");
            let members = |group| left.iter().filter(move |it| it.group == group);
            let total = |group| members(group).map(|it| it.weight).sum::<u64>();
            prop_assert!((0..4).all(|group| total(group) <= total(victim.group)));
            let first_largest = members(victim.group).rev().max_by_key(|it| it.weight);
            prop_assert_eq!(first_largest, Some(&victim));
            freed += victim.weight;
            left.retain(|it| *it != victim);
        }
        prop_assert!(freed >= excess || left.is_empty());
    }
}
