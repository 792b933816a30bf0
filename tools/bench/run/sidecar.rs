//! Scenarios with a sidecar in front of the running broker.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use warren_testkit::broker::sidecar::Sidecar;
use warren_testkit::connection::Connection;

use super::{Bench, ScenarioRun, load_with_processor_time};
use crate::load::{Load, Outcome};
use crate::sample::Metric;
use crate::usage::{anonymous, resident};

/// Address of the sidecar. The broker has the default port.
const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 5673);

impl Bench {
    pub(super) fn sidecar_throughput(
        &mut self,
        scenario_run: &ScenarioRun,
        load: &Load,
    ) -> Result<()> {
        let outcome = self.load_sidecar(scenario_run, load)?;
        self.put(scenario_run, Metric::Rate, outcome.rate(), None);
        Ok(())
    }

    /// Measures latency, and its difference from the latency in the scenario `direct`.
    pub(super) fn sidecar_latency(
        &mut self,
        scenario_run: &ScenarioRun,
        load: &Load,
        direct: &str,
    ) -> Result<()> {
        let outcome = self.load_sidecar(scenario_run, load)?;
        self.put_latency(scenario_run, load, &outcome);
        for (latency, added) in [
            (Metric::DeliveryP50, Metric::AddedP50),
            (Metric::DeliveryP99, Metric::AddedP99),
        ] {
            let with_sidecar = self.value_of(scenario_run, scenario_run.scenario.name, latency)?;
            let without = self.value_of(scenario_run, direct, latency)?;
            self.put(scenario_run, added, with_sidecar - without, None);
        }
        Ok(())
    }

    /// Measures the sidecar's memory with `count` idle connections.
    pub(super) fn sidecar_connections(
        &mut self,
        scenario_run: &ScenarioRun,
        count: u64,
    ) -> Result<()> {
        let sidecar = self.start_sidecar()?;
        let idle = anonymous(sidecar.pid())?;
        let connect = |_| {
            let mut connection = Connection::with_channel(ADDRESS)?;
            // The sidecar accepts a program before it is connected to the broker. Only the broker
            // answers this request.
            connection.declare_queue("idle", true, false)?;
            Ok(connection)
        };
        let connections: Vec<_> = (0..count).map(connect).collect::<Result<_>>()?;
        let resident = resident(sidecar.pid())?;
        let anonymous = anonymous(sidecar.pid())?;
        let each = anonymous.saturating_sub(idle) as f64 / connections.len() as f64;
        for (metric, value) in [
            (Metric::Resident, resident as f64 / 1e6),
            (Metric::Anonymous, anonymous as f64 / 1e6),
            (Metric::PerThing, each),
        ] {
            self.put(scenario_run, metric, value, None);
        }
        Ok(())
    }

    /// Runs a load through a new sidecar and measures the sidecar's CPU time.
    fn load_sidecar(&mut self, scenario_run: &ScenarioRun, load: &Load) -> Result<Outcome> {
        let sidecar = self.start_sidecar()?;
        let (outcome, each) = load_with_processor_time(ADDRESS, load, &[sidecar.pid()])?;
        self.put(scenario_run, Metric::SidecarProcessor, each, None);
        Ok(outcome)
    }

    /// Starts a sidecar on the CPUs of the load, because it runs in the client's pod.
    fn start_sidecar(&self) -> Result<Sidecar> {
        let installation = &self.installation;
        let mut sidecar = Sidecar::start(
            &installation.warren,
            &installation.certificates(),
            &installation.data,
            &["--listen", &ADDRESS.to_string(), "--log", "warn"],
        )?;
        sidecar.wait_for(ADDRESS).context("start a sidecar")?;
        Ok(sidecar)
    }
}
