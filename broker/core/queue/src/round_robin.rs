//! Round-robin order of consumers, by priority.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use warren_model::spare_capacity::SpareCapacity;

/// Consumers of one priority, the next one first.
#[derive(Debug)]
struct PriorityGroup {
    priority: i32,
    waiting: VecDeque<u32>,
}

/// The numbers of consumers that can take a message. Higher priorities go first, and equal ones take turns.
///
/// A group that empties during normal rotation is kept, so that the common case doesn't allocate. [`Self::remove`]
/// drops empty groups.
#[derive(Debug)]
pub(super) struct RoundRobin {
    /// Groups by priority, highest first.
    groups: Vec<PriorityGroup>,
    /// All groups before this index are empty.
    first: usize,
    waiting: usize,
}

impl RoundRobin {
    pub(super) const fn new() -> Self {
        Self {
            groups: Vec::new(),
            first: 0,
            waiting: 0,
        }
    }

    /// Returns true if no consumer waits.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    /// Returns the next consumer and its priority.
    pub(super) fn front(&mut self) -> Option<(u32, i32)> {
        while let Some(group) = self.groups.get(self.first) {
            if let Some(number) = group.waiting.front() {
                return Some((*number, group.priority));
            }
            self.first += 1;
        }
        None
    }

    /// Adds a consumer behind the others of its priority.
    pub(super) fn push_back(&mut self, number: u32, priority: i32) {
        self.group(priority).push_back(number);
    }

    /// Adds a consumer before the others of its priority.
    pub(super) fn push_front(&mut self, number: u32, priority: i32) {
        self.group(priority).push_front(number);
    }

    /// Removes the next consumer.
    pub(super) fn pop_front(&mut self) -> Option<(u32, i32)> {
        let front = self.front()?;
        self.groups[self.first].waiting.pop_front();
        self.waiting -= 1;
        Some(front)
    }

    /// Moves the next consumer behind the others of its priority.
    pub(super) fn rotate(&mut self) {
        if self.front().is_some() {
            let waiting = &mut self.groups[self.first].waiting;
            if waiting.len() > 1 {
                waiting.rotate_left(1);
            }
        }
    }

    /// Removes a consumer, if it waits with this priority.
    pub(super) fn remove(&mut self, number: u32, priority: i32) {
        if let Ok(at) = self.find(priority) {
            let waiting = &mut self.groups[at].waiting;
            let before = waiting.len();
            waiting.retain(|other| *other != number);
            self.waiting -= before - waiting.len();
            waiting.release_spare();
            if waiting.is_empty() {
                self.groups.remove(at);
                self.groups.release_spare();
                self.first -= usize::from(at < self.first);
            }
        }
    }

    /// Removes all consumers for which `leaves` returns true.
    pub(super) fn remove_all(&mut self, leaves: impl Fn(u32) -> bool) {
        for group in &mut self.groups {
            group.waiting.retain(|number| !leaves(*number));
            group.waiting.release_spare();
        }
        self.groups.retain(|group| !group.waiting.is_empty());
        self.groups.release_spare();
        self.waiting = self.groups.iter().map(|group| group.waiting.len()).sum();
        self.first = 0;
    }

    fn group(&mut self, priority: i32) -> &mut VecDeque<u32> {
        let at = self.find(priority).unwrap_or_else(|at| {
            self.groups.insert(
                at,
                PriorityGroup {
                    priority,
                    waiting: VecDeque::new(),
                },
            );
            at
        });
        self.first = self.first.min(at);
        self.waiting += 1;
        &mut self.groups[at].waiting
    }

    fn find(&self, priority: i32) -> Result<usize, usize> {
        self.groups
            .binary_search_by(|group| priority.cmp(&group.priority))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn all(mut round_robin: RoundRobin) -> Vec<u32> {
        core::iter::from_fn(|| round_robin.pop_front())
            .map(|(number, _)| number)
            .collect()
    }

    fn with(waiting: &[(u32, i32)]) -> RoundRobin {
        let mut round_robin = RoundRobin::new();
        waiting
            .iter()
            .for_each(|(number, priority)| round_robin.push_back(*number, *priority));
        round_robin
    }

    #[test]
    fn higher_priorities_come_first_and_equal_ones_in_order() {
        assert_eq!(
            all(with(&[
                (1, 0),
                (2, i32::MAX),
                (3, 0),
                (4, i32::MIN),
                (5, 7),
                (6, i32::MAX)
            ])),
            [2, 6, 5, 1, 3, 4]
        );
        let mut round_robin = with(&[(1, 0), (2, 5), (3, 5)]);
        round_robin.rotate();
        round_robin.push_front(4, 0);
        assert_eq!(all(round_robin), [3, 2, 4, 1]);
    }

    #[test]
    fn returning_consumer_of_a_higher_priority_is_next() {
        let mut round_robin = with(&[(1, 5), (2, 0)]);
        assert_eq!(round_robin.pop_front(), Some((1, 5)));
        assert_eq!(round_robin.front(), Some((2, 0)));
        round_robin.push_back(1, 5);
        assert_eq!(all(round_robin), [1, 2]);
    }

    #[test]
    fn many_consumers_leave_at_once() {
        let mut round_robin = with(&[(1, 5), (2, 5), (3, 0), (4, 0), (5, -1)]);
        assert_eq!(round_robin.pop_front(), Some((1, 5)));
        round_robin.remove_all(|number| [2, 4, 5].contains(&number));
        assert!(!round_robin.is_empty() && round_robin.groups.len() == 1);
        round_robin.push_back(6, 7);
        assert_eq!(all(round_robin), [6, 3]);
    }

    #[test]
    fn removal_drops_empty_groups() {
        let mut round_robin = with(&[(1, 0)]);
        for priority in 1..1_000 {
            round_robin.push_back(2, priority);
            assert_eq!(round_robin.pop_front(), Some((2, priority)));
            assert_eq!(round_robin.front(), Some((1, 0)));
            round_robin.remove(2, priority);
            assert!(!round_robin.is_empty() && round_robin.groups.len() == 1);
        }
        round_robin.remove(1, 0);
        assert!(round_robin.is_empty() && round_robin.groups.is_empty());
        round_robin.push_back(3, 0);
        assert_eq!(all(round_robin), [3]);
    }
}
