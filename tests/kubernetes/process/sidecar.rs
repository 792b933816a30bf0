//! The sidecar that the chart's policy adds to pods. Each test also checks that the webhook would produce the same pod.

use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::api::{DeleteParams, DynamicObject, PostParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use warren_crds::names::MessageQueueKey;
use warren_operator::message_queue::resources::config_map::CaConfigMap;
use warren_operator::message_queue::resources::owned::OwnedResource;
use warren_operator::webhook::sidecar::Sidecar;

use crate::kubernetes::{
    administrator, apply_in_served_version, install_from_chart, make_namespace, once_per_run,
    remove_namespace, within,
};

const POLICY_API: &str = "admissionregistration.k8s.io";

/// A namespace in a cluster whose API server applies the policies.
struct NamespaceWithPolicies {
    admin: Client,
    namespace: String,
}

impl NamespaceWithPolicies {
    async fn new(test: &str) -> Self {
        let admin = administrator().await;
        let setup = Self {
            namespace: make_namespace(&admin, test).await,
            admin,
        };
        // The controller of ServiceAccounts may have been faster.
        let account = json!({"metadata": {"name": "default"}});
        let account: ServiceAccount = serde_json::from_value(account).unwrap();
        let accounts = Api::namespaced(setup.admin.clone(), &setup.namespace);
        accounts.create(&PostParams::default(), &account).await.ok();
        once_per_run("policies", setup.install_policies()).await;
        setup
    }

    async fn install_policies(&self) {
        const KINDS: [&str; 4] = [
            "MutatingAdmissionPolicy",
            "MutatingAdmissionPolicyBinding",
            "ValidatingAdmissionPolicy",
            "ValidatingAdmissionPolicyBinding",
        ];
        install_from_chart(&self.admin, &KINDS).await;
        self.wait_until(labelled("orders", json!({})), |result| {
            result.is_ok_and(|pod| !pod["spec"]["initContainers"].is_null())
        })
        .await;
        self.wait_until(labelled("Orders", json!({})), |result| result.is_err())
            .await;
    }

    /// Creates a pod until the result is as expected, because the API server reads new policies after a while.
    async fn wait_until(&self, pod: Value, is_expected: impl Fn(Result<Value, String>) -> bool) {
        within(async {
            while !is_expected(self.try_create(&pod).await) {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    /// Creates a pod without storing it. Returns the pod as the API server would store it.
    async fn try_create(&self, pod: &Value) -> Result<Value, String> {
        let pods: Api<Pod> = Api::namespaced(self.admin.clone(), &self.namespace);
        let parameters = PostParams {
            dry_run: true,
            ..PostParams::default()
        };
        let pod = serde_json::from_value(pod.clone()).unwrap();
        let created = pods.create(&parameters, &pod).await;
        created
            .map(|pod| json!(pod))
            .map_err(|error| error.to_string())
    }

    async fn create(&self, pod: &Value) -> Value {
        let by_policy = self.try_create(pod).await.unwrap();
        let resources =
            json!({"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "64Mi"}});
        let sidecar = Sidecar {
            image: format!("warrenmq/broker:{}", env!("CARGO_PKG_VERSION")),
            pull_secrets: Vec::new(),
            resources: serde_json::from_value(resources).unwrap(),
        };
        let mut injected = inject(&sidecar, pod, &self.namespace);
        // Without the label, the API server only adds its defaults.
        injected["metadata"]["labels"] = json!({});
        let by_webhook = self.try_create(&injected).await.unwrap();
        assert_eq!(by_webhook["spec"], by_policy["spec"]);
        by_policy
    }

    async fn assert_refused(&self, pod: &Value, reason: &str) {
        let refusal = self.try_create(pod).await.expect_err(reason);
        assert!(refusal.contains(reason), "{refusal}");
    }
}

/// Returns `pod` with the webhook's patch applied.
fn inject(sidecar: &Sidecar, pod: &Value, namespace: &str) -> Value {
    let patch = sidecar.patch(&serde_json::from_value(pod.clone()).unwrap(), namespace);
    let patch: json_patch::Patch = serde_json::from_value(json!(patch)).unwrap();
    let mut injected = pod.clone();
    json_patch::patch(&mut injected, &patch).unwrap();
    injected
}

/// A pod that names a MessageQueue, with more fields in `spec`.
fn labelled(queue: &str, spec: Value) -> Value {
    let mut pod = json!({
        "metadata": {"name": "worker", "labels": {"warrenmq.dev/connect": queue}},
        "spec": {"containers": [{"name": "worker", "image": "worker"}], "automountServiceAccountToken": false},
    });
    let Value::Object(fields) = spec else {
        panic!("{spec} has no fields");
    };
    pod["spec"].as_object_mut().unwrap().extend(fields);
    pod
}

#[tokio::test]
async fn pod_that_has_the_sidecar_gets_no_second_one() {
    let setup = NamespaceWithPolicies::new("inject").await;
    let first = setup.create(&labelled("hello", json!({}))).await;
    let copied = setup
        .create(&labelled("hello", first["spec"].clone()))
        .await;
    assert_eq!(copied["spec"], first["spec"]);
    remove_namespace(&setup.admin, &setup.namespace).await;
}

#[tokio::test]
async fn sidecar_uses_the_names_of_the_operator() {
    let setup = NamespaceWithPolicies::new("names").await;
    let queue = MessageQueueKey::new(&setup.namespace, "orders");
    let host = queue.client_host();
    let spec = setup.create(&labelled("orders", json!({}))).await["spec"].take();
    let arguments = json!(["--upstream", format!("{host}:5671")]);
    assert_eq!(spec["initContainers"][0]["args"], arguments);
    let files = &spec["volumes"][0]["projected"]["sources"];
    // The broker accepts tokens for its host only.
    assert_eq!(files[0]["serviceAccountToken"]["audience"], host);
    assert_eq!(files[1]["configMap"]["name"], CaConfigMap::name(&queue));
    remove_namespace(&setup.admin, &setup.namespace).await;
}

#[tokio::test]
async fn sidecar_of_a_shared_broker_uses_the_virtual_host_of_its_namespace() {
    let setup = NamespaceWithPolicies::new("shared").await;
    let mut two_labels = labelled("shared", json!({}));
    two_labels["metadata"]["labels"]["warrenmq.dev/connect-namespace"] = json!("platform");
    for pod in [labelled("shared.platform", json!({})), two_labels] {
        let spec = setup.create(&pod).await["spec"].take();
        let vhost = format!("--vhost={}", setup.namespace);
        let arguments = json!(["--upstream", "shared.platform.svc:5671", vhost]);
        assert_eq!(spec["initContainers"][0]["args"], arguments);
        let files = &spec["volumes"][0]["projected"]["sources"];
        assert_eq!(
            files[0]["serviceAccountToken"]["audience"],
            "shared.platform.svc"
        );
        assert_eq!(files[1]["configMap"]["name"], "shared.platform-ca");
    }
    remove_namespace(&setup.admin, &setup.namespace).await;
}

#[tokio::test]
async fn sidecar_is_first_and_follows_the_pod() {
    let setup = NamespaceWithPolicies::new("settings").await;
    let mut pod = labelled(
        "orders",
        json!({
            "initContainers": [{"name": "migrate", "image": "worker"}],
            "volumes": [{"name": "cache", "emptyDir": {}}],
            "securityContext": {"runAsUser": 0},
        }),
    );
    pod["metadata"]["annotations"] = json!({
        "warrenmq.dev/accept-timeout": "300",
        "warrenmq.dev/vhost": "/$(HOME)",
    });
    let spec = setup.create(&pod).await["spec"].take();
    let sidecar = &spec["initContainers"][0];
    assert_eq!(sidecar["name"], "warren");
    assert_eq!(spec["initContainers"][1]["name"], "migrate");
    assert_eq!(spec["volumes"][0]["name"], "cache");
    // The kubelet replaces $$ by a dollar sign.
    let arguments = json!(["--vhost=/$$(HOME)", "--accept-timeout=300"]);
    assert_eq!(
        sidecar["args"].as_array().unwrap()[2..],
        *arguments.as_array().unwrap()
    );
    assert_eq!(sidecar["securityContext"]["runAsUser"], 65532);
    remove_namespace(&setup.admin, &setup.namespace).await;
}

#[tokio::test]
async fn annotations_of_an_http_worker_become_flags() {
    let setup = NamespaceWithPolicies::new("http").await;
    let mut pod = labelled("orders", json!({}));
    let settings = [
        ("queue", "invoices"),
        ("port", "9000"),
        ("path", "/events"),
        ("concurrency", "4"),
        ("timeout", "5m"),
        ("allow-no-dead-letters", "true"),
    ];
    for (name, value) in settings {
        pod["metadata"]["annotations"][format!("warrenmq.dev/{name}")] = json!(value);
    }
    let spec = setup.create(&pod).await["spec"].take();
    let sidecar = &spec["initContainers"][0];
    let flags = settings.map(|(name, value)| format!("--{name}={value}"));
    assert_eq!(sidecar["args"].as_array().unwrap()[2..], flags);
    // `kubectl describe pod` then shows why the sidecar rejected a flag.
    assert_eq!(sidecar["terminationMessagePolicy"], "FallbackToLogsOnError");
    remove_namespace(&setup.admin, &setup.namespace).await;
}

#[tokio::test]
async fn containers_that_run_the_worker_get_it_from_the_sidecar() {
    let setup = NamespaceWithPolicies::new("work").await;
    let command = ["/warren/work", "invoices", "--", "./send.sh"];
    let cache = json!({"name": "cache", "mountPath": "/cache"});
    let spec = json!({
        "initContainers": [{"name": "first", "image": "worker", "command": command}],
        "containers": [
            {"name": "web", "image": "worker", "command": ["serve", "/warren/work"]},
            {"name": "worker", "image": "worker", "command": command, "volumeMounts": [cache]},
        ],
        "volumes": [{"name": "cache", "emptyDir": {}}],
    });
    let spec = setup.create(&labelled("orders", spec)).await["spec"].take();
    let sidecar = &spec["initContainers"][0];
    assert_eq!(sidecar["args"][2], "--install=/run/warren-bin");
    let writable = json!({"name": "warren-bin", "mountPath": "/run/warren-bin"});
    assert_eq!(sidecar["volumeMounts"][1], writable);
    let mount = json!({"name": "warren-bin", "mountPath": "/warren", "readOnly": true});
    assert_eq!(spec["initContainers"][1]["volumeMounts"], json!([mount]));
    assert_eq!(spec["containers"][0]["volumeMounts"], Value::Null);
    assert_eq!(spec["containers"][1]["volumeMounts"], json!([cache, mount]));
    let volume = json!({"name": "warren-bin", "emptyDir": {}});
    assert_eq!(spec["volumes"][2], volume);

    let copied = setup.create(&labelled("orders", spec.clone())).await;
    assert_eq!(copied["spec"], spec);
    remove_namespace(&setup.admin, &setup.namespace).await;
}

/// The user wrote the sidecar, or another webhook added the worker after the sidecar was injected.
#[tokio::test]
async fn existing_sidecar_installs_the_worker() {
    let setup = NamespaceWithPolicies::new("own").await;
    let injected = setup.create(&labelled("orders", json!({}))).await["spec"].take();
    assert_eq!(injected["volumes"].as_array().unwrap().len(), 1);
    let bare = json!({"name": "warren", "image": "broker", "restartPolicy": "Always", "command": ["/warren-sidecar"]});
    for mut spec in [injected, json!({"initContainers": [bare]})] {
        spec["containers"] =
            json!([{"name": "worker", "image": "worker", "command": ["/warren/work"]}]);
        let spec = setup.create(&labelled("orders", spec)).await["spec"].take();
        let last = |field: &str| spec["initContainers"][0][field].as_array()?.last();
        assert_eq!(last("args").unwrap(), "--install=/run/warren-bin");
        assert_eq!(last("volumeMounts").unwrap()["name"], "warren-bin");
    }
    remove_namespace(&setup.admin, &setup.namespace).await;
}

#[tokio::test]
async fn pod_that_cannot_have_the_sidecar_is_refused_with_a_remedy() {
    let setup = NamespaceWithPolicies::new("refused").await;
    for name in ["Orders", "", "1st", "a.b.c", "a.B", &"a".repeat(53)] {
        let reason = format!("'{name}' cannot be the name of a MessageQueue; use a name from");
        setup
            .assert_refused(&labelled(name, json!({})), &reason)
            .await;
    }
    let on_node = labelled("orders", json!({"hostNetwork": true}));
    setup
        .assert_refused(&on_node, "remove hostNetwork, or remove the label")
        .await;
    let other = json!({"initContainers": [{"name": "warren", "image": "worker"}]});
    setup
        .assert_refused(
            &labelled("orders", other),
            "exclude the pod from that webhook",
        )
        .await;
    remove_namespace(&setup.admin, &setup.namespace).await;
}

/// A policy that removes the field, as webhooks do that were built for older versions of Kubernetes.
#[tokio::test]
async fn removed_restart_policy_of_the_sidecar_is_restored() {
    let setup = NamespaceWithPolicies::new("webhook").await;
    let name = &setup.namespace;
    let rules = json!([{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}]);
    let removal = r#"object.spec.?initContainers.orValue([]).transformList(index, container, has(container.restartPolicy),
        JSONPatch{op: "remove", path: "/spec/initContainers/" + string(index) + "/restartPolicy"}) +
        [JSONPatch{op: "add", path: "/metadata/annotations", value: {"webhook": "called"}}]"#;
    let selector = json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    let objects = [
        json!({"kind": "MutatingAdmissionPolicy", "spec": {
            "failurePolicy": "Fail",
            "reinvocationPolicy": "Never",
            "matchConstraints": {"resourceRules": rules, "namespaceSelector": selector},
            "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": removal}}],
        }}),
        json!({"kind": "MutatingAdmissionPolicyBinding", "spec": {"policyName": name}}),
    ];
    let mut created = Vec::new();
    for mut object in objects {
        object["apiVersion"] = json!(format!("{POLICY_API}/v1"));
        object["metadata"] = json!({"name": name});
        let object: DynamicObject = serde_json::from_value(object).unwrap();
        created.push(apply_in_served_version(&setup.admin, object).await);
    }
    let pod = labelled("orders", json!({}));
    setup
        .wait_until(pod.clone(), |result| {
            result.is_ok_and(|pod| pod["metadata"]["annotations"]["webhook"] == "called")
        })
        .await;
    let mut pod = setup.try_create(&pod).await.unwrap();
    assert_eq!(pod["spec"]["initContainers"][0]["restartPolicy"], "Always");
    let complete = pod.clone();
    pod["spec"]["initContainers"][0]["restartPolicy"].take();
    assert_eq!(inject(&Sidecar::default(), &pod, name), complete);
    for api in created {
        api.delete(name, &DeleteParams::default()).await.unwrap();
    }
    remove_namespace(&setup.admin, name).await;
}
