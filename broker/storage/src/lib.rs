//! The node's segment log: an append-only, checksummed and crash-safe sequence of records for all
//! shards of a node.
//!
//! A record is an opaque payload with a [`Tag`], which is its kind and shard. The log numbers all
//! records. One `fdatasync` makes all records durable that arrived during the previous one (group
//! commit). The log reports a record as synced only after that. Payloads are read from the log
//! itself, so each message body is written once.
//!
//! Modules, in reading order:
//! - [`disk`]: the file operations that the log uses, and a real directory;
//! - [`segment`]: the file format;
//! - [`log`]: append, sync, and start the next segment. A follower copies and cuts its log;
//! - [`recovery`]: reading the directory after a crash;
//! - [`reader`]: reading payloads by [`Position`], from any thread;
//! - [`piece`]: reading records for a follower, which copies them with [`Log::append_copy`];
//! - [`writer`]: the log thread with its bounded queue and its completions;
//! - [`checkpoint`]: the checkpoint and its file format;
//! - `checkpoint_copy`: its second copy, on a node without others;
//! - `log_files`: copying all files to another node;
//! - `archive`: reading the files for a backup, and giving restored ones to a new cluster;
//! - [`retention`]: writing checkpoints, installing those of the leader, and deleting segments;
//! - [`damage`]: repairing records whose bytes have changed on the disk;
//! - [`inspection`]: read-only inspection of a directory;
//! - [`faulty`]: an in-memory disk that simulates power cuts and errors, for the tests of this and
//!   other packages;
//! - `random`: a seeded random number generator for tests and for the epochs of segments.
//!
//! This package does not depend on AMQP, Tokio or the wall clock. Only [`writer`] starts threads.

mod archive;
mod bit_flip;
pub mod checkpoint;
mod checkpoint_copy;
pub mod damage;
pub mod disk;
pub mod faulty;
mod folder;
pub mod inspection;
pub mod log;
mod log_files;
pub mod piece;
mod place;
mod random;
pub mod reader;
pub mod recovery;
pub mod retention;
pub mod segment;
mod segment_reader;
mod sequence;
pub mod writer;

pub use archive::{RecoveryFiles, change_owner};
pub use bit_flip::repair as repair_flipped_bit;
pub use checkpoint::{Checkpoint, CheckpointPlan, Reclaimed, Retained, Snapshot};
pub use damage::{CheckPayload, DamagedPart};
pub use disk::{Disk, FileDisk, Files, FolderError, ReadOnlyFolder, Space};
pub use faulty::FaultyDisk;
pub use inspection::{Inspection, inspect};
pub use log::{CopyError, Log, LogError, Options, Record, RecordError};
pub use log_files::{LogFile, receive_file, remove_log};
pub use piece::{Piece, PieceReader};
pub use random::Random;
pub use reader::{LogReader, ReadError};
pub use recovery::{OpenError, Recovered, last_readable_record, owner_of_log, reader_of_segments};
pub use retention::Retention;
pub use segment::{Kind, LogEnd, LogPoint, MAX_PAYLOAD_LEN, Position, Tag};
pub use segment_reader::is_bad_sector;
pub use writer::{
    AppendError, AppendedRecord, Batch, Completion, LogHandle, LogWriter, Statistics,
};
