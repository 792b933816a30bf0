//! Adds the sidecar to a pod. The chart's MutatingAdmissionPolicy does the same in CEL, and a test compares the two.

use k8s_openapi::api::core::v1::ResourceRequirements;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

const CONTAINER: &str = "warren";
const VOLUME: &str = "warren-sidecar";
const COMMAND: &str = "/warren-sidecar";

/// A container with this command gets the program from the sidecar, which copies it into [`WORKER_VOLUME`].
const WORKER_COMMAND: &str = "/warren/work";
const WORKER_VOLUME: &str = "warren-bin";
/// Where workers mount [`WORKER_VOLUME`].
const WORKER_DIRECTORY: &str = "/warren";
/// Where the sidecar mounts [`WORKER_VOLUME`].
const INSTALL_DIRECTORY: &str = "/run/warren-bin";

/// The unprivileged user of the sidecar's image.
const NONROOT_ID: i64 = 65532;

/// The chart's settings for the sidecar.
#[derive(Clone, Debug, Default)]
pub struct Sidecar {
    /// The broker's image, which contains the sidecar.
    pub image: String,
    /// Names of the Secrets with credentials for the image's registry.
    pub pull_secrets: Vec<String>,
    /// Requests and limits of the container.
    pub resources: ResourceRequirements,
}

/// The fields of a pod that the sidecar depends on. Parsing only these keeps the memory for a request small.
#[derive(Deserialize)]
pub struct Pod {
    metadata: Metadata,
    spec: PodSpec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Metadata {
    labels: Labels,
    annotations: Annotations,
}

#[derive(Default, Deserialize)]
struct Labels {
    #[serde(rename = "warrenmq.dev/connect")]
    name: Option<String>,
    #[serde(rename = "warrenmq.dev/connect-namespace")]
    namespace: Option<String>,
}

#[derive(Default, Deserialize)]
struct Annotations {
    #[serde(rename = "warrenmq.dev/vhost")]
    vhost: Option<String>,
    #[serde(rename = "warrenmq.dev/accept-timeout")]
    accept_timeout: Option<String>,
    #[serde(rename = "warrenmq.dev/queue")]
    queue: Option<String>,
    #[serde(rename = "warrenmq.dev/port")]
    port: Option<String>,
    #[serde(rename = "warrenmq.dev/path")]
    path: Option<String>,
    #[serde(rename = "warrenmq.dev/concurrency")]
    concurrency: Option<String>,
    #[serde(rename = "warrenmq.dev/timeout")]
    timeout: Option<String>,
    #[serde(rename = "warrenmq.dev/allow-no-dead-letters")]
    allow_no_dead_letters: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSpec {
    init_containers: Vec<Container>,
    containers: Vec<Container>,
    volumes: Vec<Named>,
    image_pull_secrets: Vec<Named>,
    security_context: SecurityContext,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    name: String,
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    args: Vec<IgnoredAny>,
    #[serde(default)]
    volume_mounts: Vec<Mount>,
    restart_policy: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Mount {
    mount_path: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Named {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SecurityContext {
    run_as_user: Option<i64>,
}

impl Sidecar {
    /// Returns the JSON Patch operations that add whatever `pod`, which is being created in `namespace`, lacks of the sidecar.
    /// A pod without the label `warrenmq.dev/connect` needs none.
    pub fn patch(&self, pod: &Pod, namespace: &str) -> Vec<Value> {
        let Some(queue) = pod.metadata.labels.message_queue() else {
            return Vec::new();
        };
        let host = if queue.contains('.') {
            format!("{queue}.svc")
        } else {
            format!("{queue}.{namespace}.svc")
        };
        // Patch the workers first, because inserting the sidecar shifts the indexes of the init containers.
        let mut patch = mount_worker("initContainers", &pod.spec.init_containers);
        patch.extend(mount_worker("containers", &pod.spec.containers));
        let runs_worker = pod.spec.runs_worker();
        let containers = &pod.spec.init_containers;
        let mut indexed = containers.iter().enumerate();
        match indexed.find(|(_, it)| it.name == CONTAINER) {
            None => {
                if containers.is_empty() {
                    patch.push(add("initContainers", json!([])));
                }
                let flags = pod.metadata.annotations.flags(&queue, namespace);
                // The sidecar comes first, so that init containers can use it too.
                patch.push(add("initContainers/0", self.container(pod, &host, flags)));
                if runs_worker {
                    patch.push(add("initContainers/0/args/-", install_flag()));
                    patch.push(add("initContainers/0/volumeMounts/-", install_mount()));
                }
            }
            Some((index, own)) if own.runs(COMMAND) => {
                let path = |field| format!("initContainers/{index}/{field}");
                // Webhooks that were built for Kubernetes before 1.28 remove `restartPolicy`.
                if own.restart_policy.is_none() {
                    patch.push(add(&path("restartPolicy"), json!("Always")));
                }
                if runs_worker && !own.mounts(INSTALL_DIRECTORY) {
                    let mounts = &own.volume_mounts;
                    patch.push(append(&path("args"), &own.args, install_flag()));
                    patch.push(append(&path("volumeMounts"), mounts, install_mount()));
                }
            }
            Some(_) => {}
        }
        let mut volumes = vec![volume(&queue, &host)];
        if runs_worker {
            volumes.push(json!({"name": WORKER_VOLUME, "emptyDir": {}}));
        }
        patch.extend(append_missing("volumes", &pod.spec.volumes, volumes));
        let secrets = self.pull_secrets.iter().map(|name| json!({ "name": name }));
        let present = &pod.spec.image_pull_secrets;
        patch.extend(append_missing(
            "imagePullSecrets",
            present,
            secrets.collect(),
        ));
        patch
    }

    fn container(&self, pod: &Pod, host: &str, flags: Vec<String>) -> Value {
        let mut arguments = vec!["--upstream".to_owned(), format!("{host}:5671")];
        arguments.extend(flags);
        let mut container = json!({
            "name": CONTAINER,
            "image": self.image,
            "restartPolicy": "Always",
            "command": [COMMAND],
            "args": arguments,
            "env": [{"name": "WARREN_POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            "startupProbe": {"exec": {"command": [COMMAND, "--ready"]}, "periodSeconds": 1, "failureThreshold": 120},
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "resources": self.resources,
            "securityContext": {
                "runAsNonRoot": true,
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "volumeMounts": [{"name": VOLUME, "mountPath": "/run/warren", "readOnly": true}],
        });
        // A pod that runs as root would override the image's user.
        if pod.spec.security_context.run_as_user == Some(0) {
            container["securityContext"]["runAsUser"] = json!(NONROOT_ID);
        }
        container
    }
}

impl PodSpec {
    fn runs_worker(&self) -> bool {
        let mut containers = self.init_containers.iter().chain(&self.containers);
        containers.any(|container| container.runs(WORKER_COMMAND))
    }
}

impl Container {
    fn runs(&self, program: &str) -> bool {
        self.command.first().is_some_and(|it| it == program)
    }

    fn mounts(&self, path: &str) -> bool {
        self.volume_mounts.iter().any(|it| it.mount_path == path)
    }
}

impl Labels {
    /// Returns `NAME` for a MessageQueue in the pod's own namespace, or `NAME.NAMESPACE` for a shared one.
    fn message_queue(&self) -> Option<String> {
        let name = self.name.as_ref()?;
        Some(match &self.namespace {
            Some(namespace) => format!("{name}.{namespace}"),
            None => name.clone(),
        })
    }
}

impl Annotations {
    fn flags(&self, queue: &str, namespace: &str) -> Vec<String> {
        // In a shared MessageQueue, each namespace has the virtual host of its name.
        let default_vhost = queue.contains('.').then_some(namespace);
        let values = [
            ("vhost", self.vhost.as_deref().or(default_vhost)),
            ("accept-timeout", self.accept_timeout.as_deref()),
            ("queue", self.queue.as_deref()),
            ("port", self.port.as_deref()),
            ("path", self.path.as_deref()),
            ("concurrency", self.concurrency.as_deref()),
            ("timeout", self.timeout.as_deref()),
            (
                "allow-no-dead-letters",
                self.allow_no_dead_letters.as_deref(),
            ),
        ];
        values
            .into_iter()
            // The kubelet would expand $(NAME), and turns $$ into a dollar sign.
            .filter_map(|(flag, value)| Some(format!("--{flag}={}", value?.replace('$', "$$"))))
            .collect()
    }
}

fn volume(queue: &str, host: &str) -> Value {
    let token = json!({"path": "token", "audience": host, "expirationSeconds": 3600});
    let ca = json!({"name": format!("{queue}-ca"), "optional": true});
    json!({"name": VOLUME, "projected": {"sources": [{"serviceAccountToken": token}, {"configMap": ca}]}})
}

fn install_flag() -> Value {
    json!(format!("--install={INSTALL_DIRECTORY}"))
}

fn install_mount() -> Value {
    json!({"name": WORKER_VOLUME, "mountPath": INSTALL_DIRECTORY})
}

/// Returns the operations that mount the worker's program in those `containers` that run it. `list` is their field in the spec.
fn mount_worker(list: &str, containers: &[Container]) -> Vec<Value> {
    let mut patch = Vec::new();
    for (index, container) in containers.iter().enumerate() {
        if container.runs(WORKER_COMMAND) && !container.mounts(WORKER_DIRECTORY) {
            let path = format!("{list}/{index}/volumeMounts");
            let mount =
                json!({"name": WORKER_VOLUME, "mountPath": WORKER_DIRECTORY, "readOnly": true});
            patch.push(append(&path, &container.volume_mounts, mount));
        }
    }
    patch
}

/// Returns the operation that appends `item` to the list at `path`, or creates the list if nothing is `present`.
fn append<T>(path: &str, present: &[T], item: Value) -> Value {
    if present.is_empty() {
        add(path, Value::Array(vec![item]))
    } else {
        add(&format!("{path}/-"), item)
    }
}

/// Returns the operations that append `items` to a list in the pod's spec, except those whose names are `present`.
fn append_missing(list: &str, present: &[Named], mut items: Vec<Value>) -> Vec<Value> {
    items.retain(|item| present.iter().all(|it| item["name"] != it.name));
    if present.is_empty() && !items.is_empty() {
        return vec![add(list, json!(items))];
    }
    let end = format!("{list}/-");
    items.into_iter().map(|item| add(&end, item)).collect()
}

/// Returns an `add` operation for `path`, which is relative to the pod's spec.
fn add(path: &str, value: Value) -> Value {
    let mut operation = json!({"op": "add", "path": format!("/spec/{path}")});
    operation["value"] = value;
    operation
}
