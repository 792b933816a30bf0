//! Finds, installs and runs the tools that tests need on this machine.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `conda`, `lease` | tools from conda-forge; leases on clusters and temporary directories |
//! | `cache`, `command`, `sample`, `test_logs` | the cache directory, child processes, the sizes and seeds of samples, and the directories of logs |

pub mod cache;
pub mod command;
pub mod conda;
pub mod lease;
pub mod sample;
pub mod test_logs;
