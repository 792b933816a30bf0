//! Namespaces that share one broker with Queues and QueueAccesses. Each tenant has the role `edit` in
//! its own namespace, and no other rights.

mod disasters;
mod isolation;
mod migration;
mod outage;
mod scale;
mod shops;
mod subscriptions;
mod web_page;

use std::io::Write;
use std::process::Command;

use anyhow::{Context, Result, ensure};
pub(crate) use disasters::check_disasters;
pub(crate) use migration::{check_migration, check_moving_shop};
pub(crate) use outage::check_outage;
pub(crate) use scale::measure;
use serde_json::{Value, json};
pub(crate) use shops::check_shops;
use warren_testkit::applications::client::PortForward;
use warren_testkit::applications::client::{Program, Sidecar, sidecar_template};
use warren_testkit::command::output_of;
use warren_testkit::http_request;
use warren_testkit::installation::{self, KUBERNETES_HANG, TIMEOUT, state_of, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::retry;
use warren_testkit::machine::programs::Programs;
use warren_testkit::release::workspace;
pub(crate) use web_page::check_web_page;

use crate::orders::replicas;
use crate::step;

/// Namespace of the MessageQueue `shared`.
const PLATFORM: &str = "platform";

/// A namespace, and its user of the same name.
#[derive(Clone, Copy)]
struct Tenant<'a> {
    kubernetes: &'a Kubernetes,
    name: &'a str,
}

pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    let [sales, stock, rival] = ["sales", "stock", "rival"].map(|name| Tenant { kubernetes, name });
    for tenant in [sales, stock, rival] {
        tenant.create()?;
    }
    step("refused Queues recover without an edit", || {
        refused_queue_recovers(stock)
    })?;
    step("a tenant processes its first message", || {
        first_message_needs_two_objects_and_a_label(sales)
    })?;
    step("a tenant cannot reach others", || {
        isolation::check(rival, sales, stock)
    })?;
    step(
        "a tenant subscribes to another, and sees its queues",
        || subscriptions::check(rival, sales, stock),
    )?;
    step("limits change", || limits_reach_the_broker(stock))?;
    step("a namespace is full", || {
        queues_report_blocked_publishers(sales, stock)
    })?;
    step("Queues change", || changes_are_applied_or_reported(stock))?;
    step("a Queue scales its consumers", || {
        consumers_are_scaled(sales)
    })?;
    step("Queues are deleted", || {
        deletion_keeps_messages(sales, stock)
    })?;
    step("a namespace is created again", || {
        new_namespace_inherits_no_messages(sales)
    })?;
    let delete = [
        "delete",
        "namespace",
        "--wait=false",
        PLATFORM,
        "sales",
        "stock",
        "rival",
    ];
    kubernetes.kubectl(&delete).map(drop)
}

/// Names of the operator's pods, separated by spaces.
fn operators(kubernetes: &Kubernetes) -> Result<String> {
    let names = "jsonpath={.items[*].metadata.name}";
    kubernetes.kubectl(&["-n", installation::NAMESPACE, "get", "pods", "-o", names])
}

fn apply_broker(kubernetes: &Kubernetes, limits: &Value) -> Result<()> {
    kubernetes.apply(&namespace(PLATFORM, "no").to_string())?;
    let queue = json!({
        "apiVersion": "warrenmq.dev/v1beta1",
        "kind": "MessageQueue",
        "metadata": {"name": "shared", "namespace": PLATFORM},
        "spec": {
            "replicas": replicas(),
            "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
            "allowedNamespaces": {"matchLabels": {"messaging": "yes"}},
            "namespaceLimits": limits,
            "topology": {
                "vhosts": [{"name": "own", "limits": {"queues": 1}}],
                "queues": [{"vhost": "own", "name": "ordered", "orderingKey": {"type": "RoutingKey"}}],
            },
        },
    });
    kubernetes.apply(&queue.to_string())?;
    wait_until_ready(kubernetes, PLATFORM, "mq/shared")?;
    let wait = [
        "wait",
        "--for=condition=TopologyReady",
        "mq/shared",
        TIMEOUT,
    ];
    kubernetes
        .kubectl(&[&["-n", PLATFORM], &wait[..]].concat())
        .map(drop)
}

fn namespace(name: &str, messaging: &str) -> Value {
    let labels =
        json!({"messaging": messaging, "pod-security.kubernetes.io/enforce": "restricted"});
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}

/// A Queue or QueueAccess for the shared broker.
fn object(kind: &str, name: &str, mut spec: Value) -> Value {
    spec["messageQueue"] = json!({"name": "shared", "namespace": PLATFORM});
    json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Checks the health of an object in JSON: the result of Flux, and that of Argo CD.
fn check_health(object: &str, expected: &str) -> Result<()> {
    let mut health = Command::new(Programs::health_checker()?.path("health"));
    let found = output_of(
        health
            .arg(workspace().join("deploy/argocd.yaml"))
            .arg(object),
    )?;
    ensure!(
        found.trim() == expected,
        "{found} instead of {expected}: {object}"
    );
    Ok(())
}

/// Runs a program of the broker's image as its administrator.
fn in_broker(kubernetes: &Kubernetes, command: &[&str]) -> Result<String> {
    kubernetes.kubectl(&[&["-n", PLATFORM, "exec", "shared-0", "--"], command].concat())
}

fn rabbitmqadmin(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<String> {
    in_broker(kubernetes, &[&["rabbitmqadmin"], arguments].concat())
}

/// Waits until the output of `rabbitmqctl` has exactly these rows among those that begin with `prefix`.
fn wait_for_rows(
    kubernetes: &Kubernetes,
    command: &[&str],
    prefix: &str,
    expected: &[&str],
) -> Result<()> {
    retry(KUBERNETES_HANG, || {
        let table = in_broker(
            kubernetes,
            &[&["rabbitmqctl", "--silent"], command].concat(),
        )?;
        check_rows(&table, prefix, expected)
    })
    .with_context(|| format!("{command:?}"))
}

fn check_rows(table: &str, prefix: &str, expected: &[&str]) -> Result<()> {
    let rows = table.lines().filter(|row| row.starts_with(prefix));
    let mut rows: Vec<String> = rows.map(|row| row.trim_end().replace('\t', " ")).collect();
    rows.sort();
    ensure!(rows == expected, "{rows:?} instead of {expected:?}");
    Ok(())
}

impl Tenant<'_> {
    /// Creates the namespace as an administrator, and waits until its user has the role.
    fn create(self) -> Result<()> {
        self.set_allowed(true)?;
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "RoleBinding",
            "metadata": {"name": "tenant", "namespace": self.name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
            "subjects": [{"kind": "User", "name": self.name}],
        });
        self.kubernetes.apply(&binding.to_string())?;
        retry(KUBERNETES_HANG, || {
            self.kubectl(&["get", "queues,queueaccesses"])
        })
        .map(drop)
    }

    fn set_allowed(self, is_allowed: bool) -> Result<()> {
        let namespace = namespace(self.name, if is_allowed { "yes" } else { "no" });
        self.kubernetes.apply(&namespace.to_string()).map(drop)
    }

    /// Runs kubectl as the tenant's user. A later `-n` names another namespace.
    fn kubectl(self, arguments: &[&str]) -> Result<String> {
        let user = ["--as", self.name, "-n", self.name];
        self.kubernetes.kubectl(&[&user[..], arguments].concat())
    }

    /// Runs `kubectl warren` as the tenant's user, and passes `input` to it.
    fn warren(self, command: &str, arguments: &[&str], input: &str) -> Result<String> {
        let mut config: Value = serde_json::from_str(
            &self
                .kubernetes
                .kubectl(&["config", "view", "--raw", "--minify", "-o", "json"])?,
        )?;
        config["users"][0]["user"]["as"] = self.name.into();
        config["contexts"][0]["context"]["namespace"] = self.name.into();
        let directory = tempfile::tempdir()?;
        let kubeconfig = directory.path().join("kubeconfig");
        let body = directory.path().join("body");
        std::fs::write(&kubeconfig, config.to_string())?;
        std::fs::write(&body, input)?;
        let mut plugin = crate::plugin::plugin(self.kubernetes)?;
        plugin
            .env("KUBECONFIG", kubeconfig)
            .stdin(std::fs::File::open(body)?);
        output_of(
            plugin
                .arg(command)
                .args(arguments)
                .args(["-m", "shared.platform"]),
        )
    }

    fn apply(self, object: &Value) -> Result<String> {
        self.create_in(self.name, "apply", object)
    }

    fn create_in(self, namespace: &str, verb: &str, object: &Value) -> Result<String> {
        let mut file = tempfile::NamedTempFile::new()?;
        file.write_all(object.to_string().as_bytes())?;
        let file = file.path().to_string_lossy();
        self.kubectl(&["-n", namespace, verb, "-f", &file, "-o", "json"])
    }

    fn patch(self, object: &str, spec: &Value) -> Result<String> {
        let patch = json!({"spec": spec}).to_string();
        self.kubectl(&["patch", object, "--type=merge", "-p", &patch])
    }

    /// Waits until the condition Ready describes the current specification with this reason. Returns
    /// its message.
    fn wait_for(self, object: &str, reason: &str) -> Result<String> {
        let attempt = || {
            let found: Value =
                serde_json::from_str(&self.kubectl(&["get", object, "-o", "json"])?)?;
            let status = &found["status"];
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let ready = conditions
                .find(|it| it["type"] == "Ready")
                .unwrap_or(&Value::Null);
            let is_current = status["observedGeneration"] == found["metadata"]["generation"];
            ensure!(
                is_current && ready["reason"] == reason,
                "{object} is not {reason}: {status}"
            );
            Ok(ready["message"].as_str().unwrap_or_default().to_owned())
        };
        retry(KUBERNETES_HANG, attempt)
            .with_context(|| state_of(self.kubernetes, PLATFORM, "mq/shared"))
    }

    fn check_health(self, object: &str, expected: &str) -> Result<()> {
        check_health(&self.kubectl(&["get", object, "-o", "json"])?, expected)
    }

    /// Waits until the virtual host has exactly these queues, each with its number of messages.
    fn wait_for_queues(self, expected: &[&str]) -> Result<()> {
        let command = ["list_queues", "-p", self.name, "name", "messages"];
        wait_for_rows(self.kubernetes, &command, "", expected)
    }

    /// Waits until the broker knows whether all objects are ready, which the alert `DeclarationsNotReady` depends on.
    fn wait_for_readiness_in_broker(self, is_ready: bool) -> Result<()> {
        retry(KUBERNETES_HANG, || {
            let listed =
                rabbitmqadmin(self.kubernetes, &["--format", "raw_json", "list", "vhosts"])?;
            let vhosts: Vec<Value> = serde_json::from_str(&listed)?;
            let vhost = vhosts
                .iter()
                .find(|it| it["name"] == self.name)
                .context("no virtual host")?;
            let warnings = vhost["warnings"].as_array().context("no warnings")?;
            let has_warning = warnings
                .iter()
                .any(|it| it["kind"] == "declarations_not_ready");
            ensure!(has_warning != is_ready, "{vhost}");
            Ok(())
        })
    }

    fn wait_until_no_user_is_left(self) -> Result<()> {
        let prefix = format!("system:serviceaccount:{}:", self.name);
        wait_for_rows(self.kubernetes, &["list_users"], &prefix, &[])
    }
}

/// Returns the metrics of all pods of the operator.
fn operator_metrics(kubernetes: &Kubernetes) -> Result<String> {
    let mut metrics = String::new();
    for pod in operators(kubernetes)?.split_whitespace() {
        let path = format!(
            "/api/v1/namespaces/{}/pods/{pod}:8080/proxy/metrics",
            installation::NAMESPACE
        );
        metrics += &kubernetes.kubectl(&["get", "--raw", &path])?;
    }
    Ok(metrics)
}

/// Waits until the metric of the alert `TenantWithoutBroker` has this reason for `tenant`, or is absent.
fn wait_for_missing_broker(tenant: Tenant<'_>, reason: Option<&str>) -> Result<()> {
    let operator = |arguments: &[&str]| {
        tenant
            .kubernetes
            .kubectl_in(installation::NAMESPACE, arguments)
    };
    let token = "go-template={{.data.token | base64decode}}";
    let token = operator(&["get", "secret/warren-metrics", "-o", token])?;
    let start = format!(
        r#"warren_operator_tenant_without_broker{{messagequeue="shared.platform",namespace="{}""#,
        tenant.name
    );
    let expected = reason.map(|reason| format!(r#"{start},reason="{reason}"}} 1"#));
    retry(KUBERNETES_HANG, || {
        let leader = operator(&[
            "get",
            "lease/warren",
            "-o",
            "jsonpath={.spec.holderIdentity}",
        ])?;
        let pod = format!("pod/{leader}");
        let forward =
            PortForward::to_object(tenant.kubernetes, installation::NAMESPACE, &pod, 8080)?;
        let address = forward.address.parse()?;
        let metrics = http_request(address, "GET /metrics", &format!("Bearer {token}"), "")?;
        let found = metrics.lines().find(|line| line.starts_with(&start));
        ensure!(found == expected.as_deref(), "{metrics}");
        Ok(())
    })
}

fn refused_queue_recovers(tenant: Tenant<'_>) -> Result<()> {
    tenant.set_allowed(false)?;
    // The answer to the creation has no status of the operator yet.
    check_health(
        &tenant.apply(&object("Queue", "parts", json!({})))?,
        "InProgress Progressing",
    )?;
    let access = json!({"serviceAccount": "default", "consume": ["parts"]});
    tenant.apply(&object("QueueAccess", "parts", access))?;
    tenant.wait_for("queue/parts", "MessageQueueMissing")?;
    wait_for_missing_broker(tenant, Some("MessageQueueMissing"))?;
    tenant.check_health("queue/parts", "InProgress Progressing")?;
    let limits = json!({"queues": 3, "connections": 20, "storedBytes": "8Gi", "publishedBytesPerSecond": 20_000_000});
    apply_broker(tenant.kubernetes, &limits)?;
    let broker = ["-n", PLATFORM, "get", "mq/shared", "-o", "json"];
    let mut broker: Value = serde_json::from_str(&tenant.kubernetes.kubectl(&broker)?)?;
    check_health(&broker.to_string(), "Current Healthy")?;
    broker["status"]["conditions"] = json!([
        {"type": "Ready", "status": "False", "message": "no pod"},
        {"type": "Degraded", "status": "True", "message": "no pod"},
    ]);
    check_health(&broker.to_string(), "InProgress Degraded")?;
    let message = tenant.wait_for("queue/parts", "NotAllowed")?;
    ensure!(message.contains("must match messaging=yes"), "{message}");
    tenant.check_health("queue/parts", "Failed Degraded")?;
    wait_for_missing_broker(tenant, Some("NotAllowed"))?;
    tenant.set_allowed(true)?;
    wait_for_missing_broker(tenant, None)?;
    for object in ["queue/parts", "queueaccess/parts"] {
        tenant.wait_for(object, "Declared")?;
        tenant.check_health(object, "Current Healthy")?;
    }
    let table = tenant.kubectl(&["get", "queues"])?;
    let words: Vec<&str> = table.split_whitespace().collect();
    let expected = "NAME MESSAGEQUEUE READY REASON MESSAGES WORKERS AGE parts shared True Declared";
    ensure!(words.join(" ").starts_with(expected), "{table}");
    Ok(())
}

fn invoices() -> Value {
    let spec = json!({
        "exchanges": [{"name": "orders", "openTo": ["rival"]}, {"name": "private"}],
        "bindings": [{"exchange": "orders", "routingKey": "order.paid"}, {"exchange": "private", "routingKey": "#"}],
        "orderingKey": {"type": "RoutingKey"},
        "deadLetters": {"after": 2},
    });
    object("Queue", "invoices", spec)
}

/// The tenant applies all objects at once, as GitOps tools do.
fn first_message_needs_two_objects_and_a_label(tenant: Tenant<'_>) -> Result<()> {
    let consume = ["invoices", "invoices.dead-letters"];
    let access = json!({"serviceAccount": "default", "consume": consume, "publish": ["orders"]});
    let sidecar = Sidecar {
        queue: "shared.platform",
        account: "default",
    };
    let program = Program {
        name: "first",
        source: include_str!("first.py"),
        arguments: &[],
    };
    let mut pod = sidecar_template(sidecar, program);
    (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
    pod["metadata"]["name"] = json!("first");
    pod["metadata"]["annotations"] = json!({"warrenmq.dev/accept-timeout": "180"});
    pod["spec"]["restartPolicy"] = json!("Never");
    let items = [invoices(), object("QueueAccess", "invoices", access), pod];
    tenant.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}))?;
    let ended = "--for=jsonpath={.status.containerStatuses[0].state.terminated.exitCode}";
    tenant
        .kubectl(&["wait", ended, "pod/first", TIMEOUT])
        .with_context(|| state_of(tenant.kubernetes, tenant.name, "queueaccess/invoices"))?;
    let output = tenant.kubectl(&["logs", "first", "-c", "python"])?;
    let expected = [
        "processed first",
        "failed poison",
        "failed poison",
        "dead letter poison",
    ];
    ensure!(output.lines().eq(expected), "{output}");
    ensure!(
        tenant
            .kubectl(&["get", "secrets", "-o", "name"])?
            .is_empty()
    );
    // The API server has added no field, which GitOps tools would report as a difference.
    let stored = tenant.kubectl(&["get", "queue/invoices", "-o", "jsonpath={.spec}"])?;
    ensure!(
        serde_json::from_str::<Value>(&stored)? == invoices()["spec"],
        "{stored}"
    );
    tenant.wait_for_queues(&["invoices 1", "invoices.dead-letters 0"])
}

fn limits_reach_the_broker(tenant: Tenant<'_>) -> Result<()> {
    let kubernetes = tenant.kubernetes;
    wait_for_limits(kubernetes, "own", &json!({"max-queues": 1}))?;
    let all = json!({"max-queues": 3, "max-connections": 20, "max-stored-bytes": 8_u64 << 30, "max-published-bytes-per-second": 20_000_000});
    wait_for_limits(kubernetes, tenant.name, &all)?;
    apply_broker(kubernetes, &json!({"queues": 3, "storedBytes": "1.5Mi"}))?;
    let fewer = json!({"max-queues": 3, "max-stored-bytes": 3 << 19});
    wait_for_limits(kubernetes, tenant.name, &fewer)
}

fn wait_for_limits(kubernetes: &Kubernetes, vhost: &str, expected: &Value) -> Result<()> {
    let list = ["-V", vhost, "--format", "raw_json", "list", "vhost_limits"];
    retry(KUBERNETES_HANG, || {
        let limits: Value = serde_json::from_str(&rabbitmqadmin(kubernetes, &list)?)?;
        ensure!(
            limits == json!([{"vhost": vhost, "value": expected}]),
            "{limits}"
        );
        Ok(())
    })
}

/// Only `full` has messages.
fn queues_report_blocked_publishers(full: Tenant<'_>, empty: Tenant<'_>) -> Result<()> {
    apply_broker(full.kubernetes, &json!({"queues": 3, "storedBytes": 1}))?;
    let message = full.wait_for("queue/invoices", "PublishersBlocked")?;
    ensure!(message.contains("namespaceLimits.storedBytes"), "{message}");
    full.check_health("queue/invoices", "Current Healthy")?;
    empty.wait_for("queue/parts", "Declared")?;
    apply_broker(full.kubernetes, &json!({"queues": 3}))?;
    full.wait_for("queue/invoices", "Declared").map(drop)
}

fn edits_that_weaken_dead_letters_are_refused(tenant: Tenant<'_>) -> Result<()> {
    let spec = json!({"deadLetters": {}, "policy": {"max-length": 9, "message-ttl": 60_000}});
    tenant.apply(&object("Queue", "limited", spec))?;
    let refused = tenant.patch("queue/limited", &json!({"deadLetters": null}));
    crate::check_rejected(refused, "limited", "set policy.overflow")?;
    let refused = tenant.patch(
        "queue/limited",
        &json!({"deadLetters": null, "policy": null}),
    );
    crate::check_rejected(refused, "limited", "keep their message-ttl")?;
    tenant.patch(
        "queue/limited",
        &json!({"deadLetters": null, "policy": {"overflow": "reject-publish"}}),
    )?;
    let retry = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "parts", "dead-letter-strategy": "at-least-once"});
    tenant.patch("queue/limited", &json!({ "policy": retry }))?;
    for key in ["overflow", "dead-letter-exchange"] {
        let refused = tenant.patch("queue/limited", &json!({"policy": {key: null}}));
        crate::check_rejected(refused, "limited", "at-least-once has no effect")?;
    }
    tenant.wait_for("queue/limited", "Declared")?;
    tenant.kubectl(&["delete", "queue/limited"])?;
    tenant.wait_for_queues(&["parts 0"])
}

fn changes_are_applied_or_reported(tenant: Tenant<'_>) -> Result<()> {
    edits_that_weaken_dead_letters_are_refused(tenant)?;
    let key = json!({"orderingKey": {"type": "Header", "header": "part"}});
    for edit in [
        &key,
        &json!({"type": "classic"}),
        &json!({"arguments": {"x-max-length": 1}}),
    ] {
        crate::check_rejected(
            tenant.patch("queue/parts", edit),
            "parts",
            "cannot be changed",
        )?;
    }
    let expiring = tenant.patch("queue/parts", &json!({"policy": {"expires": 1_000}}));
    crate::check_rejected(expiring, "parts", "would delete the declared queue")?;
    tenant.apply(&object(
        "Queue",
        "misspelt",
        json!({"arguments": {"x-max-lenght": 1}}),
    ))?;
    let message = tenant.wait_for("queue/misspelt", "Refused")?;
    ensure!(message.contains("x-max-lenght"), "{message}");
    tenant.patch(
        "queue/misspelt",
        &json!({"arguments": {"x-max-lenght": null, "x-dead-letter-exchange": "absent"}}),
    )?;
    let message = tenant.wait_for("queue/misspelt", "ExchangeMissing")?;
    ensure!(message.contains("absent does not exist"), "{message}");
    tenant.apply(&object(
        "QueueAccess",
        "misspelt",
        json!({"serviceAccount": "defualt"}),
    ))?;
    tenant.wait_for("queueaccess/misspelt", "ServiceAccountMissing")?;
    tenant.kubectl(&["delete", "queue/misspelt", "queueaccess/misspelt"])?;
    tenant.wait_for_queues(&["parts 0"])?;
    let binding = json!({"exchange": "amq.topic", "routingKey": "part"});
    tenant.patch("queue/parts", &json!({"bindings": [binding]}))?;
    tenant.wait_for("queue/parts", "Declared")?;
    let bindings = [
        "list_bindings",
        "-p",
        tenant.name,
        "source_name",
        "routing_key",
    ];
    wait_for_rows(tenant.kubernetes, &bindings, "amq.", &["amq.topic part"])?;
    tenant.patch("queue/parts", &json!({"bindings": null}))?;
    wait_for_rows(tenant.kubernetes, &bindings, "amq.", &[])?;

    tenant.apply(&object("Queue", "second", json!({"name": "parts"})))?;
    tenant.wait_for("queue/second", "NameConflict")?;
    tenant.kubectl(&["delete", "queue/parts"])?;
    tenant.wait_for("queue/second", "Declared")?;

    tenant.apply(&object("Queue", "third", json!({"deadLetters": {}})))?;
    tenant.wait_for("queue/third", "Declared")?;
    tenant.apply(&object("Queue", "surplus", json!({})))?;
    let message = tenant.wait_for("queue/surplus", "Refused")?;
    ensure!(
        message.contains("queue limit in vhost 'stock' (3)"),
        "{message}"
    );
    tenant.wait_for("queueaccess/parts", "LimitReached")?;
    tenant.wait_for_readiness_in_broker(false)?;
    tenant.kubectl(&["delete", "queue/surplus", "queue/third"])?;
    tenant.wait_for_readiness_in_broker(true)?;

    tenant.set_allowed(false)?;
    tenant.wait_for("queueaccess/parts", "NotAllowed")?;
    tenant.wait_until_no_user_is_left()?;
    tenant.wait_for_readiness_in_broker(false)?;
    tenant.set_allowed(true)?;
    tenant.wait_for("queueaccess/parts", "Declared")?;
    tenant.wait_for_queues(&["parts 0"])
}

/// The queue has two messages. The pods of the target fit on no node, so they consume none.
fn consumers_are_scaled(tenant: Tenant<'_>) -> Result<()> {
    let labels = json!({"app": "worker"});
    let pod = json!({"nodeSelector": {"no": "node"}, "containers": [{"name": "worker", "image": "worker"}]});
    tenant.apply(&json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "worker"},
        "spec": {"replicas": 0, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }))?;
    let consumers = json!([{"name": "worker", "target": {"kind": "Deployment", "name": "worker"}, "maxReplicas": 1, "depthPerReplica": 1}]);
    let paused = json!({"consumers": consumers, "paused": true});
    tenant.patch("queue/invoices", &paused)?;
    let needs_no_pod = "--for=jsonpath={.status.consumers[0].reason}=Paused";
    tenant.kubectl(&["wait", needs_no_pod, "queue/invoices", TIMEOUT])?;
    tenant.patch("queue/invoices", &json!({"paused": null}))?;
    tenant.kubectl(&[
        "wait",
        "--for=jsonpath={.spec.replicas}=1",
        "deployment/worker",
        TIMEOUT,
    ])?;
    let reported = "--for=jsonpath={.status.consumers[0].currentReplicas}=1";
    tenant.kubectl(&["wait", reported, "queue/invoices", TIMEOUT])?;
    isolation::operator_reports_no_names(tenant)
}

fn deletion_keeps_messages(retaining: Tenant<'_>, deleting: Tenant<'_>) -> Result<()> {
    retaining.kubectl(&["delete", "queue/invoices"])?;
    let exchanges = ["list_exchanges", "-p", retaining.name, "name"];
    wait_for_rows(retaining.kubernetes, &exchanges, "orders", &[])?;
    retaining.wait_for_queues(&["invoices 2", "invoices.dead-letters 0"])?;
    retaining.apply(&invoices())?;
    retaining.wait_for("queue/invoices", "Declared")?;
    retaining.wait_for_queues(&["invoices 2", "invoices.dead-letters 0"])?;

    deleting.patch("queue/second", &json!({"deletionPolicy": "Delete"}))?;
    deleting.wait_for("queue/second", "Declared")?;
    let publish = [
        "-V",
        deleting.name,
        "publish",
        "routing_key=parts",
        "payload=part",
    ];
    rabbitmqadmin(deleting.kubernetes, &publish)?;
    deleting.wait_for_queues(&["parts 1"])?;
    deleting.kubectl(&["delete", "queue/second", "queueaccess/parts"])?;
    wait_for_rows(deleting.kubernetes, &["list_vhosts"], deleting.name, &[])?;
    deleting.wait_until_no_user_is_left()?;
    deleting
        .kubectl(&[
            "wait",
            "--for=delete",
            "configmap/shared.platform-ca",
            TIMEOUT,
        ])
        .map(drop)
}

fn new_namespace_inherits_no_messages(tenant: Tenant<'_>) -> Result<()> {
    tenant
        .kubernetes
        .kubectl(&["delete", "namespace", tenant.name, TIMEOUT])?;
    tenant.create()?;
    tenant.apply(&invoices())?;
    let access = json!({"serviceAccount": "default", "consume": ["invoices"]});
    tenant.apply(&object("QueueAccess", "invoices", access))?;
    let message = tenant.wait_for("queueaccess/invoices", "VirtualHostTaken")?;
    let wait_for_degraded = |reason: &str| {
        let condition = format!(
            r#"--for=jsonpath={{.status.conditions[?(@.type=="Degraded")].reason}}={reason}"#
        );
        tenant
            .kubernetes
            .kubectl(&["-n", PLATFORM, "wait", &condition, "mq/shared", TIMEOUT])
    };
    wait_for_degraded("NamespacesLockedOut")?;
    tenant.wait_until_no_user_is_left()?;
    tenant.wait_for_queues(&["invoices 2", "invoices.dead-letters 0"])?;
    let tag = message.rsplit(' ').next().unwrap_or_default();
    let name = format!("name={}", tenant.name);
    let tags = format!("tags={tag}");
    rabbitmqadmin(tenant.kubernetes, &["declare", "vhost", &name, &tags])?;
    // Without a change, the operator would find the tag at its next check.
    tenant.patch("queue/invoices", &json!({"policy": {"max-length": 10}}))?;
    tenant.wait_for("queueaccess/invoices", "Declared")?;
    wait_for_degraded("AsExpected")?;
    tenant.wait_for_queues(&["invoices 2", "invoices.dead-letters 0"])
}
