//! Pods that log in with only the token of their ServiceAccount.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Account, Client, Program};
use warren_testkit::installation::{KUBERNETES_HANG, TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::wait_until;

use crate::orders::{NAMESPACE, manifest};

/// The MessageQueue for these logins.
const QUEUE: &str = "accounts";

/// A declared ServiceAccount publishes and consumes over TLS.
///
/// If the MessageQueue declares no account, the broker rejects tokens with 403. If it declares only
/// others, the broker rejects a token with 530.
pub(crate) fn pods_log_in_with_the_token_of_their_service_account(
    kubernetes: &Kubernetes,
) -> Result<()> {
    for name in ["billing", "stranger"] {
        create_account(kubernetes, name)?;
    }
    declare(kubernetes, json!([]))?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{QUEUE}"))?;
    ensure!(
        output_of_pod(kubernetes, "billing")? == ["refused 403"],
        "no account is declared"
    );

    let right = json!({"configure": "", "write": "^amq[.]default$", "read": "^invoices$"});
    declare(
        kubernetes,
        json!([{"name": "billing", "permissions": [right]}]),
    )?;
    wait_for(kubernetes, "condition=UsersReady=true")?;
    // The first account restarts the broker. The broker may have had the user before the restart.
    wait_for(kubernetes, "condition=Progressing=false")?;
    let output = output_of_pod(kubernetes, "billing")?;
    ensure!(
        output == ["took one"],
        "unexpected output for billing: {output:?}"
    );
    let output = output_of_pod(kubernetes, "stranger")?;
    ensure!(
        output == ["refused 530"],
        "unexpected output for stranger: {output:?}"
    );

    deleted_accounts_are_reported_or_replaced(kubernetes)?;

    ensure!(
        may_review_tokens(kubernetes)?,
        "the broker's account may not review tokens"
    );
    kubernetes.kubectl(&["-n", NAMESPACE, "delete", "mq", QUEUE, TIMEOUT])?;
    let deleted = Instant::now();
    while may_review_tokens(kubernetes)? {
        ensure!(
            deleted.elapsed() < KUBERNETES_HANG,
            "the deleted MessageQueue's account may still review tokens"
        );
    }
    Ok(())
}

/// The status names a missing account of a client. The broker gets a new account of its own, and a token for it.
fn deleted_accounts_are_reported_or_replaced(kubernetes: &Kubernetes) -> Result<()> {
    let pod_uid = || {
        let pod = format!("pod/{QUEUE}-0");
        kubernetes.kubectl(&[
            "-n",
            NAMESPACE,
            "get",
            &pod,
            "--ignore-not-found",
            "-o",
            "jsonpath={.metadata.uid}",
        ])
    };
    let delete = |name: &str| {
        kubernetes.kubectl(&[
            "-n",
            NAMESPACE,
            "delete",
            "serviceaccount",
            name,
            "--wait=false",
        ])
    };
    delete("billing")?;
    wait_for(
        kubernetes,
        r#"jsonpath={.status.conditions[?(@.type=="UsersReady")].reason}=ServiceAccountMissing"#,
    )?;

    let old_pod = pod_uid()?;
    delete(&format!("{QUEUE}-broker"))?;
    wait_until(KUBERNETES_HANG, || Ok(pod_uid()? != old_pod))?;
    // The operator reads this account only while a broker is ready.
    create_account(kubernetes, "billing")?;
    wait_for(kubernetes, "condition=UsersReady=true")?;
    wait_for(kubernetes, "condition=Progressing=false")?;
    assert_eq!(output_of_pod(kubernetes, "billing")?, ["took one"]);
    Ok(())
}

fn create_account(kubernetes: &Kubernetes, name: &str) -> Result<()> {
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": NAMESPACE}});
    kubernetes.apply(&account.to_string()).map(drop)
}

/// Returns whether the account of the broker may create TokenReviews. Other tests have such accounts,
/// too.
fn may_review_tokens(kubernetes: &Kubernetes) -> Result<bool> {
    let names = "jsonpath={range .subjects[*]}{.namespace}/{.name} {end}";
    let binding = "clusterrolebinding/warren-token-reviews";
    let reviewers = kubernetes.kubectl(&["get", binding, "-o", names])?;
    let broker = format!("{NAMESPACE}/{QUEUE}-broker");
    Ok(reviewers.split_whitespace().any(|name| name == broker))
}

fn declare(kubernetes: &Kubernetes, accounts: Value) -> Result<()> {
    let spec = json!({
        "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
        "auth": {"serviceAccounts": accounts},
        "topology": {"queues": [{"name": "invoices"}]},
    });
    kubernetes.apply(&manifest(QUEUE, spec))?;
    wait_for(kubernetes, "condition=TopologyReady=true")
}

fn wait_for(kubernetes: &Kubernetes, what: &str) -> Result<()> {
    kubernetes
        .kubectl(&[
            "-n",
            NAMESPACE,
            "wait",
            &format!("--for={what}"),
            &format!("mq/{QUEUE}"),
            TIMEOUT,
        ])
        .map(drop)
}

/// Output of a pod with this ServiceAccount.
fn output_of_pod(kubernetes: &Kubernetes, account: &str) -> Result<Vec<String>> {
    let host = format!("{QUEUE}.{NAMESPACE}.svc");
    let program = Program {
        name: account,
        source: include_str!("token.py"),
        arguments: &[&host],
    };
    let authorities = format!("{QUEUE}-ca");
    let account = Account {
        name: account,
        audience: &host,
        authorities: &authorities,
    };
    Client::in_pod_of(kubernetes, NAMESPACE, account, program)?.finish()
}
