//! Scenarios that take many minutes each, in a Kubernetes of their own. Only `make test-long` runs them.

use std::process::Command;

use anyhow::{Result, ensure};
use warren_testkit::command::output_of;
use warren_testkit::kubernetes::KubernetesGuard;
use warren_testkit::release::Release;

use crate::{
    backup, jobs, recovery, shop, step, stock_clients, tenants, tutorials, upgrade,
    with_kubernetes, workers,
};

/// Cordons the node, so it needs a Kubernetes of its own.
#[test]
fn recovery_after_lost_pods_and_volumes() -> Result<()> {
    with_kubernetes(|kubernetes, _| {
        step("a cluster is recovered", || recovery::check(kubernetes))?;
        step("a zone is lost", || recovery::check_lost_zone(kubernetes))?;
        step("replicas and all volumes are missing", || {
            recovery::check_other_remedies(kubernetes)
        })
    })
}

#[test]
fn backup_and_standby() -> Result<()> {
    with_kubernetes(|kubernetes, _| step("a backup is restored", || backup::check(kubernetes)))
}

/// Needs Debian with Java and Maven.
#[test]
fn shop_runs_each_job_once() -> Result<()> {
    with_kubernetes(|kubernetes, _| shop::check(kubernetes))
}

/// Needs Debian with Java and Maven.
#[test]
fn shops_of_two_tenants_subscribe_to_each_other() -> Result<()> {
    with_kubernetes(|kubernetes, _| tenants::check_shops(kubernetes))
}

/// Needs Debian with Java and Maven.
#[test]
fn working_shop_moves_to_another_message_queue() -> Result<()> {
    with_kubernetes(|kubernetes, _| tenants::check_moving_shop(kubernetes))
}

/// Needs Debian with Java and Maven.
#[test]
fn shop_survives_a_purge_a_lost_cluster_and_two_swaps() -> Result<()> {
    with_kubernetes(|kubernetes, _| tenants::check_disasters(kubernetes))
}

/// Needs Debian.
#[test]
fn script_and_function_run_each_job_once() -> Result<()> {
    with_kubernetes(|kubernetes, _| workers::check(kubernetes))
}

/// Needs Debian.
#[test]
fn worker_tutorials_work_when_pasted() -> Result<()> {
    with_kubernetes(|kubernetes, _| {
        step("script", || tutorials::follow_script_worker(kubernetes))?;
        step("HTTP", || tutorials::follow_http_worker(kubernetes))
    })
}

#[test]
fn each_message_starts_exactly_one_job() -> Result<()> {
    with_kubernetes(|kubernetes, _| jobs::check_faults(kubernetes))
}

/// Needs Debian.
#[test]
fn job_tutorial_works_when_pasted() -> Result<()> {
    with_kubernetes(|kubernetes, _| tutorials::follow_job_per_message(kubernetes))
}

#[test]
fn demo_runs_each_job_once() -> Result<()> {
    let name = format!("demo-{}", std::process::id());
    let _guard = KubernetesGuard::new(&name)?;
    let demo = Release::dev_program("demo")?;
    let story = output_of(Command::new(demo).args(["--name", &name]))?;
    ensure!(story.contains("ran exactly once"), "{story}");
    Ok(())
}

/// Needs Debian.
#[test]
fn tutorials_work_when_pasted() -> Result<()> {
    with_kubernetes(|kubernetes, _| {
        step("quickstart", || tutorials::follow_quickstart(kubernetes))?;
        step("Celery", || tutorials::follow_celery(kubernetes))?;
        step("failover", || tutorials::follow_failover(kubernetes))
    })
}

/// Needs Chromium, and a Kubernetes whose pods this machine can reach, which rules out kind.
#[test]
fn web_page_behind_a_gateway() -> Result<()> {
    with_kubernetes(|kubernetes, _| tenants::check_web_page(kubernetes))
}

/// Needs Debian with Go, Node, and Java with Maven.
#[test]
fn stock_clients_notice_no_restart_of_the_broker() -> Result<()> {
    with_kubernetes(|kubernetes, _| stock_clients::check(kubernetes))
}

#[test]
fn release_is_upgraded_and_rolled_back() -> Result<()> {
    upgrade::with_earlier_release(upgrade::check)
}

/// Needs Debian with Java and Maven.
#[test]
fn shop_keeps_its_jobs_during_an_upgrade() -> Result<()> {
    upgrade::with_earlier_release(shop::check_upgrade)
}
