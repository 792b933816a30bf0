//! Replaces the log of a node by a copy of the leader's. See `broker/node/cluster/src/copies.rs`.

use warren_replication::{
    LogTerms, Member, Membership, Node, OfferedLog, OldRecords, SharedMember,
};
use warren_storage::{
    CorruptPart, LogError, OpenError, Options, quarantine_log, reader_of_segments, receive_file,
    remove_log,
};

use super::{Environment, Process, Stage, open_log};
use crate::cluster::network::Frame;

impl Process {
    /// Copies all files of the leader's log.
    pub(super) fn copy_files(&mut self, env: &mut Environment<'_>) {
        let Stage::Copies(connection) = self.stage else {
            return;
        };
        let segments = || reader_of_segments(self.disk.clone(), &self.options);
        self.offered_log.wait_for_copy(segments).expect("it reads");
        if connection.is_none() && !self.prepare_copy() {
            return;
        }
        let Some(connection) = connection.filter(|it| env.network.is_open(*it)) else {
            self.stage = Stage::Copies(self.ask_leader(Frame::RequestFiles(self.node), env));
            return;
        };
        match env.network.receive(connection, self.endpoint) {
            None => {}
            Some(Frame::BeginOfFiles) => {
                let is_saved = self.saved.pending_copy == Some(OldRecords::Delete);
                assert!(is_saved, "a log is deleted before that decision is saved");
                self.offered_log = OfferedLog::Replaced;
                self.durable = LogTerms::default();
                remove_log(&self.disk).expect("the disk works");
            }
            Some(Frame::File(name, len, used))
                if receive_file(&self.disk, &name, len, used.len() as u64, &used[..]).is_ok() => {}
            Some(Frame::EndOfFiles(membership)) => {
                env.coverage.add("copied logs", 1);
                self.follow_with_own_log(membership, Vec::new());
            }
            // The volume is full, or the leader still repairs its own log. The node copies all files again.
            Some(_) => self.stage = Stage::Copies(None),
        }
    }

    /// Returns whether the old log may be deleted. Quarantines it if it has records that the leader lacks.
    fn prepare_copy(&mut self) -> bool {
        let Some(old_records) = self.consensus.node(Node::pending_copy) else {
            self.needs_files = true;
            return false;
        };
        if !self.consensus.node(Node::is_saved) {
            return false;
        }
        if old_records == OldRecords::Quarantine {
            self.offered_log = OfferedLog::Replaced;
            self.durable = LogTerms::default();
            quarantine_log(&self.disk).expect("the disk works");
            self.consensus.step(Member::old_log_is_quarantined);
        }
        old_records == OldRecords::Delete
    }

    /// Opens the copied or repaired log, without the `lost_parts`. If it is corrupt, copies all files again.
    pub(super) fn follow_with_own_log(
        &mut self,
        mut membership: Membership,
        lost_parts: Vec<CorruptPart>,
    ) {
        self.stage = Stage::Copies(None);
        self.offered_log = OfferedLog::Closed;
        let options = Options {
            lost_parts,
            ..self.options.clone()
        };
        match open_log(&self.disk, options, &mut membership) {
            Ok(log) => {
                self.consensus
                    .step(|member| member.open_log(log.terms().clone(), membership));
                self.follow_with(log);
            }
            Err(OpenError::Corrupt { .. }) => {}
            Err(OpenError::Disk(LogError::NoSpace { .. })) => self.stage = Stage::Ends,
            Err(error) => panic!("a log cannot be opened: {error}"),
        }
    }
}
