//! Sends the log to another node: records, the last checkpoint, or all files.

use std::io::Read;

use anyhow::{Context, bail, ensure};
use tokio::io::AsyncWriteExt;
use tokio::task::block_in_place;
use warren_replication::{
    FoundRecords, LinkError, RecordSender, Repaired, SharedMember, last_for_checkpoint,
};
use warren_storage::segment::file_name;
use warren_storage::{FileDisk, Retention};

use super::consensus::Consensus;
use super::tls::NodeStream;
use super::wire::{self, FileFrame};
use crate::node_log::repair::LogRepair;

/// Maximum bytes of records that are read at once. A longer record is read alone.
const PIECE_BYTES: u32 = 1 << 20;

/// Sends all `records` until the connection ends. `compresses`: whether to compress them.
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
            // This starts another thread for the tasks of this one.
            Ok(None) => block_in_place(|| records.next(PIECE_BYTES)),
            Err(error) => Err(error),
        };
        match next {
            Ok(Some(next)) => wire::send_from_leader(&mut stream, &next, compresses).await?,
            Ok(None) => changes.changed().await?,
            Err(LinkError::Damaged(segment)) => {
                let repaired = block_in_place(|| log.repair(segment))?;
                records.repaired(segment, repaired)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Sends the last checkpoint, after the last record that its snapshots can contain.
pub(super) async fn send_checkpoint(
    mut stream: NodeStream,
    consensus: &Consensus,
    retention: &Retention<FileDisk>,
    log: &LogRepair,
) -> anyhow::Result<()> {
    let file = block_in_place(|| retention.checkpoint_file())?;
    let last = block_in_place(|| last_for_checkpoint(consensus, log.reader()));
    let (file, last) = file.zip(last).context("the log has no checkpoint")?;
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
    for segment in retention.segments() {
        // The receiver would otherwise replace its own, intact copy by a damaged one.
        let repaired = block_in_place(|| repair.repair(segment))?;
        ensure!(
            repaired != Repaired::NotYet,
            "{} is damaged, and a node that could repair it does not answer",
            file_name(segment)
        );
    }
    ensure!(
        block_in_place(|| retention.check_checkpoint())?,
        "the checkpoint is damaged, and the next one will replace it"
    );
    let files = block_in_place(|| retention.files())?;
    // The files contain no later change of the members.
    wire::send(&mut stream, &consensus.membership()).await?;
    let total = Some(files.iter().map(|file| file.used_len()).sum());
    for file in files {
        let frame = FileFrame {
            name: file.name().to_owned(),
            len: file.file_len(),
            used: file.used_len(),
            total,
        };
        wire::send(&mut stream, &Some(frame)).await?;
        send_bytes(&mut stream, file).await?;
    }
    Ok(wire::send(&mut stream, &None::<FileFrame>).await?)
}

/// Answers a request for records that are damaged on the other node. Without an answer, that node asks again.
pub(super) async fn send_intact_records(
    mut stream: NodeStream,
    found: FoundRecords,
) -> anyhow::Result<()> {
    let records = match found {
        FoundRecords::Records(records) => Some(records),
        FoundRecords::Nobody => None,
        FoundRecords::Unknown => bail!("this log does not contain the records yet"),
    };
    wire::send(&mut stream, &records.is_some()).await?;
    stream.write_all(&records.unwrap_or_default()).await?;
    Ok(stream.flush().await?)
}

async fn send_bytes(stream: &mut NodeStream, mut file: impl Read) -> anyhow::Result<()> {
    let mut buffer = vec![0; PIECE_BYTES as usize];
    loop {
        let count = block_in_place(|| file.read(&mut buffer))?;
        if count == 0 {
            return Ok(stream.flush().await?);
        }
        stream.write_all(&buffer[..count]).await?;
    }
}
