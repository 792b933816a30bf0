//! Repairs the log of a node with the records and checkpoints of others. See `broker/node/cluster/src/other_logs.rs`.

use warren_replication::{
    CorruptLog, FoundRecords, NextStep, OfferedLog, OtherLogs, RecordId, Repaired, SharedMember,
    Source, ask_members, last_for_checkpoint, repair_segment,
};
use warren_storage::{
    CorruptPart, FaultyDisk, LogError, Retention, is_no_space, reader_of_segments,
};

use super::peers::{Listener, Presence};
use super::{Environment, Process, Stage};

/// The logs that a process can reach now.
pub(in crate::cluster) struct ReachableLogs<'a>(pub &'a Process, pub &'a Environment<'a>);

impl OtherLogs for ReachableLogs<'_> {
    fn records(&self, part: &CorruptPart) -> FoundRecords {
        let Self(process, env) = self;
        ask_members(&process.consensus, part, |asked, part| {
            let log = match asked {
                Source::Member(node) => process.dial(node, env)?.log.clone(),
                Source::Joining(address) => process.log_of_joining_node(address, env)?,
            };
            let found = log.records(part, process.view().leads);
            found.expect("the disk works")
        })
    }
}

impl Process {
    /// Returns the old log of a node that has not joined, if this process reaches it.
    fn log_of_joining_node(
        &self,
        address: &str,
        env: &Environment<'_>,
    ) -> Option<OfferedLog<FaultyDisk>> {
        let machine: usize = address.parse().expect("an address is a number");
        let Presence::Empty(disk) = &env.machines[machine] else {
            return None;
        };
        if !env.network.reaches(self.endpoint.machine, machine) {
            return None;
        }
        let reader = reader_of_segments(disk.restart(), &self.options).ok()?;
        Some(OfferedLog::Readable(reader))
    }

    /// Begins the repair of a log that does not open. `last`: its last readable record.
    pub(super) fn begin_repair(&mut self, last: RecordId) {
        let reader = reader_of_segments(self.disk.clone(), &self.options).expect("it reads");
        let installer = reader.checkpoint_installer(self.options.cluster_id, last);
        if let Some(installer) = installer.expect("the disk works") {
            self.offered_log = OfferedLog::Readable(reader);
            self.stage = Stage::RepairsCheckpoint(installer, last);
        } else {
            self.begin_repair_of_records(last);
        }
    }

    fn begin_repair_of_records(&mut self, last: RecordId) {
        let opened = CorruptLog::open(self.disk.clone(), self.options.clone(), last);
        if let Some(corrupt) = opened.expect("the disk works") {
            self.offered_log = OfferedLog::Readable(corrupt.reader());
            self.stage = Stage::Repairs(Box::new(corrupt));
        } else {
            self.follow_with_own_log(self.consensus.membership(), Vec::new());
        }
    }

    /// Repairs the log before the node follows, or later the records that it has not read at its start. See also
    /// `broker/node/engine/src/node_log/log_check.rs`.
    pub(super) fn repair(&mut self, env: &mut Environment<'_>) {
        let others = ReachableLogs(self, env);
        let has_leader = self.view().leader.is_some();
        if let Stage::RepairsCheckpoint(installer, last) = &self.stage {
            let members = self.consensus.members();
            let mut listeners = members.all().filter_map(|node| self.dial(node, env));
            if listeners.any(|listener| self.copy_checkpoint(listener, installer).is_some()) {
                env.coverage.add("repaired checkpoints", 1);
                self.begin_repair_of_records(*last);
            } else if has_leader {
                self.stage = Stage::Copies(None);
            }
        } else if let Stage::Repairs(corrupt) = &self.stage {
            let membership = self.consensus.membership();
            match corrupt.repair(&others, has_leader).expect("the disk works") {
                NextStep::Repeat => {}
                NextStep::Open => {
                    env.coverage.add("repaired logs", 1);
                    self.follow_with_own_log(membership, Vec::new());
                }
                NextStep::OpenWithout(parts) => self.follow_with_own_log(membership, parts),
                NextStep::Copy => self.stage = Stage::Copies(None),
            }
        } else if let Some(log) = self.log() {
            let mut is_intact = true;
            for segment in log.retention().segments() {
                match repair_segment(&log.reader(), segment, &others) {
                    // The repair of a shortened file needs space.
                    Err(LogError::Io { source, .. }) if is_no_space(&source) => {
                        self.has_aborted = true;
                        return;
                    }
                    // The other nodes may have deleted a segment without messages.
                    repaired => is_intact = repaired.expect("the disk works") != Repaired::NotYet,
                }
                if !is_intact {
                    break;
                }
            }
            self.is_intact = is_intact;
        }
    }

    /// Installs the checkpoint of another node. `None`: that node has none that fits this log.
    fn copy_checkpoint(&self, other: &Listener, installer: &Retention<FaultyDisk>) -> Option<()> {
        let (OfferedLog::Readable(reader), Some(retention)) = (&other.log, &other.retention) else {
            return None;
        };
        if other.consensus.membership().changed_by > self.consensus.membership().changed_by {
            return None;
        }
        let file = retention.checkpoint_file().expect("the disk works")?;
        let last = last_for_checkpoint(&other.consensus, reader)?;
        let len = file.used_len();
        installer.install(file, len, last).ok().map(drop)
    }
}
