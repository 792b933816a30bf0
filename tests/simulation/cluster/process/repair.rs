//! Repairs the log of a node with the records of others. See `broker/src/cluster/other_logs.rs`.

use warren_replication::{
    FoundRecords, NextStep, OtherLogs, Repaired, SharedMember, ask_members, repair_segment,
};
use warren_storage::DamagedPart;

use super::{Environment, Presence, Process, Stage};

/// The logs that a process can reach now.
pub(in crate::cluster) struct ReachableLogs<'a>(pub &'a Process, pub &'a Environment<'a>);

impl OtherLogs for ReachableLogs<'_> {
    fn records(&self, part: &DamagedPart) -> FoundRecords {
        let Self(process, env) = self;
        ask_members(&process.consensus, part, |asked, part| {
            for (machine, presence) in env.machines.iter().enumerate() {
                if let Presence::Runs { node, log, .. } = presence
                    && *node == asked
                    && env.network.reaches(process.endpoint.machine, machine)
                {
                    let found = log.records(part, process.view().leads);
                    return found.expect("the disk works");
                }
            }
            FoundRecords::Unknown
        })
    }
}

impl Process {
    /// Repairs the log before the node follows, or later the records that it has not read at its start. See also
    /// `broker/src/node_log/log_check.rs`.
    pub(super) fn repair(&mut self, env: &Environment<'_>) {
        let others = ReachableLogs(self, env);
        if let Stage::Repairs(damaged) = &self.stage {
            let next = damaged.repair(&others, self.view().leader.is_some());
            match next.expect("the disk works") {
                NextStep::Repeat => {}
                NextStep::Open => self.follow_with_own_log(self.consensus.membership()),
                NextStep::Copy => self.stage = Stage::Copies(None),
            }
        } else if let Some(log) = self.log() {
            let mut segments = log.retention().segments().into_iter();
            self.is_intact = segments.all(|segment| {
                let repaired = repair_segment(&log.reader(), segment, &others);
                // The other nodes may have deleted a segment without messages.
                repaired.expect("the disk works") != Repaired::NotYet
            });
        }
    }
}
