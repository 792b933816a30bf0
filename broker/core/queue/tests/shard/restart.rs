//! The log, snapshots and restarts.

use super::*;

impl World {
    pub(super) fn take_entry(&mut self) -> bool {
        self.process.take_entry(0, &mut self.filling)
    }

    /// Commits the oldest entry in flight in the model.
    pub(super) fn commit_in_model(&mut self) -> Option<Location> {
        let (at, entry) = self.process.write()?;
        self.durable_published.extend(entry.published);
        self.durable_settled.extend(entry.settled);
        for number in entry.numbers {
            *self
                .unconfirmed
                .get_mut(&number)
                .expect("it is not confirmed before its commit") = true;
        }
        Some(at)
    }

    pub(super) fn commit(&mut self) -> bool {
        let Some(at) = self.commit_in_model() else {
            return false;
        };
        let output = self.process.committed(at);
        self.check_events(output, None);
        true
    }

    pub(super) fn commit_all(&mut self) {
        while self.commit() || self.take_entry() {}
        self.calm = true;
        assert!(
            self.unconfirmed.is_empty(),
            "never confirmed: {:?}",
            self.unconfirmed
        );
        assert!(
            self.gets.is_empty() && self.purges.is_empty(),
            "a question was not answered"
        );
        self.check_ready_messages_are_delivered();
    }

    pub(super) fn take_snapshot(&mut self) {
        if self.exact {
            self.commit_all();
        }
        let mut contents = BTreeSet::new();
        let mut ids = BTreeSet::new();
        for (queue, messages) in &self.queues {
            let published =
                |message: &&Message| self.durable_published.contains(&(*queue, message.id));
            for message in messages
                .iter()
                .filter(published)
                .filter(|message| message.state != State::Done)
            {
                contents.insert((*queue, message.id));
                ids.insert(message.id);
            }
        }
        let in_flight = self.process.in_flight.iter();
        let in_flight = in_flight.flat_map(|(_, entry)| &entry.settled);
        let settled = in_flight.chain(&self.filling.settled).copied().collect();
        let log = &self.process.log;
        self.taken = Some(PendingSnapshot {
            snapshot: self.process.shard.snapshot(),
            point: log.end(),
            contents,
            live: log.live(&ids),
            settled,
        });
    }

    /// Writes the pending snapshot. The shard has changed the shared memory since.
    pub(super) fn write_snapshot(&mut self) {
        let Some(taken) = self.taken.take() else {
            return;
        };
        assert_eq!(
            self.process.log.contents(&taken.snapshot),
            taken.contents,
            "a snapshot has what lived when it was taken"
        );
        assert_eq!(taken.snapshot.live(), taken.live);
        self.durable_settled.extend(taken.settled);
        self.process.write_checkpoint(&taken.snapshot, taken.point);
    }

    pub(super) fn crash(&mut self, durable: usize, earlier: usize) {
        for _ in 0..durable % (self.process.in_flight.len() + 1) {
            self.commit_in_model();
        }
        self.process.restart(earlier);
        if self.exact {
            let whole = self.process.recovered(None, 0);
            let [found, expected] =
                [&self.process.shard, &whole].map(|shard| shard.snapshot().encode());
            // Skip version and epoch. A snapshot may belong to an epoch without entries.
            assert_eq!(found[2..], expected[2..], "nothing is lost by a snapshot");
        }
        self.taken = None;
        self.process.shard.become_leader();
        for (queue, messages) in &mut self.queues {
            messages.retain(|message| {
                let copy = (*queue, message.id);
                self.durable_published.contains(&copy) && !self.durable_settled.contains(&copy)
            });
            for message in messages {
                message.state = State::Waiting;
                message.old = true;
            }
        }
        let expected: usize = self.queues.values().map(Vec::len).sum();
        assert_eq!(
            self.process.shard.totals().messages.ready,
            expected as u64,
            "a restart finds what was logged and not settled"
        );
        self.consumers.clear();
        self.gets.clear();
        self.purges.clear();
        self.unconfirmed.clear();
        self.filling = Entry::default();
        self.calm = true;
        self.create_queues();
        self.repeat_lost(earlier);
    }

    /// Repeats all publishes since the first one that the restart has lost, or the last `least`.
    fn repeat_lost(&mut self, least: usize) {
        let durable = self.durable_published.iter().map(|(_, id)| *id).max();
        self.known = [durable.unwrap_or(0), 0, 0];
        let is_lost = |sent: &Sent| sent.is_logged() && sent.id > self.known[0];
        let first = self.sent.iter().position(is_lost);
        let lost = first.map_or(0, |first| self.sent.len() - first);
        self.repeat(lost.max(least));
    }
}
