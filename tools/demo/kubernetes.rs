//! The demo on Kubernetes: a manifest, a backlog, workers that scale from zero, and a failover during a long job.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use warren_testkit::applications::client::{Client, Program, Sidecar, sidecar_template};
use warren_testkit::applications::pika_image;
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, install};
use warren_testkit::kubernetes::{Kubernetes, Options};
use warren_testkit::release::{Profile, Release, workspace};
use warren_testkit::wait_until;

use crate::ledger::Ledger;
use crate::terminal::{Style, bar, command, heading, say, success};

/// The manifest, relative to the root of the checkout. The next three constants repeat values from it.
const MANIFEST: &str = "deploy/samples/messagequeue-autoscaling.yaml";
const SIDECAR: Sidecar<'_> = Sidecar {
    queue: "billing",
    account: "billing",
};
const DEPLOYMENT: &str = "workers";
const MAX_WORKERS: usize = 8;

/// The demo deletes and recreates this namespace each time it runs.
const NAMESPACE: &str = "warren-demo";

const BACKLOG: usize = 200;
const SHORT_JOB_SECONDS: &str = "0.5";
const LONG_JOB: &str = "annual-report";

/// Long enough for a job that the sidecar failed to resume to be redelivered, which takes 10 seconds.
const LONG_JOB_SECONDS: &str = "20";

/// The time between two rows of the table.
const ROW_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn run(name: &str) -> Result<()> {
    let kubernetes = set_up(name)?;
    let exports = format!(
        "export KUBECONFIG={}\nexport PATH={}:$PATH",
        kubernetes.kubeconfig().display(),
        kubernetes.bin().display()
    );
    if let Err(error) = tell_story(&kubernetes) {
        heading("To investigate");
        say(&exports);
        command(&format!("kubectl -n {NAMESPACE} describe mq,pods"));
        return Err(error);
    }
    heading("Try next");
    say(&exports);
    command(&format!("kubectl -n {NAMESPACE} describe mq billing"));
    command(&format!(
        "kubectl -n {NAMESPACE} exec billing-0 -- /warren queues"
    ));
    command("kubectl explain mq.spec.consumers");
    say("Kubernetes keeps running until you remove it with `make clean-kubernetes`.");
    Ok(())
}

/// Starts Kubernetes, installs the operator, and leaves an empty namespace.
fn set_up(name: &str) -> Result<Kubernetes> {
    heading("Start Kubernetes and install Warren");
    let kubernetes = Kubernetes::up(&Options {
        name: name.to_owned(),
        ..Options::default()
    })?;
    success("Kubernetes is running.");
    kubernetes.kubectl(&[
        "delete",
        "namespace",
        NAMESPACE,
        "--ignore-not-found",
        TIMEOUT,
    ])?;
    kubernetes.kubectl(&["create", "namespace", NAMESPACE])?;
    kubernetes.load_image(&pika_image::archive()?)?;
    command("helm install warren charts/warren");
    install(&kubernetes, &Release::build(Profile::Dev)?)?;
    success("The operator is running.");
    Ok(kubernetes)
}

fn tell_story(kubernetes: &Kubernetes) -> Result<()> {
    let brokers = Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: SIDECAR.queue,
    };
    apply_manifest(brokers)?;
    let reports = Program {
        name: "ledger",
        source: include_str!("ledger.py"),
        arguments: &[],
    };
    let mut demo = Demo {
        kubernetes,
        reports: Client::beside_sidecar(kubernetes, NAMESPACE, SIDECAR, reports)?,
        ledger: Ledger::default(),
    };
    demo.drain_backlog()?;
    demo.fail_over(brokers)?;
    demo.scale_to_zero()
}

fn apply_manifest(brokers: Replicas<'_>) -> Result<()> {
    heading("1. One manifest describes the brokers and how to scale the workers");
    let kubernetes = brokers.kubernetes;
    let kubectl = |arguments: &[&str]| kubernetes.kubectl_in(NAMESPACE, arguments);
    let path = workspace().join(MANIFEST).display().to_string();
    say(&std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?);
    println!();
    command(&format!("kubectl apply -f {MANIFEST}"));
    kubectl(&["create", "serviceaccount", SIDECAR.account])?;
    kubernetes.apply(&worker_deployment())?;
    kubectl(&["apply", "-f", &path])?;
    brokers.wait_for(3)?;
    let is_idle = "--for=jsonpath={.status.consumers[0].reason}=Idle";
    kubectl(&["wait", is_idle, "mq", brokers.queue, TIMEOUT])?;
    success(&format!(
        "Three brokers are ready, and {} is the leader.",
        brokers.leader()?
    ));
    say(
        "The workers are plain Python programs that connect to localhost:5672 with pika.\n\
         The queue is empty, so none is running.",
    );
    Ok(())
}

/// Returns the Deployment of `worker.py`, with the label that injects the sidecar.
fn worker_deployment() -> String {
    let worker = Program {
        name: DEPLOYMENT,
        source: include_str!("worker.py"),
        arguments: &[],
    };
    let mut template = sidecar_template(SIDECAR, worker);
    template["metadata"]["labels"]["app"] = DEPLOYMENT.into();
    template["spec"]["terminationGracePeriodSeconds"] = 30.into();
    let deployment = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": DEPLOYMENT, "namespace": NAMESPACE},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"app": DEPLOYMENT}}, "template": template},
    });
    deployment.to_string()
}

/// The running application.
struct Demo<'a> {
    kubernetes: &'a Kubernetes,
    /// The pod that prints the workers' reports.
    reports: Client<'a>,
    ledger: Ledger,
}

impl<'a> Demo<'a> {
    fn drain_backlog(&mut self) -> Result<()> {
        heading(&format!(
            "2. Publish {BACKLOG} jobs of {SHORT_JOB_SECONDS} s, and watch the workers scale from zero"
        ));
        let jobs: Vec<_> = (1..=BACKLOG).map(|n| format!("invoice-{n}")).collect();
        let publisher = self.start_publisher(SHORT_JOB_SECONDS, &jobs)?;
        let start = Instant::now();
        say(&format!("{:>5}   {:<37}{}", "time", "jobs left", "workers"));
        loop {
            self.read_reports()?;
            let left = BACKLOG - self.ledger.finished();
            let workers = self.workers()?;
            say(&format!(
                "{:>3} s   {left:>3} {}   {workers} {}",
                start.elapsed().as_secs(),
                bar(Style::Yellow, left, BACKLOG, 30),
                bar(Style::Green, workers, MAX_WORKERS, 2 * MAX_WORKERS),
            ));
            if left == 0 {
                break;
            }
            if start.elapsed() > KUBERNETES_HANG {
                publisher.finish()?;
                bail!("{left} jobs are still unfinished");
            }
            sleep(ROW_INTERVAL);
        }
        publisher.finish().map(drop)
    }

    fn fail_over(&mut self, brokers: Replicas<'_>) -> Result<()> {
        heading("3. Kill the leader in the middle of a long job");
        let publisher = self.start_publisher(LONG_JOB_SECONDS, &[LONG_JOB.to_owned()])?;
        self.wait_for("the long job to start", |ledger| {
            ledger.worker_of(LONG_JOB).is_some()
        })?;
        publisher.finish()?;
        let worker = self.ledger.worker_of(LONG_JOB).unwrap_or_default();
        say(&format!(
            "{worker} has started a job that takes {LONG_JOB_SECONDS} s."
        ));

        let leader = brokers.leader()?;
        say(&format!("Killing {leader} with SIGKILL."));
        brokers.kill(&leader)?;
        let successor = brokers.leader_after(&leader)?;
        say(&format!(
            "{successor} has taken over. The worker is still connected, and still working."
        ));
        self.wait_for("the long job to finish", |ledger| {
            ledger.finished() > BACKLOG
        })?;
        ensure!(self.ledger.repeated() == 0, "a job ran twice");
        success("The job finished on the same worker, which never noticed the failover.");
        Ok(())
    }

    fn scale_to_zero(&mut self) -> Result<()> {
        heading("4. The queue is empty, so the workers scale back to zero");
        wait_until(KUBERNETES_HANG, || Ok(self.workers()? == 0))
            .context("wait for the workers to stop")?;
        // The last worker stops only after every job is acknowledged, so no job can start again now.
        self.read_reports()?;
        let repeated = self.ledger.repeated();
        ensure!(repeated == 0, "{repeated} jobs ran twice");
        success(&format!(
            "0 workers. All {} jobs ran exactly once: none lost, none repeated.",
            self.ledger.finished()
        ));
        Ok(())
    }

    /// Starts a pod that publishes `jobs`, each of which takes `seconds`.
    fn start_publisher(&self, seconds: &str, jobs: &[String]) -> Result<Client<'a>> {
        let mut arguments = vec![seconds];
        arguments.extend(jobs.iter().map(String::as_str));
        let program = Program {
            name: "publisher",
            source: include_str!("publish.py"),
            arguments: &arguments,
        };
        Client::beside_sidecar(self.kubernetes, NAMESPACE, SIDECAR, program)
    }

    /// Returns the number of worker pods that are running and not being shut down.
    fn workers(&self) -> Result<usize> {
        let ready = "--output=jsonpath={.status.readyReplicas}";
        let count = self
            .kubernetes
            .kubectl_in(NAMESPACE, &["get", "deployment", DEPLOYMENT, ready])?;
        // Kubernetes omits the field when it is 0.
        Ok(count.parse().unwrap_or(0))
    }

    fn read_reports(&mut self) -> Result<()> {
        for report in self.reports.lines_so_far()? {
            self.ledger.record(&report)?;
        }
        Ok(())
    }

    fn wait_for(&mut self, event: &str, has_happened: impl Fn(&Ledger) -> bool) -> Result<()> {
        wait_until(KUBERNETES_HANG, || {
            self.read_reports()?;
            Ok(has_happened(&self.ledger))
        })
        .with_context(|| format!("wait for {event}"))
    }
}
