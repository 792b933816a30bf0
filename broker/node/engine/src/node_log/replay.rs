//! Feeds the log's checkpoint and records to a [`LogReplay`], leaving out [quarantined](super::quarantine) records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Context, anyhow};
use tracing::trace;
use warren_config::RecordName;
use warren_model::{Location, Place, ShardId};
use warren_replication::{MEMBERS_SHARD, Members, RecordId};
use warren_storage::{Disk, Kind, Log, Recovered, Snapshot, Tag};

use super::log::location;
use super::quarantine::{self, PoisonRecord};

/// Receives the log's contents in replay order.
pub trait LogReplay {
    /// Forgets everything received so far, because the replay is starting over.
    fn reset(&mut self);
    /// A shard's state as of the checkpoint. Snapshots arrive before any entries.
    fn snapshot(&mut self, _shard: ShardId, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// An entry that is newer than the shard's snapshot.
    fn entry(&mut self, _shard: ShardId, _at: Place, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// A compaction record, which moves messages of any shard to a new location.
    fn compaction(&mut self, _at: Location, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// The cluster membership as of record `id`.
    fn members(&mut self, _id: RecordId, _members: Members) {}
    /// Corrupt records that were skipped. `shard` is `None` if they could belong to any shard.
    fn corrupt(&mut self, _shard: Option<ShardId>, _at: Place, _bytes: &[u8]) {}
    /// An entry that was skipped because it is quarantined.
    fn quarantined(&mut self, _shard: ShardId, _at: Place, _bytes: &[u8]) {}
}

/// The last two membership changes in a log. Both are kept because truncation may remove the newer one.
#[derive(Debug, Default)]
pub struct LastMembers(pub VecDeque<(RecordId, Members)>);

impl LogReplay for LastMembers {
    fn reset(&mut self) {
        self.0.clear();
    }

    fn members(&mut self, id: RecordId, members: Members) {
        self.0.push_back((id, members));
        if self.0.len() > 2 {
            self.0.pop_front();
        }
    }
}

/// What a replay found out about the log.
#[derive(Debug, Default)]
pub struct Replayed {
    /// The last record of each shard.
    pub last: BTreeMap<ShardId, RecordId>,
    /// The records that were left out.
    pub skipped: BTreeSet<RecordId>,
    /// The records that the log's quarantine records name.
    pub(super) quarantined: BTreeSet<RecordId>,
}

/// Runs a replay: pass everything that the log recovers to [`Self::add`], then call [`Self::finish`].
pub(super) struct Replayer<'a, R> {
    replay: &'a mut R,
    /// The records in `log.quarantine`.
    requested: &'a [RecordName],
    /// The records that the first pass found to be quarantined.
    quarantined: BTreeSet<RecordId>,
    found: Replayed,
    /// The first error. After it, the replay only looks for quarantine records.
    failure: Option<anyhow::Error>,
}

impl<'a, R: LogReplay> Replayer<'a, R> {
    pub(super) fn new(replay: &'a mut R, requested: &'a [RecordName]) -> Self {
        Self {
            replay,
            requested,
            quarantined: BTreeSet::new(),
            found: Replayed::default(),
            failure: None,
        }
    }

    pub(super) fn add(&mut self, found: Recovered) {
        if let Recovered::Record {
            tag, id, payload, ..
        } = &found
            && let Some(poison) = quarantine::decode(*tag, payload)
        {
            self.found.quarantined.insert(poison);
            self.advance(ShardId::METADATA, *id);
        } else if self.failure.is_none() {
            self.failure = self.apply(found).err();
        }
    }

    /// Ends the replay of `log`.
    ///
    /// A quarantine record comes after the record that it names, so this pass may already have applied that record, or failed on
    /// it. In that case we replay once more. Looking ahead instead would slow down every failover.
    pub(super) fn finish<D: Disk>(mut self, log: &mut Log<D>) -> anyhow::Result<Replayed> {
        if !self.found.quarantined.is_subset(&self.found.skipped) {
            self.quarantined = mem::take(&mut self.found).quarantined;
            self.failure = None;
            self.replay.reset();
            log.replay(|found| self.add(found))?;
        }
        self.failure.map_or(Ok(self.found), Err)
    }

    fn apply(&mut self, found: Recovered) -> anyhow::Result<()> {
        match found {
            Recovered::Snapshot(snapshot) => self.apply_snapshot(&snapshot),
            Recovered::Record {
                tag,
                id,
                position,
                stamp,
                payload,
            } => self.apply_record(tag, id, location(position).stamped(stamp), &payload),
            Recovered::Corrupt {
                tag,
                position,
                stamp,
                payload,
            } => {
                // Only entries matter: the log's internal records have no payload, and compacted messages still exist at their
                // old location.
                if tag.is_none_or(|tag| tag.kind == Kind::Entry) {
                    let shard = tag.map(|tag| ShardId(tag.shard));
                    let place = location(position).stamped(stamp);
                    self.replay.corrupt(shard, place, &payload);
                }
                Ok(())
            }
        }
    }

    fn apply_snapshot(&mut self, snapshot: &Snapshot) -> anyhow::Result<()> {
        if snapshot.shard == MEMBERS_SHARD {
            let members = Members::decode(&snapshot.payload)
                .context("cannot decode the cluster membership in the checkpoint")?;
            self.replay.members(snapshot.last, members);
            return Ok(());
        }
        let shard = ShardId(snapshot.shard);
        self.found.last.insert(shard, snapshot.last);
        self.replay
            .snapshot(shard, &snapshot.payload)
            .with_context(|| format!("cannot decode the snapshot of shard {}", shard.0))
    }

    fn apply_record(
        &mut self,
        tag: Tag,
        id: RecordId,
        place: Place,
        payload: &[u8],
    ) -> anyhow::Result<()> {
        let shard = ShardId(tag.shard);
        let is_entry = match tag.kind {
            Kind::Entry => true,
            Kind::Compaction => false,
            Kind::Members => {
                let members = Members::decode(payload)
                    .with_context(|| format!("cannot decode the membership in record {id}"))?;
                self.replay.members(id, members);
                return Ok(());
            }
            Kind::Seal | Kind::Mark | Kind::Term => return Ok(()),
        };
        if is_entry && !self.advance(shard, id) {
            return Ok(());
        }
        let name = || quarantine::name(id, payload);
        let is_requested =
            |requested: &RecordName| requested.index == id.index && *requested == name();
        if self.quarantined.contains(&id) || self.requested.iter().any(is_requested) {
            self.found.skipped.insert(id);
            // Skipping a compaction loses nothing, because its messages still exist at their old location.
            if is_entry {
                self.replay.quarantined(shard, place, payload);
            }
            return Ok(());
        }
        // This line is the only way to identify a record that makes the replay hang.
        trace!(record = %name(), "replaying");
        let apply = AssertUnwindSafe(|| {
            if is_entry {
                self.replay.entry(shard, place, payload)
            } else {
                self.replay.compaction(place.at, payload)
            }
        });
        // A panic may leave the state half changed, but the state of a failed replay is never used.
        let applied = catch_unwind(apply).unwrap_or_else(|_| Err(anyhow!("the broker panicked")));
        applied.with_context(|| PoisonRecord(name()))
    }

    /// Makes `id` the shard's last record. Returns false if the shard's snapshot already covers it.
    fn advance(&mut self, shard: ShardId, id: RecordId) -> bool {
        let last = self.found.last.entry(shard).or_default();
        // Compare whole ids, not just indexes: a log that has lost its tail reuses indexes in a later term.
        let is_new = id > *last;
        if is_new {
            *last = id;
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use warren_storage::{FileDisk, Options, Record};

    use super::*;

    /// Collects the entries' texts, and panics on "poison".
    #[derive(Default)]
    struct Texts(Vec<String>);

    impl LogReplay for Texts {
        fn reset(&mut self) {
            self.0.clear();
        }

        fn entry(&mut self, _: ShardId, _: Place, bytes: &[u8]) -> anyhow::Result<()> {
            assert_ne!(bytes, b"poison");
            self.0.push(String::from_utf8(bytes.to_vec())?);
            Ok(())
        }

        fn quarantined(&mut self, _: ShardId, _: Place, _: &[u8]) {
            self.0.push("skipped".to_owned());
        }
    }

    /// Returns a log with three entries, and the id of the one in the middle.
    fn log_around(middle: &'static str) -> (tempfile::TempDir, Log<FileDisk>, RecordId) {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        let mut log = Log::open(disk, Options::default(), |_| {}).unwrap();
        log.begin_term(1);
        let ids = ["before", middle, "after"].map(|text| {
            let tag = Tag {
                kind: Kind::Entry,
                shard: 1,
            };
            log.append(&Record::new(tag, vec![Bytes::from(text)]).unwrap())
                .unwrap();
            log.last()
        });
        (directory, log, ids[1])
    }

    fn replay(log: &mut Log<FileDisk>, requested: &[RecordName]) -> anyhow::Result<Vec<String>> {
        let mut texts = Texts::default();
        let mut replayer = Replayer::new(&mut texts, requested);
        log.replay(|found| replayer.add(found))?;
        replayer.finish(log)?;
        Ok(texts.0)
    }

    #[test]
    fn record_that_panics_is_named_and_can_be_skipped() {
        let (_directory, mut log, poison) = log_around("poison");
        let error = replay(&mut log, &[]).unwrap_err();
        let name = quarantine::name(poison, b"poison");
        assert_eq!(error.downcast_ref(), Some(&PoisonRecord(name)));
        let texts = replay(&mut log, &[name]).unwrap();
        assert_eq!(texts, ["before", "skipped", "after"]);
    }

    #[test]
    fn setting_that_is_left_over_from_another_log_skips_nothing() {
        let (_directory, mut log, id) = log_around("harmless");
        let texts = replay(&mut log, &[quarantine::name(id, b"poison")]).unwrap();
        assert_eq!(texts, ["before", "harmless", "after"]);
    }

    /// The second case is a release that has fixed the bug. Later records were written without the quarantined one.
    #[test]
    fn quarantined_record_stays_skipped_without_the_setting() {
        for middle in ["poison", "harmless"] {
            let (_directory, mut log, poison) = log_around(middle);
            log.append(&quarantine::record(poison).unwrap()).unwrap();
            let texts = replay(&mut log, &[]).unwrap();
            assert_eq!(texts, ["before", "skipped", "after"]);
        }
    }
}
