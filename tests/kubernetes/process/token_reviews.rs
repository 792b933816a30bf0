//! The operator gives brokers the right to use the TokenReview API if their MessageQueues need it.

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::runtime::wait::await_condition;
use kube::{Api, Client};
use serde_json::{Value, json};
use warren_crds::MessageQueue;
use warren_operator::message_queue::status::{USERS_READY, find};

use crate::kubernetes::{administrator, apply, make_namespace, remove_namespace, within};
use crate::operator::Operator;
use crate::proxy::Proxy;

/// The role and the binding of the chart, named after the namespace.
struct ReviewRights {
    admin: Client,
    namespace: String,
    proxy: Proxy,
}

impl ReviewRights {
    async fn new(test: &str) -> Self {
        let admin = administrator().await;
        let namespace = make_namespace(&admin, test).await;
        Self {
            proxy: Proxy::start(admin.clone()).await,
            namespace,
            admin,
        }
    }

    fn start_operator(&self) -> Operator {
        let arguments = [
            "--watch-namespaces",
            &self.namespace,
            "--token-review-binding",
            &self.namespace,
        ];
        Operator::start(&self.proxy, &self.namespace, &arguments)
    }

    async fn make_binding(&self, subjects: Value) {
        let name = &self.namespace;
        let role = json!({
            "metadata": {"name": name},
            "rules": [{"apiGroups": ["authentication.k8s.io"], "resources": ["tokenreviews"], "verbs": ["create"]}],
        });
        let role: ClusterRole = serde_json::from_value(role).unwrap();
        Api::all(self.admin.clone())
            .create(&PostParams::default(), &role)
            .await
            .unwrap();
        let reference =
            json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name});
        let binding =
            json!({"metadata": {"name": name}, "roleRef": reference, "subjects": subjects});
        let binding: ClusterRoleBinding = serde_json::from_value(binding).unwrap();
        Api::all(self.admin.clone())
            .create(&PostParams::default(), &binding)
            .await
            .unwrap();
    }

    fn binding(&self) -> Api<ClusterRoleBinding> {
        Api::all(self.admin.clone())
    }

    fn queues(&self) -> Api<MessageQueue> {
        Api::namespaced(self.admin.clone(), &self.namespace)
    }

    async fn declare(&self, queue: &str, accounts: Value) {
        let spec = json!({"replicas": 0, "auth": {"serviceAccounts": accounts}});
        apply(&self.admin, &self.namespace, queue, spec)
            .await
            .unwrap();
    }

    /// Waits until exactly these accounts of the namespace have the right.
    async fn may_ask(&self, names: &[&str]) {
        let expected: Vec<_> = names
            .iter()
            .map(|name| ("ServiceAccount", *name, self.namespace.as_str()))
            .collect();
        let are_these = |binding: Option<&ClusterRoleBinding>| {
            let subjects = binding
                .and_then(|binding| binding.subjects.as_deref())
                .unwrap_or_default();
            let found = subjects.iter().map(|subject| {
                (
                    subject.kind.as_str(),
                    subject.name.as_str(),
                    subject.namespace.as_deref().unwrap_or_default(),
                )
            });
            found.eq(expected.iter().copied())
        };
        within(await_condition(self.binding(), &self.namespace, are_these))
            .await
            .unwrap();
    }

    /// Waits until the condition UsersReady of `queue` has this status, and returns its message.
    async fn users_are(&self, queue: &str, status: Option<&str>) -> String {
        let message = |found: &MessageQueue| {
            let condition = found
                .status
                .as_ref()
                .and_then(|status| find(status, USERS_READY));
            condition.map(|condition| (condition.status.clone(), condition.message.clone()))
        };
        let is_so = |found: Option<&MessageQueue>| {
            found.is_some_and(|found| message(found).map(|(status, _)| status).as_deref() == status)
        };
        let found = within(await_condition(self.queues(), queue, is_so))
            .await
            .unwrap()
            .unwrap();
        message(&found)
            .map(|(_, message)| message)
            .unwrap_or_default()
    }

    async fn end(self) {
        let parameters = DeleteParams::default();
        self.binding()
            .delete(&self.namespace, &parameters)
            .await
            .unwrap();
        Api::<ClusterRole>::all(self.admin.clone())
            .delete(&self.namespace, &parameters)
            .await
            .unwrap();
        remove_namespace(&self.admin, &self.namespace).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_brokers_with_service_accounts_get_the_token_review_right() {
    let rights = ReviewRights::new("reviews").await;
    // The MessageQueue of this subject was deleted while no operator ran.
    rights
        .make_binding(
            json!([{"kind": "ServiceAccount", "name": "old-broker", "namespace": rights.namespace}]),
        )
        .await;
    let _operator = rights.start_operator();
    rights.may_ask(&[]).await;
    apply(
        &rights.admin,
        &rights.namespace,
        "silent",
        json!({"replicas": 0}),
    )
    .await
    .unwrap();
    rights.declare("b", json!([{"name": "billing"}])).await;
    rights.may_ask(&["b-broker"]).await;
    rights.declare("a", json!([{"name": "billing"}])).await;
    rights.may_ask(&["a-broker", "b-broker"]).await;

    let theirs = Patch::Merge(
        json!({"subjects": [{"kind": "ServiceAccount", "name": "x", "namespace": rights.namespace}]}),
    );
    rights
        .binding()
        .patch(&rights.namespace, &PatchParams::default(), &theirs)
        .await
        .unwrap();
    rights.may_ask(&["a-broker", "b-broker"]).await;

    rights.declare("a", json!([])).await;
    rights.may_ask(&["b-broker"]).await;
    let accounts: Api<ServiceAccount> = Api::namespaced(rights.admin.clone(), &rights.namespace);
    assert!(accounts.get_opt("a-broker").await.unwrap().is_none());
    rights
        .queues()
        .delete("b", &DeleteParams::default())
        .await
        .unwrap();
    rights.may_ask(&[]).await;
    rights.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_token_review_right_is_reported_until_it_is_granted() {
    let rights = ReviewRights::new("unreviewed").await;
    let _operator = rights.start_operator();
    rights.declare("hello", json!([{"name": "billing"}])).await;
    let sentence = rights.users_are("hello", Some("False")).await;
    let reason = format!(
        "ClusterRoleBinding {} does not exist: install or upgrade the chart",
        rights.namespace
    );
    assert!(
        sentence.contains("no ServiceAccount can log in") && sentence.contains(&reason),
        "{sentence}"
    );
    rights.make_binding(json!([])).await;
    rights.may_ask(&["hello-broker"]).await;
    // No broker runs, so the state of its users is unknown.
    rights.users_are("hello", None).await;
    rights.end().await;
}
