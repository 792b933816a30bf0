//! Certificates from cert-manager, whose controller runs beside the operator.

use std::process::{Child, Command};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::wait::await_condition;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use warren_crds::MessageQueue;
use warren_operator::message_queue::status::{DEGRADED, TLS_READY, find};
use warren_operator::message_queue::tls::cert_manager::Certificate;
use warren_testkit::machine::programs::{Programs, cert_manager_definitions};

use crate::kubernetes::{define, within};
use crate::test_namespace::{Controller, TestNamespace};

/// Field manager of the definitions. A test deletes only definitions with this manager.
const MANAGER: &str = "warren-tests";

/// A CA, its issuer, and a MessageQueue with a certificate from it.
const SAMPLE: &str = include_str!("../../../../deploy/samples/messagequeue-cert-manager.yaml");

/// Name of the Certificate and its Secret.
const ISSUED: &str = "hello-cert-manager";

/// The running cert-manager. It ends when this is dropped.
struct CertManager(Child);

impl CertManager {
    /// Installs the definitions and starts the controller.
    async fn install(client: &Client) -> Self {
        for definition in definitions() {
            define(client, MANAGER, &definition).await;
        }
        let controller = Programs::cert_manager().unwrap().path("cert-manager");
        Self(Command::new(controller).spawn().unwrap())
    }
}

impl Drop for CertManager {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn definitions() -> Vec<CustomResourceDefinition> {
    let files = std::fs::read_dir(cert_manager_definitions().unwrap())
        .unwrap()
        .map(|file| file.unwrap().path());
    let files = files.filter(|path| {
        path.extension()
            .is_some_and(|extension| extension == "yaml")
    });
    files
        .map(|path| serde_saphyr::from_str(&std::fs::read_to_string(path).unwrap()).unwrap())
        .collect()
}

/// Deletes the definitions of this test. Fails if another manager has created them.
async fn uninstall(client: &Client) {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    for name in definitions().iter().map(ResourceExt::name_any) {
        let Some(found) = api.get_opt(&name).await.unwrap() else {
            continue;
        };
        let is_ours = found
            .managed_fields()
            .iter()
            .any(|entry| entry.manager.as_deref() == Some(MANAGER));
        assert!(
            is_ours,
            "the cluster has a cert-manager of its own: this test needs one without"
        );
        api.delete(&name, &DeleteParams::default()).await.unwrap();
        within(await_condition(api.clone(), &name, |found: Option<&_>| {
            found.is_none()
        }))
        .await
        .unwrap();
    }
}

impl TestNamespace {
    async fn ask_for(&self, tls: Value) {
        self.apply("hello", json!({"replicas": 0, "tls": tls}))
            .await
            .unwrap();
    }

    /// Waits until `TLSReady` has this reason and a message with `word`.
    async fn until_tls_is(&self, reason: &str, word: &str) -> Condition {
        let condition = |queue: &MessageQueue| find(queue.status.as_ref()?, TLS_READY).cloned();
        let is_so = |queue: Option<&MessageQueue>| {
            queue
                .and_then(condition)
                .is_some_and(|found| found.reason == reason && found.message.contains(word))
        };
        let queue = within(await_condition(self.api::<MessageQueue>(), "hello", is_so))
            .await
            .unwrap()
            .unwrap();
        condition(&queue).unwrap()
    }

    /// Creates objects of cert-manager.
    async fn make(&self, objects: Vec<Value>) {
        for object in objects {
            let kind =
                GroupVersionKind::gvk("cert-manager.io", "v1", object["kind"].as_str().unwrap());
            let resource = ApiResource::from_gvk(&kind);
            let api: Api<DynamicObject> =
                Api::namespaced_with(self.admin.clone(), &self.namespace, &resource);
            api.create(
                &PostParams::default(),
                &serde_json::from_value(object).unwrap(),
            )
            .await
            .unwrap();
        }
    }

    /// Waits until cert-manager has replaced `known` in the Secret.
    async fn until_entry_is_not(&self, key: &str, known: &str) {
        let is_new = |secret: Option<&Secret>| {
            let data = secret.and_then(|secret| secret.data.as_ref());
            data.is_some_and(|data| data[key].0 != known.as_bytes())
        };
        within(await_condition(self.api::<Secret>(), ISSUED, is_new))
            .await
            .unwrap();
    }

    /// Waits until `authority` is the first published CA in both places. Returns all CAs.
    async fn until_trusted(&self, authority: &str) -> String {
        let authority = authority.trim_end();
        let is_told = |told: Option<&ConfigMap>| {
            told.and_then(|told| told.data.as_ref())
                .is_some_and(|data| data["ca.crt"].starts_with(authority))
        };
        within(await_condition(
            self.api::<ConfigMap>(),
            "hello-ca",
            is_told,
        ))
        .await
        .unwrap();
        let is_bound = |binding: Option<&Secret>| {
            let data = binding.and_then(|binding| binding.data.as_ref());
            data.and_then(|data| data.get("ca.crt"))
                .is_some_and(|told| told.0.starts_with(authority.as_bytes()))
        };
        within(await_condition(
            self.api::<Secret>(),
            "hello-default-user",
            is_bound,
        ))
        .await
        .unwrap();
        self.entry("hello-default-user", "ca.crt").await
    }

    /// The Secret with the certificate that brokers mount, and the generation of their StatefulSet.
    async fn mounted(&self) -> (String, Option<i64>) {
        let volumes = self.pod("hello").await.volumes.unwrap();
        let sources = volumes
            .into_iter()
            .find(|volume| volume.name == "tls")
            .unwrap()
            .projected
            .unwrap()
            .sources
            .unwrap();
        let set = self.api::<StatefulSet>().get("hello").await.unwrap();
        (
            sources[0].secret.as_ref().unwrap().name.clone(),
            set.metadata.generation,
        )
    }
}

#[tokio::test]
async fn cert_manager_issues_and_renews_the_certificate() {
    let setup = TestNamespace::new("cert-manager").await;
    uninstall(&setup.admin).await;
    let controller = Controller::start(&setup).await;
    let mut objects: Vec<Value> = serde_saphyr::from_multiple(SAMPLE).unwrap();
    let queue = objects.pop().unwrap();

    // Without the boxes, the futures of all steps together overflow the stack of the test thread.
    let cert_manager = Box::pin(arrival(&setup, &queue["spec"]["tls"])).await;
    setup.make(objects).await;
    let ready = setup.until_tls_is("CertManager", "is valid until").await;
    assert_eq!(ready.status, "True");
    setup
        .until_trusted(&setup.entry("authority", "tls.crt").await)
        .await;
    let mounted = setup.mounted().await;
    assert_eq!(mounted.0, ISSUED);

    let first = setup.entry(ISSUED, "tls.crt").await;
    Box::pin(renew(&setup)).await;
    setup.until_entry_is_not("tls.crt", &first).await;
    Box::pin(repairs(&setup)).await;
    assert_eq!(
        setup.mounted().await,
        mounted,
        "the operator has looked again, and nothing restarts"
    );
    Box::pin(changes_of_the_mode(&setup)).await;
    Box::pin(an_issuer_that_is_missing(&setup)).await;

    setup
        .api::<MessageQueue>()
        .delete("hello", &DeleteParams::background())
        .await
        .unwrap();
    setup.await_absence::<Secret>(ISSUED).await;
    controller.end().await;
    drop(cert_manager);
    uninstall(&setup.admin).await;
    setup.end().await;
}

/// The operator waits for the certificate until cert-manager is installed and has an issuer.
async fn arrival(setup: &TestNamespace, tls: &Value) -> CertManager {
    setup.ask_for(tls.clone()).await;
    setup
        .until_tls_is("CertManagerMissing", "cert-manager is not installed")
        .await;
    let cert_manager = CertManager::install(&setup.admin).await;
    let awaited = setup
        .until_tls_is("CertificatePending", "Secret does not exist")
        .await;
    assert_eq!(awaited.status, "False");
    assert_eq!(
        setup.api::<StatefulSet>().get_opt("hello").await.unwrap(),
        None,
        "no pod waits for the Secret"
    );
    let status = setup.status("hello").await;
    assert_eq!(
        find(&status, DEGRADED).unwrap().status,
        "False",
        "it has a minute for that"
    );
    cert_manager
}

/// Requests a renewal, as the command-line tool of cert-manager does.
async fn renew(setup: &TestNamespace) {
    let now = k8s_openapi::jiff::Timestamp::now().to_string();
    let issuing = json!({"type": "Issuing", "status": "True", "reason": "ManuallyTriggered", "lastTransitionTime": now});
    let api = setup.api::<Certificate>();
    // While cert-manager works, the condition Issuing exists beside Ready.
    let has_ended = |found: Option<&Certificate>| {
        found
            .and_then(|found| found.status.as_ref())
            .is_some_and(|status| status.conditions.len() == 1)
    };
    let found = within(await_condition(api.clone(), ISSUED, has_ended))
        .await
        .unwrap()
        .unwrap();
    let ready = serde_json::to_value(&found.status.unwrap().conditions[0]).unwrap();
    let status = json!({"status": {"conditions": [ready, issuing]}});
    api.patch_status(ISSUED, &PatchParams::default(), &Patch::Merge(status))
        .await
        .unwrap();
}

/// The operator reverts changes of the Certificate, and creates a deleted one again for the same
/// Secret.
async fn repairs(setup: &TestNamespace) {
    let api = setup.api::<Certificate>();
    let theirs = json!({"spec": {"dnsNames": ["elsewhere.example"]}});
    api.patch(ISSUED, &PatchParams::default(), &Patch::Merge(theirs))
        .await
        .unwrap();
    let is_repaired =
        |found: Option<&Certificate>| found.is_some_and(|found| found.spec.dns_names.len() > 1);
    within(await_condition(api.clone(), ISSUED, is_repaired))
        .await
        .unwrap();
    let before = api.get(ISSUED).await.unwrap().uid();
    api.delete(ISSUED, &DeleteParams::default()).await.unwrap();
    let is_new = |found: Option<&Certificate>| found.is_some_and(|found| found.uid() != before);
    within(await_condition(api, ISSUED, is_new)).await.unwrap();
}

/// A change to managed certificates and back, with another issuer. Neither changes the Secret of
/// the other.
async fn changes_of_the_mode(setup: &TestNamespace) {
    let authority = setup.entry(ISSUED, "ca.crt").await;
    setup.ask_for(json!({})).await;
    setup.until_tls_is("Managed", "").await;
    setup.await_absence::<Certificate>(ISSUED).await;
    assert_eq!(setup.mounted().await.0, "hello-tls");
    let ours = setup.entry("hello-tls", "tls.crt").await;
    let before = setup
        .until_trusted(&setup.entry("hello-tls", "ca.crt").await)
        .await;

    setup
        .ask_for(json!({"mode": "CertManager", "issuerRef": {"name": "self-signed"}}))
        .await;
    setup.until_entry_is_not("ca.crt", &authority).await;
    let trusted = setup
        .until_trusted(&setup.entry(ISSUED, "tls.crt").await)
        .await;
    assert!(
        trusted.contains(before.trim_end()),
        "brokers show the certificate before for a while"
    );
    setup.until_tls_is("CertManager", "is valid until").await;
    assert_eq!(setup.mounted().await.0, ISSUED);
    assert_eq!(setup.entry("hello-tls", "tls.crt").await, ours);
}

/// Without an issuer, brokers and clients keep their certificates and CAs, also if the Secret is
/// lost.
async fn an_issuer_that_is_missing(setup: &TestNamespace) {
    let told = setup.entry("hello-default-user", "ca.crt").await;
    let mounted = setup.mounted().await;
    setup
        .ask_for(json!({"mode": "CertManager", "issuerRef": {"name": "nobody"}}))
        .await;
    setup
        .until_tls_is("CertificateNotReady", "check that Issuer nobody is ready")
        .await;
    setup
        .api::<Secret>()
        .delete(ISSUED, &DeleteParams::default())
        .await
        .unwrap();
    setup
        .until_tls_is("CertificatePending", "check that Issuer nobody is ready")
        .await;
    assert_eq!(setup.mounted().await, mounted);
    assert_eq!(setup.entry("hello-default-user", "ca.crt").await, told);

    setup
        .ask_for(json!({"mode": "CertManager", "issuerRef": {"name": "self-signed"}}))
        .await;
    setup.until_tls_is("CertManager", "is valid until").await;
    assert_eq!(setup.mounted().await, mounted);
}
