//! Workers without an AMQP client: a shell script under `/warren/work`, and a functions-framework app behind the sidecar.
//!
//! Each worker belongs to its own tenant of a broker with three replicas. The queues allow only one attempt, so an
//! attempt that is counted by mistake shows up as a dead letter. A [`Witness`] counts how often each job really ran.

mod injection;
mod witness;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
pub(crate) use injection::check_injection;
use serde_json::{Value, json};
use warren_testkit::applications::client::{Program, Sidecar, sidecar_template};
use warren_testkit::applications::{python_image, shell_image};
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::{retry, wait_until};
use witness::{POISON, Witness};

use crate::orders::{NAMESPACE, manifest};
use crate::step;

/// Name of the MessageQueue.
const BROKER: &str = "workers";

/// The queue whose Deployment is autoscaled, and the name of both.
const JOBS: &str = "jobs";

/// A queue without a Deployment, for pods that are configured wrongly.
const WAITING: &str = "waiting";

const FUNCTION_IMAGE: &str = "warrenmq/function:test";

/// The consumer timeout and the heartbeat interval.
const PATIENCE: Duration = Duration::from_secs(10);

const PODS_MAX: usize = 2;
const CONCURRENCY: usize = 2;

pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    step("images for workers", || load_images(kubernetes))?;
    let broker = step("a broker for workers", || apply_broker(kubernetes))?;
    let script = Worker::apply(kubernetes, Kind::Script)?;
    let function = Worker::apply(kubernetes, Kind::Function)?;
    let each = |name: &str, test: &dyn Fn(&Worker<'_>) -> Result<()>| {
        for worker in [&script, &function] {
            let name = format!("{}: {name}", worker.namespace);
            step(&name, || test(worker)).with_context(|| worker.describe())?;
        }
        anyhow::Ok(())
    };
    each("mistakes cost no attempt", &mistakes_cost_no_attempt)?;
    each("scales from zero and back", &scales_from_zero_and_back)?;
    each("a rollout during long jobs", &rollout_lets_jobs_finish)?;
    each("rollouts under load", &rollouts_under_load)?;

    each("a long job starts", &start_long_job)?;
    step("the long jobs outlast the timeouts", || {
        // This isn't synchronisation: the jobs must take longer than the consumer timeout and two missed heartbeats.
        std::thread::sleep(3 * PATIENCE);
        Ok(())
    })?;
    step("the leader is killed", || {
        let leader = broker.leader()?;
        broker.kill(&leader)?;
        broker.leader_after(&leader)?;
        broker.wait_for(3)
    })?;
    each("the long job finishes", &finish_long_job)?;
    each("a failed job is dead-lettered", &failure_is_dead_lettered)
}

fn mistakes_cost_no_attempt(worker: &Worker<'_>) -> Result<()> {
    worker.send(WAITING, "patient", 1)?;
    let mut template = worker.template(WAITING);
    match worker.kind {
        Kind::Script => {
            let command = json!(["/warren/work", WAITING, "--", "./missing.sh"]);
            template["spec"]["containers"][0]["command"] = command;
            worker.expect_error("missing-command", template, &["cannot run './missing.sh'"])?;
        }
        Kind::Function => {
            let mut wrong_port = template.clone();
            wrong_port["metadata"]["annotations"]["warrenmq.dev/port"] = json!("8081");
            worker.expect_error(
                "wrong-port",
                wrong_port,
                &["localhost:8081", "check the port"],
            )?;
            template["metadata"]["annotations"]["warrenmq.dev/concurrency"] = json!("many");
            worker.expect_error(
                "bad-annotation",
                template,
                &["invalid value 'many'", "Check the pod's annotations"],
            )?;
        }
    }
    worker.apply_pod("corrected", worker.template(WAITING))?;
    worker.check_all_done()?;
    worker.kubectl(&["delete", "pod/corrected", TIMEOUT])?;
    Ok(())
}

fn scales_from_zero_and_back(worker: &Worker<'_>) -> Result<()> {
    worker.wait_until_scaled_to_zero()?;
    worker.send(JOBS, "wake", 20)?;
    worker.check_all_done()?;
    worker.wait_until_scaled_to_zero()
}

/// Every pod is told to stop while all of its slots are busy and more messages are waiting.
fn rollout_lets_jobs_finish(worker: &Worker<'_>) -> Result<()> {
    worker.witness.hold();
    worker.send(JOBS, "rollout", 40)?;
    worker.witness.wait_until_holding(PODS_MAX * CONCURRENCY)?;
    let old_pods = worker.pods()?;
    worker.kubectl(&["rollout", "restart", "deployment", JOBS])?;
    for pod in old_pods.split_whitespace() {
        let is_stopping = "--for=jsonpath={.metadata.deletionTimestamp}";
        worker.kubectl(&["wait", is_stopping, pod, TIMEOUT])?;
    }
    worker.witness.release();
    worker.check_all_done()
}

/// Short jobs keep arriving, so some of them reach a pod just as it starts or stops.
fn rollouts_under_load(worker: &Worker<'_>) -> Result<()> {
    for _ in 0..3 {
        worker.witness.hold();
        worker.send(JOBS, "load", 40)?;
        worker.witness.wait_until_holding(PODS_MAX * CONCURRENCY)?;
        let old_pods = worker.pods()?;
        worker.kubectl(&["rollout", "restart", "deployment", JOBS])?;
        worker.witness.release();
        wait_until(KUBERNETES_HANG, || {
            worker.send(JOBS, "load", 30)?;
            let pods = worker.pods()?;
            Ok(!old_pods.split_whitespace().any(|old| pods.contains(old)))
        })
        .context("the old pods don't stop")?;
        worker.check_all_done()?;
    }
    worker.wait_until_scaled_to_zero()
}

/// The pod keeps a free slot, so the job would start again if the broker requeued it.
fn start_long_job(worker: &Worker<'_>) -> Result<()> {
    worker.witness.hold();
    worker.send(JOBS, "long", 1)?;
    worker.witness.wait_until_holding(1)
}

fn finish_long_job(worker: &Worker<'_>) -> Result<()> {
    // Once all slots are busy, every pod is consuming from the new leader.
    worker.send(JOBS, "after-failover", 20)?;
    worker.witness.wait_until_holding(PODS_MAX * CONCURRENCY)?;
    worker.witness.release();
    worker.check_all_done()?;
    worker.wait_until_scaled_to_zero()
}

/// Also shows that the other steps would have noticed a counted attempt.
fn failure_is_dead_lettered(worker: &Worker<'_>) -> Result<()> {
    worker.publish(JOBS, &[POISON.to_owned()])?;
    let failure = match worker.kind {
        Kind::Script => "exit code 1",
        Kind::Function => "HTTP 500",
    };
    retry(KUBERNETES_HANG, || {
        let letters = worker.warren(&["dead-letters", "jobs.dead-letters"])?;
        ensure!(letters.contains(failure), "{letters}");
        Ok(())
    })?;
    worker.wait_until_scaled_to_zero()?;
    let jobs = worker.witness.check_each_ran_once()?;
    eprintln!("{}: {jobs} jobs ran once each", worker.namespace);
    Ok(())
}

fn load_images(kubernetes: &Kubernetes) -> Result<()> {
    kubernetes.load_image(&shell_image::archive()?)?;
    let source = tempfile::tempdir()?;
    std::fs::write(source.path().join("main.py"), include_str!("function.py"))?;
    let archive = tempfile::NamedTempFile::new()?;
    let framework = "functions-framework==3.10.3";
    python_image::write(FUNCTION_IMAGE, framework, source.path(), archive.path())?;
    kubernetes.load_image(archive.path())
}

fn apply_broker(kubernetes: &Kubernetes) -> Result<Replicas<'_>> {
    let spec = json!({
        "replicas": 3,
        "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
        "config": {"heartbeatSeconds": PATIENCE.as_secs()},
        "allowedNamespaces": {"matchLabels": {"workers": "yes"}},
    });
    kubernetes.apply(&manifest(BROKER, spec))?;
    let broker = Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: BROKER,
    };
    broker.wait_for(3)?;
    Ok(broker)
}

#[derive(Clone, Copy)]
enum Kind {
    Script,
    Function,
}

/// A tenant with its queues, its Deployment of workers, and a pod that publishes.
struct Worker<'a> {
    kubernetes: &'a Kubernetes,
    kind: Kind,
    namespace: &'static str,
    witness: Witness,
}

impl<'a> Worker<'a> {
    fn apply(kubernetes: &'a Kubernetes, kind: Kind) -> Result<Self> {
        let namespace = match kind {
            Kind::Script => "script",
            Kind::Function => "function",
        };
        let worker = Self {
            kubernetes,
            kind,
            namespace,
            witness: Witness::start(kubernetes.host_address()?)?,
        };
        let labels = json!({"workers": "yes", "pod-security.kubernetes.io/enforce": "restricted"});
        let metadata = json!({"metadata": {"labels": labels}});
        worker.apply_object("v1", "Namespace", namespace, metadata)?;
        worker.apply_object("v1", "ServiceAccount", "app", json!({}))?;

        let mut template = worker.template(JOBS);
        template["metadata"]["labels"]["app"] = json!(JOBS);
        let deployment = json!({"spec": {
            "replicas": 0,
            "selector": {"matchLabels": {"app": JOBS}},
            // All pods stop together, because gunicorn kills a request 30 seconds after SIGTERM.
            "strategy": {"rollingUpdate": {"maxSurge": "100%"}},
            "template": template,
        }});
        worker.apply_object("apps/v1", "Deployment", JOBS, deployment)?;

        let version = "warrenmq.dev/v1beta1";
        let broker = json!({"name": BROKER, "namespace": NAMESPACE});
        let mut queue = json!({"spec": {
            "messageQueue": broker,
            "deadLetters": {"after": 1},
            "policy": {"consumer-timeout": PATIENCE.as_secs() * 1_000},
        }});
        worker.apply_object(version, "Queue", WAITING, queue.clone())?;
        queue["spec"]["consumers"] = json!([{
            "name": JOBS,
            "target": {"kind": "Deployment", "name": JOBS},
            "depthPerReplica": CONCURRENCY,
            "maxReplicas": PODS_MAX,
            "cooldown": "5s",
        }]);
        worker.apply_object(version, "Queue", JOBS, queue)?;
        let access = json!({"spec": {
            "messageQueue": broker,
            "serviceAccount": "app",
            "consume": [JOBS, WAITING],
            "publish": [JOBS, WAITING],
        }});
        worker.apply_object(version, "QueueAccess", "app", access)?;
        for object in ["wq/jobs", "wq/waiting", "wqa/app"] {
            wait_until_ready(kubernetes, namespace, object)?;
        }
        let publisher = base_template("import signal; signal.pause()");
        worker.apply_pod("publisher", publisher)?;
        wait_until_ready(kubernetes, namespace, "pod/publisher")?;
        Ok(worker)
    }

    /// Returns the template of a pod that works on `queue`.
    fn template(&self, queue: &str) -> Value {
        let mut template = base_template("");
        template["spec"]["securityContext"]["runAsUser"] = json!(1234);
        let container = &mut template["spec"]["containers"][0];
        container["name"] = json!("worker");
        container["env"] = json!([{"name": "WITNESS", "value": self.witness.url}]);
        let concurrency = CONCURRENCY.to_string();
        match self.kind {
            Kind::Script => {
                container["image"] = json!(shell_image::NAME);
                container["command"] = json!(["/warren/work", queue, "--concurrency", concurrency]);
                // The kubelet would try to expand $(cat).
                let script = include_str!("job.sh").replace('$', "$$");
                container["args"] = json!(["--", "sh", "-c", script]);
            }
            Kind::Function => {
                container["image"] = json!(FUNCTION_IMAGE);
                container["command"] = json!(["python3", "-m", "functions_framework"]);
                container["args"] = json!(["--source=/app/main.py", "--target=job"]);
                // gunicorn needs a temporary directory.
                container["securityContext"]["readOnlyRootFilesystem"] = json!(false);
                template["metadata"]["annotations"] =
                    json!({"warrenmq.dev/queue": queue, "warrenmq.dev/concurrency": concurrency});
            }
        }
        template
    }

    fn apply_object(&self, version: &str, kind: &str, name: &str, mut object: Value) -> Result<()> {
        object["apiVersion"] = json!(version);
        object["kind"] = json!(kind);
        object["metadata"]["name"] = json!(name);
        object["metadata"]["namespace"] = json!(self.namespace);
        self.kubernetes.apply(&object.to_string()).map(drop)
    }

    fn apply_pod(&self, name: &str, template: Value) -> Result<()> {
        self.apply_object("v1", "Pod", name, template)
    }

    /// Runs a pod until its log contains all `phrases`.
    fn expect_error(&self, pod: &str, template: Value, phrases: &[&str]) -> Result<()> {
        self.apply_pod(pod, template)?;
        retry(KUBERNETES_HANG, || {
            // A container that hasn't started has no log.
            let read = |container| self.kubectl(&["logs", pod, "-c", container]);
            let log = read("warren")? + &read("worker").unwrap_or_default();
            let is_explained = phrases.iter().all(|phrase| log.contains(phrase));
            ensure!(is_explained, "{pod} doesn't log {phrases:?}:\n{log}");
            Ok(())
        })?;
        self.kubectl(&["delete", "pod", pod, TIMEOUT]).map(drop)
    }

    /// Publishes `count` jobs that must each run once.
    fn send(&self, queue: &str, purpose: &str, count: usize) -> Result<()> {
        self.publish(queue, &self.witness.expect(purpose, count))
    }

    fn publish(&self, queue: &str, jobs: &[String]) -> Result<()> {
        let mut arguments = vec!["exec", "publisher", "-c", "python", "--", "python3"];
        arguments.extend(["-c", include_str!("publish.py"), queue]);
        arguments.extend(jobs.iter().map(String::as_str));
        self.kubectl(&arguments).map(drop)
    }

    /// Checks that each job so far ran once, and that no queue or dead-letter queue holds a message.
    fn check_all_done(&self) -> Result<()> {
        self.witness.check_each_ran_once()?;
        retry(KUBERNETES_HANG, || {
            let table = self.warren(&["queues", "name", "messages"])?;
            let empty = table.lines().filter(|line| line.ends_with(" 0"));
            ensure!(empty.count() == 4, "not all queues are empty:\n{table}");
            Ok(())
        })
    }

    fn wait_until_scaled_to_zero(&self) -> Result<()> {
        let zero = "--for=jsonpath={.spec.replicas}=0";
        self.kubectl(&["wait", zero, "deployment", JOBS, TIMEOUT])?;
        wait_until(KUBERNETES_HANG, || Ok(self.pods()?.trim().is_empty()))
            .context("the pods don't stop")
    }

    /// Returns the pods of the Deployment, one `pod/NAME` per line.
    fn pods(&self) -> Result<String> {
        self.kubectl(&["get", "pods", "-l", "app=jobs", "-o", "name"])
    }

    /// Runs a `warren` command in the tenant's virtual host.
    fn warren(&self, command: &[&str]) -> Result<String> {
        let exec = ["exec", "workers-0", "--", "/warren"];
        let arguments = [&exec, command, &["--vhost", self.namespace]].concat();
        self.kubernetes.kubectl_in(NAMESPACE, &arguments)
    }

    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubernetes.kubectl_in(self.namespace, arguments)
    }

    /// Describes the tenant for the message of a failed step.
    fn describe(&self) -> String {
        let state = state_of(self.kubernetes, self.namespace, "wq/jobs");
        let letters = self.warren(&["dead-letters", "jobs.dead-letters"]);
        let letters = letters.unwrap_or_else(|error| error.to_string());
        format!("{state}\ndead letters: {letters}")
    }
}

/// Returns the template of a restricted pod that runs the Python `source` beside a sidecar.
fn base_template(source: &str) -> Value {
    let sidecar = Sidecar {
        queue: &format!("{BROKER}.{NAMESPACE}"),
        account: "app",
    };
    let program = Program {
        name: "python",
        source,
        arguments: &[],
    };
    sidecar_template(sidecar, program)
}
