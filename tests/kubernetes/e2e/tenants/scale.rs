//! Measures the operator with 50 namespaces of 20 queues.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT};
use warren_testkit::kubernetes::{Container, Kubernetes};
use warren_testkit::machine::process::retry;

use super::{apply_broker, namespace, object, operators, wait_for_rows};

const NAMESPACES: usize = 50;
const QUEUES: usize = 20;

/// Time without changes. Each namespace is checked at least twice in it.
const IDLE: Duration = Duration::from_secs(125);

pub(crate) fn measure(kubernetes: &Kubernetes) -> Result<()> {
    apply_broker(kubernetes, &json!({"queues": 200}))?;
    let start = Instant::now();
    for number in 0..NAMESPACES {
        let items = objects(number);
        kubernetes
            .apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
    }
    let applied = start.elapsed().as_secs_f64();
    wait_until_all_are_ready(kubernetes)?;
    let ready = start.elapsed().as_secs_f64();
    eprintln!(
        "{NAMESPACES} namespaces with {QUEUES} queues: applied in {applied:.1} s, ready after {ready:.1} s"
    );

    let mut times: Vec<f64> = (0..NAMESPACES)
        .map(|it| change(kubernetes, it))
        .collect::<Result<_>>()?;
    times.sort_by(f64::total_cmp);
    let median = times[NAMESPACES / 2];
    let most = times[NAMESPACES - 1];
    eprintln!(
        "a changed Queue is ready after p50 {median:.2} s, max {most:.2} s, including two runs of kubectl"
    );

    let before = (versions(kubernetes)?, changes_in_the_broker(kubernetes)?);
    std::thread::sleep(IDLE);
    ensure!(
        versions(kubernetes)? == before.0,
        "the idle operator has written objects"
    );
    ensure!(
        changes_in_the_broker(kubernetes)? == before.1,
        "the idle operator has changed the broker"
    );
    let memory = operator_memory(kubernetes)? as f64 / f64::from(1 << 20);
    eprintln!(
        "no writes in {} s; memory of the operator: {memory:.1} MiB",
        IDLE.as_secs()
    );
    new_operator_catches_up(kubernetes)?;
    ensure!(
        memory < 100.0 && most < 2.0,
        "a measurement exceeds its limit"
    );
    Ok(())
}

/// The objects of one namespace are deleted while no operator runs. The others keep their statuses.
fn new_operator_catches_up(kubernetes: &Kubernetes) -> Result<()> {
    let operator = |arguments: &[&str]| {
        kubernetes.kubectl(&[&["-n", installation::NAMESPACE], arguments].concat())
    };
    operator(&["scale", "deployment/warren", "--replicas=0"])?;
    operator(&["wait", "--for=delete", "pod", "--all", TIMEOUT])?;
    kubernetes.kubectl(&["-n", "tenant-0", "delete", "queues,queueaccesses", "--all"])?;
    kubernetes.kubectl(&[
        "-n",
        "tenant-0",
        "wait",
        "--for=delete",
        "configmap/shared.platform-ca",
        TIMEOUT,
    ])?;
    let before = versions(kubernetes)?;
    let start = Instant::now();
    operator(&["scale", "deployment/warren", "--replicas=2"])?;
    wait_for_rows(kubernetes, &["list_vhosts"], "tenant-0", &[])?;
    eprintln!(
        "a new operator has deleted the virtual host after {:.1} s",
        start.elapsed().as_secs_f64()
    );
    ensure!(
        versions(kubernetes)? == before,
        "the new operator has written objects"
    );
    Ok(())
}

/// A namespace with a QueueAccess and its Queues, each with a binding and dead letters. Each tenant except the first two
/// subscribes to the previous one. No tenant depends on the first one, whose objects are deleted.
fn objects(tenant: usize) -> Vec<Value> {
    let name = &format!("tenant-{tenant}");
    let queues: Vec<String> = (0..QUEUES)
        .map(|number| format!("queue-{number}"))
        .collect();
    let access = json!({"serviceAccount": "default", "consume": queues, "publish": ["events"], "declare": ["celery*"]});
    let mut objects = vec![object("QueueAccess", "all", access)];
    for queue in &queues {
        let bindings = [json!({"exchange": "events", "routingKey": queue})];
        let spec = json!({"exchanges": [{"name": "events"}], "bindings": bindings, "deadLetters": {"after": 5}});
        objects.push(object("Queue", queue, spec));
    }
    let first = &mut objects[1]["spec"];
    first["exchanges"][0]["subscribers"] = json!([format!("tenant-{}", tenant + 1)]);
    if tenant > 1 {
        first["bindings"][0]["namespace"] = json!(format!("tenant-{}", tenant - 1));
    }
    for object in &mut objects {
        object["metadata"]["namespace"] = json!(name);
    }
    objects.insert(0, namespace(name, "yes"));
    objects
}

fn wait_until_all_are_ready(kubernetes: &Kubernetes) -> Result<()> {
    retry(KUBERNETES_HANG, || {
        let table = kubernetes.kubectl(&["get", "queues,queueaccesses", "--all-namespaces"])?;
        let ready = table.matches(" Declared ").count();
        ensure!(
            ready == NAMESPACES * (QUEUES + 1),
            "{ready} objects are ready"
        );
        Ok(())
    })
}

/// Changes a binding, and returns the seconds until the status reports it.
fn change(kubernetes: &Kubernetes, number: usize) -> Result<f64> {
    let namespace = format!("--namespace=tenant-{number}");
    let patch = json!({"spec": {"bindings": [{"exchange": "events", "routingKey": "changed"}]}})
        .to_string();
    let start = Instant::now();
    kubernetes.kubectl(&[
        &namespace,
        "patch",
        "queue/queue-7",
        "--type=merge",
        "-p",
        &patch,
    ])?;
    // kubectl accepts only a condition of the current generation.
    kubernetes.kubectl(&[
        &namespace,
        "wait",
        "--for=condition=Ready",
        "queue/queue-7",
        TIMEOUT,
    ])?;
    Ok(start.elapsed().as_secs_f64())
}

/// Resource versions of all objects that the operator writes for tenants.
fn versions(kubernetes: &Kubernetes) -> Result<String> {
    let kinds = "queues,queueaccesses,configmaps,messagequeues";
    let versions = "jsonpath={.items[*].metadata.resourceVersion}";
    kubernetes.kubectl(&["get", kinds, "--all-namespaces", "-o", versions])
}

/// Number of synchronizations that have changed the broker.
fn changes_in_the_broker(kubernetes: &Kubernetes) -> Result<usize> {
    let mut changes = 0;
    for pod in operators(kubernetes)?.split_whitespace() {
        let log = kubernetes.kubectl(&["-n", installation::NAMESPACE, "logs", pod])?;
        changes += log.matches("updated a namespace's objects").count();
    }
    ensure!(changes > 0, "the operator has logged no change");
    Ok(changes)
}

/// Resident memory of the leading operator, in bytes.
fn operator_memory(kubernetes: &Kubernetes) -> Result<u64> {
    let mut most = 0;
    for pod in operators(kubernetes)?.split_whitespace() {
        most = most.max(Container::of(kubernetes, installation::NAMESPACE, pod)?.memory()?);
    }
    Ok(most)
}
