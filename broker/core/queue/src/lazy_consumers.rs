//! Allocates [`Consumers`] on demand, because it would otherwise be half the memory of an idle queue.

use alloc::boxed::Box;
use core::ops::{Deref, DerefMut};

use super::consumers::Consumers;

static NO_CONSUMERS: Consumers = Consumers::new();

/// The consumers of a queue. The first mutable access allocates them.
#[derive(Debug, Default)]
pub(super) struct LazyConsumers(Option<Box<Consumers>>);

impl LazyConsumers {
    /// Frees the allocation if no client is using the queue.
    ///
    /// Call this only between inputs, because it also resets the [delivery budget](Consumers::room) of the current
    /// dispatch.
    pub(super) fn shrink(&mut self) {
        if self.is_empty() {
            self.0 = None;
        }
    }
}

impl Deref for LazyConsumers {
    type Target = Consumers;

    #[inline]
    fn deref(&self) -> &Consumers {
        self.0.as_deref().unwrap_or(&NO_CONSUMERS)
    }
}

impl DerefMut for LazyConsumers {
    #[inline]
    fn deref_mut(&mut self) -> &mut Consumers {
        self.0.get_or_insert_with(|| Box::new(Consumers::new()))
    }
}
