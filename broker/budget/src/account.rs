//! The tree of accounts, and the charges against them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::class::Class;

/// A holder of memory. Its totals include those of the accounts below it.
#[derive(Debug, Default)]
pub struct Account {
    parent: Option<Arc<Self>>,
    /// Bytes by class.
    charged: [AtomicU64; Class::ALL.len()],
}

/// Bytes charged to an account until this value is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Arc<Account>,
    class: Class,
    bytes: u64,
}

impl Account {
    /// Creates an account below this one.
    pub fn child(self: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self {
            parent: Some(Arc::clone(self)),
            ..Self::default()
        })
    }

    /// Charges `bytes` unconditionally, for memory that is allocated already. To ask first, charge
    /// nothing and call [`Budget::try_grow`](crate::Budget::try_grow).
    #[inline]
    pub fn charge(self: &Arc<Self>, class: Class, bytes: u64) -> Charge {
        let mut charge = Charge {
            account: Arc::clone(self),
            class,
            bytes: 0,
        };
        charge.set(bytes);
        charge
    }

    /// Returns the bytes charged for `class`.
    #[inline]
    pub fn charged(&self, class: Class) -> u64 {
        self.charged[class as usize].load(Relaxed)
    }

    /// Returns the bytes charged for all classes.
    pub fn total(&self) -> u64 {
        self.charged.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }
}

impl Charge {
    /// Returns the size of the charge.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the account that is charged.
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn class(&self) -> Class {
        self.class
    }

    /// Changes the size of the charge unconditionally.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        if bytes == self.bytes {
            return;
        }
        // Adding the wrapped difference subtracts when the charge shrinks.
        let difference = bytes.wrapping_sub(self.bytes);
        self.bytes = bytes;
        let mut next = Some(&self.account);
        while let Some(account) = next {
            account.charged[self.class as usize].fetch_add(difference, Relaxed);
            next = account.parent.as_ref();
        }
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}
