//! Finds, installs and runs the tools that tests need on this machine.
//!
//! This crate has nearly no dependencies, so that the test runner starts within seconds in a new checkout.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `conda` | tools from conda-forge |
//! | `cache`, `command`, `sample` | the cache directory, child processes, and the sizes and seeds of samples |

pub mod cache;
pub mod command;
pub mod conda;
pub mod sample;
