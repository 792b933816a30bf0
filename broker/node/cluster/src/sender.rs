//! The sending side of replication: streams records, the latest checkpoint or all log files to another node.

use std::io::Read;

use anyhow::{Context, bail, ensure};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::task::block_in_place;
use tracing::warn;
use warren_engine::consensus::Consensus;
use warren_engine::node_log::repair::LogRepair;
use warren_net::node_stream::NodeStream;
use warren_replication::{
    FromLeader, LinkError, MemberAnswer, RecordSender, Repaired, SharedMember, last_for_checkpoint,
};
use warren_storage::segment::file_name;
use warren_storage::{FileDisk, LogReader, Position, Retention};

use super::peers::set_transfer_options;
use super::{log_transfer, wire};

/// Maximum bytes of records per read. A larger record is sent on its own, in parts of this size.
const PIECE_BYTES: u32 = 1 << 20;

/// Streams `records` until the connection closes, compressing them if `compresses` is set.
pub(super) async fn send_records(
    mut stream: NodeStream,
    consensus: &Consensus,
    log: &LogRepair,
    mut records: RecordSender<FileDisk, Consensus>,
    compresses: bool,
) -> anyhow::Result<()> {
    let mut changes = consensus.progress();
    loop {
        changes.mark_unchanged();
        let next = match records.next_now(PIECE_BYTES) {
            Ok(Some(next)) => Ok(next),
            // Block only as a fallback, because `block_in_place` moves this worker's tasks to another thread.
            Ok(None) => block_in_place(|| records.next(PIECE_BYTES)),
            Err(error) => Err(error),
        };
        match next {
            Ok(Some(next)) => {
                wire::send_from_leader(&mut stream, &next, compresses).await?;
                if let FromLeader::Piece(received) = next
                    && let Some(rest) = received.piece.rest
                {
                    send_rest(&mut stream, log.reader(), rest).await?;
                }
            }
            Ok(None) => changes.changed().await?,
            Err(LinkError::Corrupt(segment)) => {
                let repaired = block_in_place(|| log.repair(segment))?;
                records.repaired(segment, repaired)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Sends the remainder of a large record. If the log has changed since the header was read, the follower detects a checksum
/// mismatch.
async fn send_rest(
    stream: &mut NodeStream,
    log: &LogReader<FileDisk>,
    rest: Position,
) -> anyhow::Result<()> {
    for start in (0..rest.len).step_by(PIECE_BYTES as usize) {
        let part = Position {
            offset: rest.offset + start,
            len: PIECE_BYTES.min(rest.len - start),
            ..rest
        };
        let bytes = match log.read_part_now(part)? {
            Some(bytes) => bytes,
            None => block_in_place(|| log.read_part(part))?,
        };
        stream.write_all(&bytes).await?;
    }
    Ok(stream.flush().await?)
}

/// Sends the id of the last record that the latest checkpoint may cover, followed by the checkpoint.
pub(super) async fn send_checkpoint(
    mut stream: NodeStream,
    consensus: &Consensus,
    retention: &Retention<FileDisk>,
    log: &LogRepair,
) -> anyhow::Result<()> {
    set_transfer_options(&stream.socket().tcp())?;
    let file = block_in_place(|| retention.checkpoint_file())?;
    let last = block_in_place(|| last_for_checkpoint(consensus, log.reader()));
    let (file, last) = file
        .zip(last)
        .context("the message log has no checkpoint")?;
    wire::send(&mut stream, &last).await?;
    stream.write_u64_le(file.used_len()).await?;
    send_bytes(&mut stream, file).await
}

/// Sends all files of the log.
pub(super) async fn send_files(
    mut stream: NodeStream,
    consensus: &Consensus,
    retention: &Retention<FileDisk>,
    repair: &LogRepair,
) -> anyhow::Result<()> {
    set_transfer_options(&stream.socket().tcp())?;
    let mut corrupt_segments = Vec::new();
    for segment in retention.segments() {
        // Repair first, or the receiver could replace its intact copy with a corrupt one.
        let repaired = block_in_place(|| repair.repair(segment))?;
        ensure!(
            repaired != Repaired::NotYet,
            "{} is corrupt, and a node that could repair it is not responding",
            file_name(segment)
        );
        if repaired == Repaired::Partly {
            corrupt_segments.push(segment);
        }
    }
    let can_be_opened = block_in_place(|| {
        anyhow::Ok(retention.check_checkpoint()? && repair.reader().is_intact_behind_checkpoint()?)
    })?;
    if !can_be_opened {
        warn!(
            "another node cannot copy the message log until the next checkpoint, because the last checkpoint or a later \
             record is corrupt"
        );
        repair.request_checkpoint();
        bail!("the checkpoint or a later record is corrupt; the next checkpoint will replace it");
    }
    let files = block_in_place(|| retention.files())?;
    // Read the membership after listing the files, so that they can't contain a newer change.
    let frame = wire::LogFrame {
        membership: consensus.membership(),
        corrupt_segments,
    };
    wire::send(&mut stream, &frame).await?;
    log_transfer::send(&mut stream, files).await
}

/// Responds to another node's request for records that are corrupt on its disk. If there is no response, that node retries.
pub(super) async fn send_intact_records(
    mut stream: NodeStream,
    answer: MemberAnswer,
) -> anyhow::Result<()> {
    let answer = answer.context("this node has not opened its message log yet")?;
    wire::send(&mut stream, &answer.as_ref().err()).await?;
    stream.write_all(&answer.unwrap_or_default()).await?;
    Ok(stream.flush().await?)
}

/// Sends the rest of a file.
pub(super) async fn send_bytes(
    stream: &mut (impl AsyncWrite + Unpin),
    mut file: impl Read,
) -> anyhow::Result<()> {
    let mut buffer = vec![0; PIECE_BYTES as usize];
    loop {
        let count = block_in_place(|| file.read(&mut buffer))?;
        if count == 0 {
            return Ok(stream.flush().await?);
        }
        stream.write_all(&buffer[..count]).await?;
    }
}
