//! Pods whose programs use localhost without credentials, through the chart's sidecar.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::json;
use warren_testkit::applications::client::{Client, Program, Sidecar, sidecar_template};
use warren_testkit::applications::workers::{found, reader};
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::{Container, Kubernetes};

use crate::ledger::Ledger;
use crate::orders::{NAMESPACE, manifest, replicas, serving_pod};
use crate::{step, workers};

/// The MessageQueue for these programs.
const QUEUE: &str = "local";

/// The ServiceAccount that the MessageQueue declares.
const WORKER: Sidecar<'static> = Sidecar {
    queue: QUEUE,
    account: "local-worker",
};

/// A ServiceAccount that it does not declare.
const STRANGER: Sidecar<'static> = Sidecar {
    account: "local-stranger",
    ..WORKER
};

/// Queues for workers without an AMQP client.
const WORKER_QUEUES: [&str; 2] = ["jobs-command", "jobs-http"];

/// Messages that each run of `vanish.py` publishes.
const MESSAGES: usize = 100;

/// Applies the MessageQueue and both ServiceAccounts.
fn apply(kubernetes: &Kubernetes) -> Result<()> {
    for Sidecar { account, .. } in [WORKER, STRANGER] {
        let metadata = json!({"name": account, "namespace": NAMESPACE});
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata});
        kubernetes.apply(&account.to_string())?;
    }
    let right = json!({"configure": "^jobs$", "write": "^amq[.]default$", "read": "^jobs"});
    let [command, http] = WORKER_QUEUES
        .map(|name| json!({"name": name, "type": "quorum", "deadLetters": {"after": 1}}));
    let spec = json!({
        "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
        "auth": {"serviceAccounts": [{"name": WORKER.account, "permissions": [right]}]},
        "topology": {"queues": [{"name": "jobs"}, command, http]},
    });
    kubernetes.apply(&manifest(QUEUE, spec)).map(drop)
}

/// The first program starts together with the MessageQueue, before its broker runs.
pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    apply(kubernetes)?;
    program_notices_no_restart_of_the_broker(kubernetes)?;
    step("workers need no AMQP client", || {
        workers::check_injection(kubernetes, WORKER, WORKER_QUEUES)
    })?;
    undeclared_account_gets_the_reason(kubernetes)?;
    ended_programs_lose_nothing(kubernetes)?;
    kubectl(kubernetes, &["delete", "mq", QUEUE, TIMEOUT]).map(drop)
}

/// The broker's pod is deleted while a program publishes and consumes on one connection.
fn program_notices_no_restart_of_the_broker(kubernetes: &Kubernetes) -> Result<()> {
    let program = Program {
        name: "local-program",
        source: include_str!("localhost.py"),
        arguments: &[],
    };
    // A busy machine takes long to start a broker.
    let client = start(kubernetes, WORKER, program, KUBERNETES_HANG)?;
    let first = client.next_line()?;
    if first.as_deref() != Some("confirmed local-1") {
        bail!(
            "the program begins with {first:?}, and ends with {:?}",
            client.finish()
        );
    }
    let broker = serving_pod(kubernetes, QUEUE)?;
    kubectl(kubernetes, &["delete", "pod", &broker, TIMEOUT])?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("pod/{broker}"))?;
    let stop = Program {
        name: "local-stop",
        source: include_str!("stop.py"),
        arguments: &["jobs"],
    };
    Client::beside_sidecar(kubernetes, NAMESPACE, WORKER, stop)?.finish()?;

    let mut ledger = Ledger::default();
    let lines: Vec<String> = first.into_iter().chain(client.finish()?).collect();
    lines.iter().for_each(|line| ledger.record(line));
    eprintln!("{ledger} on localhost while the broker's pod was deleted");
    ledger.check(&received_messages(&lines))
}

/// Starts `program` beside a sidecar that waits for `accept_timeout` until the broker accepts it.
fn start<'a>(
    kubernetes: &'a Kubernetes,
    sidecar: Sidecar<'_>,
    program: Program<'_>,
    accept_timeout: Duration,
) -> Result<Client<'a>> {
    let mut template = sidecar_template(sidecar, program);
    let seconds = accept_timeout.as_secs().to_string();
    template["metadata"]["annotations"] = json!({"warrenmq.dev/accept-timeout": seconds});
    Client::in_pod_of_template(kubernetes, NAMESPACE, program.name, template)
}

/// Returns the messages in the output of `localhost.py`, without repeated deliveries that were marked
/// as redelivered.
pub(crate) fn received_messages(lines: &[String]) -> Vec<String> {
    let mut received: Vec<String> = Vec::new();
    for (delivery, message) in lines.iter().filter_map(|line| line.split_once(' ')) {
        let is_new = match delivery {
            "received" => message != "stop",
            "redelivered" => message != "stop" && !received.iter().any(|other| other == message),
            _ => false,
        };
        if is_new {
            received.push(message.to_owned());
        }
    }
    received
}

/// A Job ends with unconfirmed publishes. Without a broker, a pod ends with them and with
/// unacknowledged messages.
fn ended_programs_lose_nothing(kubernetes: &Kubernetes) -> Result<()> {
    let program = |name, arguments| Program {
        name,
        source: include_str!("vanish.py"),
        arguments,
    };
    run_job(kubernetes, program("local-job", &["job", "0"]), 1)?;

    let held = MESSAGES.to_string();
    let arguments = ["pod", &held];
    let pod = program("local-holder", &arguments);
    let holder = Client::beside_sidecar(kubernetes, NAMESPACE, WORKER, pod)?;
    let line = holder.next_line()?;
    ensure!(line.as_deref() == Some("holding"), "{line:?}");
    scale_broker(kubernetes, 0)?;
    kubectl(kubernetes, &["delete", "pod", pod.name, "--wait=false"])?;
    let line = holder.next_line()?;
    ensure!(line.is_none(), "{line:?}");
    scale_broker(kubernetes, replicas())?;
    let pod = format!("pod/{}", pod.name);
    kubectl(kubernetes, &["wait", "--for=delete", &pod, TIMEOUT])?;

    let left = take_messages(kubernetes)?;
    let sent = |name| (1..=MESSAGES).map(move |number| format!("{name}-{number}"));
    let expected: Vec<String> = sent("job").chain(sent("pod")).collect();
    ensure!(left == expected, "the queue has {left:?}");
    Ok(())
}

/// Starts or stops the broker, and waits until a stopped one has ended.
fn scale_broker(kubernetes: &Kubernetes, replicas: u32) -> Result<()> {
    let patch = json!({"spec": {"replicas": replicas}}).to_string();
    kubectl(
        kubernetes,
        &["patch", "mq", QUEUE, "--type=merge", "-p", &patch],
    )?;
    if replicas == 0 {
        let pod = format!("pod/{QUEUE}-0");
        kubectl(kubernetes, &["wait", "--for=delete", &pod, TIMEOUT])?;
    }
    Ok(())
}

/// Runs `program` in a number of pods, ten at a time. No pod may fail.
fn run_job(kubernetes: &Kubernetes, program: Program<'_>, pods: usize) -> Result<()> {
    let mut template = sidecar_template(WORKER, program);
    template["spec"]["restartPolicy"] = "Never".into();
    let job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": program.name, "namespace": NAMESPACE},
        "spec": {"template": template, "backoffLimit": 0, "completions": pods, "parallelism": 10},
    });
    let manifest = job.to_string();
    let job = format!("job/{}", program.name);
    // A kept Kubernetes may have the Job of an earlier run.
    kubectl(kubernetes, &["delete", "--ignore-not-found", &job, TIMEOUT])?;
    kubernetes.apply(&manifest)?;
    // A failed Job has no condition Complete, so this waits for its last pod and looks then.
    let ended = "--for=jsonpath={.status.conditions[*].type}";
    kubectl(kubernetes, &["wait", ended, &job, "--timeout=30m"])?;
    let conditions = "jsonpath={.status.conditions}";
    let conditions = kubectl(kubernetes, &["get", &job, "-o", conditions])?;
    ensure!(!conditions.contains("Failed"), "{job}: {conditions}");
    let complete = "--for=condition=Complete";
    kubectl(kubernetes, &["wait", complete, &job, TIMEOUT]).map(drop)
}

fn take_messages(kubernetes: &Kubernetes) -> Result<Vec<String>> {
    let reader = Program {
        name: "local-reader",
        ..reader(&["jobs", "take"])
    };
    found(Client::beside_sidecar(
        kubernetes, NAMESPACE, WORKER, reader,
    )?)
}

/// The sidecar's log and the program's error name the ServiceAccount and the remedy.
fn undeclared_account_gets_the_reason(kubernetes: &Kubernetes) -> Result<()> {
    let program = Program {
        name: "local-stranger",
        source: include_str!("refused.py"),
        arguments: &[],
    };
    let client = start(kubernetes, STRANGER, program, Duration::from_secs(20))?;
    let error = client.next_line()?.unwrap_or_default();
    let log = kubectl(kubernetes, &["logs", program.name, "-c", "warren"])?;
    let reason = format!(
        "MessageQueue {QUEUE} denied access to ServiceAccount {} in namespace {NAMESPACE}; \
         add it to spec.auth.serviceAccounts",
        STRANGER.account
    );
    for text in [error, log] {
        ensure!(text.contains(&reason), "no reason in: {text}");
    }
    client.finish().map(drop)
}

/// Returns a pod without the sidecar's label as the API server would store it.
pub(crate) fn create_unlabelled_pod(kubernetes: &Kubernetes) -> Result<String> {
    let run = ["run", "unlabelled", "--image=worker", "--dry-run=server"];
    let overrides = r#"{"spec": {"automountServiceAccountToken": false}}"#;
    let fields = "jsonpath={.metadata.labels} {.metadata.annotations} {.spec}";
    let more = ["--overrides", overrides, "-o", fields];
    kubernetes.kubectl(&[&["-n", "default"], &run[..], &more].concat())
}

/// Measures 100 starts of pods, and the memory of a sidecar with 100 connections.
pub(crate) fn measure(kubernetes: &Kubernetes) -> Result<()> {
    const PODS: usize = 100;
    apply(kubernetes)?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{QUEUE}"))?;
    let starts = connecting_program("local-starts", &["1", "once"]);
    run_job(kubernetes, starts, PODS)?;
    let times = take_messages(kubernetes)?.into_iter();
    let mut times: Vec<f64> = times.map(|time| Ok(time.parse()?)).collect::<Result<_>>()?;
    times.sort_by(f64::total_cmp);
    ensure!(times.len() == PODS, "{} pods have connected", times.len());
    let median = times[PODS / 2];
    let most = times[PODS - 1];
    eprintln!("{PODS} of {PODS} pods connected at once: p50 {median:.0} ms, max {most:.0} ms");
    measure_memory(kubernetes)?;
    kubectl(kubernetes, &["delete", "mq", QUEUE, TIMEOUT]).map(drop)
}

fn measure_memory(kubernetes: &Kubernetes) -> Result<()> {
    for connections in ["1", "100"] {
        let arguments = [connections, "stay"];
        let program = connecting_program("local-memory", &arguments);
        let client = Client::beside_sidecar(kubernetes, NAMESPACE, WORKER, program)?;
        let line = client.next_line()?;
        ensure!(line.as_deref() == Some("open"), "{line:?}");
        let memory = Container::sidecar_of(kubernetes, NAMESPACE, program.name)?.memory()?;
        let megabytes = memory as f64 / 1e6;
        eprintln!("memory of the sidecar with {connections} connections: {megabytes:.1} MB");
    }
    Ok(())
}

fn connecting_program<'a>(name: &'a str, arguments: &'a [&'a str]) -> Program<'a> {
    Program {
        name,
        source: include_str!("start.py"),
        arguments,
    }
}

fn kubectl(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<String> {
    kubernetes.kubectl_in(NAMESPACE, arguments)
}
