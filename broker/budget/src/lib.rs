//! Decides how a node's memory is shared, and records who is using it.
//!
//! Memory is accounted for in two ways:
//!
//! - Queued messages and the topology are **measured**. The node reads its resident set a few times
//!   a second and passes the [`MemoryLevel`] to [`Budget::set_level`]. At the watermark it blocks
//!   publishers, which stops this memory from growing.
//! - Anything that can grow quickly between two measurements, or while publishers are blocked, is
//!   **charged** to one of the classes in [`Class`]. That file lists each class, its limits, and
//!   what happens when it runs out.
//!
//! A [`Charge`] belongs to an [`Account`] and is released on drop. Accounts form a tree, so that
//! every byte can be traced to its holder:
//!
//! ```text
//! node ─┬─ virtual host "shop", user "web" ─┬─ connection
//!       │                                   └─ connection
//!       └─ virtual host "mail", user "worker" ─ connection
//! ```
//!
//! `GET /api/warren/memory` and the UI's node page show this tree.
//!
//! All classes draw on the same free memory, and [`Budget::usage`] says how much each can have right
//! now. When a class is exhausted and waiting wouldn't help, [`select_victims`] decides whom to
//! disconnect.
//!
//! The crate does no I/O and reads no clock.
//!
//! # Modules
//!
//! | modules | purpose |
//! | --- | --- |
//! | `budget`, `eviction` | what still fits; whom to disconnect |
//! | `account` | the tree of accounts, and charges |
//! | `class` | the classes and their limits |
//! | `level` | a measurement and its thresholds |

mod account;
mod budget;
mod class;
mod eviction;
mod level;

pub use account::{Account, Charge};
pub use budget::{Budget, Owner, SMALL_OWNER_BYTES, Usage};
pub use class::Class;
pub use eviction::{Candidate, select_victims};
pub use level::MemoryLevel;
