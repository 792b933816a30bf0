//! Repairs damaged records of the log with those of other nodes, which have the same bytes at the same places.

use std::collections::BTreeSet;

use bytes::Bytes;
use warren_consensus::{NodeId, RecordId};
use warren_storage::{
    DamagedPart, Disk, Log, LogError, LogReader, OpenError, Options, Recovered, disk::is_no_space,
};

use crate::member::SharedMember;

/// The logs of the other members.
pub trait OtherLogs {
    /// Returns the records of `part` from the first member that has them. See [`ask_members`].
    fn records(&self, part: &DamagedPart) -> FoundRecords;
}

/// Without other members, this node has the only copy.
impl<T: OtherLogs> OtherLogs for Option<T> {
    fn records(&self, part: &DamagedPart) -> FoundRecords {
        let others = self.as_ref();
        others.map_or(FoundRecords::Nobody, |others| others.records(part))
    }
}

/// The answer of all other members.
#[derive(Debug)]
pub enum FoundRecords {
    /// A member has intact records.
    Records(Bytes),
    /// No member has them.
    Nobody,
    /// A member does not answer, or may get the records later.
    Unknown,
}

/// Asks one member after the other for the records of `part`, until one has them. `ask` may wait for the answer.
pub fn ask_members(
    member: &impl SharedMember,
    part: &DamagedPart,
    mut ask: impl FnMut(NodeId, &DamagedPart) -> FoundRecords,
) -> FoundRecords {
    // A log that ended before this node led has no record behind the part, but it has the last damaged one.
    let before = |next: RecordId| member.read(|it| it.node.log().at(next.index.saturating_sub(1)));
    let last = part.last.or_else(|| part.next.and_then(before));
    let own = member.read(|member| member.node.id());
    let mut answer = FoundRecords::Nobody;
    for node in member.members().all().filter(|node| *node != own) {
        match ask(node, &DamagedPart { last, ..*part }) {
            FoundRecords::Nobody => {}
            FoundRecords::Unknown => answer = FoundRecords::Unknown,
            found => return found,
        }
    }
    answer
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

    /// Searches records that are damaged on another node. `leads`: whether that node leads the cluster. Waits for the disk.
    ///
    /// A log that ends before the records may get them later, but not from a leader that lacks them itself.
    ///
    /// # Errors
    /// The disk fails.
    pub fn records(&self, part: &DamagedPart, leads: bool) -> Result<FoundRecords, LogError> {
        let records = match self {
            Self::Readable(log) if leads || !log.is_before(part) => log.intact_records(part)?,
            Self::Readable(_) | Self::Closed => return Ok(FoundRecords::Unknown),
            Self::Replaced => None,
        };
        Ok(records.map_or(FoundRecords::Nobody, FoundRecords::Records))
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
    for part in reader.damaged_parts(segment)? {
        let answer = match others.records(&part) {
            FoundRecords::Records(records) if reader.replace(&part, &records)? => continue,
            FoundRecords::Records(_) | FoundRecords::Unknown => Repaired::NotYet,
            FoundRecords::Nobody => Repaired::Partly,
        };
        repaired = repaired.max(answer);
    }
    Ok(repaired)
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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// Ask the other nodes again.
    Repeat,
    /// Open the repaired log.
    Open,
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
        for segment in &self.segments {
            if !reader.has_segment(*segment) {
                // Its header is damaged. This log cannot be opened, but its reader still has records for other nodes.
                return Ok(NextStep::Copy);
            }
            match repair_segment(&reader, *segment, others)? {
                Repaired::Completely => {}
                Repaired::NotYet if !has_leader => return Ok(NextStep::Repeat),
                Repaired::NotYet | Repaired::Partly => return Ok(NextStep::Copy),
            }
        }
        Ok(NextStep::Open)
    }
}
