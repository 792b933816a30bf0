//! Programs with stock clients in four languages, which use localhost without code for lost
//! connections.

use std::fmt::{Display, Formatter};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_testkit::applications::client::{Client, Program, Sidecar, sidecar_template};
use warren_testkit::applications::stock_clients;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::wait_until;

use crate::orders::{NAMESPACE, manifest};

const SIDECAR: Sidecar<'static> = Sidecar {
    queue: "stock",
    account: "stock-client",
};

/// The languages, which are also the names of queues. The first program is `stock_client.py`.
const LANGUAGES: [&str; 4] = ["python", "node", "java", "go"];

/// Number of times that the broker's pod is deleted. Each second time, its process is killed.
const RESTARTS: u32 = 10;

/// Publishes after a restart before the next one.
const PUBLISHES: f64 = 10_000.0;

/// The result of one program.
struct Outcome {
    published: u64,
    lost: u64,
    doubled: u64,
    redelivered: u64,
    unmarked: u64,
}

pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    kubernetes.load_image(&stock_clients::archive()?)?;
    apply(kubernetes)?;
    let programs: Vec<Client<'_>> = LANGUAGES
        .iter()
        .map(|language| start(kubernetes, language))
        .collect::<Result<_>>()?;
    for program in &programs {
        // Java's client first prints a warning about its log.
        while program.next_line()?.context("a program has failed")? != "running" {}
    }
    for restart in 0..RESTARTS {
        restart_broker(kubernetes, restart % 2 == 1)?;
    }
    run(
        kubernetes,
        "stock-stop",
        include_str!("stop.py"),
        &LANGUAGES,
    )?;
    for (language, program) in LANGUAGES.into_iter().zip(programs) {
        let outcome = outcome(kubernetes, language, program)?;
        eprintln!("{language}: {outcome}, {RESTARTS} restarts of the broker");
        ensure!(
            outcome.lost + outcome.doubled + outcome.unmarked == 0,
            "{language} failed"
        );
    }
    kubectl(kubernetes, &["delete", "mq", SIDECAR.queue, TIMEOUT]).map(drop)
}

/// Applies a MessageQueue with two queues for each program.
fn apply(kubernetes: &Kubernetes) -> Result<()> {
    // A kept Kubernetes may have the messages of an earlier run.
    let delete = ["delete", "mq", SIDECAR.queue, "--ignore-not-found", TIMEOUT];
    kubectl(kubernetes, &delete)?;
    let metadata = json!({"name": SIDECAR.account, "namespace": NAMESPACE});
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata});
    kubernetes.apply(&account.to_string())?;
    let permission = json!({"configure": "-kept$", "write": "^amq[.]default$", "read": ".*"});
    let queues = LANGUAGES
        .iter()
        .flat_map(|name| [(*name).to_owned(), kept(name)]);
    let queues: Vec<_> = queues.map(|name| json!({"name": name})).collect();
    let spec = json!({
        "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
        "auth": {"serviceAccounts": [{"name": SIDECAR.account, "permissions": [permission]}]},
        "topology": {"queues": queues},
    });
    kubernetes.apply(&manifest(SIDECAR.queue, spec)).map(drop)
}

/// The queue that keeps all messages of a program until its end.
fn kept(language: &str) -> String {
    format!("{language}-kept")
}

fn start<'a>(kubernetes: &'a Kubernetes, language: &str) -> Result<Client<'a>> {
    let name = format!("stock-{language}");
    let kept = kept(language);
    let program = Program {
        name: &name,
        source: include_str!("stock_client.py"),
        arguments: &[language, &kept],
    };
    let mut template = sidecar_template(SIDECAR, program);
    let other = stock_clients::PROGRAMS
        .iter()
        .find(|(name, _)| *name == language);
    if let Some((_, command)) = other {
        let container = &mut template["spec"]["containers"][0];
        container["image"] = stock_clients::NAME.into();
        container["command"] = json!(command);
        container["args"] = json!(program.arguments);
    }
    Client::in_pod_of_template(kubernetes, NAMESPACE, &name, template)
}

/// Deletes the broker's pod, and waits until the programs publish to its replacement.
fn restart_broker(kubernetes: &Kubernetes, kill: bool) -> Result<()> {
    const RECEIVED: &str = "rabbitmq_global_messages_received_total";
    let pod = format!("{}-0", SIDECAR.queue);
    let how: &[&str] = if kill {
        &["--grace-period=0", "--force"]
    } else {
        &[TIMEOUT]
    };
    kubectl(kubernetes, &[&["delete", "pod", &pod], how].concat())?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("pod/{pod}"))?;
    let metrics = format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}:15692/proxy/metrics");
    wait_until(KUBERNETES_HANG, || {
        let metrics = kubernetes.kubectl(&["get", "--raw", &metrics])?;
        let line = metrics.lines().find(|line| line.starts_with(RECEIVED));
        let received = line.and_then(|line| line.split(' ').next_back());
        let received: f64 = received.context("the broker has no such metric")?.parse()?;
        Ok(received >= PUBLISHES)
    })
}

/// Waits for the end of a program, and counts its messages in the queue that keeps them.
fn outcome(kubernetes: &Kubernetes, language: &str, program: Client<'_>) -> Result<Outcome> {
    let [published, redelivered, unmarked] = numbers(&program.finish()?)?;
    let source = include_str!("count.py");
    let [stored, different] =
        numbers(&run(kubernetes, "stock-count", source, &[&kept(language)])?)?;
    Ok(Outcome {
        published,
        lost: published - different,
        doubled: stored - different,
        redelivered,
        unmarked,
    })
}

/// Parses the last line of a program.
fn numbers<const N: usize>(lines: &[String]) -> Result<[u64; N]> {
    let line = lines.last().context("the program has printed nothing")?;
    let numbers: Vec<u64> = line
        .split(' ')
        .map(str::parse)
        .collect::<Result<_, _>>()
        .with_context(|| line.clone())?;
    numbers.try_into().map_err(|_| anyhow::anyhow!("{line}"))
}

/// Runs a program with pika to its end.
fn run(
    kubernetes: &Kubernetes,
    name: &str,
    source: &str,
    arguments: &[&str],
) -> Result<Vec<String>> {
    let program = Program {
        name,
        source,
        arguments,
    };
    Client::beside_sidecar(kubernetes, NAMESPACE, SIDECAR, program)?.finish()
}

fn kubectl(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<String> {
    kubernetes.kubectl_in(NAMESPACE, arguments)
}

impl Display for Outcome {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> std::fmt::Result {
        let Self {
            published,
            lost,
            doubled,
            redelivered,
            unmarked,
        } = self;
        write!(
            formatter,
            "{published} publishes confirmed, {lost} lost, {doubled} doubled; \
             {redelivered} redelivered, {unmarked} of them not marked"
        )
    }
}
