//! The Kubernetes of KUBECONFIG, and helpers for all tests.

use std::fs::File;
use std::future::Future;
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::GroupVersionKind;
use kube::runtime::wait::{await_condition, conditions};
use kube::{Api, Client, Config, ResourceExt, discovery};
use serde_json::{Value, json};
use warren_crds::{MessageQueue, crds};

/// Time limit for each wait for the cluster or the operator. A wait that exceeds it has hung.
///
/// The limit is many times what a busy machine needs, so that no test depends on the speed of the machine. Tests print the durations
/// that they measure.
pub(crate) const HANG: Duration = Duration::from_secs(180);

/// A client with all rights, in a cluster with the definitions of all kinds.
pub(crate) async fn administrator() -> Client {
    let client = Client::try_default()
        .await
        .expect("KUBECONFIG names a cluster");
    // The API server needs a second of CPU time to check the definition, even if it is unchanged.
    once_per_run("definitions", async {
        for definition in crds() {
            define(&client, "warren-tests", &definition).await;
        }
    })
    .await;
    client
}

/// Waits for the lock `name` of this test binary, and holds it until the file is dropped.
///
/// The lock is a file, because nextest runs each test in a process of its own.
pub(crate) fn lock(name: &str) -> File {
    let name = format!("{}-{name}.lock", env!("CARGO_CRATE_NAME"));
    let file = File::options()
        .create(true)
        .read(true)
        .write(true)
        .truncate(false)
        .open(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name))
        .unwrap();
    file.lock().unwrap();
    file
}

/// Runs `setup` unless another test of the same run has completed it. Other tests wait meanwhile.
pub(crate) async fn once_per_run(name: &str, setup: impl Future<Output = ()>) {
    // With `cargo test`, all tests of a run share one process.
    let run = std::env::var("NEXTEST_RUN_ID").unwrap_or_else(|_| std::process::id().to_string());
    let mut file = lock(name);
    let mut completed_run = String::new();
    file.read_to_string(&mut completed_run).unwrap();
    if completed_run != run {
        setup.await;
        file.set_len(0).unwrap();
        file.rewind().unwrap();
        file.write_all(run.as_bytes()).unwrap();
    }
}

/// Applies a definition as this field manager, and waits until it is established. An earlier test may have just deleted
/// the same one, which the API server removes later.
pub(crate) async fn define(client: &Client, manager: &str, definition: &CustomResourceDefinition) {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let name = definition.name_any();
    if let Some(old) = api.get_opt(&name).await.unwrap()
        && old.metadata.deletion_timestamp.is_some()
    {
        let uid = old.uid().unwrap();
        within(await_condition(
            api.clone(),
            &name,
            conditions::is_deleted(&uid),
        ))
        .await
        .unwrap();
    }
    let parameters = PatchParams::apply(manager).force();
    api.patch(&name, &parameters, &Patch::Apply(definition))
        .await
        .unwrap();
    within(await_condition(
        api,
        &name,
        conditions::is_crd_established(),
    ))
    .await
    .unwrap();
}

/// A client with the rights of the operator's ServiceAccount: the chart's roles and admission policies limit it.
///
/// The future is in a box, because the stack of a test thread has little space left.
pub(crate) fn operator_client(admin: &Client) -> BoxFuture<'_, Client> {
    Box::pin(async {
        let mut config = Config::infer().await.unwrap();
        config.auth_info.impersonate = Some("system:serviceaccount:warren:warren".into());
        let client = Client::try_from(config).unwrap();
        once_per_run("rights", install_rights(admin, &client)).await;
        client
    })
}

async fn install_rights(admin: &Client, operator: &Client) {
    const KINDS: [&str; 4] = [
        "ClusterRole",
        "ClusterRoleBinding",
        "ValidatingAdmissionPolicy",
        "ValidatingAdmissionPolicyBinding",
    ];
    install_from_chart(admin, &KINDS).await;
    within(await_policies(operator)).await;
}

/// Applies the objects of these kinds, which have no namespace, from the chart with `rbac.routes` and default values.
pub(crate) async fn install_from_chart(admin: &Client, kinds: &[&str]) {
    let rendered = include_str!("../../../operator/tests/objects/chart-defaults.yaml");
    let objects: Vec<DynamicObject> = serde_saphyr::from_multiple(rendered).unwrap();
    let roles = include_str!("../../../operator/tests/objects/chart-rbac-routes.yaml");
    let roles: Vec<DynamicObject> = serde_saphyr::from_multiple(roles).unwrap();
    for object in &objects {
        let is_same = |role: &&DynamicObject| {
            role.types == object.types && role.metadata.name == object.metadata.name
        };
        let object = roles.iter().find(is_same).unwrap_or(object);
        if kinds.contains(&object.types.as_ref().unwrap().kind.as_str()) {
            apply_in_served_version(admin, object.clone()).await;
        }
    }
}

/// Applies an object without a namespace in the most stable version that the API server has for its kind, as the chart
/// does. Before Kubernetes 1.36, MutatingAdmissionPolicy has only a beta version. Returns the API of the kind.
pub(crate) async fn apply_in_served_version(
    admin: &Client,
    mut object: DynamicObject,
) -> Api<DynamicObject> {
    let types = object.types.as_mut().unwrap();
    let kind = GroupVersionKind::try_from(&*types).unwrap();
    let group = discovery::group(admin, &kind.group).await.unwrap();
    let (resource, _) = group
        .resources_by_stability()
        .into_iter()
        .find(|(resource, _)| resource.kind == kind.kind)
        .expect("the API server has the kind");
    types.api_version.clone_from(&resource.api_version);
    let api = Api::all_with(admin.clone(), &resource);
    let parameters = PatchParams::apply("warren-tests").force();
    api.patch(&object.name_any(), &parameters, &Patch::Apply(&object))
        .await
        .unwrap();
    api
}

/// Waits until the API server applies all policies. It learns of them in the order in which they were written, so the
/// last one about objects of the operator is enough.
async fn await_policies(operator: &Client) {
    const LAST: &str = "'warren-stateful-sets'";
    let objects = include_str!("../../../operator/tests/objects/all-fields.yaml");
    let objects: Vec<Value> = serde_saphyr::from_multiple(objects).unwrap();
    let is_set = |object: &Value| object["kind"] == "StatefulSet";
    let mut set = objects.into_iter().find(is_set).unwrap();
    // Only this policy refuses it.
    set["spec"]["template"]["spec"]["automountServiceAccountToken"] = json!(true);
    let set: StatefulSet = serde_json::from_value(set).unwrap();
    let parameters = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let api: Api<StatefulSet> = Api::namespaced(operator.clone(), "default");
    loop {
        match api.create(&parameters, &set).await {
            Err(refusal) if refusal.to_string().contains(LAST) => return,
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Creates a namespace for one test and returns its name.
pub(crate) async fn make_namespace(client: &Client, test: &str) -> String {
    let namespace = json!({"metadata": {"generateName": format!("{test}-")}});
    let namespace: Namespace = serde_json::from_value(namespace).unwrap();
    Api::all(client.clone())
        .create(&PostParams::default(), &namespace)
        .await
        .unwrap()
        .name_any()
}

/// Deletes the namespace without waiting for it.
pub(crate) async fn remove_namespace(client: &Client, name: &str) {
    Api::<Namespace>::all(client.clone())
        .delete(name, &DeleteParams::background())
        .await
        .unwrap();
}

/// Applies a MessageQueue as a user does.
pub(crate) async fn apply(
    client: &Client,
    namespace: &str,
    name: &str,
    spec: Value,
) -> Result<MessageQueue, kube::Error> {
    let manifest = json!({
        "apiVersion": "warrenmq.dev/v1beta1", "kind": "MessageQueue", "metadata": {"name": name}, "spec": spec,
    });
    let api: Api<MessageQueue> = Api::namespaced(client.clone(), namespace);
    api.patch(
        name,
        &PatchParams::apply("person").force(),
        &Patch::Apply(manifest),
    )
    .await
}

/// Waits for `future`. Panics if it hangs.
pub(crate) async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(HANG, future)
        .await
        .expect("the wait has hung")
}
