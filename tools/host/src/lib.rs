//! Finds, installs and runs the tools that tests need on this machine.
//!
//! This crate has nearly no dependencies, so that the test runner starts within seconds in a new checkout.

pub mod cache;
pub mod command;
pub mod conda;
pub mod sample;
