//! Gets a broker past a *poison record*: one that is intact on disk, but that a bug makes impossible to replay.
//!
//! Every node replays the same log, so such a record stops each node that becomes the leader.
//!
//! 1. The replay fails with a [`PoisonRecord`] error, and an administrator adds the record to `log.quarantine`.
//! 2. The next leader skips the record during its [replay](super::replay).
//! 3. Before it serves clients, [`OpenedLog::quarantine_skipped`] copies the record to a [file](warren_storage::quarantine) for
//!    `warren log export`, and appends a *quarantine record* that names it.
//!
//! The quarantine record makes every later replay skip the poison record, on any node and in any backup, with or without the
//! setting. That matters even once the bug is fixed: the leader went on numbering its messages without the skipped ones, so
//! applying them after all would make its acknowledgements remove the wrong messages.
//!
//! A quarantine record is an entry of the metadata shard, because earlier formats refuse unknown entries there:
//!
//! ```text
//! quarantine  27 u8 | term u64 | index u64
//! ```

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use tokio::time::sleep;
use tracing::{debug, error};
use warren_config::RecordName;
use warren_model::ShardId;
use warren_platform::blocking;
use warren_replication::{RecordId, SharedMember};
use warren_storage::{Kind, ReadOnlyDirectory, Record, RecordError, Tag, quarantined_names};
use warren_telemetry::problems::{ProblemKind, Problems};
use warren_topology::QUARANTINE_KIND;

use super::format::Format;
use super::log::OpenedLog;
use crate::consensus::Consensus;

/// The format that introduced quarantine records.
pub const FORMAT: Format = Format(2);

const TAG: Tag = Tag {
    kind: Kind::Entry,
    shard: ShardId::METADATA.0,
};

/// How often to look for quarantined files, which an administrator may delete at any time.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);

/// The context of an error that a record caused during a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cannot replay record {0}")]
pub struct PoisonRecord(pub RecordName);

/// Adds the fix to an error that a poison record caused, and returns any other error unchanged.
pub(super) fn with_advice(error: anyhow::Error) -> anyhow::Error {
    let Some(PoisonRecord(name)) = error.downcast_ref() else {
        return error;
    };
    anyhow::anyhow!(
        "{error:#}. If a newer release of Warren wrote this data, run that release. Otherwise this is a bug: please report it, \
         and add {name} to `log.quarantine` on every node to continue without the messages in this record"
    )
}

/// Returns the record's name in settings and error messages.
pub(super) fn name(id: RecordId, payload: &[u8]) -> RecordName {
    RecordName {
        term: id.term,
        index: id.index,
        checksum: crc32c::crc32c(payload),
    }
}

/// Returns the quarantine record for `poison`.
pub(super) fn record(poison: RecordId) -> Result<Record, RecordError> {
    let mut payload = vec![QUARANTINE_KIND];
    payload.extend(poison.term.to_le_bytes());
    payload.extend(poison.index.to_le_bytes());
    Record::new(TAG, vec![payload.into()])
}

/// Returns the record that a quarantine record names, or `None` for any other record.
pub(super) fn decode(tag: Tag, payload: &[u8]) -> Option<RecordId> {
    if tag != TAG {
        return None;
    }
    let (term, index) = payload
        .strip_prefix(&[QUARANTINE_KIND])?
        .split_first_chunk()?;
    Some(RecordId {
        term: u64::from_le_bytes(*term),
        index: u64::from_le_bytes(index.try_into().ok()?),
    })
}

impl OpenedLog {
    /// Returns the records that the replay skipped only because of `log.quarantine`. The leader must not write anything else until
    /// it has called [`Self::quarantine_skipped`] for them.
    pub fn skipped_by_setting(&self) -> Vec<RecordId> {
        let replayed = &self.replayed;
        let records = replayed.skipped.difference(&replayed.quarantined);
        records.copied().collect()
    }

    /// Saves a copy of each record that was [skipped because of the setting](Self::skipped_by_setting), and appends and syncs its
    /// quarantine record. In a cluster, first check that the other nodes support [`FORMAT`]. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the volume is full or can't be written.
    pub fn quarantine_skipped(&mut self, consensus: &Consensus) -> anyhow::Result<()> {
        for poison in self.skipped_by_setting() {
            let context = || format!("cannot quarantine record {poison}");
            let copy = self.log.quarantine_record(poison).with_context(context)?;
            self.log.append(&record(poison)?).with_context(context)?;
            self.log.sync().with_context(context)?;
            consensus.step(|member| {
                member.written(self.log.last());
                member.synced(&[], self.log.end());
            });
            let replayed = &mut self.replayed;
            replayed.quarantined.insert(poison);
            replayed.last.insert(ShardId::METADATA, self.log.last());
            error!(
                "quarantined record {poison}; run `warren log export {copy}` on this node to get its messages"
            );
        }
        Ok(())
    }
}

/// Raises a health issue while `log_dir` contains quarantined files. Never returns.
///
/// Besides poison records, they hold records that a cluster node had to remove because its leader lacks them.
pub async fn report_files(problems: Problems, log_dir: PathBuf) {
    loop {
        let directory = log_dir.clone();
        let search = move || anyhow::Ok(quarantined_names(&ReadOnlyDirectory::open(directory)?)?);
        match blocking::run(search).await {
            Ok(Ok(names)) if names.is_empty() => problems.clear(ProblemKind::RecordsQuarantined),
            Ok(Ok(names)) => {
                let message = format!(
                    "confirmed messages may be lost: this node has records that the leader lacks or that `log.quarantine` \
                     named. They are quarantined in {} as {}. Read them with `warren log export <name>`, then delete these \
                     files to clear this health issue",
                    log_dir.display(),
                    names.join(", ")
                );
                problems.set(ProblemKind::RecordsQuarantined, message);
            }
            // A new node has no log yet.
            Ok(Err(error)) => debug!(
                error = format!("{error:#}"),
                "cannot list the message log files"
            ),
            Err(_) => return,
        }
        sleep(SEARCH_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_of_a_quarantine_record_is_frozen() {
        let payload = [27, 3, 0, 0, 0, 0, 0, 0, 0, 0xd2, 4, 0, 0, 0, 0, 0, 0];
        assert_eq!(
            decode(TAG, &payload),
            Some(RecordId {
                term: 3,
                index: 1234
            })
        );
        assert_eq!(decode(Tag { shard: 1, ..TAG }, &payload), None);
    }
}
