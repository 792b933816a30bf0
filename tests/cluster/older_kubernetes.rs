//! The chart on Kubernetes 1.34 from conda-forge, which the demo uses.

use anyhow::Result;
use warren_tools::cluster::{Cluster, Options, Provider, Source};
use warren_tools::process::{HANG, wait_until};
use warren_tools::release::workspace;

use crate::ClusterGuard;

#[test]
fn beta_policy_adds_the_sidecar() -> Result<()> {
    let name = format!("older-{}", std::process::id());
    let _guard = ClusterGuard(name.clone());
    Cluster::up(&Options {
        name: name.clone(),
        nodes: 0,
        provider: Some(Provider::Local),
        source: Some(Source::CondaForge),
    })?;
    // Later commands find the programs of this source.
    let cluster = Cluster::connect(&name)?;
    let version = cluster.kubectl(&["version"])?;
    assert_eq!(version.matches(" Version: v1.34.").count(), 2, "{version}");

    let chart = workspace().join("charts/warren").display().to_string();
    cluster.helm(&[
        "install",
        "warren",
        &chart,
        "-n",
        "warren",
        "--create-namespace",
    ])?;
    let run = "run worker --image=worker --labels=warrenmq.dev/connect=hello --dry-run=server \
               -o jsonpath={.spec.initContainers[0].args[1]}";
    let run: Vec<&str> = run.split(' ').collect();
    // The API server loads a new policy within seconds.
    wait_until(HANG, || {
        let upstream = cluster.kubectl(&run);
        Ok(upstream.is_ok_and(|it| it == "hello.default.svc:5671"))
    })
}
