//! The names and formats on which a node and its command line agree.
//!
//! Both import this crate, so that the command line builds without the server. It imports no other crate of Warren. The two sides can
//! be of different releases, so change a format only as CONTRIBUTING.md describes.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `migration`, `local_access`, `survey`, `names`, `node`, `scaling` | the migration API; the token for commands on a node's host; the state of a cluster without a leader; names of objects; the node's name; the reasons for scaling |

pub mod local_access;
pub mod migration;
pub mod names;
pub mod node;
pub mod scaling;
pub mod survey;
