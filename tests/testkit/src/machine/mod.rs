//! The machine that runs the tests: its processes, ports, namespaces, control groups and installed binaries.

mod memory_group;
pub mod nodejs;
pub mod packages;
pub mod process;
pub mod programs;
pub mod reserved_port;
pub mod sandbox;

pub use memory_group::MemoryGroup;
