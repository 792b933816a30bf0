//! The member file: the durable state of a node beside the log.
//!
//! ```text
//! file: two slots of 4096 bytes. A change is durable when one of them is synced, and the other one follows soon. The valid
//!       slot with the higher revision counts.
//!
//! slot, all integers are little-endian
//!      0  magic        8 bytes  "WARRENMF"
//!      8  version      u32      1
//!     12  flags        u32      1: an installation is unfinished, 2: the node may lead alone once
//!     16  revision     u64      number of changes
//!     24  cluster_id   u128
//!     40  generation   u64
//!     48  node_id      u64
//!     56  term         u64
//!     64  vote         u64      0: no vote in this term
//!     72  stored end   2 × u64  term and index
//!     88  changed by   2 × u64  term and index of the record with the current members
//!    104  members               current voters and learners, previous voters and learners: each list
//!                               has its length as u64, then node ids as u64
//!         limits       2 × u64  the current and the previous limit of members; 0: none
//!         changed by   2 × u64  term and index of the record with the previous members
//!   4092  crc          u32      crc32c of the 4092 bytes before
//! ```

use std::{iter, mem};

use serde::{Deserialize, Serialize};

use crate::auditor::NodeId;
use crate::log_terms::{LogTerms, RecordId};

/// Length of a slot of the member file, in bytes.
pub const SLOT_LEN: usize = 4096;

/// Maximum number of voters and learners of a cluster.
pub const MEMBERS_MAX: usize = 64;

/// The [stored end](MemberFile::stored_end) of a log whose last records are lost. The node rejects all candidates until it has
/// copied the leader's log.
pub const UNKNOWN_END: RecordId = RecordId {
    term: u64::MAX,
    index: u64::MAX,
};

const MAGIC: u64 = u64::from_le_bytes(*b"WARRENMF");
const VERSION: u32 = 1;
const INSTALLING: u32 = 1;
const LEADS_ALONE: u32 = 2;

/// The nodes of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Nodes whose disks and votes count for majorities.
    pub voters: Vec<NodeId>,
    /// Nodes that only copy the log.
    pub learners: Vec<NodeId>,
    /// Maximum number of voters and learners. 0: the leader's configuration decides.
    pub limit: u64,
}

impl Members {
    /// Returns all voters and learners.
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Encodes the payload of a record that changes the members. Earlier versions cannot read a limit.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.put_nodes(&mut bytes);
        if self.limit != 0 {
            put(&mut bytes, self.limit);
        }
        bytes
    }

    /// Decodes the payload of a record that changes the members. Returns `None` if it is invalid.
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
            list.iter().for_each(|node| put(bytes, node.0));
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

/// The members of a cluster, and those before the last change.
///
/// A node uses new members as soon as its log contains the record that changes them (Raft §6). If
/// the node removes this record, the previous members count again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The members since the record `changed_by`.
    pub current: Members,
    /// The members before that record.
    pub previous: Members,
    /// The record with the current members. Index 0: the bootstrap of the cluster.
    pub changed_by: RecordId,
    /// The record with the previous members. Index 0: the bootstrap of the cluster.
    #[serde(default)]
    pub previous_changed_by: RecordId,
}

impl Membership {
    /// Updates the members with the last `changes` in a log, oldest first. A log can be on disk before the member file.
    ///
    /// The log may also have replaced the last change that the member file knows.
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

    /// Returns whether a log contains the last change. Records before its oldest known one are committed.
    pub(crate) fn is_in(&self, log: &LogTerms) -> bool {
        self.changed_by.index <= log.oldest().index || log.contains(self.changed_by)
    }

    /// Applies a change, unless this contains it.
    pub(crate) fn apply(&mut self, members: Members, changed_by: RecordId) {
        if changed_by.index > self.changed_by.index {
            self.previous = mem::replace(&mut self.current, members);
            self.previous_changed_by = mem::replace(&mut self.changed_by, changed_by);
        }
    }

    /// Returns the members before the last change. The change before it is committed, so no cut removes that one.
    pub(crate) fn without_last_change(&self) -> Self {
        Self {
            current: self.previous.clone(),
            previous: self.previous.clone(),
            changed_by: self.previous_changed_by,
            previous_changed_by: self.previous_changed_by,
        }
    }
}

/// The content of the member file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberFile {
    /// Number of changes to the file.
    pub revision: u64,
    /// Random id of the cluster. 0: the node has not joined a cluster yet.
    pub cluster: u128,
    /// Number of times that an administrator has continued the cluster without a majority.
    pub generation: u64,
    /// Random id of this node, not 0.
    pub node: NodeId,
    /// The current term.
    pub term: u64,
    /// The node that this node voted for in the current term.
    pub vote: Option<NodeId>,
    /// The end of the log before an unfinished installation of a checkpoint. The node votes by this
    /// end, and cannot lead.
    /// [`UNKNOWN_END`]: the node rejects all candidates.
    pub stored_end: Option<RecordId>,
    /// True if `stored_end` is only the end of a damaged log. The file omits such an end, so that the node uses a repaired log
    /// after a restart.
    pub is_repairing: bool,
    /// Permits the only voter of a cluster to begin its next term without an answer from the other configured nodes. The
    /// term uses up the permission, so that an old copy of the volume does not have it.
    pub may_lead_alone: bool,
    /// The members of the cluster.
    pub membership: Membership,
}

/// Errors from reading a member file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MemberFileError {
    /// Both slots are damaged.
    #[error(
        "both copies in the member file are damaged, so the node's vote is unknown. Remove this node from the cluster \
         and start it with an empty data directory"
    )]
    Damaged,
    /// Another version of this program wrote the file.
    #[error(
        "the member file has format version {0}, but this binary supports version {VERSION}. Start a newer version"
    )]
    Version(u32),
}

impl MemberFile {
    /// Creates the file of a new node without a cluster.
    pub fn new(node: NodeId) -> Self {
        Self {
            revision: 0,
            cluster: 0,
            generation: 0,
            node,
            term: 0,
            vote: None,
            stored_end: None,
            is_repairing: false,
            may_lead_alone: false,
            membership: Membership::default(),
        }
    }

    /// Bootstraps a cluster with this node as its only voter. Call this once in the life of a cluster.
    pub fn found(&mut self, cluster: u128) {
        self.cluster = cluster;
        self.may_lead_alone = true;
        self.membership.current.voters = vec![self.node];
    }

    /// Joins a cluster with these members. The node copies the leader's log before anything else.
    pub fn join(&mut self, cluster: u128, generation: u64, membership: Membership) {
        self.cluster = cluster;
        self.generation = generation;
        self.membership = membership;
        self.stored_end = Some(RecordId::default());
    }

    /// Encodes a slot of [`SLOT_LEN`] bytes. Write it to the slot with the older content first.
    ///
    /// # Panics
    /// The cluster has more than [`MEMBERS_MAX`] members.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SLOT_LEN);
        let end = self.stored_end.unwrap_or_default();
        let mut flags = 0;
        if self.stored_end.is_some() {
            flags |= INSTALLING;
        }
        if self.may_lead_alone {
            flags |= LEADS_ALONE;
        }
        put(&mut bytes, MAGIC);
        put(&mut bytes, u64::from(VERSION) | u64::from(flags) << 32);
        put(&mut bytes, self.revision);
        bytes.extend_from_slice(&self.cluster.to_le_bytes());
        let vote = self.vote.map_or(0, |node| node.0);
        put(&mut bytes, self.generation);
        put(&mut bytes, self.node.0);
        put(&mut bytes, self.term);
        put(&mut bytes, vote);
        put_record(&mut bytes, end);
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
        assert!(
            bytes.len() <= SLOT_LEN - 4,
            "a cluster has at most {MEMBERS_MAX} members"
        );
        bytes.resize(SLOT_LEN - 4, 0);
        let crc = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the member file from the bytes of both slots.
    ///
    /// # Errors
    /// No slot is valid.
    pub fn decode(file: &[u8]) -> Result<Self, MemberFileError> {
        let slots = file.chunks(SLOT_LEN).map(Self::decode_slot);
        // A damaged slot is older than all others.
        let newest = slots.max_by_key(|slot| slot.as_ref().ok().map(|file| file.revision));
        newest.unwrap_or(Err(MemberFileError::Damaged))
    }

    fn decode_slot(slot: &[u8]) -> Result<Self, MemberFileError> {
        let Some((mut body, crc)) = slot.split_at_checked(SLOT_LEN - 4) else {
            return Err(MemberFileError::Damaged);
        };
        let is_intact = crc32c::crc32c(body).to_le_bytes() == crc;
        if !is_intact || take(&mut body) != Some(MAGIC) {
            return Err(MemberFileError::Damaged);
        }
        let header = take(&mut body).unwrap_or_default();
        let version = header as u32;
        let flags = (header >> 32) as u32;
        if version != VERSION {
            return Err(MemberFileError::Version(version));
        }
        Self::take(&mut body, flags).ok_or(MemberFileError::Damaged)
    }

    fn take(body: &mut &[u8], flags: u32) -> Option<Self> {
        let revision = take(body)?;
        let cluster_low = take(body)?;
        let cluster_high = take(body)?;
        let cluster = u128::from(cluster_low) | u128::from(cluster_high) << 64;
        let generation = take(body)?;
        let node = take(body)?;
        let term = take(body)?;
        let vote = take(body)?;
        let stored_end = take_record(body)?;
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
        Some(Self {
            revision,
            cluster,
            generation,
            node: NodeId(node),
            term,
            vote: (vote != 0).then_some(NodeId(vote)),
            stored_end: (flags & INSTALLING != 0).then_some(stored_end),
            is_repairing: false,
            may_lead_alone: flags & LEADS_ALONE != 0,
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
