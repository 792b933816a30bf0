//! Checks that a backup can be restored.

use anyhow::{Context, bail, ensure};
use serde::Serialize;
use warren_config::LimitsConfig;
use warren_core::Location as LogLocation;
use warren_core::command::Message;
use warren_node::node_log::log::{position, replay_files};
use warren_node::node_log::recovery::RecoveredState;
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

/// The content of a backup at one moment.
#[derive(Debug, Serialize)]
pub struct Verified {
    /// The moment, in RFC 3339.
    pub time: String,
    /// The time of the writer's last known change in RFC 3339, if the latest moment lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_until: Option<String>,
    /// Number of queues.
    pub queues: u64,
    /// Number of messages in them.
    pub messages: u64,
    /// Length of the log, in bytes.
    pub bytes: u64,
    /// The damaged objects without which a restore has continued, and the messages that they are known to contain. Also a
    /// recent loss on the writer's disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

/// Downloads all files for the last moment up to `time`. Verifies all checksums, and replays the log.
///
/// Without a time, this applies to the latest moment. The function then also downloads the objects of all other moments.
///
/// # Errors
/// The backup has no such moment, cannot be read, or is damaged.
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
        bail!("the latest moment is intact, but {corruption}");
    }
    Ok(verified)
}

/// Verifies the checksums of the latest moment. Omits the replay, which needs the memory of a broker. Returns the length of
/// the log in bytes.
pub(crate) async fn inspect_latest(bucket: &Bucket) -> anyhow::Result<u64> {
    let plan = RestorePlan::find(bucket, None).await?;
    let bytes = log_bytes(&plan);
    let files = StoredLog::new(bucket, plan);
    blocking::run(move || files.inspect()).await??;
    Ok(bytes)
}

/// Replays the log of a moment in `disk`, and counts its queues and messages. After a loss, only
/// messages that can be read count.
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
    // Damage of the last records looks like an interrupted write.
    ensure!(
        last == expected || (last < expected && !losses.is_empty()),
        "the log ends with record {last}, but its manifest with record {expected}"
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

/// Lists the messages that a checkpoint knows, and whose bodies are damaged.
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

/// Reads a message. `None`: it was already damaged in the log that was uploaded, for example after a restore that accepted a loss.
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

/// Returns whether the parts contain all bytes at a location.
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
