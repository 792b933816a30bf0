//! The member file, which holds a node's persistent Raft state: its id, term, vote and the cluster membership.
//!
//! ```text
//! file: two slots of 4096 bytes. A change is durable once one slot is synced, and is copied to the other soon after. The valid
//!       slot with the higher revision wins.
//!
//! slot, all integers are little-endian
//!      0  magic        8 bytes  "WARRENMF"
//!      8  version      u32      2
//!     12  flags        u32      see the constants in `flag`
//!     16  revision     u64      number of changes
//!     24  cluster_id   u128
//!     40  generation   u64
//!     48  later        u64      a newer generation that the node has seen; 0: none
//!     56  node_id      u64
//!     64  term         u64
//!     72  vote         u64      0: no vote in this term
//!     80  corruption   2 × u64  term and index of the last record before the log was corrupted
//!     96  changed by   2 × u64  term and index of the record with the current members
//!    112  members               current voters and learners, previous voters and learners: each list
//!                               has its length as u64, then node ids as u64
//!         limits       2 × u64  the current and the previous limit of members; 0: none
//!         changed by   2 × u64  term and index of the record with the previous members
//!         committed             index of the last committed record u64, number of terms u64, then term
//!                               and index of the first record of each term
//!         location     u64      see `MemberFile::location`; 0: none
//!   4092  crc          u32      crc32c of the 4092 bytes before
//! ```

use alloc::vec;
use alloc::vec::Vec;
use core::num::NonZeroU64;
use core::{iter, mem};

use serde::{Deserialize, Serialize};

use crate::log_terms::{LogTerms, RecordId};
use crate::node_id::NodeId;

/// Length of a slot of the member file, in bytes.
pub const SLOT_LEN: usize = 4096;

/// Maximum number of voters and learners of a cluster.
pub const MEMBERS_MAX: usize = 64;

/// Maximum number of terms in [`MemberFile::committed`].
pub(crate) const COMMITTED_TERMS_MAX: usize = 128;

const MAGIC: u64 = u64::from_le_bytes(*b"WARRENMF");
const VERSION: u32 = 2;

/// Bits of the on-disk `flags` field.
mod flag {
    pub(super) const COPIES_LOG: u32 = 1;
    pub(super) const LEADS_ALONE: u32 = 1 << 1;
    pub(super) const QUARANTINES_LOG: u32 = 1 << 2;
    pub(super) const CORRUPT: u32 = 1 << 3;
    pub(super) const KNOWS_LAST_RECORD: u32 = 1 << 4;
    pub(super) const NEEDS_NEW_ID: u32 = 1 << 5;
}

/// The nodes of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Nodes that vote and count towards majorities.
    pub voters: Vec<NodeId>,
    /// Nodes that replicate the log but don't count towards majorities.
    pub learners: Vec<NodeId>,
    /// Maximum number of voters and learners combined, or 0 to use the leader's configuration.
    pub limit: u64,
}

impl Members {
    /// Returns all voters and learners.
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Encodes the payload of a membership change record.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.put_nodes(&mut bytes);
        if self.limit != 0 {
            put(&mut bytes, self.limit);
        }
        bytes
    }

    /// Decodes the payload of a membership change record. Returns `None` if it is invalid.
    pub fn decode(mut payload: &[u8]) -> Option<Self> {
        let mut members = Self::take_nodes(&mut payload)?;
        if !payload.is_empty() {
            members.limit = take(&mut payload)?;
        }
        payload.is_empty().then_some(members)
    }

    fn put_nodes(&self, bytes: &mut Vec<u8>) {
        for list in [&self.voters, &self.learners] {
            put(bytes, list.len() as u64);
            for node in list {
                put(bytes, node.0);
            }
        }
    }

    fn take_nodes(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            voters: take_nodes(bytes)?,
            learners: take_nodes(bytes)?,
            limit: 0,
        })
    }
}

/// The current members of a cluster, along with the members before the last change.
///
/// A membership change takes effect as soon as its record is in the log, committed or not (Raft §6). If that record is later
/// truncated, the node falls back to the previous members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The members as of the record `changed_by`.
    pub current: Members,
    /// The members before the record `changed_by`.
    pub previous: Members,
    /// The record that set the current members. Index 0 means that they date from cluster bootstrap.
    pub changed_by: RecordId,
    /// The record that set the previous members. Index 0 means that they date from cluster bootstrap.
    pub previous_changed_by: RecordId,
}

impl Membership {
    /// Reconciles the membership with the latest `changes` found in `log`, given oldest first.
    ///
    /// The log can reach the disk before the member file does. It may therefore hold newer changes, or may have overwritten the
    /// last change that the member file knows about.
    pub fn update(
        &mut self,
        log: &LogTerms,
        changes: impl IntoIterator<Item = (RecordId, Members)>,
    ) {
        if !self.is_in(log) {
            *self = self.without_last_change();
        }
        for (changed_by, members) in changes {
            self.apply(members, changed_by);
        }
    }

    /// Returns whether `log` includes the last change. Trimmed records are committed, so they count as included.
    pub(crate) fn is_in(&self, log: &LogTerms) -> bool {
        self.changed_by.index <= log.oldest().index || log.contains(self.changed_by)
    }

    /// Applies a change, unless it has already been applied.
    pub(crate) fn apply(&mut self, members: Members, changed_by: RecordId) {
        if changed_by.index > self.changed_by.index {
            self.previous = mem::replace(&mut self.current, members);
            self.previous_changed_by = mem::replace(&mut self.changed_by, changed_by);
        }
    }

    /// Returns the membership with the last change rolled back. One step is enough: the change before it is committed, so it can
    /// never be truncated.
    pub(crate) fn without_last_change(&self) -> Self {
        Self {
            current: self.previous.clone(),
            previous: self.previous.clone(),
            changed_by: self.previous_changed_by,
            previous_changed_by: self.previous_changed_by,
        }
    }
}

/// Marks a node whose log is corrupt, and so may be missing records that the node has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Corruption {
    /// The last record that the log held, or `None` if even that is unknown.
    pub last: Option<RecordId>,
}

impl Corruption {
    /// Combines two instances of corruption into the worst case of both.
    pub(crate) fn and(self, other: Self) -> Self {
        let last = match (self.last, other.last) {
            (Some(own), Some(other)) => Some(own.max(other)),
            _ => None,
        };
        Self { last }
    }
}

/// What a follower does with local records that the leader's records replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldRecords {
    /// Delete them: either the leader has them too, or they were never confirmed.
    Delete,
    /// Quarantine them in separate files and report it: they may have been confirmed, and the leader doesn't have them.
    Quarantine,
}

/// The contents of the member file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberFile {
    /// Incremented on every change. Identifies the newer of the two slots.
    pub revision: u64,
    /// Random cluster id, or 0 if the node hasn't joined a cluster yet.
    pub cluster: u128,
    /// Increases each time an administrator force-recovers the cluster without a majority.
    pub generation: u64,
    /// A newer generation that this node has seen. Once this is set, the node no longer participates in any cluster.
    pub later_generation: Option<u64>,
    /// Random, non-zero id of this node.
    pub node: NodeId,
    /// True if another node has the same id. On the next start, this node rejoins under a new id.
    pub needs_new_id: bool,
    /// The [location](crate::Start::location) at which this node was last proven, or else where it first started. Distinguishes
    /// the original volume from a clone on another machine.
    pub location: Option<NonZeroU64>,
    /// The current term.
    pub term: u64,
    /// The node that this node voted for in the current term.
    pub vote: Option<NodeId>,
    /// The most recent terms of the records that this node has synced and knows to be committed, including records since trimmed
    /// from the log. This is a lower bound: later records may be committed too.
    pub committed: LogTerms,
    /// Set when the log has lost or discarded records, and cleared once the node is proven again.
    pub corruption: Option<Corruption>,
    /// Set while the log is being replaced with a full copy of the leader's, during which the log files are incomplete.
    pub pending_copy: Option<OldRecords>,
    /// Allows a sole voter to start its next term without hearing from the other configured nodes. Starting a term clears it.
    /// Only set this in a process that is about to lead, so that it doesn't end up in a snapshot of the volume.
    pub may_lead_alone: bool,
    /// The members of the cluster.
    pub membership: Membership,
}

/// Errors from reading a member file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MemberFileError {
    /// Both slots are corrupt.
    #[error(
        "both copies in the member file are corrupt, so this node's vote cannot be recovered. Remove the node from the cluster, \
         then restart it with an empty data directory"
    )]
    Corrupt,
    /// The file was written in an unsupported format version.
    #[error(
        "the member file uses format version {0}, but this binary only supports version {VERSION}. Run the Warren version that \
         wrote the file"
    )]
    Version(u32),
}

impl MemberFile {
    /// Marks the log as corrupt: it may have lost records after `last`, its last readable one. Save the file afterwards.
    pub fn add_corruption(&mut self, last: Option<RecordId>) {
        // If the log ends before a known commit, its tail is definitely gone and the true end is unknown.
        let last = last.filter(|last| *last >= self.committed.end());
        self.merge_corruption(Corruption { last });
        self.revision += 1;
    }

    /// Merges `corruption` with any earlier corruption that the node hasn't recovered from yet.
    pub(crate) fn merge_corruption(&mut self, corruption: Corruption) {
        self.corruption = match self.corruption {
            Some(earlier) => Some(earlier.and(corruption)),
            None => Some(corruption),
        };
    }

    /// Creates the member file of a new node that hasn't joined a cluster.
    pub fn new(node: NodeId) -> Self {
        Self {
            revision: 0,
            cluster: 0,
            generation: 0,
            later_generation: None,
            node,
            needs_new_id: false,
            location: None,
            term: 0,
            vote: None,
            committed: LogTerms::default(),
            corruption: None,
            pending_copy: None,
            may_lead_alone: false,
            membership: Membership::default(),
        }
    }

    /// Bootstraps a cluster with this node as its sole voter. Call this only once per cluster.
    pub fn found(&mut self, cluster: u128) {
        self.cluster = cluster;
        self.may_lead_alone = true;
        self.membership.current.voters = vec![self.node];
    }

    /// Joins an existing cluster. The node must then start by copying the leader's log.
    pub fn join(&mut self, cluster: u128, generation: u64, membership: Membership) {
        self.cluster = cluster;
        self.generation = generation;
        self.membership = membership;
        self.pending_copy.get_or_insert(OldRecords::Delete);
    }

    /// Returns a fresh member file for a node that [needs a new id](Self::needs_new_id). Only the decision to delete or
    /// quarantine the old log carries over.
    #[must_use]
    pub fn with_new_id(&self, node: NodeId) -> Self {
        Self {
            revision: self.revision + 1,
            pending_copy: self.pending_copy,
            ..Self::new(node)
        }
    }

    /// Force-recovers the cluster as a new `generation`, with this node as its only member. `last` is the last record in this
    /// node's log. Records that exist only on other nodes are lost.
    pub fn recover(&mut self, generation: u64, last: RecordId) {
        let members = Members {
            voters: vec![self.node],
            ..Members::default()
        };
        *self = Self {
            revision: self.revision + 1,
            cluster: self.cluster,
            generation,
            term: self.term,
            membership: Membership {
                current: members.clone(),
                previous: members,
                // Keeps older membership records in the log from being applied again.
                changed_by: last,
                previous_changed_by: last,
            },
            ..Self::new(self.node)
        };
    }

    /// Returns whether this node can assume that no other node has a newer log. That requires it to be the sole voter, and either
    /// the only configured node (`listed` is their number) or [allowed to lead alone](Self::may_lead_alone).
    ///
    /// Only such a node may drop corrupt records without first asking the others for them.
    pub fn is_alone(&self, listed: usize) -> bool {
        self.membership.current.voters == [self.node] && (listed <= 1 || self.may_lead_alone)
    }

    fn flags(&self) -> u32 {
        let knows_last_record = self
            .corruption
            .is_some_and(|corruption| corruption.last.is_some());
        let quarantines_log = self.pending_copy == Some(OldRecords::Quarantine);
        let mut flags = 0;
        for (is_set, bit) in [
            (self.pending_copy.is_some(), flag::COPIES_LOG),
            (self.may_lead_alone, flag::LEADS_ALONE),
            (quarantines_log, flag::QUARANTINES_LOG),
            (self.corruption.is_some(), flag::CORRUPT),
            (knows_last_record, flag::KNOWS_LAST_RECORD),
            (self.needs_new_id, flag::NEEDS_NEW_ID),
        ] {
            if is_set {
                flags |= bit;
            }
        }
        flags
    }

    /// Encodes the file as one slot of [`SLOT_LEN`] bytes. Overwrite the older slot first.
    ///
    /// # Panics
    /// Panics if the members don't fit in a slot, which takes more than [`MEMBERS_MAX`] of them.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SLOT_LEN);
        let last_before_corruption = self.corruption.and_then(|corruption| corruption.last);
        let flags = self.flags();
        put(&mut bytes, MAGIC);
        put(&mut bytes, u64::from(VERSION) | u64::from(flags) << 32);
        put(&mut bytes, self.revision);
        bytes.extend_from_slice(&self.cluster.to_le_bytes());
        let vote = self.vote.map_or(0, |node| node.0);
        put(&mut bytes, self.generation);
        put(&mut bytes, self.later_generation.unwrap_or_default());
        put(&mut bytes, self.node.0);
        put(&mut bytes, self.term);
        put(&mut bytes, vote);
        put_record(&mut bytes, last_before_corruption.unwrap_or_default());
        put_record(&mut bytes, self.membership.changed_by);
        let Membership {
            current,
            previous,
            previous_changed_by,
            ..
        } = &self.membership;
        current.put_nodes(&mut bytes);
        previous.put_nodes(&mut bytes);
        put(&mut bytes, current.limit);
        put(&mut bytes, previous.limit);
        put_record(&mut bytes, *previous_changed_by);
        put_terms(&mut bytes, &self.committed);
        put(&mut bytes, self.location.map_or(0, NonZeroU64::get));
        assert!(
            bytes.len() <= SLOT_LEN - 4,
            "a cluster has at most {MEMBERS_MAX} members"
        );
        bytes.resize(SLOT_LEN - 4, 0);
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes both slots and returns the newest valid one.
    ///
    /// # Errors
    /// Fails if neither slot is valid.
    pub fn decode(file: &[u8]) -> Result<Self, MemberFileError> {
        file.chunks(SLOT_LEN)
            .map(Self::decode_slot)
            .max_by_key(|slot| match slot {
                Ok(file) => Some(file.revision),
                // An invalid slot sorts before any valid one.
                Err(_) => None,
            })
            .unwrap_or(Err(MemberFileError::Corrupt))
    }

    fn decode_slot(slot: &[u8]) -> Result<Self, MemberFileError> {
        let Some((mut body, crc)) = slot.split_at_checked(SLOT_LEN - 4) else {
            return Err(MemberFileError::Corrupt);
        };
        let is_intact = crc32c::crc32c(body).to_le_bytes() == crc;
        if !is_intact || take(&mut body) != Some(MAGIC) {
            return Err(MemberFileError::Corrupt);
        }
        let header = take(&mut body).unwrap_or_default();
        let version = header as u32;
        let flags = (header >> 32) as u32;
        if version != VERSION {
            return Err(MemberFileError::Version(version));
        }
        Self::take(&mut body, flags).ok_or(MemberFileError::Corrupt)
    }

    fn take(body: &mut &[u8], flags: u32) -> Option<Self> {
        let revision = take(body)?;
        let cluster_low = take(body)?;
        let cluster_high = take(body)?;
        let cluster = u128::from(cluster_low) | u128::from(cluster_high) << 64;
        let generation = take(body)?;
        let later_generation = take(body)?;
        let node = take(body)?;
        let term = take(body)?;
        let vote = take(body)?;
        let last_before_corruption = take_record(body)?;
        let changed_by = take_record(body)?;
        let mut membership = Membership {
            current: Members::take_nodes(body)?,
            previous: Members::take_nodes(body)?,
            changed_by,
            previous_changed_by: RecordId::default(),
        };
        membership.current.limit = take(body)?;
        membership.previous.limit = take(body)?;
        membership.previous_changed_by = take_record(body)?;
        let committed = take_terms(body)?;
        let location = NonZeroU64::new(take(body)?);
        let has = |bit: u32| flags & bit != 0;
        let corruption = Corruption {
            last: has(flag::KNOWS_LAST_RECORD).then_some(last_before_corruption),
        };
        let old_records = if has(flag::QUARANTINES_LOG) {
            OldRecords::Quarantine
        } else {
            OldRecords::Delete
        };
        Some(Self {
            revision,
            cluster,
            generation,
            later_generation: (later_generation != 0).then_some(later_generation),
            node: NodeId(node),
            needs_new_id: has(flag::NEEDS_NEW_ID),
            location,
            term,
            vote: (vote != 0).then_some(NodeId(vote)),
            committed,
            corruption: has(flag::CORRUPT).then_some(corruption),
            pending_copy: has(flag::COPIES_LOG).then_some(old_records),
            may_lead_alone: has(flag::LEADS_ALONE),
            membership,
        })
    }
}

fn put(bytes: &mut Vec<u8>, number: u64) {
    bytes.extend_from_slice(&number.to_le_bytes());
}

fn put_record(bytes: &mut Vec<u8>, record: RecordId) {
    put(bytes, record.term);
    put(bytes, record.index);
}

fn put_terms(bytes: &mut Vec<u8>, terms: &LogTerms) {
    put(bytes, terms.end().index);
    put(bytes, terms.first_records().len() as u64);
    for record in terms.first_records() {
        put_record(bytes, *record);
    }
}

fn take_terms(bytes: &mut &[u8]) -> Option<LogTerms> {
    let last = take(bytes)?;
    let mut first = Vec::new();
    for _ in 0..take(bytes)? {
        first.push(take_record(bytes)?);
    }
    LogTerms::from_first_records(first, last)
}

fn take(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

fn take_record(bytes: &mut &[u8]) -> Option<RecordId> {
    Some(RecordId {
        term: take(bytes)?,
        index: take(bytes)?,
    })
}

fn take_nodes(bytes: &mut &[u8]) -> Option<Vec<NodeId>> {
    let count = take(bytes)?;
    if count > MEMBERS_MAX as u64 {
        return None;
    }
    iter::repeat_with(|| take(bytes).map(NodeId))
        .take(count as usize)
        .collect()
}

#[cfg(test)]
mod tests;
