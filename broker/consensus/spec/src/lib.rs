//! An abstract model of Warren's consensus with old and damaged volumes, for the model checker Stateright.
//!
//! The broker does not follow these rules yet. `README.md` has the faults, the results and the limits of the model.
//!
//! Read `rules` and `state` first. The steps are in `election`, `replication`, `members` and `faults`, and `properties` has
//! the claims that the checker verifies.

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
