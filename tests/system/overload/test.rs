//! Brokers with little memory and clients that use as much of it as they can. The broker must not end,
//! and another tenant must be able to publish and keep its confirmed messages.
//!
//! A broker that survives each kind of load alone can still fail if several use its memory at once. The
//! tests therefore also run random combinations. `WARREN_SEED=7 make test-long FILTER='binary(overload)'` repeats the combination of a failed test.

mod load;
mod neighbour;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use load::{Load, Tenant};
use neighbour::{Neighbour, Report};
use warren_storage::Random;
use warren_testkit::sample::{first_seed, sample_size};
use warren_testkit::{Broker, DataDirectory, HANG, MemoryGroup, Settings, request_as, wait_until};

const MIB: u64 = 1 << 20;

/// The smallest supported broker, and a typical one, which only the long suite tries.
const SMALL: u64 = 512 * MIB;
const LARGE: u64 = 2_048 * MIB;

/// Time for which each combination runs.
const DURATION: Duration = Duration::from_secs(8);

/// Time for which a tenant spends one kind of allowance before the next one.
const STEP: Duration = Duration::from_secs(4);

/// Growth of the resident memory, in bytes, that a test of few seconds does not distinguish from noise.
const NOISE: u64 = 4 * MIB;

/// The users `tenant` and `other` have a virtual host each. Their passwords are their names.
const DEFINITIONS: &str = r#"{
  "vhosts": [{"name": "tenant"}, {"name": "other"}],
  "users": [
    {"name": "tenant", "password": "tenant", "tags": ["policymaker"]},
    {"name": "other", "password": "other", "tags": []},
    {"name": "admin", "password": "admin", "tags": ["administrator"]}
  ],
  "permissions": [
    {"vhost": "tenant", "user": "tenant", "configure": ".*", "write": ".*", "read": ".*"},
    {"vhost": "other", "user": "other", "configure": ".*", "write": ".*", "read": ".*"}
  ]
}"#;

/// Deletes an object as an administrator, such as `users/tenant`.
fn delete(broker: &Broker, object: &str) -> Result<()> {
    let path = format!("/api/{object}");
    let (status, answer) = request_as("admin:admin", broker.management, "DELETE", &path, None)?;
    ensure!(
        status == 204,
        "the broker did not delete {object}; its answer: {status} {answer}"
    );
    Ok(())
}

/// Deletes the tenant's virtual host with its queues, and waits until it is gone.
///
/// On a busy machine, deleting thousands of queues can outlast the API's response timeout. The broker must finish
/// the deletion anyway, without another request.
fn delete_vhost(broker: &Broker) -> Result<()> {
    let path = "/api/vhosts/tenant";
    let request = |method| request_as("admin:admin", broker.management, method, path, None);
    let (status, answer) = request("DELETE")?;
    if status == 503 && answer["error"] == "timeout" {
        return wait_until(HANG, || Ok(request("GET")?.0 == 404))
            .context("the virtual host still exists after the request to delete it timed out");
    }
    ensure!(
        status == 204,
        "the broker did not delete the virtual host; its answer: {status} {answer}"
    );
    Ok(())
}

/// Runs kinds of load at once, each on several connections. Returns a summary.
fn run(limit: u64, loads: &[Load], seed: u64) -> Result<String> {
    let group = MemoryGroup::new(limit)?;
    let directory = DataDirectory::new()?;
    let files = DataDirectory::new()?;
    let path = files.path().join("definitions.json");
    std::fs::write(&path, DEFINITIONS)?;
    let config = format!("definitions = {:?}\n", path.display().to_string());
    let settings = Settings {
        config: &config,
        memory: Some(&group),
        ..Settings::default()
    };
    let mut broker = Broker::start_with(&directory, settings)?;
    let (peak, neighbour) = match survive(&mut broker, loads, seed) {
        Ok(measured) => measured,
        Err(error) => return Err(error.context(describe(&mut broker, &group)?)),
    };
    broker.kill()?;
    // A start loads all remaining queues and messages. The memory limit must be sufficient for that too.
    let broker = Broker::start_with(&directory, settings)?;
    ensure!(
        broker.http("/livez")?.0.contains("200"),
        "the broker is not alive after a restart"
    );
    neighbour.check_messages(broker.address)?;
    broker.kill()?;
    let wait = neighbour.longest_wait;
    Ok(format!(
        "{} MiB: peak {} MiB, another tenant waited {wait:?} at most, {loads:?}",
        limit / MIB,
        peak / MIB
    ))
}

/// Runs the loads, and then deletes their virtual host. Returns the broker's maximum memory and what
/// another tenant experienced.
fn survive(broker: &mut Broker, loads: &[Load], seed: u64) -> Result<(u64, Report)> {
    let neighbour = Neighbour::start(broker.address)?;
    let tenant = Tenant::start(broker, loads, seed);
    let mut peak = 0;
    let end = Instant::now() + DURATION;
    while Instant::now() < end {
        ensure!(broker.is_running()?, "the broker ended during {loads:?}");
        peak = peak.max(broker.resident_bytes().unwrap_or_default());
        std::thread::sleep(Duration::from_millis(20));
    }
    // Messages without consumers keep the memory alarm on. The test deletes them as an administrator
    // would. This also closes the tenant's connections.
    let deleted = tenant.stop_after(|| delete_vhost(broker));
    deleted.with_context(|| format!("delete the tenant after {loads:?}"))?;
    let report = neighbour
        .stop()
        .with_context(|| format!("another tenant's publisher during {loads:?}"))?;
    Ok((peak, report))
}

/// Spends kinds of allowances one after the other, with restarts between them. Then deletes the tenant, whose
/// memory must return.
fn spend_in_order(limit: u64, loads: &[Load], seed: u64) -> Result<()> {
    let group = MemoryGroup::new(limit)?;
    let directory = DataDirectory::new()?;
    let files = DataDirectory::new()?;
    let path = files.path().join("definitions.json");
    std::fs::write(&path, DEFINITIONS)?;
    let config = format!("definitions = {:?}\n", path.display().to_string());
    let settings = Settings {
        config: &config,
        memory: Some(&group),
        ..Settings::default()
    };
    let mut broker = Broker::start_with(&directory, settings)?;
    // The first connection and message need some memory that stays.
    Neighbour::start(broker.address)?.stop()?;
    let before = broker.anonymous_bytes()?;
    let allowed = before + broker.resident_bytes()? / 10 + NOISE;
    let mut random = Random(seed);
    for load in loads {
        if let Err(error) = spend(&mut broker, *load, seed) {
            return Err(error.context(describe(&mut broker, &group)?));
        }
        if random.below(2) == 0 {
            broker.kill()?;
            broker = Broker::start_with(&directory, settings)?;
        }
    }
    delete_vhost(&broker)?;
    delete(&broker, "users/tenant")?;
    neighbour::purge(broker.address)?;
    let returned = wait_until(HANG, || Ok(broker.anonymous_bytes()? <= allowed));
    let after = broker.anonymous_bytes()?;
    returned.with_context(|| {
        format!("the broker used {before} bytes before the tenant, and {after} after it")
    })?;
    broker.kill()?;
    Ok(())
}

/// Spends a kind of allowance for [`STEP`], while another tenant publishes.
fn spend(broker: &mut Broker, load: Load, seed: u64) -> Result<()> {
    let neighbour = Neighbour::start(broker.address)?;
    let tenant = Tenant::start(broker, &[load], seed);
    std::thread::sleep(STEP);
    ensure!(broker.is_running()?, "the broker ended during {load:?}");
    // The load continues meanwhile, so a neighbour that it blocks never gets these confirms.
    let progress = neighbour.wait_for_progress();
    let closed = tenant.stop_after(|| delete(broker, "connections/username/tenant"));
    progress.with_context(|| format!("another tenant gets no confirms during {load:?}"))?;
    closed.with_context(|| format!("close the tenant's connections after {load:?}"))?;
    neighbour.stop().map(drop)
}

/// Describes the state of a broker after an error.
fn describe(broker: &mut Broker, group: &MemoryGroup) -> Result<String> {
    let state = if broker.is_running()? {
        "runs"
    } else {
        "has ended"
    };
    let lines = broker.log_lines();
    let last: Vec<_> = lines
        .iter()
        .rev()
        .filter(|line| line["level"] == "WARN")
        .take(20)
        .map(ToString::to_string)
        .collect();
    Ok(format!(
        "the broker {state}, {} processes were killed for lack of memory; its last warnings, the latest first:\n{}",
        group.kills()?,
        last.join("\n")
    ))
}

#[test]
fn broker_survives_combinations_of_load() -> Result<()> {
    let first = first_seed(1);
    for seed in first..first + sample_size(3, 60) {
        let mut random = Random(seed);
        let mut loads = Load::ALL.to_vec();
        while loads.len() > 3 {
            loads.swap_remove(random.below(loads.len()));
        }
        let summary = run(SMALL, &loads, seed);
        let summary = summary.with_context(|| format!("repeat it with WARREN_SEED={seed}"))?;
        println!("{summary}");
    }
    Ok(())
}

/// Below the supported minimum, a broker makes no promises under overload, but it must still be useful.
#[test]
fn tiny_broker_serves_a_light_load() -> Result<()> {
    println!("{}", run(128 * MIB, &[], 1)?);
    Ok(())
}

#[test]
fn tenant_spends_its_allowances_in_any_order() -> Result<()> {
    let first = first_seed(1);
    for seed in first..first + sample_size(1, 20) {
        let mut random = Random(seed);
        let mut loads = Load::LASTING.to_vec();
        for last in (1..loads.len()).rev() {
            loads.swap(last, random.below(last + 1));
        }
        spend_in_order(SMALL, &loads, seed)
            .with_context(|| format!("{loads:?}; repeat it with WARREN_SEED={seed}"))?;
    }
    Ok(())
}

/// Only `make test-long` runs these tests.
mod long {
    use super::*;

    #[test]
    fn broker_survives_each_kind_of_load() -> Result<()> {
        for load in Load::ALL {
            println!("{}", run(SMALL, &[load], 1)?);
        }
        Ok(())
    }

    #[test]
    fn broker_survives_all_kinds_of_load_at_once() -> Result<()> {
        for limit in [SMALL, LARGE] {
            println!("{}", run(limit, &Load::ALL, 1)?);
        }
        Ok(())
    }
}
