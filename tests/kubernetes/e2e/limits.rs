//! Measurements on Kubernetes. They need an idle machine, so only `make limits` runs them.

use anyhow::Result;

use crate::consumers::{self, SampleSizes};
use crate::{availability, sidecar, tenants, with_kubernetes, with_nodes};

/// Takes five minutes.
#[test]
fn measure_tenants() -> Result<()> {
    with_kubernetes(|kubernetes, _| tenants::measure(kubernetes))
}

/// Takes a quarter of an hour.
#[test]
fn measure_availability() -> Result<()> {
    with_nodes(3, |kubernetes, _| availability::measure(kubernetes))
}

/// Takes a quarter of an hour and repeats each step often enough for percentiles.
#[test]
fn measure_consumers() -> Result<()> {
    with_kubernetes(|kubernetes, _| {
        consumers::check(kubernetes, SampleSizes::MEASUREMENT)?;
        consumers::check_faults(kubernetes, SampleSizes::MEASUREMENT)
    })
}

/// Takes ten minutes.
#[test]
fn measure_sidecar() -> Result<()> {
    with_kubernetes(|kubernetes, _| {
        sidecar::check(kubernetes)?;
        sidecar::measure(kubernetes)
    })
}
