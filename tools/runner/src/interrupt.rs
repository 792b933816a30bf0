//! Ctrl-C. The terminal also sends the signal to nextest, which stops its tests and writes its report.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use signal_hook::consts::SIGINT;
use signal_hook::flag;

/// Records whether the user has pressed Ctrl-C.
#[derive(Debug)]
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Lets this process survive the first Ctrl-C, so that it can clean up. The second one ends it.
    ///
    /// # Errors
    /// The kernel rejects the signal handler.
    pub(crate) fn catch() -> Result<Self> {
        let has_arrived = Arc::new(AtomicBool::new(false));
        // Handlers run in the order of their registration, so this one sees the flag of an earlier signal.
        flag::register_conditional_default(SIGINT, Arc::clone(&has_arrived))?;
        flag::register(SIGINT, Arc::clone(&has_arrived))?;
        Ok(Self(has_arrived))
    }

    pub(crate) fn has_arrived(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
