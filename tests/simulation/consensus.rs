//! The member of a cluster that the parts of a simulated process share.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use warren_replication::{LogTerms, Member, MemberFile, Node, SharedMember, Start, Timeouts, View};

/// The times of the broker are longer, because a simulation has only a minute.
const TIMEOUTS: Timeouts = Timeouts {
    replace_voter: Duration::from_millis(1_500),
    replace_learner: Duration::from_secs(6),
    full: Duration::from_secs(2),
};

#[derive(Clone)]
pub(crate) struct Consensus(Rc<RefCell<Member>>);

impl Consensus {
    pub(crate) fn new(content: MemberFile, log: LogTerms, start: Start) -> Self {
        let member = Member::start(content, log, start, TIMEOUTS);
        Self(Rc::new(RefCell::new(member)))
    }

    pub(crate) fn view(&self) -> View {
        self.read(Member::view)
    }

    /// Returns a part of the consensus.
    pub(crate) fn node<T>(&self, read: impl FnOnce(&Node) -> T) -> T {
        read(self.0.borrow().node())
    }
}

impl SharedMember for Consensus {
    fn step<T>(&self, change: impl FnOnce(&mut Member) -> T) -> T {
        change(&mut self.0.borrow_mut())
    }

    fn read<T>(&self, read: impl FnOnce(&Member) -> T) -> T {
        read(&self.0.borrow())
    }
}
