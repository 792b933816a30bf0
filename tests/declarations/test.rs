//! Objects that a MessageQueue declares, synchronised with a real broker: created, repaired,
//! rejected with a reason, and deleted only if allowed and unused.

mod namespace;
mod oauth;
mod restore;
mod tasks;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use warren_client::credentials::Credentials;
use warren_client::{BrokerApi, Endpoint};
use warren_crds::{ObjectProblem, ObjectReason, User};
use warren_operator::declarations::desired::{DesiredState, DesiredUser, Login};
use warren_operator::declarations::password::Password;
use warren_operator::declarations::sync::{SyncCache, SyncReport, synchronize};
use warren_testkit::{Broker, Connection, DataDirectory, HANG};

/// A broker with the operator's user, and the operator's state.
struct ManagedBroker {
    broker: Broker,
    api: BrokerApi,
    /// UID of the MessageQueue.
    uid: String,
    cache: SyncCache,
    now: Instant,
    directory: DataDirectory,
}

/// UID of the first MessageQueue of a broker.
const UID: &str = "first";

/// File with the next password of the operator's user.
const NEXT_PASSWORD: &str = "next-password";

impl ManagedBroker {
    fn new() -> Result<Self> {
        let directory = DataDirectory::new()?;
        let file = |name: &str, text: &str| -> Result<String> {
            let path = directory.path().join(name);
            std::fs::write(&path, text)?;
            Ok(path.display().to_string())
        };
        let name = file("name", "operator")?;
        let password = file("password", "sesame")?;
        let next = file(NEXT_PASSWORD, "")?;
        let config = format!(
            "[default_user]\nname_file = {name:?}\npassword_file = {password:?}\nnext_password_file = {next:?}\n"
        );
        let broker = Broker::start_with_config(&directory, &config)?;
        let api = BrokerApi::new(&endpoint(&broker))?;
        Ok(Self {
            broker,
            api,
            uid: UID.into(),
            cache: SyncCache::default(),
            now: Instant::now(),
            directory,
        })
    }

    async fn synchronize(&mut self, desired: &DesiredState) -> Result<SyncReport> {
        self.now += Duration::from_secs(5);
        Ok(synchronize(&self.api, &self.uid, desired, &mut self.cache, self.now).await?)
    }

    /// Sends a management request as another client.
    async fn request_by_user(&self, method: Method, path: &str, body: Value) -> Result<Value> {
        let body = (!body.is_null()).then_some(body);
        let answer = self.api.call(method.clone(), path, body.as_ref()).await?;
        ensure!(
            answer.status.is_success(),
            "{method} {path}: {}",
            answer.reason()
        );
        Ok(answer.body)
    }

    /// Publishes a message to a queue of the default virtual host.
    async fn publish(&self, queue: &str) -> Result<()> {
        let message = json!({
            "properties": {"delivery_mode": 2}, "routing_key": queue, "payload": "x", "payload_encoding": "string",
        });
        let answer = self
            .request_by_user(
                Method::POST,
                "/api/exchanges/%2F/amq.default/publish",
                message,
            )
            .await?;
        ensure!(answer["routed"] == true, "{answer}");
        Ok(())
    }

    fn endpoint(&self) -> Endpoint {
        endpoint(&self.broker)
    }

    async fn exists(&self, path: &str) -> Result<bool> {
        Ok(self
            .api
            .call(Method::GET, path, None)
            .await?
            .status
            .is_success())
    }

    fn logs_in(&self, name: &str, password: &str) -> bool {
        Connection::open_as(self.broker.address, name, password, "/").is_ok()
    }
}

fn endpoint(broker: &Broker) -> Endpoint {
    let credentials = Credentials {
        username: "operator".into(),
        password: "sesame".into(),
    };
    Endpoint {
        address: broker.management.to_string(),
        server_name: None,
        ca_certificates: None,
        credentials,
    }
}

/// `users` are as in `spec.auth.users` without the Secret. All have the same password.
fn declared(users: Value, password: &str, topology: Value) -> Result<DesiredState> {
    let mut declared = DesiredState {
        topology: serde_json::from_value(topology)?,
        ..DesiredState::default()
    };
    for mut user in users.as_array().cloned().unwrap_or_default() {
        user["passwordSecretRef"] = json!({"name": "s"});
        let User { name, rights, .. } = serde_json::from_value(user)?;
        let login = Login::Password(Password(password.as_bytes().to_vec()));
        declared.users.push(DesiredUser {
            name,
            login,
            rights,
        });
    }
    Ok(declared)
}

fn shop() -> Value {
    json!({
        "vhosts": [{"name": "shop", "description": "orders"}],
        "exchanges": [{"vhost": "shop", "name": "events", "type": "topic"}],
        "queues": [{"vhost": "shop", "name": "orders/new", "type": "quorum", "arguments": {"x-message-ttl": 60000}}],
        "bindings": [
            {"vhost": "shop", "source": "events", "destination": "orders/new", "routingKey": "order.#"},
            {"vhost": "shop", "source": "events", "destination": "orders/new", "routingKey": "a b/c", "arguments": {"n": 1}},
        ],
        "policies": [{"vhost": "shop", "name": "short", "pattern": "^o", "applyTo": "queues", "definition": {"max-length": 9}}],
    })
}

fn reasons(problems: &[ObjectProblem]) -> Vec<(&str, ObjectReason)> {
    problems
        .iter()
        .map(|problem| (problem.object.as_str(), problem.reason))
        .collect()
}

#[tokio::test]
async fn declared_objects_are_created_once_and_restored_after_deletion() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let declared = declared(json!([]), "", shop())?;
    let first = managed.synchronize(&declared).await?;
    assert_eq!(first.written.len(), 6, "{first:?}");
    assert_eq!(first.topology, []);
    assert_eq!(managed.synchronize(&declared).await?, SyncReport::default());
    // A new operator process has no cache. It must change no object.
    managed.cache = SyncCache::default();
    assert_eq!(managed.synchronize(&declared).await?, SyncReport::default());
    for (path, count) in [
        ("/api/queues/shop/orders%2Fnew", 3),
        ("/api/exchanges/shop/events", 3),
        ("/api/policies/shop/short", 1),
        ("/api/bindings/shop/e/events/q/orders%2Fnew/order%2E%23", 1),
        ("/api/vhosts/shop", 6),
    ] {
        let path = path.replace("%2E%23", ".%2523");
        managed
            .request_by_user(Method::DELETE, &path, Value::Null)
            .await
            .context(path.clone())?;
        let repaired = managed.synchronize(&declared).await?;
        assert_eq!(
            (repaired.written.len(), repaired.topology.len()),
            (count, 0),
            "{path}: {repaired:?}"
        );
        assert_eq!(managed.synchronize(&declared).await?, SyncReport::default());
    }
    Ok(())
}

#[tokio::test]
async fn default_queue_type_applies_to_new_queues_and_reports_existing_ones() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let manual = json!({"description": "by hand", "tags": "a,b"});
    let created = managed.request_by_user(Method::PUT, "/api/vhosts/shop", manual);
    created.await?;
    let mut queues = vec![json!({"vhost": "shop", "name": "temporary", "autoDelete": true})];
    let conflict = vec![("queue classic in shop", ObjectReason::ArgumentsDiffer)];
    for (kind, problems) in [("classic", vec![]), ("quorum", conflict)] {
        queues.push(json!({"vhost": "shop", "name": kind}));
        let vhost = json!({"name": "shop", "defaultQueueType": kind});
        let declared = declared(json!([]), "", json!({"vhosts": [vhost], "queues": queues}))?;
        assert_eq!(
            reasons(&managed.synchronize(&declared).await?.topology),
            problems
        );
        let vhost = managed.request_by_user(Method::GET, "/api/vhosts/shop", Value::Null);
        let vhost = vhost.await?;
        assert_eq!(vhost["default_queue_type"], kind);
        assert_eq!(vhost["description"], "by hand");
        assert_eq!(vhost["tags"], json!(["a", "b"]));
    }
    for kind in ["classic", "quorum"] {
        let path = format!("/api/queues/shop/{kind}");
        let queue = managed.request_by_user(Method::GET, &path, Value::Null);
        assert_eq!(queue.await?["type"], kind);
    }
    Ok(())
}

#[tokio::test]
async fn policy_of_a_queue_follows_its_settings() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let with_queue = |queue: Value| declared(json!([]), "", json!({"queues": [queue]}));
    let queue = json!({"name": "q", "type": "quorum", "deadLetters": {"after": 3}, "bindings": [{"exchange": "amq.topic"}]});
    let first = managed.synchronize(&with_queue(queue)?).await?;
    assert_eq!(
        (first.written.len(), first.topology.len()),
        (4, 0),
        "{first:?}"
    );
    let found = managed
        .request_by_user(Method::GET, "/api/queues/%2F/q", Value::Null)
        .await?;
    assert_eq!(found["effective_policy_definition"]["delivery-limit"], 2);

    let only_for_streams = json!({"name": "q", "type": "quorum", "policy": {"max-age": "1D"}});
    let report = managed.synchronize(&with_queue(only_for_streams)?).await?;
    assert_eq!(
        reasons(&report.topology),
        [("policy q in /", ObjectReason::Refused)]
    );

    // The default Retain keeps the binding and the dead letters, but not the policy.
    let plain = with_queue(json!({"name": "q", "type": "quorum"}))?;
    assert_eq!(
        managed.synchronize(&plain).await?.deleted,
        ["policy q in /"]
    );
    assert!(managed.exists("/api/queues/%2F/q.dead-letters").await?);
    Ok(())
}

#[tokio::test]
async fn fairness_and_limits_change_on_a_queue_with_a_backlog() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let with_queues = |queues: Value| declared(json!([]), "", json!({"queues": queues}));
    let key = json!({"type": "Header", "header": "tenant"});
    let plain = with_queues(json!([{"name": "q"}]))?;
    managed.synchronize(&plain).await?;
    managed.publish("q").await?;

    let path = "/api/queues/%2F/q";
    for rate in ["30/m", "90/s"] {
        let limits = json!({"maxUnacked": 9, "maxDeliveryRate": rate, "maxUnackedPerKey": 2, "maxDeliveryRatePerKey": "1/s"});
        let queues = json!([
            {"name": "q", "fairnessKey": key, "limits": limits},
            {"name": "ordered", "orderingKey": key, "limits": {"maxDeliveryRatePerKey": rate}},
        ]);
        let report = managed.synchronize(&with_queues(queues)?).await?;
        assert!(report.topology.is_empty(), "{report:?}");
        // An application can still declare the queue without arguments.
        managed
            .request_by_user(Method::PUT, path, json!({"durable": true}))
            .await?;
        let found = managed
            .request_by_user(Method::GET, path, Value::Null)
            .await?;
        assert_eq!(
            found["effective_policy_definition"]["max-delivery-rate"],
            rate
        );
        assert!(found["keys"].is_object(), "{found}");
    }

    assert_eq!(
        managed.synchronize(&plain).await?.deleted,
        ["policy q in /"]
    );
    Ok(())
}

#[tokio::test]
async fn removed_queue_with_messages_keeps_its_dead_letters() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let with_queues = |queues: Value| {
        declared(
            json!([]),
            "",
            json!({"deletionPolicy": "Delete", "queues": queues}),
        )
    };
    managed
        .synchronize(&with_queues(json!([{"name": "q", "deadLetters": {}}]))?)
        .await?;
    managed.publish("q").await?;
    let none = with_queues(json!([]))?;
    let report = managed.synchronize(&none).await?;
    assert_eq!(
        reasons(&report.topology),
        [("queue q in /", ObjectReason::NotDeleted)]
    );
    assert!(report.deleted.is_empty(), "{report:?}");

    managed
        .request_by_user(Method::DELETE, "/api/queues/%2F/q/contents", Value::Null)
        .await?;
    let expected = ["queue q in /", "queue q.dead-letters in /", "policy q in /"];
    assert_eq!(managed.synchronize(&none).await?.deleted, expected);
    Ok(())
}

#[tokio::test]
async fn changed_objects_are_repaired_or_reported() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let declared = declared(json!([]), "", shop())?;
    managed.synchronize(&declared).await?;
    let longer = json!({"pattern": "^o", "definition": {"max-length": 10}});
    managed
        .request_by_user(Method::PUT, "/api/policies/shop/short", longer)
        .await?;
    assert_eq!(
        managed.synchronize(&declared).await?.written,
        ["policy short in shop"]
    );
    let policy = managed
        .request_by_user(Method::GET, "/api/policies/shop/short", Value::Null)
        .await?;
    assert_eq!(policy["definition"], json!({"max-length": 9}));

    managed
        .request_by_user(Method::DELETE, "/api/exchanges/shop/events", Value::Null)
        .await?;
    managed
        .request_by_user(
            Method::PUT,
            "/api/exchanges/shop/events",
            json!({"type": "fanout", "durable": true}),
        )
        .await?;
    for _ in 0..6 {
        let refused = managed.synchronize(&declared).await?;
        assert_eq!(
            reasons(&refused.topology),
            [("exchange events in shop", ObjectReason::ArgumentsDiffer)]
        );
        let message = &refused.topology[0].message;
        assert!(
            message.contains("inequivalent arg 'type'")
                && message.contains("delete it in the broker"),
            "{message}"
        );
    }
    managed
        .request_by_user(Method::DELETE, "/api/exchanges/shop/events", Value::Null)
        .await?;
    let healed = managed.synchronize(&declared).await?;
    assert_eq!(
        (healed.written.len(), healed.topology.len()),
        (3, 0),
        "{healed:?}"
    );
    Ok(())
}

#[tokio::test]
async fn rejected_object_is_retried() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let binding = json!({"bindings": [{"source": "amq.topic", "destination": "later"}]});
    let declared = declared(json!([]), "", binding)?;
    assert_eq!(
        reasons(&managed.synchronize(&declared).await?.topology),
        [(
            "binding from amq.topic to later by '' in /",
            ObjectReason::Refused
        )]
    );
    managed
        .request_by_user(
            Method::PUT,
            "/api/queues/%2F/later",
            json!({"durable": true}),
        )
        .await?;
    let mut passes = 0;
    while !managed.synchronize(&declared).await?.topology.is_empty() {
        passes += 1;
        ensure!(passes < 5, "the object is not retried");
    }
    Ok(())
}

#[tokio::test]
async fn only_declared_objects_are_deleted_and_only_if_allowed() -> Result<()> {
    for (policy, is_kept) in [("Retain", true), ("Delete", false)] {
        let mut managed = ManagedBroker::new()?;
        let mut topology = shop();
        topology["deletionPolicy"] = policy.into();
        managed
            .synchronize(&declared(json!([]), "", topology)?)
            .await?;
        managed
            .request_by_user(
                Method::PUT,
                "/api/queues/%2F/theirs",
                json!({"durable": true}),
            )
            .await?;
        let less = declared(json!([]), "", json!({"deletionPolicy": policy}))?;
        // A new operator process still knows the declared objects.
        managed.cache = SyncCache::default();
        let gone = managed.synchronize(&less).await?;
        assert_eq!(
            (gone.deleted.is_empty(), gone.topology),
            (is_kept, Vec::new())
        );
        assert_eq!(managed.exists("/api/vhosts/shop").await?, is_kept);
        assert!(managed.exists("/api/queues/%2F/theirs").await?);
        assert_eq!(managed.synchronize(&less).await?, SyncReport::default());
    }
    Ok(())
}

#[tokio::test]
async fn queue_with_messages_and_virtual_host_with_queues_are_not_deleted() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let mut topology = shop();
    topology["deletionPolicy"] = "Delete".into();
    managed
        .synchronize(&declared(json!([]), "", topology)?)
        .await?;
    let message = json!({"properties": {}, "routing_key": "orders/new", "payload": "x", "payload_encoding": "string"});
    managed
        .request_by_user(
            Method::POST,
            "/api/exchanges/shop/amq.default/publish",
            message,
        )
        .await?;
    let none = declared(json!([]), "", json!({"deletionPolicy": "Delete"}))?;
    for _ in 0..2 {
        let kept = managed.synchronize(&none).await?;
        let expected = [
            ("queue orders/new in shop", ObjectReason::NotDeleted),
            ("virtual host shop", ObjectReason::NotDeleted),
        ];
        assert_eq!(reasons(&kept.topology), expected);
        assert!(
            kept.topology[0].message.contains("purge it"),
            "{:?}",
            kept.topology
        );
    }
    managed
        .request_by_user(
            Method::DELETE,
            "/api/queues/shop/orders%2Fnew/contents",
            Value::Null,
        )
        .await?;
    let gone = managed.synchronize(&none).await?;
    assert_eq!(
        (gone.deleted, gone.topology),
        (
            vec![
                "queue orders/new in shop".into(),
                "virtual host shop".into()
            ],
            vec![]
        )
    );
    Ok(())
}

/// Declares this topology and then removes it. Returns the objects that were not deleted, with
/// reasons.
async fn remove_declaration(
    managed: &mut ManagedBroker,
    topology: Value,
    meanwhile: impl AsyncFnOnce(&ManagedBroker) -> Result<()>,
) -> Result<Vec<ObjectProblem>> {
    let mut topology = topology;
    topology["deletionPolicy"] = "Delete".into();
    let made = managed
        .synchronize(&declared(json!([]), "", topology)?)
        .await?;
    assert_eq!(made.topology, []);
    meanwhile(managed).await?;
    Ok(managed
        .synchronize(&declared(
            json!([]),
            "",
            json!({"deletionPolicy": "Delete"}),
        )?)
        .await?
        .topology)
}

#[tokio::test]
async fn stream_with_messages_is_not_deleted() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let topology = json!({"queues": [{"name": "log", "type": "stream"}]});
    let kept = remove_declaration(&mut managed, topology, async |managed| {
        managed.publish("log").await
    })
    .await?;
    assert_eq!(
        reasons(&kept),
        [("queue log in /", ObjectReason::NotDeleted)]
    );
    assert!(managed.exists("/api/queues/%2F/log").await?);
    Ok(())
}

#[tokio::test]
async fn queue_with_unacknowledged_messages_is_not_deleted() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let mut worker = Connection::open_as(managed.broker.address, "operator", "sesame", "/")?;
    let kept = remove_declaration(
        &mut managed,
        json!({"queues": [{"name": "jobs"}]}),
        async |managed| {
            managed.publish("jobs").await?;
            // The test has no consumer, so only the unacknowledged message protects the queue.
            ensure!(
                worker.get_to_acknowledge("jobs")?.is_some(),
                "the queue is empty"
            );
            Ok(())
        },
    );
    let kept = kept.await?;
    assert_eq!(
        reasons(&kept),
        [("queue jobs in /", ObjectReason::NotDeleted)]
    );
    drop(worker);
    assert!(managed.exists("/api/queues/%2F/jobs").await?);
    Ok(())
}

#[tokio::test]
async fn objects_in_use_are_not_deleted() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let topology = json!({
        "exchanges": [
            {"name": "events", "type": "topic"},
            {"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}},
        ],
        "vhosts": [{"name": "shop"}],
    });
    let kept = remove_declaration(&mut managed, topology, async |managed| {
        managed
            .request_by_user(
                Method::PUT,
                "/api/queues/%2F/theirs",
                json!({"durable": true}),
            )
            .await?;
        managed
            .request_by_user(
                Method::POST,
                "/api/bindings/%2F/e/events/q/theirs",
                json!({"routing_key": "#"}),
            )
            .await?;
        let delayed = json!({"type": "x-delayed-message", "durable": true, "arguments": {"x-delayed-type": "direct"}});
        managed
            .request_by_user(Method::PUT, "/api/exchanges/shop/theirs", delayed)
            .await?;
        Ok(())
    });
    let kept = kept.await?;
    let expected = [
        "exchange events in /",
        "exchange later in /",
        "virtual host shop",
    ]
    .map(|object| (object, ObjectReason::NotDeleted));
    assert_eq!(reasons(&kept), expected);
    Ok(())
}

#[tokio::test]
async fn binding_that_is_too_long_does_not_stop_others() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let long = json!({"source": "amq.headers", "destination": "q", "arguments": {"a": "x".repeat(13_000)}});
    let topology = json!({"queues": [{"name": "q"}], "bindings": [long]});
    let found = managed
        .synchronize(&declared(json!([]), "", topology)?)
        .await?;
    assert_eq!(
        (found.written, reasons(&found.topology).len()),
        (vec!["queue q in /".to_owned()], 1)
    );
    assert_eq!(found.topology[0].reason, ObjectReason::SizeLimitExceeded);
    Ok(())
}

#[tokio::test]
async fn users_have_exactly_the_declared_password_tags_and_permissions() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let users = json!([{
        "name": "app",
        "tags": ["monitoring"],
        "permissions": [{"configure": "", "write": "^a", "read": ".*"}],
        "topicPermissions": [{"exchange": "amq.topic", "write": "^a", "read": ""}],
    }]);
    let first = declared(users.clone(), "one", json!({}))?;
    assert_eq!(managed.synchronize(&first).await?.users, []);
    assert_eq!(managed.synchronize(&first).await?, SyncReport::default());
    managed.cache = SyncCache::default();
    assert_eq!(managed.synchronize(&first).await?, SyncReport::default());
    assert!(managed.logs_in("app", "one") && !managed.logs_in("app", "two"));
    // A login does not change the password hash.
    assert_eq!(managed.synchronize(&first).await?, SyncReport::default());

    let second = declared(users, "two", json!({}))?;
    assert_eq!(managed.synchronize(&second).await?.written, ["user app"]);
    assert!(managed.logs_in("app", "two") && !managed.logs_in("app", "one"));

    let everything = json!({"configure": ".*", "write": ".*", "read": ".*"});
    managed
        .request_by_user(Method::PUT, "/api/vhosts/other", json!({}))
        .await?;
    managed
        .request_by_user(
            Method::PUT,
            "/api/permissions/other/app",
            everything.clone(),
        )
        .await?;
    managed
        .request_by_user(Method::PUT, "/api/permissions/%2F/app", everything)
        .await?;
    managed
        .request_by_user(
            Method::DELETE,
            "/api/topic-permissions/%2F/app",
            Value::Null,
        )
        .await?;
    managed
        .request_by_user(
            Method::PUT,
            "/api/users/app",
            json!({"password": "three", "tags": "administrator"}),
        )
        .await?;
    let repaired = managed.synchronize(&second).await?;
    assert_eq!(repaired.written.len(), 4, "{repaired:?}");
    let rights = managed
        .request_by_user(Method::GET, "/api/users/app/permissions", Value::Null)
        .await?;
    assert_eq!(
        rights,
        json!([{"user": "app", "vhost": "/", "configure": "", "write": "^a", "read": ".*"}])
    );
    assert!(managed.logs_in("app", "two") && !managed.logs_in("app", "three"));
    let tags = managed
        .request_by_user(Method::GET, "/api/users/app?columns=tags", Value::Null)
        .await?;
    assert_eq!(tags, json!({"tags": ["monitoring"]}));
    Ok(())
}

#[tokio::test]
async fn replaced_password_stays_valid_for_the_overlap_and_foreign_password_does_not() -> Result<()>
{
    let mut managed = ManagedBroker::new()?;
    let with = |password: &str| -> Result<DesiredState> {
        let users = json!([{"name": "app", "permissions": [{}]}]);
        Ok(DesiredState {
            password_overlap: Duration::from_secs(3_600),
            ..declared(users, password, json!({}))?
        })
    };
    managed.synchronize(&with("one")?).await?;
    managed.synchronize(&with("two")?).await?;
    assert!(managed.logs_in("app", "one") && managed.logs_in("app", "two"));
    let mut tagged = with("two")?;
    tagged.users[0].rights.tags = vec!["monitoring".into()];
    managed.synchronize(&tagged).await?;
    assert!(
        managed.logs_in("app", "one"),
        "a change of tags changed the password"
    );
    managed
        .request_by_user(
            Method::PUT,
            "/api/users/app",
            json!({"password": "theirs", "tags": ""}),
        )
        .await?;
    managed.synchronize(&with("two")?).await?;
    assert!(managed.logs_in("app", "two") && !managed.logs_in("app", "theirs"));
    managed
        .synchronize(&DesiredState {
            password_overlap: Duration::ZERO,
            ..with("three")?
        })
        .await?;
    assert!(managed.logs_in("app", "three") && !managed.logs_in("app", "two"));
    Ok(())
}

#[tokio::test]
async fn removed_user_is_deleted_and_others_stay() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    managed
        .request_by_user(
            Method::PUT,
            "/api/users/theirs",
            json!({"password": "x", "tags": ""}),
        )
        .await?;
    managed
        .synchronize(&declared(
            json!([{"name": "app", "permissions": [{}]}]),
            "one",
            json!({}),
        )?)
        .await?;
    let mut unknown = declared(
        json!([{"name": "app", "permissions": [{}]}]),
        "one",
        json!({}),
    )?;
    let unread = || Login::Unknown("Secret s cannot be read".into());
    for login in [Login::Missing("Secret s is not there".into()), unread()] {
        unknown.users[0].login = login;
        managed.synchronize(&unknown).await?;
        assert!(
            managed.logs_in("app", "one"),
            "a user with a missing Secret was deleted"
        );
    }
    unknown.users[0].login = Login::Missing("Secret s is not there".into());
    assert_eq!(
        reasons(&managed.synchronize(&unknown).await?.users),
        [("user app", ObjectReason::SecretMissing)]
    );
    assert_eq!(
        managed.synchronize(&DesiredState::default()).await?.deleted,
        ["user app"]
    );
    assert!(!managed.logs_in("app", "one"));
    unknown.users[0].login = unread();
    assert_eq!(
        reasons(&managed.synchronize(&unknown).await?.users),
        [("user app", ObjectReason::SecretUnreadable)],
        "the user is missing"
    );
    assert!(managed.exists("/api/users/theirs").await?);
    Ok(())
}

#[tokio::test]
async fn service_account_is_a_user_without_a_password() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let name = "system:serviceaccount:shop:billing";
    let mut declared = declared(
        json!([{"name": name, "permissions": [{"read": "^b"}]}]),
        "",
        json!({}),
    )?;
    declared.users[0].login = Login::Token;
    let made = managed.synchronize(&declared).await?;
    assert_eq!((made.written.len(), made.users.len()), (2, 0), "{made:?}");
    assert_eq!(managed.synchronize(&declared).await?, SyncReport::default());
    assert!(!managed.logs_in(name, ""));
    let path = "/api/users/system%3Aserviceaccount%3Ashop%3Abilling";
    managed
        .request_by_user(Method::PUT, path, json!({"password": "x", "tags": ""}))
        .await?;
    assert!(managed.logs_in(name, "x"));
    assert_eq!(
        managed.synchronize(&declared).await?.written,
        [format!("user {name}")]
    );
    assert!(
        !managed.logs_in(name, "x"),
        "a password of another client remains"
    );
    Ok(())
}

#[tokio::test]
async fn permission_in_a_missing_virtual_host_is_reported() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let users = json!([{"name": "app", "permissions": [{"vhost": "shop"}]}]);
    let flawed = managed
        .synchronize(&declared(users.clone(), "one", json!({}))?)
        .await?;
    assert_eq!(
        reasons(&flawed.users),
        [("user app", ObjectReason::VirtualHostMissing)]
    );
    let healed = managed
        .synchronize(&declared(
            users,
            "one",
            json!({"vhosts": [{"name": "shop"}]}),
        )?)
        .await?;
    assert_eq!(healed.users, []);
    Ok(())
}

#[tokio::test]
async fn two_hundred_queues_are_created_in_one_pass() -> Result<()> {
    let mut managed = ManagedBroker::new()?;
    let queues: Vec<Value> = (0..256)
        .map(|number| json!({"name": format!("{number:0200}")}))
        .collect();
    let many = declared(json!([]), "", json!({"queues": queues}))?;
    assert_eq!(managed.synchronize(&many).await?.written.len(), 256);
    let start = Instant::now();
    assert_eq!(managed.synchronize(&many).await?, SyncReport::default());
    eprintln!("256 queues checked in {:?}", start.elapsed());
    managed.cache = SyncCache::default();
    let gone = managed
        .synchronize(&declared(
            json!([]),
            "",
            json!({"deletionPolicy": "Delete"}),
        )?)
        .await?;
    assert_eq!(gone.deleted.len(), 256);
    Ok(())
}
