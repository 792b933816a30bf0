//! Logins with ServiceAccount tokens: a real broker verifies them with a real API server.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use warren_autoscaler::QueueSelector;
use warren_client::credentials::Credentials;
use warren_client::{BrokerApi, Endpoint};
use warren_testkit::kubernetes::{Kubernetes, KubernetesGuard, Options};
use warren_testkit::{Broker, Connection, DataDirectory, Event};

/// The broker's ServiceAccount may only create TokenReviews.
const ACCOUNTS: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: broker, namespace: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: billing, namespace: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: unknown, namespace: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: reviews-tokens}
rules: [{apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: reviews-tokens}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: reviews-tokens}
subjects: [{kind: ServiceAccount, name: broker, namespace: shop}]
";

/// A pod that needs no node, because only its token is used.
const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: worker, namespace: shop}
spec:
  serviceAccountName: billing
  containers: [{name: worker, image: worker}]
";

fn token(kubernetes: &Kubernetes, account: &str, more: &[&str]) -> Result<String> {
    let arguments = [
        &["-n", "shop", "create", "token", account, "--duration=1h"],
        more,
    ]
    .concat();
    Ok(kubernetes.kubectl(&arguments)?.trim().to_owned())
}

/// Starts a broker outside Kubernetes with a user for the ServiceAccount `billing`, and the administrator `guest`.
fn broker(kubernetes: &Kubernetes, directory: &DataDirectory) -> Result<Broker> {
    let config: Value =
        serde_json::from_str(&kubernetes.kubectl(&["config", "view", "--raw", "-o", "json"])?)?;
    let server = &config["clusters"][0]["cluster"];
    let file = |name: &str| directory.path().join(name).display().to_string();
    match (
        &server["certificate-authority-data"],
        &server["certificate-authority"],
    ) {
        (Value::String(ca), _) => std::fs::write(file("ca.crt"), base64(ca)?)?,
        (_, ca) => drop(std::fs::copy(
            ca.as_str().context("an authority")?,
            file("ca.crt"),
        )?),
    }
    std::fs::write(file("token"), token(kubernetes, "broker", &[])?)?;
    let user = "system:serviceaccount:shop:billing";
    let definitions = json!({
        "vhosts": [{"name": "/"}],
        "users": [
            {"name": user, "tags": []},
            {"name": "guest", "tags": ["administrator"], "password_hash": "d3JlbiXBLXcZr/6LnRoKrFFGl3nlHNhKh2/SY1IQVripYpCH"},
        ],
        "permissions": [
            {"vhost": "/", "user": user, "configure": "^billing$", "write": "", "read": "^billing$"},
            {"vhost": "/", "user": "guest", "configure": "", "write": ".*", "read": ""},
        ],
    });
    std::fs::write(file("definitions.json"), definitions.to_string())?;
    let config = format!(
        "definitions = {:?}\n[authentication.kubernetes]\naudience = 'warren'\napi_server = {}\nca = {:?}\ntoken_file = {:?}\n",
        file("definitions.json"),
        server["server"],
        file("ca.crt"),
        file("token")
    );
    Broker::start_with_config(directory, &config)
}

fn base64(text: &str) -> Result<Vec<u8>> {
    use base64::Engine;
    base64::prelude::BASE64_STANDARD
        .decode(text)
        .map_err(anyhow::Error::msg)
}

#[test]
fn service_account_token_logs_in_until_the_account_is_deleted() -> Result<()> {
    let name = format!("tokens-{}", std::process::id());
    let _taken_down = KubernetesGuard::new(&name)?;
    let kubernetes = Kubernetes::up(&Options {
        name,
        nodes: 1,
        ..Options::default()
    })?;
    kubernetes.apply(ACCOUNTS)?;
    let directory = DataDirectory::new()?;
    let broker = broker(&kubernetes, &directory)?;
    let log_in = |token: &str| Connection::open_as(broker.address, "ignored", token, "/");
    let good = token(&kubernetes, "billing", &["--audience=warren"])?;
    log_in(&good)?.declare_queue("billing", true, false)?;
    ensure!(
        log_in(&good)?.declare_queue("orders", true, false).is_err(),
        "the user has too many permissions"
    );
    let refusal = |token: &str| {
        Ok::<_, anyhow::Error>(format!(
            "{:#}",
            log_in(token).err().context("the login succeeded")?
        ))
    };
    let elsewhere = token(&kubernetes, "billing", &["--audience=elsewhere"])?;
    ensure!(refusal(&elsewhere)?.contains("Login was refused"));
    let forged = format!("{}AAAA", &good[..good.len() - 4]);
    ensure!(refusal(&forged)?.contains("Login was refused"));
    let unknown = refusal(&token(&kubernetes, "unknown", &["--audience=warren"])?)?;
    ensure!(
        unknown.contains("refused for user 'system:serviceaccount:shop:unknown'"),
        "{unknown}"
    );
    kubernetes.kubectl(&["-n", "shop", "delete", "serviceaccount", "billing"])?;
    let begin = Instant::now();
    // The broker caches the API server's answer for a minute.
    while log_in(&good).is_ok() {
        ensure!(
            begin.elapsed() < Duration::from_secs(90),
            "the token still works after the account was deleted"
        );
        std::thread::yield_now();
    }
    ensure!(refusal(&good)?.contains("Login was refused"));
    Ok(())
}

fn api(broker: &Broker) -> Result<BrokerApi> {
    let credentials = Credentials {
        username: "guest".into(),
        password: "guest".into(),
    };
    Ok(BrokerApi::new(&Endpoint {
        address: broker.management.to_string(),
        server_name: None,
        ca_certificates: None,
        credentials,
    })?)
}

async fn publish(api: &BrokerApi) -> Result<()> {
    let path = "/api/exchanges/%2F/amq.default/publish";
    let message = json!({"properties": {}, "routing_key": "billing", "payload": "x", "payload_encoding": "string"});
    let answer = api.call(Method::POST, path, Some(&message)).await?;
    ensure!(answer.body["routed"] == true, "{}", answer.reason());
    Ok(())
}

fn receive(consumer: &mut Connection) -> Result<()> {
    let event = consumer.receive()?;
    ensure!(matches!(event, Event::Message(_)), "{event:?}");
    Ok(())
}

#[tokio::test]
async fn pod_is_drained_by_the_uid_in_its_token() -> Result<()> {
    let name = format!("pods-{}", std::process::id());
    let _taken_down = KubernetesGuard::new(&name)?;
    let kubernetes = Kubernetes::up(&Options {
        name,
        nodes: 0,
        ..Options::default()
    })?;
    kubernetes.apply(ACCOUNTS)?;
    kubernetes.apply(POD)?;
    let uid = kubernetes.kubectl(&[
        "-n",
        "shop",
        "get",
        "pod",
        "worker",
        "-o",
        "jsonpath={.metadata.uid}",
    ])?;
    let bound = [
        "--audience=warren",
        "--bound-object-kind=Pod",
        "--bound-object-name=worker",
    ];
    let token_of_pod = token(&kubernetes, "billing", &bound)?;
    let token_of_account = token(&kubernetes, "billing", &["--audience=warren"])?;
    let directory = DataDirectory::new()?;
    let broker = broker(&kubernetes, &directory)?;
    let api = api(&broker)?;
    let consume = |token: &str| {
        let mut consumer = Connection::open_as(broker.address, "ignored", token, "/")?;
        consumer.declare_queue("billing", true, false)?;
        consumer.consume("billing", false, 10)?;
        Ok::<_, anyhow::Error>(consumer)
    };
    let mut pod = consume(&token_of_pod)?;
    publish(&api).await?;
    receive(&mut pod)?;
    let queues = [QueueSelector::name("/", "billing")];
    ensure!(api.drain(&uid, &queues, Duration::from_secs(600)).await? == 1);
    // Without the drain, both consumers would get two of these messages.
    let mut other = consume(&token_of_account)?;
    for _ in 0..4 {
        publish(&api).await?;
    }
    for _ in 0..4 {
        receive(&mut other)?;
    }
    Ok(())
}
