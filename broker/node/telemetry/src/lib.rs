//! Metrics, health issues, traces and the audit log, which all tasks write to.

pub mod audit_log;
pub mod limits;
pub mod metrics;
pub mod problems;
pub mod traces;
