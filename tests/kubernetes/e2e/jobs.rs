//! The operator starts exactly one Job for each attempt at a message.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::shell_image;
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT, state_of};
use warren_testkit::kubernetes::{Container, Kubernetes};
use warren_testkit::machine::process::{retry, wait_until};
use warren_testkit::sample::sample_size;

use crate::step;

/// The name of the MessageQueue and of its namespace.
const BROKER: &str = "studio";

/// The namespace of a tenant of that MessageQueue.
const TENANT: &str = "films";

/// Selects the Jobs and their pods.
const SELECTOR: &str = "--selector=warrenmq.dev/job-template=encode";

const MAX_JOBS: usize = 12;

/// Logs the template's version, the body and the attempt. Fails for the body `bad`, and waits for a file after `slow`.
const SCRIPT: &str = r#"body=$(cat); echo "ran $0 $body $WARREN_MESSAGE_ATTEMPT"
    while [ "$body" = slow ] && [ ! -e /dev/shm/go ]; do sleep 0.2; done
    [ "$body" != bad ]"#;

/// Runs a few messages through `spec.consumers` of a MessageQueue.
pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    let queue = json!({"name": "videos", "type": "quorum", "deadLetters": {"after": 2}});
    let mut consumer = consumer();
    consumer["queue"] = json!("videos");
    let spec = json!({
        "auth": {"serviceAccounts": [{"name": "default", "permissions": [{"read": "^videos$"}]}]},
        "topology": {"queues": [queue]},
        "consumers": [consumer],
    });
    start_broker(kubernetes, spec)?;
    let jobs = Jobs {
        kubernetes,
        namespace: BROKER,
        vhost: "/",
        connect: BROKER.to_owned(),
        owner: "mq/studio",
    };
    jobs.kubectl(&["wait", "--for=condition=TopologyReady", jobs.owner, TIMEOUT])?;
    jobs.apply_template("sh", "v1")?;
    jobs.grant_permission()?;
    for body in ["a", "b", "bad"] {
        jobs.publish(body)?;
    }
    jobs.expect_runs(&["v1 a 1", "v1 b 1", "v1 bad 1", "v1 bad 2"].map(str::to_owned))?;
    let dead_letters = jobs.warren(&["peek", "videos.dead-letters"])?;
    ensure!(dead_letters.contains("bad"), "{dead_letters}");
    jobs.kubectl(&["delete", "namespace", BROKER, "--wait=false"])?;
    Ok(())
}

/// Disrupts the Jobs of a tenant's Queue. Kills the operator, so it needs a Kubernetes of its own.
pub(crate) fn check_faults(kubernetes: &Kubernetes) -> Result<()> {
    let tenants = json!({"matchLabels": {"kubernetes.io/metadata.name": TENANT}});
    start_broker(kubernetes, json!({"allowedNamespaces": tenants}))?;
    create_namespace(kubernetes, TENANT)?;
    let jobs = Jobs {
        kubernetes,
        namespace: TENANT,
        vhost: TENANT,
        connect: format!("{BROKER}.{BROKER}"),
        owner: "wq/videos",
    };
    let broker = json!({"name": BROKER, "namespace": BROKER});
    let queue =
        json!({"messageQueue": broker, "deadLetters": {"after": 3}, "consumers": [consumer()]});
    jobs.apply("warrenmq.dev/v1beta1", "Queue", "videos", &queue)?;
    let access =
        json!({"messageQueue": broker, "serviceAccount": "default", "consume": ["videos"]});
    jobs.apply("warrenmq.dev/v1beta1", "QueueAccess", "videos", &access)?;
    jobs.apply_template("sh", "v1")?;
    jobs.grant_permission()?;
    jobs.kubectl(&[
        "wait",
        "--for=condition=Ready",
        "wq/videos",
        "wqa/videos",
        TIMEOUT,
    ])?;

    step("a failing message gets a Job per attempt", || {
        jobs.publish("bad")?;
        jobs.expect_runs(&["v1 bad 1", "v1 bad 2", "v1 bad 3"].map(str::to_owned))?;
        let dead_letters = jobs.warren(&["peek", "videos.dead-letters"])?;
        ensure!(dead_letters.contains("bad"), "{dead_letters}");
        Ok(())
    })?;
    step("an edit leaves a running Job alone", || {
        edit_leaves_running_job_alone(&jobs)
    })?;
    step("a broken template uses up no attempt", || {
        broken_template_uses_up_no_attempt(&jobs)
    })?;
    step("each message gets one Job despite a quota", || {
        quota_and_restarts_cause_no_duplicates(&jobs)
    })
}

fn edit_leaves_running_job_alone(jobs: &Jobs<'_>) -> Result<()> {
    jobs.publish("slow")?;
    wait_until(KUBERNETES_HANG, || {
        Ok(jobs.runs().is_ok_and(|runs| runs == ["v1 slow 1"]))
    })?;
    let slow = jobs.names()?.remove(0);
    jobs.apply_template("sh", "v2")?;
    jobs.publish("quick")?;
    wait_until(KUBERNETES_HANG, || {
        Ok(jobs.runs().is_ok_and(|runs| runs.len() == 2))
    })?;
    jobs.kubectl(&["exec", &slow, "-c", "worker", "--", "touch", "/dev/shm/go"])?;
    jobs.expect_runs(&["v1 slow 1", "v2 quick 1"].map(str::to_owned))
}

fn broken_template_uses_up_no_attempt(jobs: &Jobs<'_>) -> Result<()> {
    jobs.apply_template("/no/such/program", "v3")?;
    jobs.publish("a")?;
    let status = jobs.wait_for_status(|status| status["reason"] == "JobsFailing")?;
    let log = jobs.follow_advice(&status)?;
    ensure!(log.contains("/no/such/program"), "{log}");

    jobs.set_paused(true)?;
    jobs.wait_for_status(|status| status["reason"] == "Paused" && status["currentReplicas"] == 0)?;
    jobs.delete_jobs()?;
    jobs.apply_template("sh", "v4")?;
    jobs.set_paused(false)?;
    jobs.expect_runs(&["v4 a 1".to_owned()])
}

fn quota_and_restarts_cause_no_duplicates(jobs: &Jobs<'_>) -> Result<()> {
    let messages = usize::try_from(sample_size(16, 200))?;
    let publish = |numbers: std::ops::Range<usize>| {
        numbers
            .into_iter()
            .try_for_each(|number| jobs.publish(&number.to_string()))
    };
    let expect_jobs = |count: usize, reason: &str| {
        jobs.wait_for_status(|status| {
            status["currentReplicas"] == count && status["reason"] == reason
        })?;
        let names = jobs.names()?;
        ensure!(names.len() == count, "expected {count} Jobs: {names:?}");
        Ok(())
    };
    jobs.set_quota(0)?;
    publish(0..5)?;
    // No pod can start, and the status says so after a minute. Until then, the operator has had many chances for duplicates.
    expect_jobs(5, "ConsumersMissing")?;
    kill_operator(jobs.kubernetes)?;
    publish(5..6)?;
    expect_jobs(6, "JobPerMessage")?;
    publish(6..messages)?;
    jobs.wait_for_status(|status| status["currentReplicas"] == MAX_JOBS)?;
    ensure!(jobs.names()?.len() == MAX_JOBS, "maxReplicas is exceeded");

    jobs.set_quota(MAX_JOBS - 2)?;
    jobs.wait_for_jobs(messages / 2)?;
    kill_operator(jobs.kubernetes)?;
    jobs.wait_for_jobs(messages)?;
    let runs: Vec<String> = (0..messages)
        .map(|number| format!("v4 {number} 1"))
        .collect();
    jobs.expect_runs(&runs)
}

fn consumer() -> Value {
    json!({"name": "encode", "target": {"kind": "CronJob", "name": "encode"}, "maxReplicas": MAX_JOBS})
}

fn create_namespace(kubernetes: &Kubernetes, name: &str) -> Result<()> {
    let metadata =
        json!({"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    kubernetes.apply(&namespace.to_string()).map(drop)
}

fn start_broker(kubernetes: &Kubernetes, mut spec: Value) -> Result<()> {
    create_namespace(kubernetes, BROKER)?;
    spec["storage"] = json!({"size": "1Gi", "deletionPolicy": "Delete"});
    let metadata = json!({"name": BROKER, "namespace": BROKER});
    let broker = json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": "MessageQueue", "metadata": metadata, "spec": spec});
    kubernetes.apply(&broker.to_string())?;
    kubernetes.load_image(&shell_image::archive()?)?;
    installation::wait_until_ready(kubernetes, BROKER, "mq/studio")
}

/// Kills the operator that holds the Lease.
fn kill_operator(kubernetes: &Kubernetes) -> Result<()> {
    let holder = [
        "get",
        "lease",
        "-o",
        "jsonpath={.items[0].spec.holderIdentity}",
    ];
    retry(KUBERNETES_HANG, || {
        let pod = kubernetes.kubectl_in(installation::NAMESPACE, &holder)?;
        Container::of(kubernetes, installation::NAMESPACE, &pod)?.kill()
    })
}

/// The queue `videos` and the CronJob `encode` of one namespace.
struct Jobs<'a> {
    kubernetes: &'a Kubernetes,
    namespace: &'a str,
    vhost: &'a str,
    /// The value of the label `warrenmq.dev/connect`.
    connect: String,
    /// The object that has the consumer in its spec.
    owner: &'a str,
}

impl Jobs<'_> {
    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubernetes.kubectl_in(self.namespace, arguments)
    }

    fn warren(&self, arguments: &[&str]) -> Result<String> {
        let exec = ["exec", "studio-0", "--", "/warren"];
        let command = [&exec, arguments, &["--vhost", self.vhost]].concat();
        self.kubernetes.kubectl_in(BROKER, &command)
    }

    fn publish(&self, body: &str) -> Result<()> {
        self.warren(&["publish", "videos", "--body", body])
            .map(drop)
    }

    fn apply(&self, api_version: &str, kind: &str, name: &str, spec: &Value) -> Result<()> {
        let metadata = json!({"name": name, "namespace": self.namespace});
        let object =
            json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec});
        self.kubernetes.apply(&object.to_string()).map(drop)
    }

    /// Applies a template that passes [`SCRIPT`] to `shell`. Left to Kubernetes, it would restart failed containers.
    fn apply_template(&self, shell: &str, version: &str) -> Result<()> {
        // The kubelet reduces `$$` to `$`, and would otherwise treat `$(cat)` as a variable.
        let script = SCRIPT.replace('$', "$$");
        let container = json!({
            "name": "worker",
            "image": shell_image::NAME,
            "command": ["/warren/work", "videos", "--once", "--", shell, "-c", script, version],
            "securityContext": {
                "runAsNonRoot": true,
                "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        });
        let pod = json!({
            "metadata": {"labels": {"warrenmq.dev/connect": self.connect}},
            "spec": {"restartPolicy": "OnFailure", "containers": [container]},
        });
        let spec = json!({"schedule": "@yearly", "suspend": true, "jobTemplate": {"spec": {"template": pod}}});
        self.apply("batch/v1", "CronJob", "encode", &spec)
    }

    fn set_paused(&self, paused: bool) -> Result<()> {
        let patch = json!([{"op": "add", "path": "/spec/consumers/0/paused", "value": paused}]);
        self.kubectl(&["patch", self.owner, "--type=json", "-p", &patch.to_string()])
            .map(drop)
    }

    fn set_quota(&self, pods: usize) -> Result<()> {
        let spec = json!({"hard": {"pods": pods.to_string()}});
        self.apply("v1", "ResourceQuota", "pods", &spec)?;
        let is_enforced = format!("--for=jsonpath={{.status.hard.pods}}={pods}");
        self.kubectl(&["wait", &is_enforced, "quota/pods", TIMEOUT])
            .map(drop)
    }

    fn wait_for_status(&self, is_expected: impl Fn(&Value) -> bool) -> Result<Value> {
        let mut status = Value::Null;
        wait_until(KUBERNETES_HANG, || {
            let owner: Value =
                serde_json::from_str(&self.kubectl(&["get", self.owner, "-o", "json"])?)?;
            status = owner["status"]["consumers"][0].clone();
            Ok(is_expected(&status))
        })
        .with_context(|| format!("{status}\n{}", self.state()))?;
        Ok(status)
    }

    fn state(&self) -> String {
        state_of(self.kubernetes, self.namespace, self.owner)
    }

    /// Runs the kubectl command in the status message, and returns its output.
    fn follow_advice(&self, status: &Value) -> Result<String> {
        let message = status["message"].as_str().unwrap_or_default();
        let command = message
            .split('`')
            .nth(1)
            .and_then(|it| it.strip_prefix("kubectl "));
        let command = command.with_context(|| format!("no command in {status}"))?;
        self.kubernetes.kubectl(&Vec::from_iter(command.split(' ')))
    }

    fn grant_permission(&self) -> Result<()> {
        let status = self.wait_for_status(|status| status["reason"] == "JobsForbidden")?;
        self.follow_advice(&status).map(drop)
    }

    fn names(&self) -> Result<Vec<String>> {
        let names = self.kubectl(&["get", "jobs", SELECTOR, "-o", "name"])?;
        Ok(names.lines().map(str::to_owned).collect())
    }

    /// Waits until `count` Jobs exist. That may take any time, as long as their number keeps growing.
    fn wait_for_jobs(&self, count: usize) -> Result<()> {
        loop {
            let before = self.names()?.len();
            if before >= count {
                return Ok(());
            }
            // Listing hundreds of Jobs in a tight loop would take the CPU from their pods.
            wait_until(KUBERNETES_HANG, || {
                std::thread::sleep(std::time::Duration::from_secs(2));
                Ok(self.names()?.len() > before)
            })
            .with_context(|| format!("only {before} Jobs have started\n{}", self.state()))?;
        }
    }

    /// Returns what the script has logged in all pods, sorted. Fails while a pod is starting.
    fn runs(&self) -> Result<Vec<String>> {
        let logs = self.kubectl(&["logs", SELECTOR, "-c", "worker", "--tail=-1"])?;
        let runs = logs.lines().filter_map(|line| line.strip_prefix("ran "));
        let mut runs: Vec<String> = runs.map(str::to_owned).collect();
        runs.sort();
        Ok(runs)
    }

    /// Waits until the work is done, checks that each of `expected` ran in its own Job and that there are no other Jobs, and
    /// deletes them.
    fn expect_runs(&self, expected: &[String]) -> Result<()> {
        self.wait_for_jobs(expected.len())?;
        let conditions = "jsonpath={.items[*].status.conditions[*].type}";
        wait_until(KUBERNETES_HANG, || {
            let conditions = self.kubectl(&["get", "jobs", SELECTOR, "-o", conditions])?;
            let ends = conditions
                .split(' ')
                .filter(|it| ["Complete", "Failed"].contains(it));
            Ok(ends.count() >= expected.len())
        })
        .with_context(|| self.state())?;
        self.wait_for_status(|status| {
            status["reason"] == "Idle" && status["currentReplicas"] == 0
        })?;

        let mut expected = expected.to_vec();
        expected.sort();
        let (runs, names) = (self.runs()?, self.names()?);
        ensure!(runs == expected, "expected {expected:?}, but ran {runs:?}");
        ensure!(names.len() == expected.len(), "{names:?} ran {runs:?}");
        self.delete_jobs()
    }

    fn delete_jobs(&self) -> Result<()> {
        self.kubectl(&[
            "delete",
            "jobs,pods",
            SELECTOR,
            "--ignore-not-found",
            TIMEOUT,
        ])
        .map(drop)
    }
}
