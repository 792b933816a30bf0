//! An abstract model of Warren's consensus under stale and corrupt volumes, for the Stateright model checker.
//!
//! The model shares no code with the broker. See `README.md` for the fault model, the results and the limitations.
//!
//! Read `rules` and `state` first. The actions are in `election`, `replication`, `members` and `faults`, and `properties` defines
//! what the checker verifies.

mod election;
mod faults;
mod log;
mod members;
mod model;
mod nodes;
pub mod properties;
mod replication;
mod rules;
mod state;
mod symmetry;

pub use model::{Bounds, Spec, Start};
pub use rules::Rules;
