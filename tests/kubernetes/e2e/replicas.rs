//! A MessageQueue that gets three replicas, loses its leader and a volume, and has one replica again, while a client
//! publishes.

use anyhow::Result;
use serde_json::json;
use warren_testkit::applications::client::{Client, Program};
use warren_testkit::applications::workers::{Interruption, found, publisher, reader};
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::wait_until_ready;
use warren_testkit::kubernetes::Kubernetes;

use crate::ledger::Ledger;
use crate::orders::{NAMESPACE, manifest};

pub(crate) const NAME: &str = "trio";
pub(crate) const BINDING: &str = "trio-default-user";

/// Checks that each confirmed message survives all changes.
pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    let replicas = Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: NAME,
    };
    let mut ledger = Ledger::default();
    let spec = json!({"replicas": 1, "storage": {"size": "1Gi"}});
    kubernetes.apply(&manifest(NAME, spec))?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{NAME}"))?;
    publish_during("growth", kubernetes, &mut ledger, || replicas.request(3))?;
    replicas.wait_for(3)?;
    let killed = replicas.leader()?;
    publish_during("failover", kubernetes, &mut ledger, || {
        replicas.force_delete(&killed)
    })?;
    replicas.leader_after(&killed)?;
    replicas.wait_for(3)?;
    // The messages of this pod are checked below.
    replicas.replace_volume("trio-0")?;
    replicas.wait_for(3)?;
    publish_during("removal", kubernetes, &mut ledger, || replicas.request(1))?;
    replicas.wait_for(1)?;
    let reader = Program {
        name: "trio-reader",
        ..reader(&["orders", "keep"])
    };
    ledger.check(&found(Client::in_pod(
        kubernetes, NAMESPACE, BINDING, reader,
    )?)?)
}

/// Makes a change that disconnects a publisher, and records the messages before and after it. `name`: the prefix of the
/// messages.
pub(crate) fn publish_during(
    name: &str,
    kubernetes: &Kubernetes,
    ledger: &mut Ledger,
    change: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let pod = format!("trio-{name}");
    let arguments = [name, "300"];
    let publisher = publisher(&pod, &arguments);
    let publisher = Client::in_pod(kubernetes, NAMESPACE, BINDING, publisher)?;
    let observed = Interruption::observe(publisher, change)?;
    observed.lines.iter().for_each(|line| ledger.record(line));
    let waited = observed.longest_wait;
    eprintln!("{name}: {ledger}; the publisher waited for {waited:.1?} at most");
    Ok(())
}
