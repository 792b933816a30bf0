//! The person who administers the cluster, and does what the messages of the nodes ask for.
//!
//! A person is needed after the remaining case, after `cluster recover`, and after the loss of two volumes at once. All other
//! runs have to recover without one.

use std::collections::BTreeSet;
use std::time::Duration;

use warren_replication::{Change, Membership, RecordId, SharedMember, Stop};
use warren_storage::{Disk, FaultyDisk, Options, Recovered, quarantined_names, read_quarantined};

use super::World;
use super::machine::empty_disk;
use super::members::MemberHistory;
use crate::cluster::process::{open_log, write_member_file};

/// Time without a leader and without faults after which the person recovers a cluster that has reported lost records.
const PATIENCE: Duration = Duration::from_secs(30);

/// The records in the files that the person has saved, because a node has reported them.
#[derive(Default)]
pub(super) struct SavedRecords {
    /// The last records of whole logs.
    logs: Vec<RecordId>,
    /// Records from the ends of logs.
    records: BTreeSet<RecordId>,
}

impl World {
    /// Lets the person look at a machine from time to time. Lost records wait until the faults have ended.
    pub(super) fn apply_remedies(&mut self) {
        if !self.random.once_in(10) {
            return;
        }
        let number = self.random.below(self.machines.len());
        let is_healed = self.healed_at.is_some();
        match self.machines[number].stopped() {
            Some(Stop::Superseded { .. }) => {
                self.coverage.add("superseded nodes", 1);
                self.empty_volume(number);
            }
            Some(Stop::LeaderLacksRecords { .. }) if is_healed => {
                self.save_quarantined(number);
                let disk = self.machines[number].disk.restart();
                self.save_log(&disk);
                self.empty_volume(number);
            }
            _ if is_healed => {
                self.save_quarantined(number);
                self.remove_lost_member();
                self.recover_without_majority();
            }
            _ => {}
        }
    }

    /// Starts a node with an empty data directory.
    fn empty_volume(&mut self, number: usize) {
        self.trace(number, &"a person empties the volume");
        self.end_process(number, false);
        let machine = &mut self.machines[number];
        let was_bad = machine.is_bad;
        machine.disk = empty_disk(&mut self.random);
        machine.note_bad_volume();
        // A node of an earlier generation has no place that it could lose.
        machine.is_bad = was_bad || self.healed_at.is_some();
    }

    /// Reads the records that a node has quarantined, and deletes their files.
    pub(super) fn save_quarantined(&mut self, number: usize) {
        let disk = self.machines[number].disk.clone();
        for name in quarantined_names(&disk).expect("the disk works") {
            self.trace(number, &name);
            let is_whole_log = name.starts_with("quarantined-log-");
            if !is_whole_log {
                let read = read_quarantined(&disk, &name, |found| {
                    if let Recovered::Record { id, .. } = found {
                        self.saved_records.records.insert(id);
                    }
                });
                read.expect("the disk works");
                self.coverage.add("records quarantined", 1);
            }
            let log = FaultyDisk::new(4096);
            for file in disk.names() {
                if let Some(original) = file.strip_prefix(&format!("{name}.")) {
                    log.set_contents(original, &disk.contents(&file).expect("it is listed"));
                    disk.remove(&file).expect("the disk works");
                }
            }
            if is_whole_log {
                self.save_log(&log);
                self.coverage.add("logs quarantined", 1);
            }
        }
    }

    fn save_log(&mut self, disk: &FaultyDisk) {
        let last = self.last_record(disk);
        self.saved_records.logs.extend(last);
    }

    /// Opens a log without its corrupt records. `None`: too much is corrupt.
    fn last_record(&mut self, disk: &FaultyDisk) -> Option<RecordId> {
        let options = Options {
            accepts_loss: true,
            ..self.options()
        };
        let log = open_log(disk, options, &mut Membership::default());
        Some(log.ok()?.last())
    }

    /// Checks that each confirmed record is in the logs with these `ends`, or in files that a node has reported.
    pub(super) fn check_lost_records(&mut self, ends: &[RecordId]) {
        let mut lost = 0;
        for record in &self.ledger.confirmed {
            let has_record = |end: &RecordId| self.ledger.contains(*end, *record);
            if ends.iter().any(has_record) {
                continue;
            }
            assert!(self.ledger.is_remaining_case, "record {record} is lost");
            let saved = &self.saved_records;
            assert!(
                saved.records.contains(record) || saved.logs.iter().any(has_record),
                "record {record} is lost, and no node keeps and reports it"
            );
            lost += 1;
        }
        self.coverage.add("lost and reported records", lost);
    }

    /// Removes a member if several have lost their volumes, because the leader does not choose between them.
    fn remove_lost_member(&mut self) {
        let (Some(number), Some(leader)) = (self.serving(), self.leader()) else {
            return;
        };
        let mut lost = leader.consensus.members().voters;
        lost.retain(|node| self.machines.iter().all(|it| it.node != Some(*node)));
        if let [node, _, ..] = lost[..] {
            if self.members.removals.insert(node) {
                self.coverage.add("removals after two lost volumes", 1);
            }
            self.request(number, &Change::Remove(node, Vec::new()));
        }
    }

    /// Recovers the node with the newest log, if the nodes with lost records were the majority.
    fn recover_without_majority(&mut self) {
        let served_at = self.session.map(|session| session.served_at);
        let since = served_at.max(self.healed_at).unwrap_or_default();
        if !self.ledger.is_remaining_case || self.network.now < since + PATIENCE {
            return;
        }
        let mut ends = Vec::new();
        for number in 0..self.machines.len() {
            self.save_quarantined(number);
            ends.push(self.machines[number].durable);
        }
        // The other nodes stop and keep their logs.
        self.check_lost_records(&ends);
        let survivor = (0..ends.len()).max_by_key(|number| ends[*number]);
        if self.recover(survivor.expect("there are machines")) {
            self.coverage.add("recoveries after lost records", 1);
        }
    }

    /// Runs `warren cluster recover` on a machine. Returns false if the command refuses.
    pub(super) fn recover(&mut self, number: usize) -> bool {
        self.end_process(number, false);
        let disk = self.machines[number].disk.clone();
        let Some(mut content) = self.machines[number].member_file() else {
            return false;
        };
        let is_current = content.cluster != 0 && content.generation == self.ledger.generation;
        if !is_current || content.pending_copy.is_some() {
            return false;
        }
        let Some(last) = self.last_record(&disk) else {
            return false;
        };
        self.trace(number, &"a person recovers the cluster");
        self.ledger.begin_generation(last);
        self.ledger.has_accepted_loss = self.machines[number].is_bad;
        content.recover(self.ledger.generation, last);
        // The node was running, and starts again at once.
        content.may_lead_alone = true;
        write_member_file(&disk, &content);
        self.members = MemberHistory::new(&[content.node]);
        self.saved_records = SavedRecords::default();
        self.clients.accept_loss();
        self.healed_at = self.healed_at.and(Some(self.network.now));
        for machine in &mut self.machines {
            machine.is_bad = false;
            machine.durable = RecordId::default();
        }
        true
    }
}
