//! Follows `docs/guides/upgrade.md` from the frozen commit to this checkout and back, and kills the leader in the middle of
//! both rollouts.
//!
//! Two kinds of clients keep a ledger. An application behind a sidecar publishes and consumes on a single connection. Direct
//! publishers leave their messages in a queue, so that each release has to read what the other one has written.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::applications::client::{Client, Program, Sidecar};
use warren_testkit::applications::workers::{found, reader};
use warren_testkit::installation::earlier_release::EarlierRelease;
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT, state_of};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::wait_until;
use warren_testkit::release::{Release, workspace};

use crate::ledger::Ledger;
use crate::orders::{NAMESPACE, manifest};
use crate::replicas::{BINDING, NAME, publish_during};
use crate::sidecar::received_messages;
use crate::{step, wait_for_operators, without_chart};

const REPLICAS: u32 = 3;

const SIDECAR: Sidecar<'static> = Sidecar {
    queue: NAME,
    account: "default",
};

/// Starts Kubernetes, installs the earlier release, runs `test`, and removes Kubernetes.
pub(crate) fn with_earlier_release(
    test: impl FnOnce(&Kubernetes, &EarlierRelease, &Release) -> Result<()>,
) -> Result<()> {
    let earlier = EarlierRelease::build()?;
    without_chart(1, |kubernetes, release| {
        earlier.install(kubernetes)?;
        test(kubernetes, &earlier, release)
    })
}

/// Checks that no confirmed message is lost, and that applications with a sidecar keep their connection.
pub(crate) fn check(
    kubernetes: &Kubernetes,
    earlier: &EarlierRelease,
    release: &Release,
) -> Result<()> {
    let replicas = Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: NAME,
    };
    upgrade_and_roll_back(replicas, &earlier.broker_image(), release)
        .with_context(|| state_of(kubernetes, NAMESPACE, &format!("mq/{NAME}")))
}

fn upgrade_and_roll_back(replicas: Replicas<'_>, earlier: &str, release: &Release) -> Result<()> {
    let kubernetes = replicas.kubernetes;
    let current = &release.broker.name;
    let permissions = json!({"configure": "^jobs$", "write": "^amq[.]default$", "read": "^jobs$"});
    let spec = json!({
        "replicas": REPLICAS,
        "storage": {"size": "1Gi"},
        "auth": {"serviceAccounts": [{"name": SIDECAR.account, "permissions": [permissions]}]},
        "topology": {"queues": [{"name": "jobs"}]},
    });
    kubernetes.apply(&manifest(NAME, spec))?;
    wait_for_image(replicas, earlier)?;
    let mut ledger = Ledger::default();

    with_application(kubernetes, earlier, || {
        step("the operator is upgraded", || {
            keeping_brokers(replicas, || upgrade_operator(replicas, release))
        })?;
        step("the brokers are upgraded", || {
            annotate(replicas, "warrenmq.dev/restart=1")?;
            roll_with_failover("upgrade", replicas, current, &mut ledger)
        })
    })?;
    check_queue(kubernetes, &ledger)?;

    // A new pod gets the new sidecar.
    with_application(kubernetes, current, || {
        step("the brokers are rolled back", || {
            replicas.patch(&json!({"image": earlier}))?;
            roll_with_failover("rollback", replicas, earlier, &mut ledger)
        })?;
        step("the operator is rolled back", || {
            let namespace = installation::NAMESPACE;
            kubernetes.helm(&["rollback", "warren", "-n", namespace, "--wait", TIMEOUT])?;
            wait_for_operators(kubernetes)?;
            // Only the earlier operator's default can now select the earlier image.
            replicas.patch(&json!({"image": null}))?;
            wait_until(KUBERNETES_HANG, || is_up_to_date(replicas))?;
            wait_for_image(replicas, earlier)
        })
    })?;
    check_queue(kubernetes, &ledger)
}

/// Upgrades the chart to this checkout, and waits until the new operator reports that the brokers are outdated.
pub(crate) fn upgrade_operator(replicas: Replicas<'_>, release: &Release) -> Result<()> {
    let kubernetes = replicas.kubernetes;
    let mut values = Vec::new();
    for (key, image) in [
        ("image", &release.operator),
        ("brokerImage", &release.broker),
    ] {
        kubernetes.load_image(&image.archive)?;
        let (repository, _) = image
            .name
            .rsplit_once(':')
            .context("the image has no tag")?;
        values.push(format!("{key}.repository={repository}"));
    }
    let chart = workspace().join("charts/warren").display().to_string();
    let upgrade = ["upgrade", "warren", &chart, "-n", installation::NAMESPACE];
    let values = [
        "--reset-then-reuse-values",
        "--set",
        &values.join(","),
        "--wait",
        TIMEOUT,
    ];
    kubernetes.helm(&[upgrade, values].concat())?;
    wait_for_operators(kubernetes)?;
    let queue = format!("mq/{}", replicas.queue);
    kubectl(
        replicas,
        &["wait", &queue, "--for=condition=UpgradePending", TIMEOUT],
    )
    .map(drop)
}

/// Checks that `change` replaces no broker's pod.
fn keeping_brokers(replicas: Replicas<'_>, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let selector = format!("--selector=warrenmq.dev/messagequeue={NAME}");
    let pods = || {
        kubectl(
            replicas,
            &[
                "get",
                "pods",
                &selector,
                "-o=jsonpath={.items[*].metadata.uid}",
            ],
        )
    };
    let before = pods()?;
    change()?;
    ensure!(pods()? == before, "a broker was restarted");
    Ok(())
}

/// Pauses a rollout to `image` after its first pod, kills the leader, and lets the rollout finish.
fn roll_with_failover(
    name: &str,
    replicas: Replicas<'_>,
    image: &str,
    ledger: &mut Ledger,
) -> Result<()> {
    wait_until(KUBERNETES_HANG, || {
        Ok(replicas.images()?.iter().any(|it| it == image))
    })?;
    annotate(replicas, "warrenmq.dev/paused=true")?;
    wait_for_pods(replicas)?;
    publish_during(name, replicas.kubernetes, ledger, || {
        let images = replicas.images()?;
        ensure!(
            images.iter().any(|it| it != image),
            "the rollout has not paused"
        );
        let killed = replicas.leader()?;
        replicas.kill(&killed)?;
        eprintln!("{name}: killed {killed} while the pods ran {images:?}");
        Ok(())
    })?;
    eprintln!("{name}: {} leads", replicas.leader()?);
    annotate(replicas, "warrenmq.dev/paused-")?;
    wait_for_image(replicas, image)
}

/// Waits until all brokers run `image` and are ready.
fn wait_for_image(replicas: Replicas<'_>, image: &str) -> Result<()> {
    wait_until(REPLICAS * KUBERNETES_HANG, || {
        Ok(replicas.images()? == [image; REPLICAS as usize])
    })
    .with_context(|| format!("not all brokers run {image}"))?;
    wait_for_pods(replicas)?;
    replicas.wait_for(REPLICAS)
}

fn wait_for_pods(replicas: Replicas<'_>) -> Result<()> {
    for number in 0..REPLICAS {
        installation::wait_until_ready(
            replicas.kubernetes,
            NAMESPACE,
            &format!("pod/{NAME}-{number}"),
        )?;
    }
    Ok(())
}

/// Returns whether the operator has seen the latest spec, and has nothing left to roll out.
fn is_up_to_date(replicas: Replicas<'_>) -> Result<bool> {
    let field = |path: &str| {
        kubectl(
            replicas,
            &["get", "mq", NAME, &format!("-o=jsonpath={{{path}}}")],
        )
    };
    Ok(
        field(".status.observedGeneration")? == field(".metadata.generation")?
            && field(".status.conditions[?(@.type==\"Progressing\")].status")? == "False",
    )
}

/// Runs an application without reconnect logic during `change`, and checks its messages. Its sidecar must come from `image`.
fn with_application(
    kubernetes: &Kubernetes,
    image: &str,
    change: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let program = Program {
        name: "application",
        source: include_str!("localhost.py"),
        arguments: &[],
    };
    let application = Client::beside_sidecar(kubernetes, NAMESPACE, SIDECAR, program)?;
    let output = "-o=jsonpath={.spec.initContainers[?(@.name==\"warren\")].image}";
    let injected = kubernetes.kubectl_in(NAMESPACE, &["get", "pod", program.name, output])?;
    ensure!(injected == image, "the sidecar runs {injected}");
    let mut lines = Vec::from_iter(application.next_line()?);

    change()?;

    let stop = Program {
        name: "stop",
        source: include_str!("stop.py"),
        arguments: &["jobs"],
    };
    Client::beside_sidecar(kubernetes, NAMESPACE, SIDECAR, stop)?.finish()?;
    lines.extend(application.finish()?);
    let mut ledger = Ledger::default();
    for line in &lines {
        ledger.record(line);
    }
    eprintln!("behind the sidecar of {image}: {ledger}");
    ledger.check(&received_messages(&lines))
}

/// Checks that the queue of the direct publishers holds all their confirmed messages.
fn check_queue(kubernetes: &Kubernetes, ledger: &Ledger) -> Result<()> {
    let reader = Client::in_pod(kubernetes, NAMESPACE, BINDING, reader(&["orders", "keep"]))?;
    ledger.check(&found(reader)?)
}

fn annotate(replicas: Replicas<'_>, annotation: &str) -> Result<()> {
    kubectl(replicas, &["annotate", "mq", NAME, annotation]).map(drop)
}

fn kubectl(replicas: Replicas<'_>, arguments: &[&str]) -> Result<String> {
    replicas.kubernetes.kubectl_in(NAMESPACE, arguments)
}
