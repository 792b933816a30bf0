//! The member file: the durable state of a node beside the log.
//!
//! ```text
//! file: two slots of 4096 bytes. A change is durable when one of them is synced, and the other one follows soon. The valid
//!       slot with the higher revision counts.
//!
//! slot, all integers are little-endian
//!      0  magic        8 bytes  "WARRENMF"
//!      8  version      u32      2
//!     12  flags        u32      see the constants in `flag`
//!     16  revision     u64      number of changes
//!     24  cluster_id   u128
//!     40  generation   u64
//!     48  later        u64      a later generation that the node has met; 0: none
//!     56  node_id      u64
//!     64  term         u64
//!     72  vote         u64      0: no vote in this term
//!     80  damage       2 × u64  term and index of the last record before the log was damaged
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

/// The bits of the field `flags`.
mod flag {
    pub(super) const COPIES_LOG: u32 = 1;
    pub(super) const LEADS_ALONE: u32 = 1 << 1;
    pub(super) const SETS_LOG_ASIDE: u32 = 1 << 2;
    pub(super) const DAMAGED: u32 = 1 << 3;
    pub(super) const KNOWS_LAST_RECORD: u32 = 1 << 4;
    pub(super) const NEEDS_NEW_ID: u32 = 1 << 5;
}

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

    /// Encodes the payload of a record that changes the members.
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

/// The state of a node whose log may lack records that the node has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Damage {
    /// The last record that the log had. `None`: the end of the log is lost, too.
    pub last: Option<RecordId>,
}

impl Damage {
    /// Returns the state after this damage and another one.
    pub(crate) fn and(self, other: Self) -> Self {
        let last = match (self.last, other.last) {
            (Some(own), Some(other)) => Some(own.max(other)),
            _ => None,
        };
        Self { last }
    }
}

/// The fate of records that a follower replaces by those of its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldRecords {
    /// The leader has them, or no leader has confirmed them.
    Delete,
    /// They may be confirmed, and the leader lacks them. Keep them in other files, and report this.
    SetAside,
}

/// The content of the member file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberFile {
    /// Number of changes to the file.
    pub revision: u64,
    /// Random id of the cluster. 0: the node has not joined a cluster yet.
    pub cluster: u128,
    /// Grows each time that an administrator continues the cluster without a majority.
    pub generation: u64,
    /// A later generation that this node has met. The node then takes no part in any cluster.
    pub later_generation: Option<u64>,
    /// Random id of this node, not 0.
    pub node: NodeId,
    /// True if another node has the same id. The next start replaces this file by that of a new node.
    pub needs_new_id: bool,
    /// The [location](crate::Start::location) of the node's last proven process, or of its first one. It tells a volume from
    /// its copy on another machine.
    pub location: Option<NonZeroU64>,
    /// The current term.
    pub term: u64,
    /// The node that this node voted for in the current term.
    pub vote: Option<NodeId>,
    /// The last terms of the records that this node has synced and knows to be committed. Later ones can be committed, too.
    /// They include records that the log has deleted.
    pub committed: LogTerms,
    /// Present until a process of this node is proven, if the log has lost or replaced records.
    pub damage: Option<Damage>,
    /// Present while the node replaces its log by a copy of the leader's. The files of the log are incomplete then.
    pub pending_copy: Option<OldRecords>,
    /// Permits the only voter of a cluster to begin its next term without an answer from the other configured nodes. The
    /// term uses up the permission. Only a process that is about to lead may set it, because an old copy of the volume must
    /// not have it.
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
    /// Another version of this binary wrote the file.
    #[error(
        "the member file has format version {0}, but this binary supports version {VERSION}. Start the version that wrote it"
    )]
    Version(u32),
}

impl MemberFile {
    /// Notes that the log may have had records behind its `last` readable one. Save the file afterwards.
    pub fn add_damage(&mut self, last: Option<RecordId>) {
        // A log that ends before a known commit has certainly lost its end.
        let last = last.filter(|last| *last >= self.committed.end());
        self.merge_damage(Damage { last });
        self.revision += 1;
    }

    /// Adds `damage` to earlier damage, from which the node has not recovered yet.
    pub(crate) fn merge_damage(&mut self, damage: Damage) {
        self.damage = match self.damage {
            Some(earlier) => Some(earlier.and(damage)),
            None => Some(damage),
        };
    }

    /// Creates the file of a new node without a cluster.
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
            damage: None,
            pending_copy: None,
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
        self.pending_copy.get_or_insert(OldRecords::Delete);
    }

    /// Returns the next content for a node that [needs a new id](Self::needs_new_id). It keeps only the fate of the old log.
    #[must_use]
    pub fn with_new_id(&self, node: NodeId) -> Self {
        Self {
            revision: self.revision + 1,
            pending_copy: self.pending_copy,
            ..Self::new(node)
        }
    }

    /// Continues the cluster in a later `generation`, with this node as its only member. `last`: the last record of its log.
    /// Records that only other nodes have are lost.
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
                // Records up to this one cannot change the members again.
                changed_by: last,
                previous_changed_by: last,
            },
            ..Self::new(self.node)
        };
    }

    /// Returns whether no other node can have a newer log: this node is the only voter, and the configuration lists no other
    /// node or a person has decided so. `listed`: the number of configured nodes.
    ///
    /// Only such a node may continue without damaged records before it has asked the others.
    pub fn is_alone(&self, listed: usize) -> bool {
        self.membership.current.voters == [self.node] && (listed <= 1 || self.may_lead_alone)
    }

    fn flags(&self) -> u32 {
        let knows_last_record = self.damage.is_some_and(|damage| damage.last.is_some());
        let sets_log_aside = self.pending_copy == Some(OldRecords::SetAside);
        let mut flags = 0;
        for (is_set, bit) in [
            (self.pending_copy.is_some(), flag::COPIES_LOG),
            (self.may_lead_alone, flag::LEADS_ALONE),
            (sets_log_aside, flag::SETS_LOG_ASIDE),
            (self.damage.is_some(), flag::DAMAGED),
            (knows_last_record, flag::KNOWS_LAST_RECORD),
            (self.needs_new_id, flag::NEEDS_NEW_ID),
        ] {
            if is_set {
                flags |= bit;
            }
        }
        flags
    }

    /// Encodes a slot of [`SLOT_LEN`] bytes. Write it to the slot with the older content first.
    ///
    /// # Panics
    /// The cluster has more than [`MEMBERS_MAX`] members.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SLOT_LEN);
        let last_before_damage = self.damage.and_then(|damage| damage.last);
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
        put_record(&mut bytes, last_before_damage.unwrap_or_default());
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

    /// Decodes the member file from the bytes of both slots.
    ///
    /// # Errors
    /// No slot is valid.
    pub fn decode(file: &[u8]) -> Result<Self, MemberFileError> {
        file.chunks(SLOT_LEN)
            .map(Self::decode_slot)
            .max_by_key(|slot| match slot {
                Ok(file) => Some(file.revision),
                // A damaged slot is older than all others.
                Err(_) => None,
            })
            .unwrap_or(Err(MemberFileError::Damaged))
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
        let later_generation = take(body)?;
        let node = take(body)?;
        let term = take(body)?;
        let vote = take(body)?;
        let last_before_damage = take_record(body)?;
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
        let damage = Damage {
            last: has(flag::KNOWS_LAST_RECORD).then_some(last_before_damage),
        };
        let old_records = if has(flag::SETS_LOG_ASIDE) {
            OldRecords::SetAside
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
            damage: has(flag::DAMAGED).then_some(damage),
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
