//! Repairs damaged records of the log with those of other nodes, which have the same bytes at the same places.

use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_consensus::{Listed, Node, NodeId, RecordId};
use warren_storage::{
    DamagedPart, Disk, Log, LogError, LogReader, Missing, OpenError, Options, Position, ReadError,
    Recovered, disk::is_no_space, is_bad_sector,
};

use crate::member::SharedMember;

/// The logs of the other members.
pub trait OtherLogs {
    /// Returns the records of `part` from the first member that has them. See [`ask_members`].
    fn records(&self, part: &DamagedPart) -> FoundRecords;

    /// Reports that this node depends on the other logs, because its disk does not keep their records.
    fn report_failed_repair(&self) {}
}

/// Without other members, this node has the only copy.
impl<T: OtherLogs> OtherLogs for Option<T> {
    fn records(&self, part: &DamagedPart) -> FoundRecords {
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

/// The answer of all other members.
#[derive(Debug)]
pub enum FoundRecords {
    /// A member has all or some of the records.
    Records(Bytes),
    /// No member has them.
    Nobody,
    /// No member has the records or a checkpoint with their effect, and a majority has lost them. The cluster can only continue
    /// without them.
    Lost,
    /// A member does not answer, or may get the records later.
    Unknown,
}

/// The records of one member, or the reason why it has none. `None`: the member does not answer.
pub type MemberAnswer = Option<Result<Bytes, Missing>>;

/// A node that may have records.
#[derive(Debug, Clone, Copy)]
pub enum Source<'a> {
    /// Another member.
    Member(NodeId),
    /// The node at this listed address, which has not joined the cluster. It has a log if it has lost its id.
    Joining(&'a str),
}

/// Asks one node after the other for the records of `part`, until one has them. `ask` may wait for the answer.
pub fn ask_members(
    member: &impl SharedMember,
    part: &DamagedPart,
    mut ask: impl FnMut(Source<'_>, &DamagedPart) -> MemberAnswer,
) -> FoundRecords {
    let asked = match member.read(|member| members_to_ask(&member.node)) {
        Ok(asked) => asked,
        Err(answer) => return answer,
    };
    let last = member.read(|member| last_damaged_record(&member.node, part));
    let part = &DamagedPart { last, ..*part };
    let own = member.read(|member| member.node.id());
    let members = member.members();
    let mut reasons = vec![(own, Some(Missing::Damaged))];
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

/// Returns the other members that may have damaged records, or the answer if it is known without them.
fn members_to_ask(node: &Node) -> Result<Vec<NodeId>, FoundRecords> {
    let mut asked: Vec<NodeId> = node
        .members()
        .all()
        .filter(|other| *other != node.id())
        .collect();
    let own = node.id();
    if node.leader() == Some(own) {
        // After a commit, a majority of running nodes has had all records.
        if node.committed() == 0 || node.listed().values().any(|it| *it == Listed::Silent) {
            return Ok(asked);
        }
    } else if node.members().voters != [own] {
        // The node would start without the records, although an unlisted voter may have them.
        return Ok(asked);
    } else if let Some(answer) = answer_for_only_voter(node) {
        return Err(answer);
    }
    // All listed nodes answer, so a member that is none of them has lost its volume. Its removal can depend on this repair.
    asked.retain(|member| {
        node.listed()
            .values()
            .any(|it| *it == Listed::Node(*member))
    });
    Ok(asked)
}

/// Returns the last record of `part`, if this node knows it.
///
/// Another node supplies the records only if it has the last one or the next one, too. Its log can end with the part, for
/// example if the next record is the first one of this leader. Then only the last record shows that both logs are equal.
fn last_damaged_record(node: &Node, part: &DamagedPart) -> Option<RecordId> {
    if let Some(last) = part.last {
        return Some(last);
    }
    let next = part.next?;
    node.log().at(next.index.saturating_sub(1))
}

/// Returns the answer for a node that is the only voter according to its volume, while the volume may be from before the
/// growth of the cluster. Its members are not those that have the records then. `None`: ask the members.
fn answer_for_only_voter(node: &Node) -> Option<FoundRecords> {
    let members = node.members();
    // This node answers, too.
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
    // A silent node may have the records.
    if answering < node.listed().len() {
        return Some(FoundRecords::Unknown);
    }
    None
}

/// Combines the reasons of all members that have no records. `None`: the member does not answer.
fn without_records(reasons: &[(NodeId, Option<Missing>)], voters: &[NodeId]) -> FoundRecords {
    let answers: Vec<Option<Missing>> = reasons.iter().map(|(_, reason)| *reason).collect();
    if answers.contains(&None) {
        return FoundRecords::Unknown;
    }
    // A minority may have lost records that were never committed. It has to follow the others instead.
    let damaged_voters = reasons
        .iter()
        .filter(|(node, reason)| voters.contains(node) && *reason == Some(Missing::Damaged))
        .count();
    // A member whose checkpoint has the effect of the records has lost nothing, and the others can copy its log.
    let is_checkpointed = answers.contains(&Some(Missing::Checkpointed));
    if 2 * damaged_voters > voters.len() && !is_checkpointed {
        return FoundRecords::Lost;
    }
    if answers.contains(&Some(Missing::Behind)) {
        return FoundRecords::Unknown;
    }
    FoundRecords::Nobody
}

/// The log from which other nodes request intact records.
#[derive(Clone)]
pub enum OfferedLog<D: Disk> {
    /// The node will open its log soon.
    Closed,
    /// The log is open or damaged. A damaged log remains readable until a copy replaces it, because the leader can need it.
    Readable(LogReader<D>),
    /// The node replaces its log by a copy of another one.
    Replaced,
}

impl<D: Disk> OfferedLog<D> {
    /// Notes that the node waits for a copy of the leader's log. It offers the `segments` of its own log until then, because
    /// the next leader can need them.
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

    /// Returns the bytes at a position without verifying them. Waits for the disk.
    pub fn bytes(&self, position: Position) -> MemberAnswer {
        match self {
            Self::Readable(log) => match log.read_part(position) {
                Ok(bytes) => Some(Ok(bytes)),
                // The next read may succeed, and this can be the last copy.
                Err(ReadError::Io { source, .. }) if !is_bad_sector(&source) => None,
                Err(_) => Some(Err(Missing::Absent)),
            },
            Self::Closed => None,
            Self::Replaced => Some(Err(Missing::Absent)),
        }
    }

    /// Searches records that are damaged on another node. `leads`: whether that node leads the cluster. Waits for the disk.
    ///
    /// A log that ends before the records may get them later, but not from a leader that lacks them itself.
    ///
    /// # Errors
    /// The disk fails.
    pub fn records(&self, part: &DamagedPart, leads: bool) -> Result<MemberAnswer, LogError> {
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

/// State of records after their repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repaired {
    /// All records are intact.
    Completely,
    /// No node has some of the records.
    Partly,
    /// Some records are damaged, and a node that could have them does not answer.
    NotYet,
}

/// Verifies all records of a segment, and replaces damaged ones. Waits for the disk and for other nodes.
///
/// # Errors
/// The disk fails.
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

/// Replaces the damaged records of a segment. Returns the remaining parts, each with the last answer of the other members.
fn unrepaired_parts<D: Disk>(
    reader: &LogReader<D>,
    segment: u32,
    others: &impl OtherLogs,
) -> Result<Vec<(DamagedPart, FoundRecords)>, LogError> {
    let mut parts = reader.damaged_parts(segment)?;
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
        // A member may have had only some records of a part, and another member has the rest.
        let remaining = reader.damaged_parts(segment)?;
        if remaining == parts {
            others.report_failed_repair();
            return Ok(answers);
        }
        parts = remaining;
    }
}

/// A log that cannot be opened without loss, at the start of its node.
///
/// All nodes can have damaged records, at different places. None of them can lead then, although each record is still
/// intact on a disk. So they repair each other before they have a log.
pub struct DamagedLog<D: Disk> {
    log: Log<D>,
    segments: BTreeSet<u32>,
}

/// The next step of a node with a damaged log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextStep {
    /// Ask the other nodes again.
    Repeat,
    /// Open the repaired log.
    Open,
    /// Open the log without these [lost parts](Options::lost_parts).
    OpenWithout(Vec<DamagedPart>),
    /// Copy the whole log of the leader.
    Copy,
}

impl<D: Disk> DamagedLog<D> {
    /// Opens the log without its damaged records. Returns `None` if these records are not sufficient, so that the node has
    /// to copy the whole log of the leader. `last`: the last readable record.
    ///
    /// # Errors
    /// The disk fails.
    pub fn open(disk: D, options: Options, last: RecordId) -> Result<Option<Self>, OpenError> {
        let options = Options {
            accepts_loss: true,
            required: last,
            ..options
        };
        let mut segments = BTreeSet::new();
        let opened = Log::open(disk, options, |found| {
            if let Recovered::Damaged { position, .. } = found {
                segments.insert(position.segment);
            }
        });
        match opened {
            Ok(log) if !segments.is_empty() => Ok(Some(Self { log, segments })),
            // The checkpoint can be damaged, too.
            Ok(_) | Err(OpenError::Corrupt { .. }) => Ok(None),
            // A copy frees the space of this log.
            Err(OpenError::Disk(LogError::Io { source, .. })) if is_no_space(&source) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns a reader for other nodes that need records.
    pub fn reader(&self) -> LogReader<D> {
        self.log.reader()
    }

    /// Asks the other nodes for the damaged records. `has_leader`: whether the cluster has a leader, whose log this node can
    /// copy.
    ///
    /// # Errors
    /// The disk fails.
    pub fn repair(&self, others: &impl OtherLogs, has_leader: bool) -> Result<NextStep, LogError> {
        let reader = self.reader();
        let mut lost_parts = Vec::new();
        for segment in &self.segments {
            if !reader.has_segment(*segment) {
                // Its header is damaged. This log cannot be opened, but its reader still has records for other nodes.
                return Ok(NextStep::Copy);
            }
            for (part, answer) in unrepaired_parts(&reader, *segment, others)? {
                match answer {
                    // A leader has the same damage, so a copy of its log would not help.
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

    use Missing::{Absent, Behind, Checkpointed, Damaged};
    use warren_consensus::{Damage, LogTerms, MemberFile, ProcessId, Start};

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
            damage: Some(Damage { last: None }),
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
    fn loss_is_accepted_only_if_all_answer_and_a_majority_has_the_damage() {
        let voters = [1, 2, 3].map(NodeId);
        for (second, third, expected) in [
            (Some(Damaged), Some(Damaged), "Lost"),
            (Some(Damaged), Some(Behind), "Lost"),
            (Some(Damaged), None, "Unknown"),
            (Some(Damaged), Some(Checkpointed), "Nobody"),
            (Some(Absent), Some(Absent), "Nobody"),
            (Some(Behind), Some(Behind), "Unknown"),
        ] {
            let reasons: Vec<_> = voters
                .into_iter()
                .zip([Some(Damaged), second, third])
                .collect();
            let found = without_records(&reasons, &voters);
            assert_eq!(format!("{found:?}"), expected, "{reasons:?}");
        }
    }
}
