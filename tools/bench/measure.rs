//! One run of a scenario on a new broker.

use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context, Result};
use warren_testkit::broker::sidecar::Sidecar;
use warren_testkit::command::tail;
use warren_testkit::pki::certificates::CA;

use crate::broker::{Broker, PORT, TLS_PORT};
use crate::failover;
use crate::installation::Installation;
use crate::load::{self, Endpoint, Load, Outcome};
use crate::product::Product;
use crate::results::{Metric, Values};
use crate::scenario::{Parameters, Scenario};
use crate::usage::{bytes_read, processor_times, resident};

const SIDECAR_PORT: u16 = 5670;

/// Starts a broker, runs the scenario, and removes the broker.
///
/// # Errors
/// The broker doesn't complete the scenario.
pub(crate) fn measure(
    installation: &Installation,
    scenario: Scenario,
    product: Product,
    parameters: &Parameters,
) -> Result<Values> {
    let mut broker = Broker::start(product, scenario, installation)?;
    let load = &parameters.load;
    let values = match scenario {
        Scenario::ColdBacklog => cold_backlog(installation, &mut broker, parameters),
        Scenario::Failover => failover::measure(&mut broker, parameters),
        Scenario::PerfTest => {
            let perf_test = installation.perf_test.as_ref();
            steady(&broker, || {
                perf_test.context("PerfTest is missing")?.run(load)
            })
        }
        Scenario::Sidecar => steady(&broker, || through_sidecar(installation, load)),
        Scenario::Tls => {
            let endpoint = Endpoint {
                port: TLS_PORT,
                authority: Some(std::fs::read_to_string(
                    installation.certificates().join(CA),
                )?),
            };
            steady(&broker, || load::run(&endpoint, load))
        }
        _ if product == Product::Nats => {
            let nats = installation.nats.as_ref().context("NATS is missing")?;
            steady(&broker, || nats.run(scenario.nodes(), load))
        }
        // The first node is the leader: it bootstraps Warren's cluster, and RabbitMQ puts a queue where it is declared.
        _ => steady(&broker, || load::run(&Endpoint::plain(PORT), load)),
    };
    // The next run overwrites the log.
    values.inspect_err(|_| eprintln!("  The end of the broker's log:{}", tail(&broker.log())))
}

/// Runs a load generator, and adds the broker's CPU usage to its results.
fn steady(broker: &Broker<'_>, generator: impl FnOnce() -> Result<Outcome>) -> Result<Values> {
    use Metric::{
        ConfirmP50Ms, ConfirmP99Ms, ConfirmP999Ms, DeliveryP50Ms, DeliveryP99Ms, DeliveryP999Ms,
    };

    let pids = broker.pids();
    let before = processor_times(&pids)?;
    let begin = Instant::now();
    let outcome = generator()?;
    let busy = (processor_times(&pids)? - before) / begin.elapsed().as_secs_f64();
    let mut values = Values::from([
        (Metric::MessagesPerSecond, outcome.rate),
        (Metric::BrokerCpuPercent, 100.0 * busy),
    ]);
    for (latency, metrics) in [
        (outcome.confirm, [ConfirmP50Ms, ConfirmP99Ms, ConfirmP999Ms]),
        (
            outcome.delivery,
            [DeliveryP50Ms, DeliveryP99Ms, DeliveryP999Ms],
        ),
    ] {
        if let Some(latency) = latency {
            values.extend(
                metrics
                    .into_iter()
                    .zip([latency.p50, latency.p99, latency.p999]),
            );
        }
    }
    Ok(values)
}

/// The sidecar runs on the CPUs of the load, because it is part of the client's pod.
fn through_sidecar(installation: &Installation, load: &Load) -> Result<Outcome> {
    let mut sidecar = Sidecar::start(
        &installation.warren,
        &installation.certificates(),
        &installation.data,
        &[
            "--listen",
            &format!("127.0.0.1:{SIDECAR_PORT}"),
            "--log",
            "warn",
        ],
    )?;
    sidecar.wait_for((Ipv4Addr::LOCALHOST, SIDECAR_PORT).into())?;
    load::run(&Endpoint::plain(SIDECAR_PORT), load)
}

fn cold_backlog(
    installation: &Installation,
    broker: &mut Broker<'_>,
    Parameters { load, backlog }: &Parameters,
) -> Result<Values> {
    let endpoint = Endpoint::plain(PORT);
    let fill_rate = load::fill(&endpoint, load, *backlog)?;
    let memory: u64 = broker.pids().into_iter().map(resident).sum::<Result<_>>()?;
    let read_before = bytes_read(&installation.data);
    let started = broker.restart_cold()?;
    let drained = load::drain(&endpoint, load, *backlog)?;
    let mut values = Values::from([
        (Metric::FillPerSecond, fill_rate),
        (Metric::MemoryMb, memory as f64 / 1e6),
        (
            Metric::FirstMessageSeconds,
            (drained.first - started).as_secs_f64(),
        ),
        (Metric::DrainPerSecond, drained.rate),
    ]);
    if let Some((before, after)) = read_before.zip(bytes_read(&installation.data)) {
        values.insert(Metric::DiskReadMb, (after - before) as f64 / 1e6);
    }
    Ok(values)
}
