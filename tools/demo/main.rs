//! `demo`: starts Kubernetes, installs Warren, sends messages with a stock AMQP client, and prints
//! commands to try next.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `failover`, `scaling` | the loss of a leader; the autoscaling of consumers |
//! | `conversation` | messages from a producer to consumers |
//! | `sample`, `step` | the names of the MessageQueue; the output of a step |
#![expect(clippy::print_stdout, reason = "the demo's purpose is its output")]

mod conversation;
mod failover;
mod sample;
mod scaling;
mod step;

use std::panic::resume_unwind;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Parser;
use conversation::{Location, MessageCounts, run_producer_and_consumer, run_programs};
use sample::{BINDING, NAMESPACE, QUEUE, SAMPLE};
use scaling::ScalingResult;
use serde_json::json;
use step::step;
use warren_testkit::applications::client::{PortForward, Sidecar, access_at, python};
use warren_testkit::applications::pika_image;
use warren_testkit::installation::{install, wait_until_ready};
use warren_testkit::kubernetes::{DEFAULT_NAME, Kubernetes, Options};
use warren_testkit::release::{BuiltImage, Profile, Release, workspace};

/// Show Warren at work: a Kubernetes cluster, the operator, a MessageQueue, and Python clients
/// that use it.
#[derive(Parser)]
struct Arguments {
    /// Name of the local Kubernetes. The demo starts it if it does not run.
    #[arg(long, default_value = DEFAULT_NAME)]
    name: String,
}

fn main() -> ExitCode {
    let Arguments { name } = Arguments::parse();
    let start = Instant::now();
    match demonstrate(&name, start) {
        Ok(ScalingResult {
            counts: MessageCounts { sent, received },
            peak,
            last,
        }) => {
            let lost = sent - received;
            if lost > 0 {
                eprintln!("\nMessages are lost. {}", inspection_commands(&name));
            }
            println!(
                "demo: {sent} sent, {received} received, {lost} lost; consumers 0 -> {peak} -> {last}"
            );
            if lost == 0 && sent > 0 && peak > 0 && last == 0 {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(error) => {
            eprintln!(
                "\nThe demo failed after {:.0} s: {error:#}",
                start.elapsed().as_secs_f64()
            );
            eprintln!("{}", inspection_commands(&name));
            ExitCode::FAILURE
        }
    }
}

fn inspection_commands(name: &str) -> String {
    let command = kubernetes_command(name);
    format!(
        "If Kubernetes runs, inspect it with:\n  {command} kubectl describe mq,pod\n  {command} kubectl logs {QUEUE}-0\n  \
         {command} kubectl -n warren logs deploy/warren\nTo start from nothing: {command} down"
    )
}

fn kubernetes_command(name: &str) -> String {
    format!("cargo run --profile quick --bin kubernetes -- --name {name}")
}

fn demonstrate(name: &str, start: Instant) -> Result<ScalingResult> {
    // Downloads and linking leave CPUs idle, so the images are built while Kubernetes is.
    let release = thread::spawn(|| Release::build(Profile::Quick));
    let kubernetes = step("Start Kubernetes, and compile Warren meanwhile", || {
        let kubernetes = Kubernetes::up(&Options {
            name: name.to_owned(),
            ..Options::default()
        })?;
        let nodes = kubernetes.kubectl(&["get", "nodes", "--no-headers"])?;
        Ok((format!("cluster {name}\n{nodes}"), kubernetes))
    })?;
    let release = step("Build the images of broker and operator", || {
        let release = release
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic))?;
        let summary = [&release.broker, &release.operator]
            .map(describe)
            .join("\n");
        Ok((summary, release))
    })?;
    step(
        "Get a Python with pika, a client made for RabbitMQ, for a pod and for this machine",
        || {
            kubernetes.load_image(&pika_image::archive()?)?;
            Ok((format!("{}\n{}", pika_image::NAME, python()?.display()), ()))
        },
    )?;
    step("helm upgrade --install warren charts/warren", || {
        let restarted = install(&kubernetes, &release)?;
        let summary = if restarted {
            "the operator runs, and the brokers were restarted"
        } else {
            "the operator runs"
        };
        Ok((summary.to_owned(), ()))
    })?;
    step(&format!("kubectl apply -f {SAMPLE}"), || {
        Ok((apply(&kubernetes)?, ()))
    })?;

    let location = Location::Pod {
        kubernetes: &kubernetes,
        namespace: NAMESPACE,
        binding: BINDING,
    };
    let inside = step("Python in pods sends and receives", || {
        summary(run_programs(location)?)
    })?;
    // The first ServiceAccount restarts the broker, which would end the port-forward.
    let localhost = use_localhost(&kubernetes)?;
    let forward = PortForward::to(&kubernetes, NAMESPACE, QUEUE, 5671)?;
    let access = access_at(&kubernetes, NAMESPACE, BINDING, &forward.address)?;
    let outside = step(
        "Python on this machine does the same, through kubectl port-forward",
        || summary(run_programs(Location::Outside { access: &access })?),
    )?;
    let scaling = scaling::run_scaling(&kubernetes, NAMESPACE, QUEUE, BINDING, &access)?;
    let (replicas, leader) = failover::run_failover(&kubernetes)?;
    let metrics = metrics_path(&leader);
    step(&format!("kubectl get --raw {metrics}"), || {
        Ok((read_metrics(&kubernetes, &metrics)?, ()))
    })?;
    print_next_steps(&kubernetes, &metrics, start.elapsed());
    Ok(ScalingResult {
        counts: [inside, outside, localhost, scaling.counts, replicas]
            .into_iter()
            .sum(),
        ..scaling
    })
}

fn describe(image: &BuiltImage) -> String {
    format!("{} ({:.1} MB)", image.name, image.size as f64 / 1e6)
}

/// Applies the sample and waits until it is Ready.
fn apply(kubernetes: &Kubernetes) -> Result<String> {
    let sample = workspace().join(SAMPLE).display().to_string();
    let start = Instant::now();
    let summary = kubernetes.kubectl(&["apply", "-f", &sample])?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{QUEUE}"))?;
    let elapsed = start.elapsed();
    let table = kubernetes.kubectl(&["get", "mq"])?;
    Ok(format!(
        "{summary}Ready {:.1} s after apply; kubectl get mq:\n{table}",
        elapsed.as_secs_f64()
    ))
}

/// Admits the ServiceAccount `default`, and runs producer and consumer in pods without credentials.
fn use_localhost(kubernetes: &Kubernetes) -> Result<MessageCounts> {
    let sidecar = Sidecar {
        queue: QUEUE,
        account: "default",
    };
    let permissions =
        json!({"configure": "^hello$", "write": "^amq[.]default$", "read": "^hello$"});
    let account = json!({"name": sidecar.account, "permissions": [permissions]});
    let patch = json!({"spec": {"auth": {"serviceAccounts": [account]}}}).to_string();
    step(
        &format!("kubectl patch mq {QUEUE} --type=merge -p '{patch}'"),
        || {
            kubernetes.kubectl(&["patch", "mq", QUEUE, "--type=merge", "-p", &patch])?;
            Ok((format!("pods of this account may use {QUEUE}"), ()))
        },
    )?;
    let location = Location::BesideSidecar {
        kubernetes,
        namespace: NAMESPACE,
        sidecar,
    };
    let title = format!(
        "The same applications use localhost, in pods with the label warrenmq.dev/connect: {QUEUE}"
    );
    step(&title, || {
        let counts = run_producer_and_consumer(location)?;
        let MessageCounts { sent, received } = counts;
        let summary = format!(
            "AMQP_URI=amqp://localhost, without password, certificate and TLS\n\
             {sent} messages sent, {received} received"
        );
        Ok((summary, counts))
    })
}

fn summary(counts: MessageCounts) -> Result<(String, MessageCounts)> {
    let MessageCounts { sent, received } = counts;
    let summary = format!(
        "{sent} messages sent to the queue `hello`, each on a connection of its own\n\
         {sent} delivered to a consumer that never acknowledges, and redelivered after its restart\n\
         {received} acknowledged by another consumer"
    );
    Ok((summary, counts))
}

/// Returns the path of a broker's metrics in the Kubernetes API. Only the leader reports those of queues.
fn metrics_path(pod: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}:15692/proxy/metrics")
}

/// Returns the current values of some of a broker's metrics.
fn read_metrics(kubernetes: &Kubernetes, path: &str) -> Result<String> {
    const NAMES: [&str; 5] = [
        "rabbitmq_connections_opened_total",
        "rabbitmq_global_messages_received_total",
        "rabbitmq_global_messages_delivered_total",
        "rabbitmq_global_messages_redelivered_total",
        "rabbitmq_queue_messages",
    ];
    let text = kubernetes.kubectl(&["get", "--raw", path])?;
    let of_name = |name: &&str| {
        let value = |line: &&str| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.starts_with([' ', '{']))
        };
        text.lines()
            .find(value)
            .map(str::to_owned)
            .with_context(|| format!("the broker has no metric {name}"))
    };
    Ok(NAMES
        .iter()
        .map(of_name)
        .collect::<Result<Vec<_>>>()?
        .join("\n"))
}

fn print_next_steps(kubernetes: &Kubernetes, metrics: &str, elapsed: Duration) {
    let kubeconfig = kubernetes.kubeconfig().display();
    let bin = kubernetes.bin().display();
    let clean = match kubernetes.name() {
        DEFAULT_NAME => "make clean-kubernetes".to_owned(),
        name => format!("{} down", kubernetes_command(name)),
    };
    println!(
        "
Kubernetes now runs the Warren operator. For the MessageQueue {QUEUE}, the operator created a broker, a volume, a Service and
a user. Applications written for RabbitMQ used the broker unchanged, and the operator scaled their Deployment with the backlog.
With three replicas, the queue survived the loss of its leader. The demo took {:.0} s.

Try next, after these two lines:
  export KUBECONFIG={kubeconfig}
  export PATH={bin}:$PATH

  kubectl get mq                                   all MessageQueues
  kubectl describe mq {QUEUE}                        its conditions and Events
  kubectl get mq {QUEUE} -o jsonpath='{{.status.consumers}}'    current and desired consumers, with the reason
  kubectl get deployment workers --watch           the consumer pods, while you publish to the queue `workers`
  kubectl explain mq.spec                          all settings
  kubectl get secret {BINDING} -o jsonpath='{{.data.uri}}' | base64 -d    the URI for clients
  kubectl port-forward service/{QUEUE} 5671          the broker at localhost:5671
  kubectl get --raw {metrics}    all metrics
  kubectl get mq {QUEUE} -o jsonpath='{{.status.members}}'      leader and followers
  kubectl patch mq {QUEUE} --type=merge -p '{{\"spec\":{{\"replicas\":0}}}}'    stop the brokers and keep their volumes

Clean up: kubectl delete mq {QUEUE}, or for everything: {clean}
",
        elapsed.as_secs_f64()
    );
}
