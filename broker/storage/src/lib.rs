//! The node's segment log: an append-only, checksummed and crash-safe sequence of records for all
//! shards of a node.
//!
//! A record is an opaque payload with a [`Tag`], which is its kind and shard. The log numbers all
//! records. One `fdatasync` makes all records durable that arrived during the previous one (group
//! commit). The log reports a record as synced only after that. Payloads are read from the log
//! itself, so each message body is written once.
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
//! A follower needs no log thread. It passes the [`Piece`]s from the leader's [`PieceReader`] to [`Log::append_copy`], calls
//! [`Log::sync`], and installs the leader's checkpoints with [`Retention::install`].
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | [`writer`], [`set_aside`] | the log thread with its bounded queue; files for the records that a node removes from its log |
//! | [`log`], `archive`, [`inspection`] | append, sync, copy and cut; the files for a backup; read-only inspection of a directory |
//! | [`piece`], `log_files`, [`damage`] | records for a follower; all files for a new node; the repair of damaged records |
//! | [`recovery`], [`retention`] | reading the directory after a crash; writing checkpoints and deleting segments |
//! | [`reader`] | reading payloads by [`Position`], from any thread |
//! | `directory` | the open directory with its segments and spare files |
//! | [`checkpoint`], [`synced_end`], `options` | the file of snapshots; the file that reveals a lost end of the log; [`Options`] |
//! | `damaged_part` | [`DamagedPart`], the description of damaged records |
//! | [`segment`] | the format of the log, and a single open segment |
//! | [`faulty`] | an in-memory disk that simulates power cuts and errors, for the tests of this and other crates |
//! | [`disk`], `error`, `random` | the file operations and a real directory; the errors; seeded random numbers |
//! | `running_reads` | the deadlines of reads |

mod archive;
pub mod checkpoint;
pub mod damage;
mod damaged_part;
mod directory;
pub mod disk;
mod error;
pub mod faulty;
pub mod inspection;
pub mod log;
mod log_files;
mod options;
pub mod piece;
mod random;
pub mod reader;
pub mod recovery;
pub mod retention;
mod running_reads;
pub mod segment;
pub mod set_aside;
pub mod synced_end;
pub mod writer;

pub use archive::{RecoveryFiles, change_owner, digest, lost_segments};
pub use checkpoint::{Checkpoint, CheckpointPlan, Reclaimed, Retained, Snapshot};
pub use damage::Missing;
pub use damaged_part::DamagedPart;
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
pub use random::Random;
pub use reader::{LogReader, ReadError};
pub use recovery::{Recovered, last_readable_record, owner_of_log, reader_of_segments};
pub use retention::Retention;
pub use segment::{Kind, LogEnd, LogPoint, MAX_PAYLOAD_LEN, Position, StampedRange, Tag};
pub use set_aside::{read_set_aside, set_aside_log, set_aside_names};
pub use writer::{
    AppendError, AppendGuard, AppendedRecord, Batch, Completion, LogHandle, LogWriter, Statistics,
};
