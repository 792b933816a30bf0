//! Runs a tenant's commands against its virtual host in a shared broker, using permissions in the tenant's namespace only.
//!
//! The command runs locally and authenticates with a short-lived ServiceAccount token. It reaches the broker by port-forwarding
//! to a relay pod in the tenant's namespace. The relay itself holds no credentials.

use std::io::Write;
use std::process::{ExitCode, Stdio};

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use super::session::Session;
use super::{Kubectl, MISSING};
use crate::commands::relay::RELAY_PORT;
use crate::stderr;

/// The commands that tenants may run, and whether each needs `--vhost`. The others show everything that the tenant can see.
const COMMANDS: [(&str, bool); 16] = [
    ("doctor", false),
    ("top", false),
    ("queues", false),
    ("exchanges", true),
    ("bindings", true),
    ("policies", true),
    ("describe", true),
    ("peek", true),
    ("tail", true),
    ("consume", true),
    ("publish", true),
    ("dead-letters", true),
    ("replay", true),
    ("move", true),
    ("discard", true),
    ("purge", true),
];

/// Annotation on the CA ConfigMap where the operator publishes the broker's image.
const IMAGE_ANNOTATION: &str = "warrenmq.dev/broker-image";

/// A MessageQueue in another namespace, written as `NAME.NAMESPACE`.
pub(super) struct SharedBroker<'a> {
    kubectl: &'a Kubectl,
    name: &'a str,
    namespace: &'a str,
}

impl<'a> SharedBroker<'a> {
    /// Parses `NAME.NAMESPACE`. Returns `None` for a plain name, which is a MessageQueue in the user's own namespace.
    pub(super) fn named(kubectl: &'a Kubectl, name: &'a str) -> Option<Self> {
        let (name, namespace) = name.split_once('.')?;
        Some(Self {
            kubectl,
            name,
            namespace,
        })
    }

    /// Runs a `warren` command in the tenant's virtual host.
    pub(super) fn run(&self, command: &[&str], arguments: &[String]) -> anyhow::Result<ExitCode> {
        let found = COMMANDS.iter().find(|(name, _)| command == [*name]);
        // Like the list of connections, a single one is for administrators.
        let describes_connection =
            command == ["describe"] && arguments.first().is_some_and(|it| it == "connection");
        let Some((_, needs_vhost)) = found.filter(|_| !describes_connection) else {
            bail!(
                "this command applies to the whole broker, so tenants cannot run it. An administrator can, with `--message-queue {} --namespace {}`",
                self.name,
                self.namespace
            );
        };
        self.open()?.run(command, arguments, *needs_vhost)
    }

    /// Gets a token, and forwards a port to the management API.
    pub(super) fn open(&self) -> anyhow::Result<Session> {
        let accesses = self.kubectl.get(&["queueaccesses.warrenmq.dev"])?;
        let access = self.management_access(&accesses)?;
        let account = text(&access["spec"]["serviceAccount"]);
        let audience = format!("--audience={}", self.host());
        let token =
            self.kubectl
                .output(&["create", "token", account, &audience, "--duration=1h"])?;
        let pod = self.start_relay(access)?;
        Ok(Session {
            forward: self.kubectl.forward(&pod, RELAY_PORT)?,
            token: token.trim().to_owned(),
            vhost: Some(text(&access["metadata"]["namespace"]).to_owned()),
        })
    }

    /// Finds a QueueAccess with `management: true`. Prefers one that also has `declare`, since the others are read-only.
    fn management_access<'v>(&self, accesses: &'v Value) -> anyhow::Result<&'v Value> {
        let broker = json!({"name": self.name, "namespace": self.namespace});
        let all = accesses["items"].as_array().into_iter().flatten();
        all.filter(|access| access["spec"]["messageQueue"] == broker && access["spec"]["management"] == true)
            .min_by_key(|access| access["spec"]["declare"].is_null())
            .with_context(|| {
                format!(
                    "this namespace has no management access to MessageQueue {}.{}. Set `management: true` in a QueueAccess; see docs/guides/use-a-shared-broker.md",
                    self.name, self.namespace
                )
            })
    }

    /// Starts the relay pod unless it is already running, and returns it as `pod/NAME`.
    fn start_relay(&self, access: &Value) -> anyhow::Result<String> {
        let qualified = self.qualified_name();
        let pod = format!("pod/{}", self.relay_name());
        let found = self.kubectl.get(&[&pod, "--ignore-not-found"])?;
        let is_usable = matches!(text(&found["status"]["phase"]), "Pending" | "Running")
            && found["metadata"]["deletionTimestamp"].is_null();
        if !is_usable {
            let config_map = self.kubectl.get(&[&format!("configmap/{qualified}-ca")])?;
            stderr::print_line(&format!(
                "starting {pod}, which exits after ten minutes of inactivity"
            ));
            self.kubectl
                .output(&["delete", &pod, "--ignore-not-found"])?;
            self.create(&self.relay_pod(&config_map, access))?;
        }
        self.kubectl
            .output(&["wait", "--for=condition=Ready", "--timeout=120s", &pod])?;
        Ok(pod)
    }

    /// The name contains no dots, because Kubernetes warns about those in a pod's name.
    fn relay_name(&self) -> String {
        format!("warren-relay-{}-in-{}", self.name, self.namespace)
    }

    fn relay_pod(&self, config_map: &Value, access: &Value) -> Value {
        let image = text(&config_map["metadata"]["annotations"][IMAGE_ANNOTATION]);
        let server_name = config_map["data"]["server-name"].as_str();
        let server_name = server_name.map_or_else(|| self.host(), str::to_owned);
        let qualified = self.qualified_name();
        // The client Service doesn't expose the management port.
        let nodes = format!("{}-nodes.{}.svc", self.name, self.namespace);
        let resources = json!({"cpu": "100m", "memory": "64Mi"});
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": self.relay_name(),
                // The broker's NetworkPolicy admits pods with this label.
                "labels": {"warrenmq.dev/relay": self.name},
                "ownerReferences": [{
                    "apiVersion": access["apiVersion"],
                    "kind": "QueueAccess",
                    "name": access["metadata"]["name"],
                    "uid": access["metadata"]["uid"],
                }],
            },
            "spec": {
                "restartPolicy": "Never",
                "automountServiceAccountToken": false,
                // Only needed for the ServiceAccount's image pull Secrets.
                "serviceAccountName": access["spec"]["serviceAccount"],
                "containers": [{
                    "name": "relay",
                    "image": image,
                    "command": ["/warren", "relay", "--address", nodes, "--host", server_name, "--ca", "/run/warren/ca.crt"],
                    "resources": {"requests": resources, "limits": resources},
                    "volumeMounts": [{"name": "ca", "mountPath": "/run/warren", "readOnly": true}],
                    "securityContext": {
                        "runAsNonRoot": true,
                        "allowPrivilegeEscalation": false,
                        "readOnlyRootFilesystem": true,
                        "capabilities": {"drop": ["ALL"]},
                        "seccompProfile": {"type": "RuntimeDefault"},
                    },
                }],
                "volumes": [{"name": "ca", "configMap": {"name": format!("{qualified}-ca")}}],
            },
        })
    }

    fn qualified_name(&self) -> String {
        format!("{}.{}", self.name, self.namespace)
    }

    fn host(&self) -> String {
        format!("{}.svc", self.qualified_name())
    }

    fn create(&self, object: &Value) -> anyhow::Result<()> {
        let mut process = self.kubectl.process();
        process.args(["apply", "--server-side", "--filename=-"]);
        let mut child = process
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .context(MISSING)?;
        let mut input = child
            .stdin
            .take()
            .context("cannot write to kubectl's standard input")?;
        input.write_all(object.to_string().as_bytes())?;
        drop(input);
        ensure!(child.wait()?.success(), "cannot create the relay pod");
        Ok(())
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
