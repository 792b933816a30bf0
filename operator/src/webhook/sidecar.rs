//! Adds the sidecar to a pod. The chart's MutatingAdmissionPolicy does the same in CEL, and a test compares the two.

use k8s_openapi::api::core::v1::ResourceRequirements;
use serde_json::{Map, Value, json};
use warren_crds::names::{CONNECT_LABEL, CONNECT_NAMESPACE_LABEL};

const CONTAINER: &str = "warren";
const VOLUME: &str = "warren-sidecar";
const COMMAND: &str = "/warren-sidecar";

/// Flags of the sidecar that a pod sets with the annotation `warrenmq.dev/FLAG`.
const FLAGS: [&str; 2] = ["vhost", "accept-timeout"];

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

impl Sidecar {
    /// Returns `pod`, which is being created in `namespace`, with whatever it lacks of the sidecar. A pod without the label
    /// `warrenmq.dev/connect` stays as it is.
    pub fn inject(&self, pod: &Value, namespace: &str) -> Value {
        let mut injected = pod.clone();
        let spec = injected.get_mut("spec").and_then(Value::as_object_mut);
        let (Some(queue), Some(spec)) = (message_queue(pod), spec) else {
            return injected;
        };
        let host = if queue.contains('.') {
            format!("{queue}.svc")
        } else {
            format!("{queue}.{namespace}.svc")
        };

        let container = self.container(pod, &host, flags(pod, &queue, namespace));
        edit_list(spec, "initContainers", |containers| {
            match containers.iter_mut().find(|it| it["name"] == CONTAINER) {
                // The sidecar comes first, so that init containers can use it too.
                None => containers.insert(0, container),
                // Webhooks that were built for Kubernetes before 1.28 remove this field.
                Some(own) if own["command"][0] == COMMAND && own["restartPolicy"].is_null() => {
                    own["restartPolicy"] = json!("Always");
                }
                Some(_) => {}
            }
        });
        add_named(spec, "volumes", volume(&queue, &host));
        for name in &self.pull_secrets {
            add_named(spec, "imagePullSecrets", json!({ "name": name }));
        }
        injected
    }

    fn container(&self, pod: &Value, host: &str, flags: Vec<String>) -> Value {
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
        if pod["spec"]["securityContext"]["runAsUser"] == 0 {
            container["securityContext"]["runAsUser"] = json!(NONROOT_ID);
        }
        container
    }
}

/// Returns the MessageQueue in the pod's labels: `NAME` in its own namespace, or `NAME.NAMESPACE` for a shared one.
fn message_queue(pod: &Value) -> Option<String> {
    let labels = &pod["metadata"]["labels"];
    let name = labels[CONNECT_LABEL].as_str()?;
    Some(match labels[CONNECT_NAMESPACE_LABEL].as_str() {
        Some(namespace) => format!("{name}.{namespace}"),
        None => name.to_owned(),
    })
}

fn flags(pod: &Value, queue: &str, namespace: &str) -> Vec<String> {
    let annotation = |flag| pod["metadata"]["annotations"][format!("warrenmq.dev/{flag}")].as_str();
    let mut flags = Vec::new();
    // In a shared MessageQueue, each namespace has the virtual host of its name.
    if queue.contains('.') && annotation("vhost").is_none() {
        flags.push(format!("--vhost={namespace}"));
    }
    for flag in FLAGS {
        if let Some(value) = annotation(flag) {
            // The kubelet would expand $(NAME), and turns $$ into a dollar sign.
            flags.push(format!("--{flag}={}", value.replace('$', "$$")));
        }
    }
    flags
}

fn volume(queue: &str, host: &str) -> Value {
    let token = json!({"path": "token", "audience": host, "expirationSeconds": 3600});
    let ca = json!({"name": format!("{queue}-ca"), "optional": true});
    json!({"name": VOLUME, "projected": {"sources": [{"serviceAccountToken": token}, {"configMap": ca}]}})
}

/// Appends `item` to a list in `spec`, unless the list has an item with its name.
fn add_named(spec: &mut Map<String, Value>, field: &str, item: Value) {
    edit_list(spec, field, |items| {
        if items.iter().all(|it| it["name"] != item["name"]) {
            items.push(item);
        }
    });
}

fn edit_list(spec: &mut Map<String, Value>, field: &str, edit: impl FnOnce(&mut Vec<Value>)) {
    if let Value::Array(items) = spec.entry(field).or_insert_with(|| json!([])) {
        edit(items);
    }
}
