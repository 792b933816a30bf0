//! Memory use and latency at the supported limits. These tests need an optimised broker and an idle machine, so only
//! `make limits` runs them.

mod cluster;
mod fair_queues;
mod half_open;
mod http_delivery;
mod memory;
mod metrics;
