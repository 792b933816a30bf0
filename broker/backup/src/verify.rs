//! Checks that a backup can be restored.

use anyhow::{Context, bail, ensure};
use serde::Serialize;
use warren_config::LimitsConfig;
use warren_engine::node_log::log::{position, replay_files};
use warren_engine::node_log::recovery::RecoveredState;
use warren_model::Location as LogLocation;
use warren_model::command::Message;
use warren_platform::blocking;
use warren_platform::wall_clock::rfc3339;
use warren_storage::{Disk, LogReader};

use crate::bucket::Bucket;
use crate::catalog::RestorePlan;
use crate::location::Location;
use crate::manifest::Contents;
use crate::salvage::{self, Salvaged};
use crate::stored_log::StoredLog;
use crate::survey::{Depth, Survey};

/// What a backup contains at one recovery point.
#[derive(Debug, Serialize)]
pub struct Verified {
    /// The recovery point, in RFC 3339.
    pub time: String,
    /// The time of the writer's last known change in RFC 3339, if the latest recovery point doesn't include it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_until: Option<String>,
    /// Number of queues.
    pub queues: u64,
    /// Total number of messages in the queues.
    pub messages: u64,
    /// Size of the message log in bytes.
    pub bytes: u64,
    /// What was lost: corrupt objects that the restore skipped, the messages known to be in them, and any recent loss
    /// on the writer's disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

/// Downloads the last recovery point at or before `time`, verifies every checksum, and replays the log.
///
/// Without `time`, verifies the latest recovery point that way, and also checks the objects of all earlier ones.
///
/// # Errors
/// The backup has no such recovery point, cannot be read, or is corrupt.
pub async fn verify(location: &Location, time: Option<u64>) -> anyhow::Result<Verified> {
    let bucket = Bucket::open(location)?;
    let whole = salvage::find(&bucket, time, false).await?;
    let files = StoredLog::new(&bucket, whole.plan.clone());
    let verified = blocking::run(move || {
        files.inspect()?;
        replay(files.clone(), files.cluster()?, &whole)
    })
    .await??;
    if time.is_none()
        && let Some(corruption) = Survey::of(&bucket, Depth::Download).await?.corruption()
    {
        bail!("the latest recovery point is intact, but {corruption}");
    }
    Ok(verified)
}

/// Verifies the checksums of the latest recovery point, and returns the log's size in bytes. Skips the replay, which
/// would need as much memory as a second broker.
pub(crate) async fn inspect_latest(bucket: &Bucket) -> anyhow::Result<u64> {
    let plan = RestorePlan::find(bucket, None).await?;
    let bytes = log_bytes(&plan);
    let files = StoredLog::new(bucket, plan);
    blocking::run(move || files.inspect()).await??;
    Ok(bytes)
}

/// Replays the log in `disk`, and counts its queues and messages. After a loss, only readable messages count.
pub(crate) fn replay(
    disk: impl Disk,
    cluster_id: u128,
    salvaged: &Salvaged,
) -> anyhow::Result<Verified> {
    let Salvaged {
        plan,
        losses,
        missing_until,
    } = salvaged;
    let mut state = RecoveredState::empty(&LimitsConfig::default(), u64::MAX, false);
    let log = replay_files(disk, cluster_id, !losses.is_empty(), &mut state)?;
    let last = log.last();
    let expected = plan.recovery_point.last();
    // Corruption in the last records looks like a torn write, so also check where the log ends.
    ensure!(
        last == expected || (last < expected && !losses.is_empty()),
        "the log ends with record {last}, but its manifest expects record {expected}"
    );
    let totals = state.shards.values().map(|shard| shard.totals());
    let mut verified = Verified {
        time: rfc3339(plan.recovery_point.time),
        missing_until: missing_until.clone(),
        queues: state.topology.queues().count() as u64,
        messages: totals.map(|totals| totals.messages.total()).sum(),
        bytes: log_bytes(plan),
        lost: salvaged.describe_losses(),
    };
    if !losses.is_empty() {
        let reader = log.reader();
        let is_intact = |at| read_message(&reader, at).is_ok_and(|found| found.is_some());
        count_lost_messages(&state, is_intact, &mut verified);
    }
    Ok(verified)
}

/// Counts the messages that are still queued but whose bodies are corrupt, and reports them as lost.
fn count_lost_messages(
    state: &RecoveredState,
    is_intact: impl Fn(LogLocation) -> bool,
    verified: &mut Verified,
) {
    for queue in state.topology.queues() {
        let Some(shard) = state.shards.get(&queue.shard) else {
            continue;
        };
        let messages = shard.stored_messages(queue.id);
        let lost = messages
            .filter(|message| !is_intact(message.location))
            .count() as u64;
        if lost > 0 {
            verified.messages -= lost;
            let name = &queue.name;
            let vhost = &queue.vhost;
            verified.lost.push(format!(
                "{lost} messages of queue '{name}' in vhost '{vhost}'"
            ));
        }
    }
}

/// Reads a message. Returns `None` if it was already corrupt when uploaded, for example after a restore that accepted a
/// loss.
///
/// # Errors
/// Its segment cannot be read.
pub(crate) fn read_message<D: Disk>(
    reader: &LogReader<D>,
    at: LogLocation,
) -> anyhow::Result<Option<Message>> {
    let stamp = reader
        .stamp(position(at))
        .context("the segment is missing")?
        .stamp;
    let command = reader.read_part(position(at))?;
    Ok(Message::from_log(&command, at.stamped(stamp)).ok())
}

/// Returns whether the parts cover every byte of `location`.
pub(crate) fn is_stored(contents: &Contents, location: LogLocation) -> bool {
    let Some(file) = contents.segments.get(&location.segment) else {
        return false;
    };
    let start = u64::from(location.offset);
    let first = file.parts.partition_point(|part| part.end() <= start);
    let mut covered = start;
    for part in &file.parts[first..] {
        if part.offset > covered || covered >= start + u64::from(location.len) {
            break;
        }
        covered = part.end();
    }
    covered >= start + u64::from(location.len)
}

fn log_bytes(plan: &RestorePlan) -> u64 {
    plan.contents.parts().map(|part| u64::from(part.len)).sum()
}
