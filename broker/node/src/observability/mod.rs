//! The counters, problems, traces and audit log that all tasks write to.

pub mod audit_log;
pub mod metrics;
pub mod problems;
pub(crate) mod traces;
