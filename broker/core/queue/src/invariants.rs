//! What must hold for a shard between any two calls.
//!
//! A queue keeps totals next to its messages so that it never has to scan them. The checks here
//! recount everything from the slots and compare. They take time in proportion to the number of
//! messages, so only tests call them: the model tests do after every step.
//!
//! Production code uses `debug_assert!` instead of `assert!`. Every node replays the same log, so a
//! panic that a client or a record can trigger would stop the whole cluster.

use alloc::collections::BTreeSet;

use super::memory_use::MemoryUse;
use super::store::{Amount, Census};
use super::{Queue, Shard};

impl Shard {
    /// Recounts all queues and checks their totals. For tests.
    ///
    /// # Panics
    /// Panics if a total or an index disagrees with the messages it describes.
    pub fn assert_invariants(&self) {
        let mut memory_use = MemoryUse::default();
        let mut dead_letter_bytes = 0;
        let mut deadlines = BTreeSet::new();
        for (id, queue) in &self.queues {
            assert_eq!(queue.id, *id);
            queue.assert_invariants();
            memory_use.replace(MemoryUse::default(), queue.memory_use);
            if let Some(features) = &queue.features {
                dead_letter_bytes += features.dead_letters.credit_used();
            }
            if let Some(at) = queue.deadline {
                deadlines.insert((at, *id));
            }
        }
        assert_eq!(self.memory_use, memory_use, "memory of all queues");
        assert_eq!(
            self.dead_letter_credit.used(),
            dead_letter_bytes,
            "dead-letter credit"
        );
        assert_eq!(self.deadlines, deadlines, "deadlines of all queues");
    }
}

impl Queue {
    fn assert_invariants(&self) {
        assert!(!self.in_batch, "a publish batch ends within one call");
        let census = self.store.census();
        if self.stream.is_some() {
            assert_eq!(census, Census::default(), "a stream doesn't use the store");
            return;
        }
        self.consumers
            .assert_holds(&census.held_by_clients, census.assigned);

        assert_eq!(
            self.store.keys().is_some(),
            self.settings.key_source().is_some()
        );
        match self.store.keys() {
            Some(keys) => keys.assert_describes(&census.indexed),
            None => assert_eq!(census.indexed, [], "keys in a queue without a key"),
        }

        let Some(features) = &self.features else {
            let needs_features = census.retry_delay.messages
                + census.dead_letters.messages
                + census.refused.messages;
            assert_eq!(needs_features, 0, "{census:?} in a queue without features");
            return;
        };
        let retry_delay = Amount {
            messages: features.retry_delays.count(),
            bytes: features.retry_bytes,
        };
        let dead_letters = Amount {
            messages: features.dead_letters.count(),
            bytes: features.dead_letters.bytes(),
        };
        assert_eq!(census.retry_delay, retry_delay, "messages in a retry delay");
        assert_eq!(census.dead_letters, dead_letters, "pending dead letters");
        assert_eq!(census.refused, features.refused, "rejected publishes");
    }
}
