//! Tests of the whole log: comparison with a model, power cuts, corruption, failing disks and
//! killed processes.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "test helpers may panic and print like tests"
)]

mod checkpoint;
mod cluster;
mod copied_checkpoints;
mod copies;
mod corruption;
mod crash;
mod cuts;
mod directory;
mod faults;
mod files;
mod inspection;
mod kill;
mod loss;
mod model;
mod numbering;
mod quarantine;
mod repair;
mod replicas;
mod stale;
mod store;
mod synced_end;
mod whole_copies;
mod world;
mod writer;
