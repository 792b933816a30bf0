//! The protocol between cluster nodes.
//!
//! A node opens a separate connection for each [`Purpose`]. After authenticating, it sends a [`Hello`] and receives an
//! [`Answer`]. Each frame is a little-endian `u32` length followed by JSON. A [`PieceFrame`] is followed by the raw records that
//! it describes.
//!
//! Two releases run side by side during an upgrade. Unknown fields are ignored, so a new field only needs `#[serde(default)]`. A
//! new enum variant must not be sent until one release after the first that understands it.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::block_in_place;
use warren_contract::survey::NodeState;
use warren_engine::node_log::format::Format;
use warren_engine::statistics::resources::NodeResources;
use warren_replication::{
    Batch, FromLeader, History, LogTerms, Membership, Message, NodeId, ProcessId, Rank,
    ReceivedPiece, RecordId,
};
use warren_resources::clock::ClockReading;
use warren_storage::segment::SEGMENT_HEADER_LEN;
use warren_storage::{CorruptPart, LogPoint, MAX_PAYLOAD_LEN, Piece, Position};
use warren_telemetry::problems::Problem;

/// Protocol version. Each node also understands the previous version. Bump it for any change that older nodes can't safely
/// ignore.
pub(super) const VERSION: u32 = 5;

/// Maximum frame length in bytes, excluding any records that follow.
const FRAME_BYTES: usize = 256 << 10;

/// Records up to this many bytes are copied into their frame's buffer to save a write.
const COPIED_BYTES: usize = 16 << 10;

/// The first frame of a connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) version: u32,
    /// Cluster id, or 0 if the node is joining.
    pub(super) cluster: u128,
    pub(super) generation: u64,
    pub(super) node: NodeId,
    pub(super) process: ProcessId,
    pub(super) purpose: Purpose,
}

/// What a connection is for. "Sender" is the node that opened it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Purpose {
    /// Requests membership. Carries the number of nodes in the sender's configuration.
    Join(usize),
    /// Carries consensus messages from the sender to the receiver.
    Messages,
    /// Requests a stream of records from the leader. Carries the terms of the sender's log.
    Records(LogTerms),
    /// Requests the latest checkpoint. The response is the last [`RecordId`] that it may cover, its length as a little-endian
    /// `u64`, and its contents.
    Checkpoint,
    /// Requests all log files. The response is a [`LogFrame`] followed by a [transfer](super::log_transfer).
    Files,
    /// Requests a [`LeaderStatus`], after which the connection closes.
    Status,
    /// The sender forwards a client to the leader. The client's bytes follow the answer.
    Client(ForwardedClient),
    /// Like [`Self::Records`], but compressed.
    CompressedRecords(LogTerms),
    /// Requests records that are corrupt on the sender's disk. The response is a frame that says why they are missing, or `None`
    /// followed by the records. A joining node also responds, after [`Answer::Empty`].
    IntactRecords(CorruptPart),
    /// Requests a message that the sender cannot read. The response is as for [`Self::IntactRecords`], and the sender verifies
    /// it.
    StoredMessage(Position),
    /// Requests an [`Answer::State`]. Every node responds, regardless of cluster or generation, even before it has joined.
    Survey,
    /// The leader checks that the receiver's disk works. The receiver answers after it has written and synced.
    ProbeDisk,
}

/// A client connection that a follower forwards to the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ForwardedClient {
    /// The protocol of the port that the client connected to, by RabbitMQ's name, such as `amqp/ssl`. It's a string so that a
    /// later release can forward `mqtt` or `stomp`, and get a proper refusal from a leader that doesn't serve them yet.
    pub(super) protocol: String,
    /// The client's address.
    pub(super) peer: SocketAddr,
    /// The follower's address.
    pub(super) local: SocketAddr,
}

/// A frame on a [`Purpose::Messages`] connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct MessageFrame {
    #[serde(flatten)]
    pub(super) message: Message,
    /// All of the sender's health issues, or `None` if they are unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) problems: Option<Vec<Problem>>,
    /// A follower's resource usage, if it has been measured since the previous frame.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resources: Option<NodeResources>,
    /// The sender's queue clock, unless it only has its own wall clock to go by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) time: Option<ClockReading>,
}

/// Describes a log whose files follow.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LogFrame {
    #[serde(flatten)]
    pub(super) membership: Membership,
    /// Segments with corrupt records that no node can repair. All other segments must arrive intact.
    #[serde(default)]
    pub(super) corrupt_segments: Vec<u32>,
}

/// Describes a file of the log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FileFrame {
    pub(super) name: String,
    pub(super) len: u64,
    /// Number of bytes to transfer. The rest of the file contains no records.
    pub(super) used: u64,
}

/// A frame on a replication connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum RecordsFrame {
    /// Records follow.
    Piece(PieceFrame),
    /// Announces a new checkpoint that covers records up to this one.
    Checkpoint(RecordId),
    /// Records follow as an LZ4 block of the given length.
    CompressedPiece(PieceFrame, u32),
}

/// The answer to a [`Hello`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The connection is accepted.
    Welcome(Welcome),
    /// The leader has deleted records that the sender needs, so the sender must copy the log files.
    NeedsFiles,
    /// The receiver has no data for the sender's cluster and generation.
    Empty,
    /// The receiver belongs to another cluster.
    OtherCluster,
    /// The sender's cluster has moved on to the given generation.
    LaterGeneration(u64),
    /// The response to [`Purpose::Survey`], after which the connection closes.
    State(NodeState),
    /// The connection is rejected for the given reason.
    Refused(String),
}

/// Describes the node that accepted a [`Hello`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) node: NodeId,
    pub(super) process: ProcessId,
    /// Decides which process keeps the node id if two have the same one.
    pub(super) rank: Rank,
    pub(super) cluster: u128,
    pub(super) generation: u64,
    pub(super) membership: Membership,
    /// The node's release, such as `0.1.0`.
    pub(super) release: String,
    /// The node's `backup.destination`, or empty if it has none.
    pub(super) backup_destination: String,
    /// The newest format of the message log that the node can replay.
    #[serde(default = "Format::first")]
    pub(super) format: Format,
}

/// The status that followers request from the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LeaderStatus {
    /// Index of the last record in the log.
    pub(super) last: u64,
    /// Total size of the log's segments, once the log is open.
    pub(super) log_bytes: Option<u64>,
    /// The node's log history, if it is the leader.
    #[serde(default)]
    pub(super) history: Option<History>,
    /// The token of [`LocalAccess`](warren_contract::local_access::LocalAccess), if the node serves clients.
    pub(super) local_token: Option<String>,
}

/// Header for a chunk of consecutive records. It is followed by an optional segment header and then the records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PieceFrame {
    #[serde(flatten)]
    batch: Batch,
    segment: u32,
    offset: u32,
    /// True if the header of a new segment follows.
    begins_segment: bool,
    /// Uncompressed length of the records in bytes.
    len: u32,
}

/// Sends a frame.
pub(super) async fn send<T: Serialize>(
    stream: &mut (impl AsyncWrite + Unpin),
    value: &T,
) -> io::Result<()> {
    stream.write_all(&encode(value)?).await?;
    stream.flush().await
}

/// Receives a frame.
///
/// # Errors
/// The connection ends, or the frame is invalid.
pub(super) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let len = stream.read_u32_le().await? as usize;
    if len > FRAME_BYTES {
        return Err(invalid(format!(
            "a frame of {len} bytes exceeds the size limit"
        )));
    }
    let mut bytes = vec![0; len];
    stream.read_exact(&mut bytes).await?;
    serde_json::from_slice(&bytes).map_err(|error| invalid(error.to_string()))
}

/// Sends a chunk of records, compressed if `compresses` is set, or announces a checkpoint.
///
/// A chunk with a [rest](Piece::rest) is never compressed, and the caller must send the rest next.
pub(super) async fn send_from_leader(
    stream: &mut (impl AsyncWrite + Unpin),
    next: &FromLeader,
    compresses: bool,
) -> io::Result<()> {
    let received = match next {
        FromLeader::Piece(received) => received,
        FromLeader::Checkpoint(last) => {
            return send(stream, &RecordsFrame::Checkpoint(*last)).await;
        }
    };
    let piece = &received.piece;
    let frame = PieceFrame {
        batch: received.batch(),
        segment: piece.start.segment,
        offset: piece.start.offset,
        begins_segment: piece.header.is_some(),
        len: piece.records.len() as u32 + piece.rest.map_or(0, |rest| rest.len),
    };
    let (frame, records) = if compresses && !piece.records.is_empty() && piece.rest.is_none() {
        let records = block_in_place(|| lz4_flex::block::compress(&piece.records));
        let len = records.len() as u32;
        (RecordsFrame::CompressedPiece(frame, len), records.into())
    } else {
        (RecordsFrame::Piece(frame), piece.records.clone())
    };
    let mut bytes = encode(&frame)?;
    bytes.extend(piece.header.iter().flatten());
    if records.len() <= COPIED_BYTES {
        // A system call costs more than this copy.
        bytes.extend(&records);
        stream.write_all(&bytes).await?;
    } else {
        stream.write_all(&bytes).await?;
        stream.write_all(&records).await?;
    }
    stream.flush().await
}

/// Receives records or the announcement of a checkpoint. See [`receive`].
pub(super) async fn receive_from_leader(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<FromLeader> {
    let (frame, compressed_len) = match receive(stream).await? {
        RecordsFrame::Piece(frame) => (frame, None),
        RecordsFrame::CompressedPiece(frame, len) => (frame, Some(len)),
        RecordsFrame::Checkpoint(last) => return Ok(FromLeader::Checkpoint(last)),
    };
    let piece = receive_piece(stream, frame, compressed_len).await?;
    Ok(FromLeader::Piece(Box::new(piece)))
}

/// Receives the data that follows a chunk's frame. `compressed_len` is its length on the wire, if it is compressed.
async fn receive_piece(
    stream: &mut (impl AsyncRead + Unpin),
    frame: PieceFrame,
    compressed_len: Option<u32>,
) -> io::Result<ReceivedPiece> {
    let received_len = compressed_len.unwrap_or(frame.len);
    let len = frame.len.max(received_len);
    if len > 2 * MAX_PAYLOAD_LEN {
        return Err(invalid(format!(
            "a chunk of {len} bytes exceeds the size limit"
        )));
    }
    let header = if frame.begins_segment {
        Some(receive_bytes(stream, SEGMENT_HEADER_LEN).await?)
    } else {
        None
    };
    let mut records = receive_bytes(stream, received_len).await?;
    if compressed_len.is_some() {
        records = decompress(&records, frame.len)?;
    }
    let Batch {
        term,
        link,
        previous,
        last,
        members,
    } = frame.batch;
    Ok(ReceivedPiece {
        term,
        link,
        piece: Piece {
            start: LogPoint {
                segment: frame.segment,
                offset: frame.offset,
            },
            previous,
            last,
            header,
            records,
            rest: None,
            members,
        },
    })
}

/// Decompresses an LZ4 block to exactly `len` bytes.
fn decompress(block: &[u8], len: u32) -> io::Result<Bytes> {
    let bytes = block_in_place(|| lz4_flex::block::decompress(block, len as usize))
        .map_err(|error| invalid(format!("a compressed chunk is corrupt: {error}")))?;
    if bytes.len() != len as usize {
        let text = format!("a chunk is {} bytes long, expected {len}", bytes.len());
        return Err(invalid(text));
    }
    Ok(bytes.into())
}

/// Receives exactly `len` bytes.
pub(super) async fn receive_bytes(
    stream: &mut (impl AsyncRead + Unpin),
    len: u32,
) -> io::Result<Bytes> {
    let mut bytes = BytesMut::with_capacity(len as usize);
    let mut limited = stream.take(u64::from(len));
    while limited.read_buf(&mut bytes).await? > 0 {}
    if bytes.len() < len as usize {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes.freeze())
}

fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; 4];
    serde_json::to_writer(&mut bytes, value)?;
    let len = (bytes.len() - 4) as u32;
    bytes[..4].copy_from_slice(&len.to_le_bytes());
    Ok(bytes)
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece() -> ReceivedPiece {
        ReceivedPiece {
            term: 3,
            link: 7,
            piece: Piece {
                start: LogPoint::default(),
                previous: RecordId::default(),
                last: RecordId { term: 3, index: 2 },
                header: None,
                records: vec![b'a'; 10_000].into(),
                rest: None,
                members: None,
            },
        }
    }

    #[tokio::test]
    async fn fields_of_the_next_release_are_ignored() {
        let mut status = br#"{"last":7,"local_token":null,"new":[1]}"#.to_vec();
        let len = (status.len() as u32).to_le_bytes();
        status.splice(0..0, len);
        let status: LeaderStatus = receive(&mut &status[..]).await.unwrap();
        assert_eq!(status.last, 7);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn compressed_records_arrive_unchanged() {
        let (mut leader, mut follower) = tokio::io::duplex(1_000);
        let sent = FromLeader::Piece(Box::new(piece()));
        send_from_leader(&mut leader, &sent, true).await.unwrap();
        let received = receive_from_leader(&mut follower).await.unwrap();
        let FromLeader::Piece(received) = received else {
            panic!("{received:?}");
        };
        assert_eq!(received.batch(), piece().batch());
        assert_eq!(received.piece, piece().piece);
    }

    /// Receives a compressed ten-byte block whose frame declares `len` bytes.
    async fn receive_with_len(len: u32) -> io::Result<FromLeader> {
        let block = lz4_flex::block::compress(&[b'a'; 10]);
        let frame = PieceFrame {
            batch: piece().batch(),
            segment: 0,
            offset: 0,
            begins_segment: false,
            len,
        };
        let mut bytes = encode(&RecordsFrame::CompressedPiece(frame, block.len() as u32))?;
        bytes.extend(block);
        receive_from_leader(&mut &bytes[..]).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn compressed_records_need_the_announced_length() {
        assert!(receive_with_len(10).await.is_ok());
        for len in [9, 11, u32::MAX] {
            let error = receive_with_len(len).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
        }
    }
}
