//! End-to-end tests of chart, operator, broker and clients on a real Kubernetes. No step may lose a
//! confirmed message.

mod availability;
mod backup;
mod company;
mod consumers;
mod jobs;
mod ledger;
mod limits;
mod long;
mod migration;
mod orders;
mod plain_pod;
mod plugin;
mod recovery;
mod replicas;
mod rotation;
mod service_account;
mod shop;
mod sidecar;
mod stock_clients;
mod tenants;
mod tutorials;
mod upgrade;
mod workers;

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use consumers::SampleSizes;
use ledger::Ledger;
use orders::{NAMESPACE, Orders, manifest, replicas};
use serde_json::{Value, json};
use service_account::pods_log_in_with_the_token_of_their_service_account;
use warren_testkit::applications::pika_image;
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT, install, state_of};
use warren_testkit::kubernetes::{Kubernetes, KubernetesGuard, Options};
use warren_testkit::machine::process::wait_until;
use warren_testkit::release::{Profile, Release, workspace};
use warren_testkit::sample;

/// Keeps the Kubernetes, named `e2e`, after the test if set. Use it to inspect a failure or to run
/// again.
const KEEP: &str = "WARREN_KEEP_KUBERNETES";

/// Starts Kubernetes, installs the chart, runs `test`, and removes Kubernetes.
fn with_kubernetes(test: impl FnOnce(&Kubernetes, &Release) -> Result<()>) -> Result<()> {
    with_nodes(1, test)
}

fn with_nodes(nodes: u8, test: impl FnOnce(&Kubernetes, &Release) -> Result<()>) -> Result<()> {
    without_chart(nodes, |kubernetes, release| {
        install(kubernetes, release)?;
        test(kubernetes, release)
    })
}

/// Like [`with_nodes`], but leaves the installation to `test`.
fn without_chart(nodes: u8, test: impl FnOnce(&Kubernetes, &Release) -> Result<()>) -> Result<()> {
    let keep = std::env::var_os(KEEP).is_some();
    let name = if keep {
        "e2e".to_owned()
    } else {
        format!("e2e-{}", std::process::id())
    };
    let release = Release::build(Profile::Dev)?;
    let _guard = if keep {
        None
    } else {
        Some(KubernetesGuard::new(&name)?)
    };
    let kubernetes = Kubernetes::up(&Options {
        name,
        nodes,
        ..Options::default()
    })?;
    kubernetes.load_image(&pika_image::archive()?)?;
    kubernetes.apply(include_str!("namespaces.yaml"))?;
    test(&kubernetes, &release)
}

#[test]
fn no_confirmed_message_is_lost_end_to_end() -> Result<()> {
    with_kubernetes(|kubernetes, release| {
        let orders = Orders(kubernetes);
        step("privileged pods are rejected", || {
            privileged_pods_are_rejected(kubernetes)
        })?;
        step("invalid manifests are rejected", || {
            invalid_manifests_are_rejected_with_a_message(kubernetes)
        })?;
        step("a MessageQueue becomes Ready", || becomes_ready(orders))?;
        step("kubectl warren", || plugin::check(orders))?;
        // Each of these tests has its own MessageQueue and spends most of its time waiting.
        let ledger = std::thread::scope(|scope| {
            let others = [
                scope.spawn(|| {
                    step("pods log in with their ServiceAccount", || {
                        pods_log_in_with_the_token_of_their_service_account(kubernetes)
                    })
                }),
                scope.spawn(|| {
                    step("the image runs without configuration", || {
                        plain_pod::image_runs_without_configuration(kubernetes, release)
                    })
                }),
                scope.spawn(|| step("programs use localhost", || sidecar::check(kubernetes))),
                scope.spawn(|| tenants::check(kubernetes)),
                scope.spawn(|| tenants::check_migration(kubernetes)),
                scope.spawn(|| {
                    step("a broker is migrated", || {
                        migration::check(kubernetes, release)
                    })
                }),
                scope.spawn(|| step("a company's settings", || company::check(kubernetes))),
                scope.spawn(|| step("each message gets a Job", || jobs::check(kubernetes))),
                scope.spawn(|| step("replicas change", || replicas::check(kubernetes))),
                scope.spawn(|| step("a cluster is recovered", || recovery::check(kubernetes))),
                scope.spawn(|| consumers::check(kubernetes, SampleSizes::of_sample())),
                scope.spawn(|| match sample::is_full() {
                    true => step("a password and certificates are replaced", || {
                        rotation::check(kubernetes)
                    }),
                    // A rotation takes over five minutes.
                    false => Ok(()),
                }),
            ];
            let ledger = disrupt_broker(orders)?;
            for other in others {
                other.join().expect("it returns errors")?;
            }
            anyhow::Ok(ledger)
        })?;
        // These steps kill or replace the operator that all MessageQueues share, so they run last.
        consumers::check_faults(kubernetes, SampleSizes::of_sample())?;
        step("the operator is down", || tenants::check_outage(kubernetes))?;
        replace_chart(orders, release, &ledger)
    })
}

/// Runs a step of a test and prints its duration.
fn step<T>(name: &str, test: impl FnOnce() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    let value = test().with_context(|| name.to_owned())?;
    eprintln!("{:6.1} s: {name}", begin.elapsed().as_secs_f64());
    Ok(value)
}

/// Kills, stops and deletes the broker. Returns the messages that the queue must contain.
fn disrupt_broker(orders: Orders<'_>) -> Result<Ledger> {
    step("a volume cannot grow", || {
        status_reports_a_volume_that_cannot_grow(orders)
    })?;
    let ledger = step("the broker is killed", || {
        orders.publish_while_the_broker_is_killed()
    })?;
    eprintln!("{ledger}");
    let check = |after: &str| step(after, || ledger.check(&orders.messages()?));
    check("messages after the broker was killed")?;
    step("the broker stops and starts", || stops_and_starts(orders))?;
    check("messages after replicas 0 and 1")?;
    step("the MessageQueue is deleted and applied", || {
        deletion_retains_the_volume(orders)
    })?;
    check("messages after the MessageQueue was deleted and applied")?;
    Ok(ledger)
}

fn replace_chart(orders: Orders<'_>, release: &Release, ledger: &Ledger) -> Result<()> {
    step("the chart is upgraded", || {
        upgrading_the_chart_restarts_no_broker(orders)
    })?;
    step("the chart is uninstalled and installed", || {
        uninstalling_the_chart_keeps_queues(orders, release, ledger)
    })?;
    step("a pod takes all messages", || {
        ledger.check(&orders.take_messages()?)
    })?;
    assert_eq!(orders.messages()?, Vec::<String>::new());
    step("the MessageQueue is deleted with its volume", || {
        deletion_deletes_the_volume_if_asked(orders)
    })
}

/// Checks that the namespaces enforce the Pod Security Standard, which Warren's own pods must meet.
fn privileged_pods_are_rejected(kubernetes: &Kubernetes) -> Result<()> {
    for namespace in [NAMESPACE, installation::NAMESPACE] {
        let pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "privileged", "namespace": namespace},
            "spec": {"containers": [{"name": "python", "image": pika_image::NAME}]},
        });
        check_rejected(
            kubernetes.apply(&pod.to_string()),
            "violates PodSecurity",
            "restricted:latest",
        )?;
    }
    Ok(())
}

fn invalid_manifests_are_rejected_with_a_message(kubernetes: &Kubernetes) -> Result<()> {
    let cases: [(Value, &str, &str); 6] = [
        (
            json!({"replicas": 4}),
            "spec.replicas: Invalid value",
            "replicas must be 0, 1, 3 or 5: a majority of the pods must run",
        ),
        (
            json!({"storage": {"size": "-1Gi"}}),
            "spec.storage.size: Invalid value",
            "storage.size must be a number of bytes and at least 64Mi, for example 10Gi",
        ),
        (
            json!({"resources": {"limits": {"memory": "lots"}}}),
            "spec.resources.limits.memory: Invalid value",
            "memory must be a positive number of bytes, for example 512Mi",
        ),
        (
            json!({"storage": {"deletionPolicy": "Keep"}}),
            "spec.storage.deletionPolicy: Unsupported value: \"Keep\"",
            "supported values: \"Retain\", \"Delete\"",
        ),
        (
            json!({"service": {"type": "ExternalName"}}),
            "spec.service.type: Unsupported value: \"ExternalName\"",
            "supported values: \"ClusterIP\", \"NodePort\", \"LoadBalancer\"",
        ),
        (json!({"replica": 1}), "spec.replica", "unknown field"),
    ];
    for (spec, field, sentence) in cases {
        check_rejected(
            kubernetes.apply(&manifest("invalid", spec)),
            field,
            sentence,
        )?;
    }
    for (name, sentence) in [
        ("a".repeat(53).as_str(), "must have at most 52 characters"),
        ("2-orders", "must start with a letter"),
    ] {
        check_rejected(
            kubernetes.apply(&manifest(name, json!({}))),
            "metadata.name",
            sentence,
        )?;
    }
    Ok(())
}

fn check_rejected(outcome: Result<String>, what: &str, sentence: &str) -> Result<()> {
    let Err(error) = outcome else {
        bail!("not refused: {what}")
    };
    let error = error.to_string();
    ensure!(
        error.contains(what) && error.contains(sentence),
        "not rejected with {what} and {sentence}: {error}"
    );
    Ok(())
}

fn becomes_ready(orders: Orders<'_>) -> Result<()> {
    let elapsed = orders.apply()?;
    eprintln!("Ready {:.1} s after apply", elapsed.as_secs_f64());
    let replicas = replicas().to_string();
    let header = [
        "NAME", "REPLICAS", "READY", "STATUS", "HEALTH", "MESSAGES", "WORKERS", "ADDRESS", "AGE",
    ];
    let row = [
        "orders",
        &replicas,
        &replicas,
        "Ready",
        "AsExpected",
        "orders.shop.svc:5671",
    ];
    let mut table = String::new();
    // A broker without CPU time misses probes, and is not ready for a moment.
    wait_until(KUBERNETES_HANG, || {
        table = orders.kubectl(&["get", "mq"])?;
        let rows: Vec<Vec<&str>> = table
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        Ok(rows.len() == 2 && rows[0] == header && rows[1].starts_with(&row))
    })
    .with_context(|| format!("{table}\n{}", state_of(orders.0, NAMESPACE, "mq/orders")))
}

/// The StorageClass of the test does not allow expansion.
fn status_reports_a_volume_that_cannot_grow(orders: Orders<'_>) -> Result<()> {
    let degraded = "jsonpath={.status.conditions[?(@.type==\"Degraded\")].reason}";
    orders.patch(&json!({"storage": {"size": "2Gi"}}))?;
    orders.wait_for(&format!("{degraded}=VolumeExpansionFailed"), "mq/orders")?;
    orders.patch(&json!({"storage": {"size": "1Gi"}}))?;
    orders.wait_for(&format!("{degraded}=AsExpected"), "mq/orders")?;
    let shrunk = orders.patch(&json!({"storage": {"size": "512Mi"}}));
    check_rejected(
        shrunk,
        "Invalid value",
        "spec.storage.size cannot be less than the size of the volume",
    )
}

fn stops_and_starts(orders: Orders<'_>) -> Result<()> {
    orders.patch(&json!({"replicas": 0}))?;
    orders.wait_for("delete", "pod/orders-0")?;
    orders.wait_for(
        "jsonpath={.status.conditions[?(@.type==\"Ready\")].reason}=Stopped",
        "mq/orders",
    )?;
    assert_eq!(
        orders.field("pvc/data-orders-0", "{.status.phase}")?,
        "Bound"
    );
    orders.patch(&json!({"replicas": replicas()}))?;
    orders.wait_until_ready()
}

/// Upgrades the chart with one changed value, such as `log.filter=debug`, and waits for the new operators.
fn set_chart_value(kubernetes: &Kubernetes, assignment: &str) -> Result<()> {
    let chart = workspace().join("charts/warren").display().to_string();
    let namespace = ["--namespace", installation::NAMESPACE];
    let settings = ["--reuse-values", "--set", assignment, "--wait", TIMEOUT];
    kubernetes.helm(
        &[
            &["upgrade", "warren", &chart],
            &namespace[..],
            &settings[..],
        ]
        .concat(),
    )?;
    wait_for_operators(kubernetes)
}

/// Waits until both of the operator's pods are replaced. Helm waits for only one of them.
fn wait_for_operators(kubernetes: &Kubernetes) -> Result<()> {
    let rollout = ["rollout", "status", "deployment/warren", TIMEOUT];
    kubernetes.kubectl(&[&["-n", installation::NAMESPACE], &rollout[..]].concat())?;
    Ok(())
}

/// The upgrade replaces the operator's pods one by one. The broker keeps running.
fn upgrading_the_chart_restarts_no_broker(orders: Orders<'_>) -> Result<()> {
    let Orders(kubernetes) = orders;
    let pod = orders.field("pod/orders-0", "{.metadata.uid}")?;
    set_chart_value(kubernetes, "log.filter=debug")?;
    orders.patch(&json!({"service": {"annotations": {"example.com/seen": "yes"}}}))?;
    orders.wait_for(
        "jsonpath={.metadata.annotations.example\\.com/seen}=yes",
        "service/orders",
    )?;
    assert_eq!(
        orders.field("pod/orders-0", "{.metadata.uid}")?,
        pod,
        "another operator does not restart the broker"
    );
    Ok(())
}

/// CRDs, MessageQueue and broker remain without an operator, and a new operator manages them again.
fn uninstalling_the_chart_keeps_queues(
    orders: Orders<'_>,
    release: &Release,
    ledger: &Ledger,
) -> Result<()> {
    let Orders(kubernetes) = orders;
    let pod = orders.field("pod/orders-0", "{.metadata.uid}")?;
    let unlabelled_pod = sidecar::create_unlabelled_pod(kubernetes)?;
    let account = json!({"name": "default", "permissions": [{"read": ".*"}]});
    let spec = json!({"storage": {"size": "1Gi", "deletionPolicy": "Delete"}, "auth": {"serviceAccounts": [account]}});
    kubernetes.apply(&manifest("tokens", spec))?;
    orders.wait_for("condition=UsersReady=true", "mq/tokens")?;
    kubernetes.helm(&[
        "uninstall",
        "warren",
        "--namespace",
        installation::NAMESPACE,
        "--wait",
        TIMEOUT,
    ])?;
    assert_eq!(sidecar::create_unlabelled_pod(kubernetes)?, unlabelled_pod);
    kubernetes.kubectl(&["get", "crd", "messagequeues.warrenmq.dev"])?;
    let broker = format!("--as=system:serviceaccount:{NAMESPACE}:tokens-broker");
    kubernetes
        .kubectl(&["auth", "can-i", "create", "tokenreviews", &broker])
        .context("a broker cannot verify tokens without the chart")?;
    ledger
        .check(&orders.messages()?)
        .context("without an operator")?;
    install(kubernetes, release)?;
    kubernetes.kubectl(&["-n", NAMESPACE, "delete", "mq/tokens", "--wait=false"])?;
    orders.wait_until_ready()?;
    assert_eq!(
        orders.field("pod/orders-0", "{.metadata.uid}")?,
        pod,
        "a new operator does not restart the broker"
    );
    Ok(())
}

fn deletion_retains_the_volume(orders: Orders<'_>) -> Result<()> {
    let volume = orders.field("pvc/data-orders-0", "{.metadata.uid}")?;
    let pod = orders.field("pod/orders-0", "{.metadata.uid}")?;
    orders.kubectl(&["delete", "mq", "orders", TIMEOUT])?;
    orders.apply()?;
    assert_ne!(orders.field("pod/orders-0", "{.metadata.uid}")?, pod);
    assert_eq!(
        orders.field(
            "pvc/data-orders-0",
            "{.metadata.uid} {.metadata.deletionTimestamp}"
        )?,
        format!("{volume} ")
    );
    Ok(())
}

fn deletion_deletes_the_volume_if_asked(orders: Orders<'_>) -> Result<()> {
    orders.patch(&json!({"storage": {"deletionPolicy": "Delete"}}))?;
    orders.wait_for(
        "jsonpath={.spec.persistentVolumeClaimRetentionPolicy.whenDeleted}=Delete",
        "statefulset/orders",
    )?;
    orders.kubectl(&["delete", "mq", "orders", TIMEOUT])?;
    orders.wait_for("delete", "pvc/data-orders-0")
}
