//! Repairs corrupt log records by fetching them from other nodes, which store the same bytes at the same offsets.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_consensus::{Listed, Node, NodeId, RecordId};
use warren_storage::{
    CorruptPart, Disk, Log, LogError, LogReader, Missing, OpenError, Options, Position, ReadError,
    Recovered, disk::is_no_space, is_bad_sector,
};

use crate::member::SharedMember;

/// Access to the other members' logs.
pub trait OtherLogs {
    /// Returns the records of `part` from the first member that has them. See [`ask_members`].
    fn records(&self, part: &CorruptPart) -> FoundRecords;

    /// Reports that a repair didn't stick on this node's disk, so the node depends on the other members' copies.
    fn report_failed_repair(&self) {}
}

/// `None` stands for a node with no peers, which holds the only copy of its log.
impl<T: OtherLogs> OtherLogs for Option<T> {
    fn records(&self, part: &CorruptPart) -> FoundRecords {
        match self {
            Some(others) => others.records(part),
            None => FoundRecords::Nobody,
        }
    }

    fn report_failed_repair(&self) {
        if let Some(others) = self {
            others.report_failed_repair();
        }
    }
}

/// The combined result of asking the other members for records.
#[derive(Debug)]
pub enum FoundRecords {
    /// A member has all or some of the records.
    Records(Bytes),
    /// No member has them.
    Nobody,
    /// A majority has lost the records, and no member has them or a checkpoint that covers them. The cluster can only continue
    /// without them.
    Lost,
    /// A member didn't respond, or may receive the records later.
    Unknown,
}

/// One member's response: the records, or why it doesn't have them. `None` if it didn't respond.
pub type MemberAnswer = Option<Result<Bytes, Missing>>;

/// A node to ask for records.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// Another member.
    Member(NodeId),
    /// The node at this configured address, which hasn't joined the cluster. It may still hold a log if it has lost its id.
    Joining(&'a str),
}

/// Asks each node in turn for the records in `part`, until one has them. `ask` may block.
pub fn ask_members(
    member: &impl SharedMember,
    part: &CorruptPart,
    mut ask: impl FnMut(Source<'_>, &CorruptPart) -> MemberAnswer,
) -> FoundRecords {
    let asked = match member.read(|member| members_to_ask(&member.node)) {
        Ok(asked) => asked,
        Err(answer) => return answer,
    };
    let last = member.read(|member| last_corrupt_record(&member.node, part));
    let part = &CorruptPart { last, ..*part };
    let own = member.read(|member| member.node.id());
    let members = member.members();
    let mut reasons = vec![(own, Some(Missing::Corrupt))];
    for node in asked {
        match ask(Source::Member(node), part) {
            Some(Ok(records)) => return FoundRecords::Records(records),
            Some(Err(missing)) => reasons.push((node, Some(missing))),
            None => reasons.push((node, None)),
        }
    }
    for (address, listed) in member.read(|member| member.node.listed().clone()) {
        if listed == Listed::Empty
            && let Some(Ok(records)) = ask(Source::Joining(&address), part)
        {
            return FoundRecords::Records(records);
        }
    }
    without_records(&reasons, &members.voters)
}

/// Returns the members to ask for intact copies of corrupt records, or `Err` with the result if it is known without asking.
fn members_to_ask(node: &Node) -> Result<Vec<NodeId>, FoundRecords> {
    let mut asked: Vec<NodeId> = node
        .members()
        .all()
        .filter(|other| *other != node.id())
        .collect();
    let own = node.id();
    if node.leader() == Some(own) {
        // Only narrow the list after a commit, which shows that a majority of running nodes has had every record.
        if node.committed() == 0 || node.listed().values().any(|it| *it == Listed::Silent) {
            return Ok(asked);
        }
    } else if node.members().voters != [own] {
        // Ask everyone. Otherwise we could start without records that a voter missing from the configuration still holds.
        return Ok(asked);
    } else if let Some(answer) = answer_for_only_voter(node) {
        return Err(answer);
    }
    // Every configured node is responding, so any other member must have lost its volume. Don't wait for it, because removing it
    // may depend on this repair.
    asked.retain(|member| {
        node.listed()
            .values()
            .any(|it| *it == Listed::Node(*member))
    });
    Ok(asked)
}

/// Returns the last record in `part`, if this node knows it.
///
/// Another node only supplies records if it can verify that the logs match, using either the part's last record or the next one.
/// Its log may end with the part, for example when the next record is this leader's first, and then only the last record works.
fn last_corrupt_record(node: &Node, part: &CorruptPart) -> Option<RecordId> {
    if let Some(last) = part.last {
        return Some(last);
    }
    let next = part.next?;
    node.log().at(next.index.saturating_sub(1))
}

/// Handles a node whose volume lists it as the sole voter. The volume may predate a scale-up, in which case its members aren't
/// the nodes that hold the records. Returns the result, or `None` if the members should be asked as usual.
fn answer_for_only_voter(node: &Node) -> Option<FoundRecords> {
    let members = node.members();
    // Start at 1 to count this node.
    let mut answering = 1;
    for listed in node.listed().values() {
        match *listed {
            Listed::Silent => {}
            Listed::Node(other) if other == node.id() => {}
            Listed::Node(other) if members.all().all(|member| member != other) => {
                return Some(FoundRecords::Nobody);
            }
            Listed::Node(_) | Listed::Empty => answering += 1,
        }
    }
    // An unresponsive node may have the records.
    if answering < node.listed().len() {
        return Some(FoundRecords::Unknown);
    }
    None
}

/// Decides the result when no member supplied the records. A reason of `None` means that the member didn't respond.
fn without_records(reasons: &[(NodeId, Option<Missing>)], voters: &[NodeId]) -> FoundRecords {
    let answers: Vec<Option<Missing>> = reasons.iter().map(|(_, reason)| *reason).collect();
    if answers.contains(&None) {
        return FoundRecords::Unknown;
    }
    // Only a majority can declare records lost. A minority may have lost uncommitted records, and must follow the others instead.
    let corrupt_voters = reasons
        .iter()
        .filter(|(node, reason)| voters.contains(node) && *reason == Some(Missing::Corrupt))
        .count();
    // A member whose checkpoint covers the records has lost nothing, and the others can copy its log.
    let is_checkpointed = answers.contains(&Some(Missing::Checkpointed));
    if 2 * corrupt_voters > voters.len() && !is_checkpointed {
        return FoundRecords::Lost;
    }
    if answers.contains(&Some(Missing::Behind)) {
        return FoundRecords::Unknown;
    }
    FoundRecords::Nobody
}

/// This node's log, as offered to other nodes that need intact records for a repair.
#[derive(Clone)]
pub enum OfferedLog<D: Disk> {
    /// The log isn't open yet.
    Closed,
    /// The log can be read. Even a corrupt log stays readable until it is replaced, because the leader may need records from it.
    Readable(LogReader<D>),
    /// The log is being replaced with a copy of the leader's.
    Replaced,
}

impl<D: Disk> OfferedLog<D> {
    /// Keeps offering this node's `segments` while it waits for a copy of the leader's log, because the next leader may need
    /// them.
    ///
    /// # Errors
    /// Returns the error of `segments`.
    pub fn wait_for_copy<E>(
        &mut self,
        segments: impl FnOnce() -> Result<LogReader<D>, E>,
    ) -> Result<(), E> {
        if matches!(self, Self::Closed) {
            *self = Self::Readable(segments()?);
        }
        Ok(())
    }

    /// Returns the raw bytes at `position` without verifying them. Blocks on the disk.
    pub fn bytes(&self, position: Position) -> MemberAnswer {
        match self {
            Self::Readable(log) => match log.read_part(position) {
                Ok(bytes) => Some(Ok(bytes)),
                // Don't report the bytes as missing: the error may be transient, and this could be the last copy.
                Err(ReadError::Io { source, .. }) if !is_bad_sector(&source) => None,
                Err(_) => Some(Err(Missing::Absent)),
            },
            Self::Closed => None,
            Self::Replaced => Some(Err(Missing::Absent)),
        }
    }

    /// Looks up records that are corrupt on another node. `leads` is true if that node is the leader. Blocks on the disk.
    ///
    /// A log that ends before the records normally reports that it may receive them later. That can't happen if the leader itself
    /// is missing them, so they are then reported as absent.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn records(&self, part: &CorruptPart, leads: bool) -> Result<MemberAnswer, LogError> {
        let answer = match self {
            Self::Readable(log) => log.offer(part)?,
            Self::Closed => return Ok(None),
            Self::Replaced => Err(Missing::Absent),
        };
        if leads && answer == Err(Missing::Behind) {
            return Ok(Some(Err(Missing::Absent)));
        }
        Ok(Some(answer))
    }
}

/// The outcome of a repair, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repaired {
    /// All records are intact.
    Completely,
    /// Some records are still corrupt, and no node has them.
    Partly,
    /// Some records are still corrupt, but a retry may succeed, for example because a node didn't respond.
    NotYet,
}

/// Verifies every record in a segment and replaces the corrupt ones. Blocks on the disk and on other nodes.
///
/// # Errors
/// Fails on a disk error.
pub fn repair_segment<D: Disk>(
    reader: &LogReader<D>,
    segment: u32,
    others: &impl OtherLogs,
) -> Result<Repaired, LogError> {
    let mut repaired = Repaired::Completely;
    for (_, answer) in unrepaired_parts(reader, segment, others)? {
        let state = match answer {
            FoundRecords::Records(_) | FoundRecords::Unknown => Repaired::NotYet,
            FoundRecords::Nobody | FoundRecords::Lost => Repaired::Partly,
        };
        repaired = repaired.max(state);
    }
    Ok(repaired)
}

/// Repairs as much of a segment as possible. Returns the parts that are still corrupt, each with the other members' last
/// response.
fn unrepaired_parts<D: Disk>(
    reader: &LogReader<D>,
    segment: u32,
    others: &impl OtherLogs,
) -> Result<Vec<(CorruptPart, FoundRecords)>, LogError> {
    let mut parts = reader.corrupt_parts(segment)?;
    loop {
        let mut answers = Vec::new();
        let mut has_replaced = false;
        for part in &parts {
            let answer = others.records(part);
            if let FoundRecords::Records(records) = &answer {
                has_replaced |= reader.replace(part, records)?;
            }
            answers.push((*part, answer));
        }
        if !has_replaced {
            return Ok(answers);
        }
        // Go round again, because one member may have supplied only some of a part's records and another may have the rest.
        let remaining = reader.corrupt_parts(segment)?;
        if remaining == parts {
            others.report_failed_repair();
            return Ok(answers);
        }
        parts = remaining;
    }
}

/// A log that is too corrupt to open at startup without losing records.
///
/// Every node could be corrupt in a different place. None of them could lead, even though each record is intact somewhere, so
/// nodes repair each other before opening their logs.
pub struct CorruptLog<D: Disk> {
    log: Log<D>,
    segments: BTreeSet<u32>,
}

/// What a node with a corrupt log should do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextStep {
    /// Ask the other nodes again.
    Repeat,
    /// Open the repaired log.
    Open,
    /// Open the log without these [lost parts](Options::lost_parts).
    OpenWithout(Vec<CorruptPart>),
    /// Make a full copy of the leader's log.
    Copy,
}

impl<D: Disk> CorruptLog<D> {
    /// Opens the log for repair, skipping corrupt records. `last` is the last readable record. Returns `None` if repairing
    /// records isn't enough and the node must make a full copy of the leader's log.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn open(disk: D, options: Options, last: RecordId) -> Result<Option<Self>, OpenError> {
        let options = Options {
            accepts_loss: true,
            required: last,
            ..options
        };
        let mut segments = BTreeSet::new();
        let opened = Log::open(disk, options, |found| {
            if let Recovered::Corrupt { position, .. } = found {
                segments.insert(position.segment);
            }
        });
        match opened {
            Ok(log) if !segments.is_empty() => Ok(Some(Self { log, segments })),
            // The checkpoint may be corrupt too.
            Ok(_) | Err(OpenError::Corrupt { .. }) => Ok(None),
            // Out of disk space. A full copy frees the space that this log takes up.
            Err(OpenError::Disk(LogError::Io { source, .. })) if is_no_space(&source) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns a reader for serving other nodes' repair requests.
    pub fn reader(&self) -> LogReader<D> {
        self.log.reader()
    }

    /// Fetches the corrupt records from other nodes. `has_leader` is true if there is a leader whose log could be copied instead.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn repair(&self, others: &impl OtherLogs, has_leader: bool) -> Result<NextStep, LogError> {
        let reader = self.reader();
        let mut lost_parts = Vec::new();
        for segment in &self.segments {
            if !reader.has_segment(*segment) {
                // The segment header is corrupt, so this log can't be opened, although other nodes can still read from it.
                return Ok(NextStep::Copy);
            }
            for (part, answer) in unrepaired_parts(&reader, *segment, others)? {
                match answer {
                    // Any leader would be missing the same records, so copying its log wouldn't help.
                    FoundRecords::Lost => lost_parts.push(part),
                    FoundRecords::Records(_) | FoundRecords::Unknown if !has_leader => {
                        return Ok(NextStep::Repeat);
                    }
                    _ => return Ok(NextStep::Copy),
                }
            }
        }
        if lost_parts.is_empty() {
            return Ok(NextStep::Open);
        }
        Ok(NextStep::OpenWithout(lost_parts))
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use Missing::{Absent, Behind, Checkpointed, Corrupt};
    use warren_consensus::{Corruption, LogTerms, MemberFile, ProcessId, Start};

    use super::*;

    #[test]
    fn only_voter_accepts_a_loss_only_if_no_listed_node_has_joined() {
        let mut file = MemberFile::new(NodeId(1));
        file.membership.current.voters = vec![NodeId(1)];
        assert!(file.is_alone(1) && !file.is_alone(3));
        file.membership.current.learners = vec![NodeId(4), NodeId(5)];
        let start = Start {
            now: Duration::ZERO,
            election_delay: Duration::from_secs(1),
            listed: ["a", "b", "c"].map(str::to_owned).to_vec(),
            process: ProcessId(1),
            location: None,
            time_of_day: Duration::ZERO,
            random: 0,
            corruption: Some(Corruption { last: None }),
            proof: None,
        };
        let mut node = Node::start(file, LogTerms::default(), start);
        node.found(Duration::ZERO, "b", Listed::Empty);
        for (third, expected) in [
            (Listed::Silent, "Err(Unknown)"),
            (Listed::Node(NodeId(3)), "Err(Nobody)"),
            (Listed::Empty, "Ok([])"),
            (Listed::Node(NodeId(4)), "Ok([NodeId(4)])"),
        ] {
            node.found(Duration::ZERO, "c", third);
            assert_eq!(format!("{:?}", members_to_ask(&node)), expected);
        }
    }

    #[test]
    fn loss_is_accepted_only_if_all_answer_and_a_majority_has_the_corruption() {
        let voters = [1, 2, 3].map(NodeId);
        for (second, third, expected) in [
            (Some(Corrupt), Some(Corrupt), "Lost"),
            (Some(Corrupt), Some(Behind), "Lost"),
            (Some(Corrupt), None, "Unknown"),
            (Some(Corrupt), Some(Checkpointed), "Nobody"),
            (Some(Absent), Some(Absent), "Nobody"),
            (Some(Behind), Some(Behind), "Unknown"),
        ] {
            let reasons: Vec<_> = voters
                .into_iter()
                .zip([Some(Corrupt), second, third])
                .collect();
            let found = without_records(&reasons, &voters);
            assert_eq!(format!("{found:?}"), expected, "{reasons:?}");
        }
    }
}
