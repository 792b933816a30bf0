//! Node ids and sets of nodes.

/// The id of a node. It belongs to a volume, so an empty volume has a new id.
pub(crate) type Id = usize;

/// Number of nodes that the configuration lists.
pub(crate) const LISTED: usize = 3;

/// Number of ids: the first three nodes, and one that replaces a lost volume.
pub(crate) const IDS: usize = LISTED + 1;

/// The node that has created the cluster.
pub(crate) const FOUNDER: Id = 0;

/// The node that replaces one whose volume is lost.
pub(crate) const REPLACEMENT: Id = 3;

/// A set of nodes, with one bit for each id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Nodes(u8);

impl Nodes {
    pub(crate) fn of(ids: impl IntoIterator<Item = Id>) -> Self {
        let mut nodes = Self::default();
        for id in ids {
            nodes.insert(id);
        }
        nodes
    }

    pub(crate) fn insert(&mut self, id: Id) {
        self.0 |= 1 << id;
    }

    pub(crate) fn remove(&mut self, id: Id) {
        self.0 &= !(1 << id);
    }

    pub(crate) fn contains(self, id: Id) -> bool {
        self.0 & (1 << id) != 0
    }

    pub(crate) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Id> {
        (0..IDS).filter(move |id| self.contains(*id))
    }

    pub(crate) fn contains_all(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }

    pub(crate) fn is_majority_of(self, voters: Self) -> bool {
        let common = Self(self.0 & voters.0);
        common.len() > voters.len() / 2
    }
}
