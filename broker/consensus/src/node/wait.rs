//! Works out which safety rule is blocking an election.

use alloc::vec::Vec;

use super::{Listed, Node, Role};
use crate::event::{Wait, WaitReason};

impl Node {
    /// Returns what is blocking an election. Returns `None` if there is a leader, or if all that's missing is a majority.
    pub fn waits_for(&self) -> Option<Wait> {
        let mut absent = Vec::new();
        for (address, answer) in &self.listed {
            if *answer == Listed::Silent {
                absent.push(address.clone());
            }
        }
        let reason = self.wait_reason()?;
        Some(Wait { reason, absent })
    }

    fn wait_reason(&self) -> Option<WaitReason> {
        if let Some(stop) = self.stopped() {
            return Some(WaitReason::Stopped(stop));
        }
        if self.leader().is_some() {
            return None;
        }
        if self.corruption().is_some() {
            return Some(WaitReason::Corrupt);
        }
        if !self.has_log() {
            return Some(WaitReason::NoLog);
        }
        if self.log.end() < self.known_commit() {
            return Some(WaitReason::Behind);
        }
        if self.is_only_voter() {
            return Some(WaitReason::LoneVoter);
        }
        let Role::Candidate(candidacy) = &self.role else {
            return None;
        };
        let voters = &self.members().voters;
        let granted = voters.iter().filter(|it| candidacy.votes.contains_key(it));
        if self.has_willing_majority(candidacy) {
            Some(WaitReason::Unproven)
        } else if granted.count() <= voters.len() / 2 {
            None
        } else if self.waits_for_all_nodes {
            Some(WaitReason::AllNodes)
        } else {
            Some(WaitReason::Doubtful)
        }
    }
}
