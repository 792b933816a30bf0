//! Random numbers for the state machines, which have no source of their own.

use tracing::error;

use crate::logging;

/// Returns 128 random bits from the operating system. Aborts the process on failure, because names
/// derived from them must be unpredictable.
pub fn random() -> u128 {
    let mut bits = [0; 16];
    match getrandom::fill(&mut bits) {
        Ok(()) => u128::from_le_bytes(bits),
        Err(error) => {
            error!(%error, "cannot get random numbers from the operating system; ending the process");
            logging::abort();
        }
    }
}
