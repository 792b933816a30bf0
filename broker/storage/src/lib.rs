//! The message log: an append-only, checksummed, crash-safe sequence of records, shared by all
//! shards of a node and stored in segment files.
//!
//! A record is an opaque payload plus a [`Tag`] (kind and shard), identified by its Raft term and
//! index. Records that arrive during one `fdatasync` are made durable together by the next (group
//! commit), and only then reported as synced. Consumers read payloads straight from the log, so
//! each message body is written only once.
//!
//! This crate does not depend on AMQP, Tokio or the wall clock. Only [`writer`] starts threads.
//!
//! # Order of calls
//!
//! 1. [`FileDisk::open`] locks the directory. [`Log::open`] recovers the log, and passes the snapshots of the last checkpoint
//!    and all later records to its caller.
//! 2. Keep [`Log::reader`] and [`Log::retention`], which other threads can use while the log is written.
//! 3. [`LogWriter::spawn`] moves the log to its thread. [`LogHandle::try_append`] queues a [`Record`], and
//!    [`Completion::synced`] reports its [`Position`] when it is durable.
//! 4. [`LogReader::read`] returns the payload at a position.
//! 5. [`Retention::checkpoint`] stores new snapshots, and deletes the older segments without live records.
//!
//! A follower doesn't need the log thread. It passes the [`Piece`]s produced by the leader's
//! [`PieceReader`] to [`Log::append_copy`], calls [`Log::sync`], and installs the leader's
//! checkpoints with [`Retention::install`].
//!
//! # Modules
//!
//! | modules | purpose |
//! | --- | --- |
//! | [`writer`], [`quarantine`] | the log thread and its bounded queue; quarantining records before they are removed |
//! | [`log`], `archive`, [`inspection`] | appending, syncing, replicating and truncating; file access for backups; read-only checks |
//! | [`piece`], `log_files`, [`corruption`] | reading records for followers; copying a whole log to another node; repairing corruption |
//! | [`recovery`], [`retention`] | crash recovery; writing checkpoints and deleting segments |
//! | [`reader`] | reading payloads by [`Position`], from any thread |
//! | `directory` | the open segments and spare files |
//! | [`checkpoint`], [`synced_end`], `options` | the checkpoint file; detecting a lost log tail; [`Options`] |
//! | `corrupt_part` | [`CorruptPart`], a range of corrupt records |
//! | [`segment`] | the on-disk format, and a single open segment |
//! | [`faulty`] | an in-memory disk that simulates power cuts and I/O errors in tests |
//! | [`disk`], `error`, `random` | the file system abstraction; error types; seeded random numbers |
//! | `running_reads` | detecting stalled reads |

mod archive;
pub mod checkpoint;
mod corrupt_part;
pub mod corruption;
mod directory;
pub mod disk;
mod error;
pub mod faulty;
pub mod inspection;
pub mod log;
mod log_files;
mod options;
pub mod piece;
pub mod quarantine;
mod random;
pub mod reader;
pub mod recovery;
pub mod retention;
mod running_reads;
pub mod segment;
pub mod synced_end;
pub mod writer;

pub use archive::{RecoveryFiles, change_owner, digest, lost_segments};
pub use checkpoint::{Checkpoint, CheckpointPlan, Reclaimed, Retained, Snapshot};
pub use corrupt_part::CorruptPart;
pub use corruption::Missing;
pub use disk::{
    DirectoryError, Disk, FileDisk, Files, ReadOnlyDirectory, Space, is_bad_sector, is_no_space,
};
pub use error::{CopyError, LogError, OpenError};
pub use faulty::FaultyDisk;
pub use inspection::{Inspection, inspect};
pub use log::{Log, Record, RecordError};
pub use log_files::{LogFile, begin_file, continue_file, has_log, receive_file, remove_log};
pub use options::Options;
pub use piece::{Piece, PieceReader};
pub use quarantine::{quarantine_log, quarantined_names, read_quarantined};
pub use random::Random;
pub use reader::{LogReader, ReadError};
pub use recovery::{Recovered, last_readable_record, owner_of_log, reader_of_segments};
pub use retention::Retention;
pub use segment::{Kind, LogEnd, LogPoint, MAX_PAYLOAD_LEN, Position, StampedRange, Tag};
pub use writer::{
    AppendError, AppendGuard, AppendedRecord, Batch, Completion, LogHandle, LogWriter, Statistics,
};
