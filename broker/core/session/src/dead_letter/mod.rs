//! Dead letters, and messages of delayed exchanges whose delay has elapsed, on their way to their next queues.
//!
//! ```text
//! shard of the queue ── DeadLetter ──▶ DeadLetterRouter ── Publish ──▶ shards of the next queues
//!                   ◀──── Settle ────                  ◀── Confirmed, Refused ──
//! ```
//!
//! The source queue keeps a message until the router settles it. The router does that when all next queues have
//! confirmed the message, so a crash can duplicate a message and cannot lose it. The second copy has the flag
//! `redelivered`, and keeps it in all later queues.
//!
//! The router drops unroutable messages.
//! With the strategy `at-least-once` it returns them to the source queue, which sends them again after
//! [`DEAD_LETTER_RETRY_MILLIS`](warren_queue::limits::DEAD_LETTER_RETRY_MILLIS). With any strategy, it also returns a message
//! for which the node has [no room](RouterContext::admit).

mod outgoing;
mod partial_delivery;
mod router;
mod target;
mod x_death;

#[cfg(test)]
mod tests;

pub use router::{DeadLetterRouter, Demand, RouterContext, RouterCounts};
