//! Metrics, health issues, traces and the audit log, which all tasks write to.

pub mod audit_log;
pub mod metrics;
pub mod problems;
pub(crate) mod traces;
