//! The operator's synchronisation tasks with a real broker and an API server that has Secrets and
//! records writes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use http::{Request, Response};
use kube::Client;
use kube::client::Body;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, timeout};
use tower::service_fn;
use warren_client::credentials::NextPassword;
use warren_crds::names::MessageQueueKey;
use warren_crds::{Auth, MessageQueue, MessageQueueSpec, ObjectReason, Topology};
use warren_operator::declarations::backup::BackupSpec;
use warren_operator::declarations::password::is_hash_of;
use warren_operator::declarations::tasks::{DeclarationSpec, DeclarationStatus, DeclarationTasks};

use super::*;

/// The API server: Secrets by name, and the paths of writes.
#[derive(Clone, Default)]
struct ApiServer {
    /// Passwords in Base64.
    secrets: Arc<Mutex<BTreeMap<String, String>>>,
    written: Arc<Mutex<Vec<String>>>,
}

impl ApiServer {
    fn client(&self) -> Client {
        let server = self.clone();
        Client::new(
            service_fn(move |request: Request<Body>| {
                let answer = server.answer(&request);
                async move { answer }
            }),
            "default",
        )
    }

    fn answer(&self, request: &Request<Body>) -> Result<Response<Body>, std::io::Error> {
        let path = request.uri().path().to_owned();
        let name = path.rsplit('/').next().unwrap_or_default().to_owned();
        let secret = self
            .secrets
            .lock()
            .expect("no test has failed")
            .get(&name)
            .cloned();
        let (status, body) = match (request.method(), secret) {
            (&Method::GET, Some(password)) => (
                200,
                json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": {"password": password}}),
            ),
            (&Method::GET, None) => (
                404,
                json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "message": "", "code": 404}),
            ),
            _ => {
                self.written.lock().expect("no test has failed").push(path);
                (
                    200,
                    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}}),
                )
            }
        };
        let answer = Response::builder()
            .status(status)
            .body(Body::from(serde_json::to_vec(&body)?));
        answer.map_err(std::io::Error::other)
    }

    fn set(&self, password: &str) {
        self.secrets
            .lock()
            .expect("no test has failed")
            .insert("s".into(), password.into());
    }
}

/// Waits until `holds` returns true, and returns the duration.
pub(super) async fn wait_for(what: &str, holds: impl AsyncFn() -> bool) -> Result<Duration> {
    let start = Instant::now();
    let becomes_true = async {
        while !holds().await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(HANG, becomes_true)
        .await
        .with_context(|| format!("timeout: {what}"))?;
    Ok(start.elapsed())
}

/// Compares with the password hash. Failed logins would delay the next ones.
async fn has_password(managed: &ManagedBroker, password: &str) -> bool {
    let user = managed
        .request_by_user(Method::GET, "/api/users/app", Value::Null)
        .await
        .unwrap_or_default();
    let hash = user["password_hash"].as_str().unwrap_or_default();
    is_hash_of(hash, &Password(password.as_bytes().to_vec()))
}

/// Input of the task for `hello`, whose broker is ready.
fn spec(managed: &ManagedBroker, auth: Value) -> Result<DeclarationSpec> {
    Ok(DeclarationSpec {
        uid: managed.uid.clone(),
        endpoint: Some(managed.endpoint()),
        pods: vec!["hello-0".into()],
        mounted_versions: vec![Some("1".into())],
        external_secret: None,
        next_password: None,
        copied_config_maps: BTreeMap::new(),
        auth: serde_json::from_value::<Auth>(auth)?,
        topology: Topology::default(),
        migration: None,
        allowed_namespaces: None,
        namespace_limits: None,
        login_problem: None,
        service_aliases: Vec::new(),
        alias_problem: None,
        backup: BackupSpec::default(),
    })
}

fn hello_ref() -> MessageQueueKey {
    MessageQueueKey::new("default", "hello")
}

fn hello() -> MessageQueue {
    let mut queue = MessageQueue::new("hello", MessageQueueSpec::default());
    queue.metadata.namespace = Some("default".into());
    queue
}

#[tokio::test(flavor = "multi_thread")]
async fn passwords_are_rotated_and_deleted_objects_are_restored() -> Result<()> {
    let managed = ManagedBroker::new()?;
    let server = ApiServer::default();
    let (changed, mut told) = unbounded_channel();
    let tasks = DeclarationTasks::new(server.client(), changed);
    let user =
        json!({"name": "app", "passwordSecretRef": {"name": "s"}, "permissions": [{"read": ".*"}]});
    let topology = serde_json::from_value(json!({"queues": [{"name": "q"}]}))?;
    let spec = DeclarationSpec {
        topology,
        ..spec(&managed, json!({"users": [user]}))?
    };
    let queue = hello();
    let flaws = || tasks.status(&queue).map(|state| state.users);

    tasks.set(&hello_ref(), spec.clone());
    wait_for("the missing Secret is reported", async || {
        flaws().is_some_and(|flaws| reasons(&flaws) == [("user app", ObjectReason::SecretMissing)])
    })
    .await?;
    // "one", then "two".
    for (encoded, password) in [("b25l", "one"), ("dHdv", "two")] {
        server.set(encoded);
        let elapsed = wait_for(password, async || has_password(&managed, password).await).await?;
        eprintln!("password {password} after {elapsed:?}");
    }
    wait_for("nothing is wrong", async || {
        flaws().is_some_and(|flaws| flaws.is_empty())
    })
    .await?;
    assert!(
        managed.logs_in("app", "two") && managed.logs_in("app", "one"),
        "the previous password is not valid"
    );
    assert!(
        told.recv().await.is_some(),
        "the MessageQueue is not reconciled"
    );

    managed
        .request_by_user(Method::DELETE, "/api/queues/%2F/q", Value::Null)
        .await?;
    let elapsed = wait_for("the queue", async || {
        managed.exists("/api/queues/%2F/q").await.is_ok_and(|is| is)
    })
    .await?;
    eprintln!("queue after {elapsed:?}");

    assert_eq!(
        *server.written.lock().expect("no test has failed"),
        Vec::<String>::new(),
        "the operator has written to the API server"
    );
    tasks.set(
        &hello_ref(),
        DeclarationSpec {
            mounted_versions: vec![Some("2".into())],
            ..spec.clone()
        },
    );
    let is_annotated = async || {
        *server.written.lock().expect("no test has failed")
            == ["/api/v1/namespaces/default/pods/hello-0"]
    };
    wait_for("the pod has the annotation", is_annotated).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn next_password_is_reported_once_the_broker_accepts_it() -> Result<()> {
    let managed = ManagedBroker::new()?;
    let server = ApiServer::default();
    let (changed, mut told) = unbounded_channel();
    let tasks = DeclarationTasks::new(server.client(), changed);
    let next = NextPassword("tomorrow".into());
    let topology = serde_json::from_value(json!({"queues": [{"name": "q"}]}))?;
    let spec = DeclarationSpec {
        next_password: Some(next.clone()),
        topology,
        ..spec(&managed, json!({}))?
    };
    tasks.set(&hello_ref(), spec);
    assert!(told.recv().await.is_some(), "a pass is over");
    assert_eq!(tasks.accepted_password(&hello_ref()), None);
    std::fs::write(managed.directory.path().join(NEXT_PASSWORD), "tomorrow")?;
    wait_for("the next password", async || {
        tasks.accepted_password(&hello_ref()).as_ref() == Some(&next)
    })
    .await?;
    assert!(
        told.recv().await.is_some(),
        "the MessageQueue is not reconciled"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_of_an_old_declaration_is_not_reported_for_a_new_one() -> Result<()> {
    let managed = ManagedBroker::new()?;
    let server = ApiServer::default();
    server.set("b25l");
    let tasks = DeclarationTasks::new(server.client(), unbounded_channel().0);
    let queue = hello();
    let user = |name: &str| json!({"name": name, "passwordSecretRef": {"name": "s"}});
    let first = spec(&managed, json!({"users": [user("app")]}))?;
    tasks.set(&hello_ref(), first.clone());
    wait_for("nothing is wrong", async || {
        tasks.status(&queue) == Some(DeclarationStatus::default())
    })
    .await?;
    let second = spec(&managed, json!({"users": [user("app"), user("more")]}))?;
    tasks.set(&hello_ref(), second);
    assert_eq!(
        tasks.status(&queue),
        None,
        "the second user exists too early"
    );
    wait_for("nothing is wrong", async || {
        tasks.status(&queue) == Some(DeclarationStatus::default())
    })
    .await?;
    assert!(managed.exists("/api/users/more").await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_broker_is_reported() -> Result<()> {
    let managed = ManagedBroker::new()?;
    let server = ApiServer::default();
    let tasks = DeclarationTasks::new(server.client(), unbounded_channel().0);
    let mut spec = spec(
        &managed,
        json!({"users": [{"name": "app", "passwordSecretRef": {"name": "s"}}]}),
    )?;
    // The operator has no CA for the broker's certificate.
    spec.endpoint = Some(Endpoint {
        ca_certificates: Some(String::new()),
        ..managed.endpoint()
    });
    tasks.set(&hello_ref(), spec);
    let is_reported = async || {
        tasks.status(&hello()).is_some_and(|state| {
            reasons(&state.users) == [("broker", ObjectReason::BrokerUnresponsive)]
        })
    };
    wait_for("the unreachable broker is reported", is_reported).await?;
    let state = tasks.status(&hello()).context("it was there")?;
    assert!(state.users[0].message.contains("ca.crt"), "{state:?}");
    assert_eq!(state.topology, [], "the status has objects");
    Ok(())
}

/// A proxy between the operator and the broker that returns the requested paths.
async fn start_proxy(managed: &ManagedBroker) -> Result<(Endpoint, UnboundedReceiver<String>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let broker = managed.broker.management;
    let (tell, asked) = unbounded_channel();
    let endpoint = Endpoint {
        address: listener.local_addr()?.to_string(),
        ..managed.endpoint()
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut requests, mut answers) = client.into_split();
            let (mut answered, mut forwarded) = TcpStream::connect(broker).await?.into_split();
            let tell = tell.clone();
            tokio::spawn(async move { copy(&mut answered, &mut answers).await });
            tokio::spawn(async move {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(length @ 1..) = requests.read(&mut buffer).await {
                    let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
                    let heads = text
                        .lines()
                        .filter_map(|line| line.strip_suffix(" HTTP/1.1"));
                    heads
                        .filter_map(|head| head.split_once(' '))
                        .for_each(|(_, path)| drop(tell.send(path.to_owned())));
                    forwarded.write_all(&buffer[..length]).await?;
                }
                anyhow::Ok(())
            });
        }
        anyhow::Ok(())
    });
    Ok((endpoint, asked))
}

#[tokio::test(flavor = "multi_thread")]
async fn synchronised_broker_gets_only_version_requests() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let server = ApiServer::default();
    server.set("b25l");
    managed
        .synchronize(&declared(json!([{"name": "app"}]), "one", shop())?)
        .await?;
    let (endpoint, mut asked) = start_proxy(&managed).await?;
    let tasks = DeclarationTasks::new(server.client(), unbounded_channel().0);
    let auth = json!({"users": [{"name": "app", "passwordSecretRef": {"name": "s"}}]});
    let topology = serde_json::from_value(shop())?;
    tasks.set(
        &hello_ref(),
        DeclarationSpec {
            endpoint: Some(endpoint),
            topology,
            ..spec(&managed, auth)?
        },
    );
    let mut before = String::new();
    let twice = async {
        while let Some(path) = asked.recv().await {
            if path == before && path == "/api/warren/topology" {
                return;
            }
            before = path;
        }
    };
    timeout(HANG, twice)
        .await
        .context("the operator keeps sending other requests")?;
    assert_eq!(tasks.status(&hello()), Some(DeclarationStatus::default()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_config_map_reconciles_the_message_queue() -> Result<()> {
    let managed = ManagedBroker::new()?;
    let server = ApiServer::default();
    let (changed, mut told) = unbounded_channel();
    let tasks = DeclarationTasks::new(server.client(), changed);
    let copied =
        |version: Option<&str>| [("corporate-ca".to_owned(), version.map(str::to_owned))].into();
    let spec = DeclarationSpec {
        copied_config_maps: copied(None),
        ..spec(&managed, json!({}))?
    };
    tasks.set(&hello_ref(), spec.clone());
    assert!(told.recv().await.is_some(), "a pass is over");
    tasks.set(
        &hello_ref(),
        DeclarationSpec {
            copied_config_maps: copied(Some("1")),
            ..spec
        },
    );
    assert!(
        timeout(HANG, told.recv()).await?.is_some(),
        "the deleted ConfigMap is not noticed"
    );
    Ok(())
}
