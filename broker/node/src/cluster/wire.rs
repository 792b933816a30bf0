//! The protocol between the nodes of a cluster.
//!
//! A node opens a connection for each [`Purpose`]. After the authentication it sends a [`Hello`], and the other node sends an
//! [`Answer`]. Each frame is its length as a little-endian `u32`, followed by a value as JSON. A
//! [`PieceFrame`] is followed by the records that it describes.
//!
//! During an upgrade, a cluster has nodes of two releases. Nodes ignore unknown fields, so a new field needs only a
//! default (`#[serde(default)]`). A new variant may be sent one release after the first one that understands it.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::block_in_place;
use warren_contract::survey::NodeState;
use warren_replication::{
    Batch, FromLeader, History, LogTerms, Membership, Message, NodeId, ProcessId, Rank,
    ReceivedPiece, RecordId,
};
use warren_storage::segment::SEGMENT_HEADER_LEN;
use warren_storage::{DamagedPart, LogPoint, MAX_PAYLOAD_LEN, Piece, Position};

use crate::clock::ClockReading;
use crate::network::port::Service;
use crate::observability::problems::Problem;
use crate::statistics::resources::NodeResources;

/// Version of the protocol. Each node understands the version before its own. A change raises it if that version
/// cannot ignore the change.
pub(super) const VERSION: u32 = 5;

/// Maximum length of a frame in bytes, without records.
const FRAME_BYTES: usize = 256 << 10;

/// Maximum length of records that are copied to send them together with their description.
const COPIED_BYTES: usize = 16 << 10;

/// The first frame of a connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) version: u32,
    /// Id of the cluster. 0: the node wants to join one.
    pub(super) cluster: u128,
    pub(super) generation: u64,
    pub(super) node: NodeId,
    pub(super) process: ProcessId,
    pub(super) purpose: Purpose,
}

/// Use of a connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Purpose {
    /// The sender wants to become a member. The number is that of the nodes in its configuration.
    Join(usize),
    /// Messages of the consensus from the sender to the receiver.
    Messages,
    /// Records from the leader to the sender. The terms are those of the sender's log.
    Records(LogTerms),
    /// The last checkpoint. The [`RecordId`] up to which its snapshots can contain records follows, then its length as a
    /// little-endian `u64`, and its bytes.
    Checkpoint,
    /// All files of the log. A [`LogFrame`] follows, and then a [transfer](super::log_transfer).
    Files,
    /// A [`LeaderStatus`], which ends the connection.
    Status,
    /// The sender forwards a client to the leader. The client's bytes follow the answer.
    Client(ForwardedClient),
    /// [`Self::Records`] in compressed pieces.
    CompressedRecords(LogTerms),
    /// Records that are damaged on the sender's disk. A `bool` follows, which is true if the receiver has them, and then
    /// their bytes. A node that joins sends them, too, after [`Answer::Empty`].
    IntactRecords(DamagedPart),
    /// The bytes of a message that the sender cannot read, with the answers of [`Self::IntactRecords`]. The sender verifies
    /// them.
    StoredMessage(Position),
    /// Only the answer [`Answer::State`]. Nodes of any cluster and generation send it, and so do nodes that have not joined one.
    Survey,
    /// The leader checks that the receiver's disk works. The receiver answers after it has written and synced.
    ProbeDisk,
}

/// A client of a follower.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct ForwardedClient {
    /// The protocol of the port that the client connected to.
    pub(super) service: Service,
    /// The client's address.
    pub(super) peer: SocketAddr,
    /// The follower's address.
    pub(super) local: SocketAddr,
}

/// A frame on a connection for messages.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct MessageFrame {
    #[serde(flatten)]
    pub(super) message: Message,
    /// All problems of the sender. `None`: they are those of an earlier frame.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) problems: Option<Vec<Problem>>,
    /// The resources of a follower, if it has measured them since its last frame.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resources: Option<NodeResources>,
    /// The time of the queues, if the sender knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) time: Option<ClockReading>,
}

/// Describes a log whose files follow.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LogFrame {
    #[serde(flatten)]
    pub(super) membership: Membership,
    /// The segments with records that no node has any more. All others have to arrive intact.
    #[serde(default)]
    pub(super) damaged_segments: Vec<u32>,
}

/// Describes a file of the log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FileFrame {
    pub(super) name: String,
    pub(super) len: u64,
    /// Bytes that are transferred. The rest of the file has no records.
    pub(super) used: u64,
}

/// A frame on a connection for records.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum RecordsFrame {
    /// Records follow.
    Piece(PieceFrame),
    /// The leader has a new checkpoint, whose snapshots contain records up to this one.
    Checkpoint(RecordId),
    /// Records follow as an LZ4 block with this number of bytes.
    CompressedPiece(PieceFrame, u32),
}

/// The answer to a [`Hello`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Answer {
    /// The connection is open.
    Welcome(Welcome),
    /// The sender lacks records that the leader has deleted. It has to copy the files of the log.
    NeedsFiles,
    /// The receiver has no data of the sender's cluster and generation.
    Empty,
    /// The receiver belongs to another cluster.
    OtherCluster,
    /// The sender's cluster has continued in this generation.
    LaterGeneration(u64),
    /// The answer to [`Purpose::Survey`], which ends the connection.
    State(NodeState),
    /// The connection cannot be used. The text is the reason.
    Refused(String),
}

/// The receiver of a [`Hello`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) node: NodeId,
    pub(super) process: ProcessId,
    /// The claim of the process to the id of its node.
    pub(super) rank: Rank,
    pub(super) cluster: u128,
    pub(super) generation: u64,
    pub(super) membership: Membership,
    /// Release of the node. Absent in the first protocol with JSON.
    #[serde(default)]
    pub(super) release: Option<String>,
    /// Its `backup.destination`, or an empty text. Earlier releases do not report it.
    #[serde(default)]
    pub(super) backup_destination: Option<String>,
}

/// The state of a node that its followers need. They ask the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LeaderStatus {
    /// Index of the last record in the log.
    pub(super) last: u64,
    /// Length of the log's segments. Earlier releases do not report it.
    #[serde(default)]
    pub(super) log_bytes: Option<u64>,
    /// The records of the node, if it leads.
    #[serde(default)]
    pub(super) history: Option<History>,
    /// The token of [`LocalAccess`](warren_contract::local_access::LocalAccess), if the node serves clients.
    pub(super) local_token: Option<String>,
}

/// Describes consecutive records. A segment header may follow, and then the records.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PieceFrame {
    #[serde(flatten)]
    batch: Batch,
    segment: u32,
    offset: u32,
    /// True if the header of a new segment follows.
    begins_segment: bool,
    /// Bytes of records, without compression.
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
        return Err(invalid(format!("a frame has {len} bytes")));
    }
    let mut bytes = vec![0; len];
    stream.read_exact(&mut bytes).await?;
    serde_json::from_slice(&bytes).map_err(|error| invalid(error.to_string()))
}

/// Sends records or the announcement of a checkpoint. `compresses`: whether to compress records.
///
/// If a piece has a [rest](Piece::rest), the caller sends that next. Such a piece is not compressed.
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

/// Receives the rest of a piece. `compressed_len`: number of bytes that follow, if the records are compressed.
async fn receive_piece(
    stream: &mut (impl AsyncRead + Unpin),
    frame: PieceFrame,
    compressed_len: Option<u32>,
) -> io::Result<ReceivedPiece> {
    let received_len = compressed_len.unwrap_or(frame.len);
    let len = frame.len.max(received_len);
    if len > 2 * MAX_PAYLOAD_LEN {
        return Err(invalid(format!("a piece has {len} bytes")));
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
        .map_err(|error| invalid(format!("a compressed piece is damaged: {error}")))?;
    if bytes.len() != len as usize {
        let text = format!("a piece has {} bytes instead of {len}", bytes.len());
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

    /// Receives a block of ten bytes whose frame claims another number of bytes.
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
