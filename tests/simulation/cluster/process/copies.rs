//! Replaces the log of a node by a copy of the leader's. See `broker/src/cluster/copies.rs`.

use warren_replication::{LogTerms, Member, Membership, OfferedLog, SharedMember};
use warren_storage::{LogError, OpenError, reader_of_segments, receive_file, remove_log};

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
        if !self.consensus.step(Member::prepare_copy) {
            return;
        }
        let Some(connection) = connection.filter(|it| env.network.is_open(*it)) else {
            self.stage = Stage::Copies(self.ask_leader(Frame::RequestFiles(self.node), env));
            return;
        };
        match env.network.receive(connection, self.endpoint) {
            None => {}
            Some(Frame::BeginOfFiles) => {
                let is_saved = self.saved.stored_end.is_some();
                assert!(is_saved, "a log is deleted before its end is saved");
                (self.offered_log, self.durable) = (OfferedLog::Replaced, LogTerms::default());
                remove_log(&self.disk).expect("the disk works");
            }
            Some(Frame::File(name, len, used))
                if receive_file(&self.disk, &name, len, used.len() as u64, &used[..]).is_ok() => {}
            Some(Frame::EndOfFiles(membership)) => {
                env.coverage.add("copied logs", 1);
                self.follow_with_own_log(membership);
            }
            // The volume is full, or the leader still repairs its own log. The node copies all files again.
            Some(_) => self.stage = Stage::Copies(None),
        }
    }

    /// Opens the copied or repaired log. If it is damaged, copies all files again.
    pub(super) fn follow_with_own_log(&mut self, mut membership: Membership) {
        (self.stage, self.offered_log) = (Stage::Copies(None), OfferedLog::Closed);
        match open_log(&self.disk, self.options.clone(), &mut membership) {
            Ok(log) => {
                self.consensus
                    .step(|member| member.finish_copy(log.terms().clone(), membership));
                self.follow_with(log);
            }
            Err(OpenError::Corrupt { .. }) => {}
            Err(OpenError::Disk(LogError::NoSpace { .. })) => self.stage = Stage::Ends,
            Err(error) => panic!("a log cannot be opened: {error}"),
        }
    }
}
