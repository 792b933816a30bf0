//! Combines the last measurement with the charges to decide what still fits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::account::{Account, Charge};
use crate::class::{Class, Priority};
use crate::level::MemoryLevel;

/// An owner that uses less than this may always add a connection, channel, consumer or queue. One
/// application's leak therefore can't lock out the others, or the workers that would free memory.
pub const SMALL_OWNER_BYTES: u64 = 1 << 20;

/// The limit until the first measurement, high enough never to matter.
const UNLIMITED: u64 = 1 << 50;

/// The memory budget of a node.
#[derive(Debug)]
pub struct Budget {
    node: Arc<Account>,
    owners: Mutex<BTreeMap<Owner, Arc<Account>>>,
    /// Makes checking and charging one step, so that two tasks can't take the same free memory.
    admission: Mutex<()>,
    // The last measurement. Every socket read consults it, so it isn't behind a lock.
    limit: AtomicU64,
    watermark: AtomicU64,
    resident: AtomicU64,
    in_use: AtomicU64,
    sockets: AtomicU64,
    backlog_reserve: AtomicU64,
    /// The charges that the last measurement already includes.
    measured_charges: AtomicU64,
}

/// A user in a virtual host, which is the middle level of the account tree.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// The virtual host.
    pub vhost: Arc<str>,
    /// The user, or `None` for the node's own work on behalf of the virtual host.
    pub user: Option<Arc<str>>,
}

/// Where a class stands, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// What the class holds.
    pub charged: u64,
    /// What it may hold right now: between its guaranteed share and its ceiling.
    pub capacity: u64,
    /// What it could hold on an otherwise idle node.
    pub ceiling: u64,
    /// The node's free memory at the priority of this class.
    pub free: u64,
}

impl Usage {
    /// Returns how much more the class may hold.
    #[inline]
    pub fn room(&self) -> u64 {
        self.capacity.saturating_sub(self.charged)
    }

    /// Returns whether the class holds more than it may.
    #[inline]
    pub fn is_exceeded(&self) -> bool {
        self.charged > self.capacity
    }

    /// Returns whether another `bytes` may be charged.
    ///
    /// A single item may overshoot the ceiling if the class is at most half full and the memory is
    /// really free. Otherwise a message larger than the ceiling would be stuck for ever.
    pub fn admits(&self, bytes: u64) -> bool {
        bytes <= self.room() || (self.charged <= self.ceiling / 2 && bytes <= self.free)
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            node: Arc::default(),
            owners: Mutex::default(),
            admission: Mutex::default(),
            limit: AtomicU64::new(UNLIMITED),
            watermark: AtomicU64::new(UNLIMITED),
            resident: AtomicU64::default(),
            in_use: AtomicU64::default(),
            sockets: AtomicU64::default(),
            backlog_reserve: AtomicU64::default(),
            measured_charges: AtomicU64::default(),
        }
    }
}

impl Budget {
    /// Records a measurement. All shares follow its limit, so the budget adapts to a resized pod.
    pub fn set_level(&self, level: MemoryLevel) {
        self.limit.store(level.limit, Relaxed);
        self.watermark.store(level.watermark, Relaxed);
        self.resident.store(level.resident, Relaxed);
        self.in_use.store(level.in_use, Relaxed);
        self.sockets.store(level.sockets, Relaxed);
        self.backlog_reserve.store(level.backlog_reserve, Relaxed);
        self.measured_charges.store(self.charges().0, Relaxed);
    }

    /// Returns the last measurement.
    #[inline]
    pub fn level(&self) -> MemoryLevel {
        MemoryLevel {
            limit: self.limit.load(Relaxed),
            watermark: self.watermark.load(Relaxed),
            resident: self.resident.load(Relaxed),
            in_use: self.in_use.load(Relaxed),
            sockets: self.sockets.load(Relaxed),
            backlog_reserve: self.backlog_reserve.load(Relaxed),
        }
    }

    /// Returns the root account.
    #[inline]
    pub fn node(&self) -> &Arc<Account> {
        &self.node
    }

    /// Returns the account of `owner`, which exists for as long as anything refers to it.
    pub fn account(&self, owner: Owner) -> Arc<Account> {
        let mut owners = self.owners.lock();
        if let Some(account) = owners.get(&owner) {
            return Arc::clone(account);
        }
        owners.retain(|_, account| Arc::strong_count(account) > 1);
        let account = self.node.child();
        owners.insert(owner, Arc::clone(&account));
        account
    }

    /// Returns the owners that hold memory, with their accounts.
    pub fn owners(&self) -> Vec<(Owner, Arc<Account>)> {
        let owners = self.owners.lock();
        owners
            .iter()
            .filter(|(_, account)| account.total() > 0)
            .map(|(owner, account)| (owner.clone(), Arc::clone(account)))
            .collect()
    }

    /// Returns where `class` stands.
    #[inline]
    pub fn usage(&self, class: Class) -> Usage {
        let [usage] = self.usages([class]);
        usage
    }

    /// Returns where each of `classes` stands. This is cheaper than asking for them one by one.
    #[inline]
    pub fn usages<const N: usize>(&self, classes: [Class; N]) -> [Usage; N] {
        let level = self.level();
        let (allocated, in_advance) = self.charges();
        let growth = allocated.saturating_sub(self.measured_charges.load(Relaxed));
        let headroom = |threshold: u64, used: u64| {
            threshold.cast_signed() - (used + growth + in_advance).cast_signed()
        };
        let until_full = headroom(level.full(), level.used());
        classes.map(|class| {
            let limits = class.limits();
            // Negative if the node is already beyond what this class may fill.
            let free = match limits.priority {
                Priority::Low => headroom(level.hard_stop(), level.committed()),
                Priority::Normal => {
                    until_full.min(headroom(level.hard_stop(), level.in_use + level.sockets))
                }
                Priority::High => until_full,
            };
            let charged = self.node.charged(class);
            let ceiling = level.share(limits.ceiling);
            let available = charged.saturating_add_signed(free);
            Usage {
                charged,
                capacity: available.max(level.share(limits.guaranteed)).min(ceiling),
                ceiling,
                free: free.max(0).cast_unsigned(),
            }
        })
    }

    /// Returns whether `class` holds more than it may. Connections ask several times per read, so
    /// this skips computing the capacity while the class is within its guaranteed share.
    #[inline]
    pub fn is_exceeded(&self, class: Class) -> bool {
        let guaranteed = self.level().share(class.limits().guaranteed);
        self.node.charged(class) > guaranteed && self.usage(class).is_exceeded()
    }

    /// Charges `bytes` to the node if the class [admits](Usage::admits) them.
    pub fn try_charge(&self, class: Class, bytes: u64) -> Option<Charge> {
        let mut charge = self.node.charge(class, 0);
        self.try_grow(&mut charge, bytes).then_some(charge)
    }

    /// Adds `bytes` to `charge` if its class [admits](Usage::admits) them. Returns whether it did.
    pub fn try_grow(&self, charge: &mut Charge, bytes: u64) -> bool {
        self.try_grow_if(charge, bytes, |usage| usage.admits(bytes))
    }

    /// Like [`Self::try_grow`], with the caller's own condition.
    pub fn try_grow_if(
        &self,
        charge: &mut Charge,
        bytes: u64,
        admits: impl FnOnce(Usage) -> bool,
    ) -> bool {
        let _admission = self.admission.lock();
        let is_admitted = admits(self.usage(charge.class()));
        if is_admitted {
            charge.set(charge.bytes() + bytes);
        }
        is_admitted
    }

    /// Returns the total charged for memory that is allocated, and the total charged in advance.
    #[inline]
    fn charges(&self) -> (u64, u64) {
        let (mut allocated, mut in_advance) = (0, 0);
        for class in Class::ALL {
            if class.is_charged_in_advance() {
                in_advance += self.node.charged(class);
            } else {
                allocated += self.node.charged(class);
            }
        }
        (allocated, in_advance)
    }
}
