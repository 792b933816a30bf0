//! The thread of a follower that copies records to its log.

use std::collections::VecDeque;

use warren_replication::{FollowerLog, LogTerms, NodeId, ReceivedPiece};
use warren_storage::{FaultyDisk, Log};

use crate::consensus::Consensus;

/// Pieces that may wait for the log.
const WAITING_PIECES: usize = 8;

pub(super) struct Copier {
    pub(super) log: FollowerLog<FaultyDisk, Consensus>,
    pieces: VecDeque<(NodeId, ReceivedPiece)>,
    /// True if records or a link wait for a sync.
    wants_sync: bool,
}

impl Copier {
    pub(super) fn new(log: Log<FaultyDisk>, consensus: Consensus) -> Self {
        Self {
            log: FollowerLog::new(log, consensus),
            pieces: VecDeque::new(),
            wants_sync: true,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.pieces.len() < WAITING_PIECES
    }

    pub(super) fn push(&mut self, leader: NodeId, received: ReceivedPiece) {
        self.pieces.push_back((leader, received));
    }

    /// Returns the terms of the log when it has handled all pieces.
    pub(super) fn terms(&mut self) -> Option<LogTerms> {
        if !self.is_idle() {
            return None;
        }
        self.wants_sync = true;
        Some(self.log.log().terms().clone())
    }

    fn is_idle(&self) -> bool {
        self.pieces.is_empty() && !self.log.waits_for_space()
    }

    /// Returns whether all received records are synced, so that this node can lead with the log.
    pub(super) fn has_ended(&self) -> bool {
        self.is_idle() && !self.wants_sync
    }

    /// Handles the waiting pieces, or syncs those of the last call. Returns whether the log has
    /// synced.
    pub(super) fn work(&mut self) -> bool {
        if std::mem::take(&mut self.wants_sync) {
            self.log.sync().expect("the disk works");
            return true;
        }
        if self.log.waits_for_space() {
            self.wants_sync = true;
            self.log.retry().expect("the disk works");
        }
        while !self.log.waits_for_space()
            && let Some((leader, received)) = self.pieces.pop_front()
        {
            self.wants_sync = true;
            self.log.copy(leader, received).expect("the disk works");
        }
        // The next call syncs. Until then, other threads can read the written records.
        self.log.log_mut().write().expect("the disk works");
        false
    }
}
