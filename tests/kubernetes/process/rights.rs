//! Limits of the operator's ServiceAccount: it may write the objects of MessageQueues, and no others.

use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service};
use k8s_openapi::api::rbac::v1::RoleBinding;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use warren_crds::NamespaceQueue;

use crate::kubernetes::{
    administrator, define, make_namespace, operator_client, remove_namespace, within,
};

/// All objects of one MessageQueue, as the operator creates them.
const OBJECTS: &str = include_str!("../../../operator/tests/objects/all-fields.yaml");

const GATEWAY_API: &str = "gateway.networking.k8s.io";

/// A namespace with two clients.
struct TwoClients {
    admin: Client,
    operator: Client,
    namespace: String,
}

impl TwoClients {
    async fn new(test: &str) -> Self {
        let admin = administrator().await;
        Self {
            operator: operator_client(&admin).await,
            namespace: make_namespace(&admin, test).await,
            admin,
        }
    }

    /// Creates an object as the operator would, without storing it.
    async fn try_create(&self, mut object: Value) -> Result<(), String> {
        object["metadata"]["namespace"] = json!(self.namespace);
        let object: DynamicObject = serde_json::from_value(object).unwrap();
        let kind = GroupVersionKind::try_from(object.types.as_ref().unwrap()).unwrap();
        let resource = ApiResource::from_gvk(&kind);
        let api = Api::namespaced_with(self.operator.clone(), &self.namespace, &resource);
        let created = api.create(&without_storing(), &object).await;
        created.map(drop).map_err(|error| error.to_string())
    }

    /// Creates an object as an administrator.
    async fn create<K>(&self, object: Value) -> K
    where
        K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
        K: Clone + std::fmt::Debug + DeserializeOwned + serde::Serialize,
    {
        let api = Api::namespaced(self.admin.clone(), &self.namespace);
        let object = serde_json::from_value(object).unwrap();
        api.create(&PostParams::default(), &object).await.unwrap()
    }

    fn as_operator<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    {
        Api::namespaced(self.operator.clone(), &self.namespace)
    }
}

fn without_storing() -> PostParams {
    PostParams {
        dry_run: true,
        ..PostParams::default()
    }
}

/// The object of this kind and name.
fn object(kind: &str, name: &str) -> Value {
    let objects: Vec<Value> = serde_saphyr::from_multiple(OBJECTS).unwrap();
    let is_it = |object: &Value| object["kind"] == kind && object["metadata"]["name"] == name;
    objects.into_iter().find(is_it).unwrap()
}

/// The object with other fields, which a JSON pointer names.
fn changed(mut object: Value, changes: &[(&str, Value)]) -> Value {
    for (pointer, value) in changes {
        let (parent, field) = pointer.rsplit_once('/').unwrap();
        let parent = object.pointer_mut(parent).unwrap();
        match parent.as_array_mut() {
            // As in a JSON patch, `-` appends.
            Some(list) => list.push(value.clone()),
            None => parent[field] = value.clone(),
        }
    }
    object
}

fn assert_refused(what: &str, result: Result<(), String>, reason: &str) {
    let refusal = result.expect_err(what);
    assert!(refusal.contains(reason), "{what}: {refusal}");
}

#[tokio::test]
async fn queue_access_can_own_only_a_copy_of_a_ca() {
    let clients = TwoClients::new("copied-ca").await;
    let owner = json!({"apiVersion": "warrenmq.dev/v1beta1", "kind": "QueueAccess", "name": "a", "uid": "1"});
    let labels = json!({"app.kubernetes.io/managed-by": "warren-operator"});
    let copy = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "shared.platform-ca", "labels": labels, "ownerReferences": [owner]},
        "data": {"ca.crt": "certificate"},
    });
    clients.try_create(copy.clone()).await.unwrap();
    for change in [
        ("/metadata/name", json!("istio-ca")),
        ("/metadata/ownerReferences", json!([])),
        ("/data", json!({"Corefile": "."})),
    ] {
        let what = change.0;
        let result = clients.try_create(changed(copy.clone(), &[change])).await;
        assert_refused(what, result, "the Warren operator may write only");
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn operator_creates_jobs_only_where_its_role_is_bound() {
    let (clients, others) = (
        TwoClients::new("jobs").await,
        TwoClients::new("no-jobs").await,
    );
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "any"}]});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"}, "spec": {"template": {"spec": pod}}});
    let binding = json!({
        "metadata": {"name": "warren-jobs"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "warren-jobs"},
        "subjects": [{"kind": "ServiceAccount", "name": "warren", "namespace": "warren"}],
    });
    clients.create::<RoleBinding>(binding).await;
    // The authorizer learns of the binding a moment later.
    within(async { while clients.try_create(job.clone()).await.is_err() {} }).await;
    let elsewhere = others.try_create(job).await;
    assert_refused("no binding", elsewhere, "cannot create resource");
    let jobs = clients.as_operator::<Job>();
    let deleted = jobs.delete("a", &DeleteParams::default()).await;
    assert_refused("a deletion", discard(deleted), "cannot delete resource");
    remove_namespace(&clients.admin, &clients.namespace).await;
    remove_namespace(&others.admin, &others.namespace).await;
}

/// Defines a kind of another operator, with any fields.
async fn define_kind(admin: &Client, group: &str, plural: &str, kind: &str) -> String {
    let name = format!("{plural}.{group}");
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        // Kubernetes requires the annotation for its own groups.
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
        "spec": {"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": [version]},
    });
    let definition = serde_json::from_value(definition).unwrap();
    define(admin, "warren-tests", &definition).await;
    name
}

#[tokio::test]
async fn operator_creates_only_objects_of_message_queues() {
    let _kinds = crate::lock_kinds();
    let clients = TwoClients::new("rights").await;
    let definitions = [
        define_kind(
            &clients.admin,
            "monitoring.coreos.com",
            "servicemonitors",
            "ServiceMonitor",
        )
        .await,
        define_kind(
            &clients.admin,
            "monitoring.coreos.com",
            "prometheusrules",
            "PrometheusRule",
        )
        .await,
        define_kind(
            &clients.admin,
            "cert-manager.io",
            "certificates",
            "Certificate",
        )
        .await,
        define_kind(&clients.admin, GATEWAY_API, "httproutes", "HTTPRoute").await,
        define_kind(
            &clients.admin,
            GATEWAY_API,
            "backendtlspolicies",
            "BackendTLSPolicy",
        )
        .await,
    ];
    let objects: Vec<Value> = serde_saphyr::from_multiple(OBJECTS).unwrap();
    for object in objects.into_iter().chain([certificate()]) {
        let what = format!("{} {}", object["kind"], object["metadata"]["name"]);
        clients.try_create(object.clone()).await.expect(&what);
        let stray = changed(object.clone(), &[("/metadata/ownerReferences", json!([]))]);
        let reason = "only objects with the owner, the labels and the name";
        assert_refused(&what, clients.try_create(stray).await, reason);
        let renamed = changed(object, &[("/metadata/name", json!("coredns-tls"))]);
        assert_refused(
            &what,
            clients.try_create(renamed).await,
            "the Warren operator may",
        );
    }
    for (object, changes, reason) in forbidden_objects() {
        let what = format!("{} with {changes:?}", object["kind"]);
        let result = clients.try_create(changed(object, &changes)).await;
        assert_refused(&what, result, reason);
    }
    let api: Api<CustomResourceDefinition> = Api::all(clients.admin.clone());
    for name in definitions {
        api.delete(&name, &DeleteParams::default()).await.unwrap();
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}

fn certificate() -> Value {
    let mut metadata = object("Service", "orders")["metadata"].take();
    metadata["name"] = json!("orders-cert-manager");
    json!({
        "apiVersion": "cert-manager.io/v1",
        "kind": "Certificate",
        "metadata": metadata,
        "spec": {"secretName": "orders-cert-manager", "usages": ["digital signature", "server auth"]},
    })
}

type Changes = Vec<(&'static str, Value)>;

/// Objects that would give a thief of the token more rights, and a part of the refusal.
fn forbidden_objects() -> Vec<(Value, Changes, &'static str)> {
    let secret = |changes| {
        let reason = "only Secrets with default users and certificates";
        (object("Secret", "orders-tls"), changes, reason)
    };
    let pod = |changes, reason| (object("StatefulSet", "orders"), changes, reason);
    let service = |changes| (object("Service", "orders"), changes, "lead to brokers");
    let endpoint = |field: &'static str, value| {
        let reason = "ServiceMonitors without credentials";
        (
            object("ServiceMonitor", "orders"),
            vec![(field, value)],
            reason,
        )
    };
    let request = |field, value| {
        (
            certificate(),
            vec![(field, value)],
            "certificates for brokers",
        )
    };
    let file = |changes| {
        let reason = "only ConfigMaps with the configuration and the CA";
        (object("ConfigMap", "orders-config"), changes, reason)
    };
    let route = |field, value| {
        let route = object("HTTPRoute", "orders-management");
        (
            route,
            vec![(field, value)],
            "to the management UI of a broker",
        )
    };
    let token = json!({"serviceAccountToken": {"path": "token"}});
    let node = "the network or the processes of their node";
    let privileges = "without privileges";
    let volumes = "volumes of other workloads";
    let accounts = "a token of the ServiceAccount";
    vec![
        secret(vec![
            ("/type", json!("kubernetes.io/service-account-token")),
            (
                "/metadata/annotations",
                json!({"kubernetes.io/service-account.name": "default"}),
            ),
        ]),
        route("/spec/hostnames", json!(["*.example.com"])),
        route("/spec/rules/0/backendRefs/0/name", json!("database")),
        route("/spec/rules/0/backendRefs/0/namespace", json!("other")),
        route("/spec/rules/0/filters", json!([{"type": "RequestMirror"}])),
        (
            object("BackendTLSPolicy", "orders-management"),
            vec![("/spec/targetRefs/0/name", json!("database"))],
            "BackendTLSPolicies for the management UI",
        ),
        secret(vec![("/type", json!("bootstrap.kubernetes.io/token"))]),
        pod(vec![("/spec/template/spec/hostNetwork", json!(true))], node),
        pod(vec![("/spec/template/spec/hostPID", json!(true))], node),
        pod(
            vec![(
                "/spec/template/spec/containers/0/ports/0/hostPort",
                json!(5671),
            )],
            node,
        ),
        pod(
            vec![(
                "/spec/template/spec/securityContext/runAsNonRoot",
                json!(false),
            )],
            privileges,
        ),
        pod(
            vec![(
                "/spec/template/spec/containers/0/securityContext",
                json!({"privileged": true}),
            )],
            privileges,
        ),
        pod(
            vec![(
                "/spec/template/spec/initContainers",
                json!([{"name": "init", "image": "any"}]),
            )],
            privileges,
        ),
        pod(
            vec![(
                "/spec/template/spec/containers/0/securityContext/capabilities",
                json!({"add": ["SYS_ADMIN"]}),
            )],
            privileges,
        ),
        pod(
            vec![(
                "/spec/template/spec/volumes/-",
                json!({"name": "node", "hostPath": {"path": "/"}}),
            )],
            volumes,
        ),
        pod(
            vec![(
                "/spec/template/spec/volumes/-",
                json!({"name": "other", "persistentVolumeClaim": {"claimName": "postgres"}}),
            )],
            volumes,
        ),
        pod(
            vec![(
                "/spec/template/spec/volumes/-",
                json!({"name": "node", "csi": {"driver": "hostpath.csi.k8s.io"}}),
            )],
            volumes,
        ),
        pod(
            vec![(
                "/spec/template/spec/volumes/-",
                json!({"name": "vault", "csi": {"driver": "secrets-store.csi.k8s.io", "readOnly": true, "nodePublishSecretRef": {"name": "other"}}}),
            )],
            volumes,
        ),
        pod(
            vec![(
                "/spec/volumeClaimTemplates/0/spec/dataSource",
                json!({"kind": "PersistentVolumeClaim", "name": "postgres"}),
            )],
            volumes,
        ),
        pod(
            vec![("/spec/template/spec/serviceAccountName", json!("powerful"))],
            accounts,
        ),
        pod(
            vec![(
                "/spec/template/spec/automountServiceAccountToken",
                json!(true),
            )],
            accounts,
        ),
        pod(
            vec![
                ("/spec/template/spec/serviceAccountName", json!("default")),
                (
                    "/spec/template/spec/volumes/-",
                    json!({"name": "token", "projected": {"sources": [token]}}),
                ),
            ],
            accounts,
        ),
        pod(
            vec![
                (
                    "/spec/volumeClaimTemplates/0/metadata/name",
                    json!("data-other"),
                ),
                (
                    "/spec/template/spec/containers/0/volumeMounts/0/name",
                    json!("data-other"),
                ),
            ],
            volumes,
        ),
        file(vec![("/data/config.yaml", json!("x"))]),
        file(vec![("/data/other-0.toml", json!("x"))]),
        file(vec![("/binaryData", json!({"x": "eA=="}))]),
        (
            object("ConfigMap", "orders-config"),
            // Another rule refuses its files, and the API server names one of the two.
            vec![("/metadata/name", json!("orders")), ("/data", json!({}))],
            "only objects with the owner, the labels and the name",
        ),
        service(vec![("/spec/selector", json!({"app": "postgres"}))]),
        service(vec![
            ("/spec/type", json!("ExternalName")),
            ("/spec/externalName", json!("other.example.com")),
            ("/spec/ipFamilyPolicy", Value::Null),
            ("/spec/externalTrafficPolicy", Value::Null),
        ]),
        service(vec![("/spec/externalIPs", json!(["8.8.8.8"]))]),
        (
            object("NetworkPolicy", "orders"),
            vec![("/spec/podSelector", json!({}))],
            "NetworkPolicies for brokers",
        ),
        (
            object("PodDisruptionBudget", "orders"),
            vec![("/spec/selector", json!({}))],
            "PodDisruptionBudgets for brokers",
        ),
        endpoint(
            "/spec/endpoints/0/bearerTokenFile",
            json!("/var/run/secrets/kubernetes.io/serviceaccount/token"),
        ),
        endpoint(
            "/spec/endpoints/0/authorization",
            json!({"credentials": {"name": "orders", "key": "token"}}),
        ),
        endpoint(
            "/spec/endpoints/0/authorization",
            json!({"credentials": {"name": "orders-default-user", "key": "password"}}),
        ),
        endpoint(
            "/spec/endpoints/0/authorization",
            json!({"credentials": {"name": "other-default-user", "key": "metrics-token"}}),
        ),
        request("/spec/secretName", json!("ingress-tls")),
        request("/spec/isCA", json!(true)),
        request("/spec/usages", json!(["client auth"])),
    ]
}

#[tokio::test]
async fn operator_creates_only_restricted_pods() {
    let clients = TwoClients::new("restricted").await;
    let pod = |field: &str| format!("/spec/template/spec/{field}");
    let container = |field: &str| format!("/spec/template/spec/containers/0/{field}");
    let node = json!({"httpGet": {"host": "127.0.0.1", "port": 10255}});
    let processes = json!({"type": "spc_t"});
    for (field, value) in [
        (pod("securityContext/seLinuxOptions"), processes.clone()),
        (
            pod("securityContext/appArmorProfile"),
            json!({"type": "Unconfined"}),
        ),
        (
            pod("securityContext/sysctls"),
            json!([{"name": "net.core.somaxconn", "value": "1"}]),
        ),
        (pod("securityContext/seccompProfile"), Value::Null),
        (pod("securityContext/runAsUser"), json!(0)),
        (container("securityContext/seLinuxOptions"), processes),
        (
            container("securityContext/appArmorProfile"),
            json!({"type": "Unconfined"}),
        ),
        (container("securityContext/capabilities"), Value::Null),
        (container("livenessProbe"), node.clone()),
        (container("lifecycle"), json!({"preStop": node})),
        (
            "/spec/template/metadata/annotations".to_owned(),
            json!({"container.apparmor.security.beta.kubernetes.io/broker": "unconfined"}),
        ),
    ] {
        let set = changed(object("StatefulSet", "orders"), &[(&field, value)]);
        let reason = "the Pod Security Standard \"restricted\"";
        assert_refused(&field, clients.try_create(set).await, reason);
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn operator_uses_no_volumes_of_other_stateful_sets() {
    let clients = TwoClients::new("volumes").await;
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    for (name, labels, is_allowed) in [
        ("data-my-orders-0", json!({"app": "postgres"}), true),
        ("data-orders-0", json!({}), true),
        (
            "data-orders-1",
            json!({"warrenmq.dev/messagequeue": "orders"}),
            true,
        ),
        ("data-orders-2", json!({"app": "postgres"}), false),
    ] {
        let claim = json!({"metadata": {"name": name, "labels": labels}, "spec": spec});
        clients.create::<PersistentVolumeClaim>(claim).await;
        let create = || clients.try_create(object("StatefulSet", "orders"));
        if is_allowed {
            create().await.expect(name);
            continue;
        }
        // The API server learns of a new claim a moment later.
        while create().await.is_ok() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        assert_refused(name, create().await, "a volume claim of another workload");
        let owners = json!({"metadata": {"ownerReferences": []}});
        let result = clients.as_operator::<PersistentVolumeClaim>();
        let result = result
            .patch(name, &PatchParams::default(), &Patch::Merge(owners))
            .await;
        assert_refused(name, discard(result), "only the size of brokers' volumes");
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn operator_changes_no_objects_of_other_programs() {
    let clients = TwoClients::new("foreign").await;
    let owned = object("ConfigMap", "orders-config")["metadata"].take();
    let taken = json!({"metadata": {"labels": owned["labels"], "ownerReferences": owned["ownerReferences"]}});
    let reason = "may change and delete only objects of MessageQueues";
    clients
        .create::<ConfigMap>(json!({"metadata": {"name": "orders-config"}}))
        .await;
    let maps = clients.as_operator::<ConfigMap>();
    let result = maps
        .patch(
            "orders-config",
            &PatchParams::default(),
            &Patch::Merge(&taken),
        )
        .await;
    assert_refused("taking a ConfigMap", discard(result), reason);
    let result = maps.delete("orders-config", &DeleteParams::default()).await;
    assert_refused("deleting a ConfigMap", discard(result), reason);

    let issued = json!({"metadata": {"name": "orders-cert-manager"}, "type": "kubernetes.io/tls", "data": {"tls.crt": "", "tls.key": ""}});
    clients.create::<Secret>(issued).await;
    let secrets = clients.as_operator::<Secret>();
    let owner = json!({"metadata": {"ownerReferences": owned["ownerReferences"]}});
    let parameters = PatchParams::default().dry_run();
    secrets
        .patch("orders-cert-manager", &parameters, &Patch::Merge(owner))
        .await
        .unwrap();
    let other = json!({"data": {"tls.crt": "eA=="}});
    let result = secrets
        .patch("orders-cert-manager", &parameters, &Patch::Merge(other))
        .await;
    assert_refused(
        "changing a certificate",
        discard(result),
        "may only become an owner",
    );
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn operator_changes_only_its_annotations_of_pods() {
    let clients = TwoClients::new("pods").await;
    let container = json!({"name": "main", "image": "good"});
    let account = json!({"metadata": {"name": "default"}});
    let accounts: Api<k8s_openapi::api::core::v1::ServiceAccount> =
        Api::namespaced(clients.admin.clone(), &clients.namespace);
    let account = serde_json::from_value(account).unwrap();
    // The controller of ServiceAccounts may have been faster.
    accounts.create(&PostParams::default(), &account).await.ok();
    let pod = json!({
        "metadata": {"name": "other", "labels": {"app": "other"}, "annotations": {"tenant": "one"}},
        "spec": {"containers": [container]},
    });
    clients.create::<Pod>(pod).await;
    let pods = clients.as_operator::<Pod>();
    let patch = async |metadata: Value, spec: Value| {
        let patch = Patch::Strategic(json!({"metadata": metadata, "spec": spec}));
        discard(pods.patch("other", &PatchParams::default(), &patch).await)
    };
    for annotation in [
        "controller.kubernetes.io/pod-deletion-cost",
        "warrenmq.dev/mounted",
        "warrenmq.dev/protected",
    ] {
        for value in [json!("1"), json!("2"), Value::Null] {
            let metadata = json!({"annotations": {annotation: value}});
            patch(metadata, json!({})).await.expect(annotation);
        }
    }
    for (annotation, protective, other) in [
        ("karpenter.sh/do-not-disrupt", "true", "false"),
        (
            "cluster-autoscaler.kubernetes.io/safe-to-evict",
            "false",
            "true",
        ),
    ] {
        let set = async |value| patch(json!({"annotations": {annotation: value}}), json!({})).await;
        set(Some(protective)).await.expect(annotation);
        assert_refused(
            annotation,
            set(Some(other)).await,
            "only its own annotations of pods",
        );
        set(None).await.expect(annotation);
    }
    let image = json!({"containers": [{"name": "main", "image": "evil"}]});
    for (metadata, spec) in [
        (json!({}), image),
        (json!({"labels": {"app": "postgres"}}), json!({})),
        (json!({"annotations": {"tenant": "two"}}), json!({})),
        (json!({"annotations": {"tenant": null}}), json!({})),
        (json!({"annotations": {"more": "1"}}), json!({})),
        (json!({"finalizers": ["example.com/never"]}), json!({})),
    ] {
        let what = format!("{metadata} {spec}");
        let result = patch(metadata, spec).await;
        assert_refused(&what, result, "only its own annotations of pods");
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn operator_redirects_a_service_only_with_the_permission_of_its_owner() {
    let clients = TwoClients::new("redirect").await;
    let permission = json!({"warrenmq.dev/redirect-to": "orders"});
    for (name, annotations) in [("rabbitmq", permission.clone()), ("postgres", json!({}))] {
        let spec = json!({"selector": {"app": name}, "ports": [{"port": 5672}]});
        clients
            .create::<Service>(
                json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec}),
            )
            .await;
    }
    let services = clients.as_operator::<Service>();
    let patch = async |name: &str, patch: Value| {
        discard(
            services
                .patch(
                    name,
                    &PatchParams::default().dry_run(),
                    &Patch::Merge(patch),
                )
                .await,
        )
    };
    let spec = json!({"selector": {"app.kubernetes.io/name": "warren-broker"}});
    patch("rabbitmq", json!({"spec": spec})).await.unwrap();
    for (name, change) in [
        ("postgres", json!({"spec": spec})),
        (
            "postgres",
            json!({"spec": spec, "metadata": {"annotations": permission}}),
        ),
        ("rabbitmq", json!({"spec": {"type": "NodePort"}})),
        (
            "rabbitmq",
            json!({"metadata": {"annotations": {"internal": "false"}}}),
        ),
        (
            "rabbitmq",
            json!({"metadata": {"labels": {"app.kubernetes.io/managed-by": "warren-operator"}}}),
        ),
    ] {
        let what = format!("{name} {change}");
        assert_refused(&what, patch(name, change).await, "the Warren operator may");
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn operator_deletes_only_pods_of_brokers() {
    let clients = TwoClients::new("pod-deletion").await;
    let pods = clients.as_operator::<Pod>();
    let broker = json!({
        "app.kubernetes.io/managed-by": "warren-operator",
        "app.kubernetes.io/name": "warren-broker",
    });
    for (name, labels) in [("orders-1", broker), ("other", json!({"app": "other"}))] {
        let pod = json!({
            "metadata": {"name": name, "labels": labels},
            "spec": {"containers": [{"name": "main", "image": "good"}]},
        });
        clients.create::<Pod>(pod).await;
    }
    let delete = async |name: &str| {
        let deleted = pods.delete(name, &DeleteParams::default()).await;
        discard(deleted)
    };
    delete("orders-1").await.unwrap();
    let refused = delete("other").await;
    assert_refused("another pod", refused, "only pods of brokers");
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn operator_changes_only_owners_and_size_of_volume_claims() {
    let clients = TwoClients::new("claims").await;
    // A claim whose owner does not exist is deleted at once.
    let owner = clients
        .create::<ConfigMap>(json!({"metadata": {"name": "owner"}}))
        .await;
    let owner =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner.uid()});
    let other = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone"});
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    for name in ["data-orders-0", "postgres"] {
        let metadata = json!({"name": name, "ownerReferences": [owner]});
        let claim = json!({"metadata": metadata, "spec": spec});
        clients.create::<PersistentVolumeClaim>(claim).await;
    }
    let claims = clients.as_operator::<PersistentVolumeClaim>();
    let patch = async |name: &str, metadata: Value| {
        let patch = Patch::Merge(json!({"metadata": metadata}));
        let parameters = PatchParams::default().dry_run();
        discard(claims.patch(name, &parameters, &patch).await)
    };
    patch("data-orders-0", json!({"ownerReferences": []}))
        .await
        .unwrap();
    for (name, metadata) in [
        ("data-orders-0", json!({"ownerReferences": [other]})),
        ("data-orders-0", json!({"labels": {"app": "other"}})),
        ("postgres", json!({"ownerReferences": []})),
    ] {
        let what = format!("{name} {metadata}");
        let result = patch(name, metadata).await;
        assert_refused(&what, result, "only the size of brokers' volumes");
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}

#[tokio::test]
async fn scale_subresource_changes_only_replicas() {
    let clients = TwoClients::new("scale").await;
    let template = json!({
        "metadata": {"labels": {"app": "worker"}},
        "spec": {"containers": [{"name": "main", "image": "good"}]},
    });
    let selector = json!({"matchLabels": {"app": "worker"}});
    let deployment = json!({
        "metadata": {"name": "worker"},
        "spec": {"replicas": 0, "selector": selector, "template": template},
    });
    let before = clients.create::<Deployment>(deployment).await;
    let deployments = clients.as_operator::<Deployment>();
    let evil = json!({
        "metadata": {"labels": {"app": "other"}},
        "spec": {"replicas": 1, "template": {"spec": {"containers": [{"name": "main", "image": "evil"}]}}},
    });
    let parameters = PatchParams::default();
    let whole = deployments
        .patch("worker", &parameters, &Patch::Merge(&evil))
        .await;
    assert_refused("changing a Deployment", discard(whole), "forbidden");
    deployments
        .patch_scale("worker", &parameters, &Patch::Merge(&evil))
        .await
        .unwrap();
    let after = Api::<Deployment>::namespaced(clients.admin.clone(), &clients.namespace)
        .get("worker")
        .await
        .unwrap();
    assert_eq!(after.labels(), before.labels());
    let before = before.spec.unwrap();
    let after = after.spec.unwrap();
    assert_eq!(after.replicas, Some(1));
    assert_eq!(after.template, before.template);
    remove_namespace(&clients.admin, &clients.namespace).await;
}

fn discard<T>(result: Result<T, kube::Error>) -> Result<(), String> {
    result.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn operator_may_change_only_its_finalizer_on_a_queue() {
    let clients = TwoClients::new("finalizer").await;
    let spec = json!({"messageQueue": {"name": "shared", "namespace": "platform"}});
    let _: NamespaceQueue = clients
        .create(json!({"metadata": {"name": "jobs"}, "spec": spec}))
        .await;
    let patch = async |patch: Value| {
        let api = clients.as_operator::<NamespaceQueue>();
        let parameters = PatchParams::default().dry_run();
        let patched = api.patch("jobs", &parameters, &Patch::Merge(patch)).await;
        patched.map(drop).map_err(|error| error.to_string())
    };
    let finalizers = |name| json!({"metadata": {"finalizers": [name]}});
    patch(finalizers("warrenmq.dev/delete-messages"))
        .await
        .unwrap();
    for change in [
        finalizers("example.com/other"),
        json!({"spec": {"deletionPolicy": "Delete"}}),
        json!({"metadata": {"labels": {"a": "b"}}}),
    ] {
        let what = change.to_string();
        assert_refused(&what, patch(change).await, "only its own finalizer");
    }
    remove_namespace(&clients.admin, &clients.namespace).await;
}
