//! The chart on Kubernetes 1.34 from conda-forge, which the demo uses.

use anyhow::Result;
use warren_testkit::kubernetes::{Kubernetes, KubernetesGuard, Options, Provider, Source};
use warren_testkit::machine::process::{HANG, wait_until};
use warren_testkit::release::workspace;

#[test]
fn beta_policy_adds_the_sidecar() -> Result<()> {
    let name = format!("older-{}", std::process::id());
    let _guard = KubernetesGuard::new(&name)?;
    Kubernetes::up(&Options {
        name: name.clone(),
        nodes: 0,
        provider: Some(Provider::Local),
        source: Some(Source::CondaForge),
        mutating_policies: true,
    })?;
    // Later commands find the programs of this source.
    let kubernetes = Kubernetes::connect(&name)?;
    let version = kubernetes.kubectl(&["version"])?;
    assert_eq!(version.matches(" Version: v1.34.").count(), 2, "{version}");

    let chart = workspace().join("charts/warren").display().to_string();
    kubernetes.helm(&[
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
        let upstream = kubernetes.kubectl(&run);
        Ok(upstream.is_ok_and(|it| it == "hello.default.svc:5671"))
    })
}
