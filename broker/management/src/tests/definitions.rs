//! Export and import of definitions.

use super::*;

/// Creates an object of each kind.
async fn fill(world: &World) {
    for (path, body) in [
        (
            "/vhosts/v",
            json!({"description": "d", "tags": ["a", "b"], "default_queue_type": "quorum"}),
        ),
        (
            "/users/bob",
            json!({"password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR", "tags": "management"}),
        ),
        ("/users/nobody", json!({"tags": ""})),
        (
            "/permissions/v/bob",
            json!({"configure": "^a", "write": ".*", "read": ""}),
        ),
        (
            "/topic-permissions/v/bob",
            json!({"exchange": "amq.topic", "write": "^a", "read": ".*"}),
        ),
        ("/user-limits/bob/max-channels", json!({"value": 7})),
        ("/vhost-limits/v/max-queues", json!({"value": 9})),
        (
            "/queues/v/c",
            json!({"durable": true, "arguments": {"x-queue-type": "classic", "x-max-length": 5}}),
        ),
        ("/queues/v/q", json!({"durable": true})),
        (
            "/queues/v/t",
            json!({"auto_delete": true, "arguments": {"x-queue-type": "classic"}}),
        ),
        (
            "/exchanges/v/x",
            json!({"type": "headers", "durable": true, "arguments": {"alternate-exchange": "amq.fanout"}}),
        ),
        (
            "/exchanges/v/d",
            json!({"type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}}),
        ),
        (
            "/policies/v/p",
            json!({"pattern": "^a", "definition": {"max-length": 1}, "apply-to": "queues", "priority": 3}),
        ),
        (
            "/operator-policies/v/p",
            json!({"pattern": "^a", "definition": {"expires": 100_000}}),
        ),
    ] {
        let status = world.put(path, body).await;
        assert!(status.is_success(), "{path}: {status}");
    }
    for (path, body) in [
        (
            "/bindings/v/e/x/q/q",
            json!({"routing_key": "k", "arguments": {"a": 1, "x-match": "any"}}),
        ),
        ("/bindings/v/e/d/e/x", json!({"routing_key": "#"})),
    ] {
        assert_eq!(
            world.post(path, body).await.status,
            StatusCode::CREATED,
            "{path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn export_and_import_preserve_all_definitions() {
    let one = World::start().await;
    let other = World::start().await;
    fill(&one).await;
    let exported = one.get("/definitions").await;
    for list in [
        "users",
        "vhosts",
        "permissions",
        "topic_permissions",
        "parameters",
        "policies",
        "queues",
        "exchanges",
    ] {
        assert!(
            !exported[list].as_array().expect("a list").is_empty(),
            "{list}"
        );
    }
    // Existing objects are no error.
    for _ in 0..2 {
        let answered = other.post("/definitions", exported.clone()).await;
        assert_eq!(answered.status, StatusCode::NO_CONTENT, "{answered:?}");
    }
    assert_eq!(other.get("/definitions").await, exported);
    one.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn export_of_one_virtual_host_goes_into_another() {
    let world = World::start().await;
    fill(&world).await;
    let exported = world.get("/definitions/v").await;
    let own = json!({"description": "its own", "tags": "a", "default_queue_type": "quorum"});
    world.put("/vhosts/w", own).await;
    let before = world.get("/definitions/w").await;
    let answered = world.post("/definitions/w", exported.clone()).await;
    assert_eq!(answered.status, StatusCode::NO_CONTENT, "{answered:?}");
    let imported = world.get("/definitions/w").await;
    assert_eq!(imported["metadata"], before["metadata"]);
    for key in [
        "limits",
        "parameters",
        "policies",
        "queues",
        "exchanges",
        "bindings",
    ] {
        assert_eq!(imported[key], exported[key], "{key}");
    }
    // A whole export goes there too, without users and virtual hosts.
    world.put("/vhosts/copy", json!({})).await;
    let mut whole = world.get("/definitions").await;
    whole["users"] = json!([{"name": "x"}]);
    let answered = world.post("/definitions/copy", whole).await;
    assert_eq!(answered.status, StatusCode::NO_CONTENT, "{answered:?}");
    let names = world.get("/queues/copy?columns=name").await;
    assert_eq!(names, world.get("/queues/v?columns=name").await);
    assert!(
        world
            .get("/users?columns=name")
            .await
            .as_array()
            .expect("a list")
            .iter()
            .all(|user| user["name"] != "x")
    );
    assert_eq!(
        world.post("/definitions/none", json!({})).await.status,
        StatusCode::NOT_FOUND
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn import_reports_skipped_entries_and_applies_the_others() {
    let world = World::start().await;
    world
        .put("/queues/%2F/there", json!({"durable": true}))
        .await;
    let queue = |vhost: &str, name: &str, durable: bool| json!({"vhost": vhost, "name": name, "durable": durable, "auto_delete": false, "arguments": {}});
    let different = json!({"queues": [queue("/", "there", false), queue("/", "new", true)]});
    let answered = world.post("/definitions", different).await;
    assert_eq!(answered.status, StatusCode::OK);
    let skipped = answered.body["skipped"][0].as_str().unwrap_or_default();
    assert!(
        skipped.starts_with("queue 'there' in vhost '/' (queues[0]): skipped: inequivalent arg"),
        "{answered:?}"
    );
    assert_eq!(
        world.get("/queues/%2F/there").await["durable"],
        true,
        "an existing queue stays"
    );
    let impossible = json!({"queues": [queue("none", "q", true), queue("/", "newer", true)]});
    let answered = world.post("/definitions", impossible).await;
    assert_eq!(answered.status, StatusCode::BAD_REQUEST);
    assert!(
        answered
            .reason()
            .contains("queue 'q' in vhost 'none' (queues[0])"),
        "{answered:?}"
    );
    assert_eq!(
        world
            .get("/queues?columns=name")
            .await
            .as_array()
            .expect("a list")
            .len(),
        3
    );
    let answered = world.post("/definitions", json!(["x"])).await;
    assert_eq!(answered.status, StatusCode::BAD_REQUEST);
    let many: Vec<_> = (0..150).map(|_| json!({"name": ""})).collect();
    let answered = world.post("/definitions", json!({"queues": many})).await;
    assert!(
        answered
            .reason()
            .ends_with("; 50 more entries were skipped"),
        "{answered:?}"
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_can_be_uploaded_as_a_form() {
    let world = World::start().await;
    let form = "--x\r\nContent-Disposition: form-data; name=\"file\"; filename=\"d.json\"\r\n\r\n\
        {\"queues\": [{\"name\": \"q\"}]}\r\n--x--\r\n";
    let mut request = world.request(("guest", "guest"), Method::Post, "/definitions", Json::Null);
    let content_type = "multipart/form-data; boundary=x".parse().expect("valid");
    request.headers_mut().insert("content-type", content_type);
    *request.body_mut() = Body::from(form);
    let answered = world.send(request).await;
    assert_eq!(answered.status, StatusCode::NO_CONTENT, "{answered:?}");
    assert_eq!(world.get("/queues/%2F/q").await["durable"], true);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_with_a_plain_password_can_log_in_and_keeps_the_hash() {
    let world = World::start().await;
    let user = json!({"name": "bob", "password": "secret", "tags": "administrator"});
    let definitions = json!({"users": [user]});
    let mut hashes = Vec::new();
    for _ in 0..2 {
        let answered = world
            .ask_as(
                ("guest", "guest"),
                Method::Post,
                "/definitions",
                definitions.clone(),
            )
            .await;
        assert_eq!(answered.status, StatusCode::NO_CONTENT, "{answered:?}");
        let bob = world
            .ask_as(("bob", "secret"), Method::Get, "/users/bob", Json::Null)
            .await;
        hashes.push(bob.body["password_hash"].clone());
    }
    assert!(
        hashes[0].is_string() && hashes[0] == hashes[1],
        "{hashes:?}"
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permissions_of_the_built_in_user_can_be_imported() {
    let world = World::start().await;
    for read in [".*", "^a"] {
        let permissions =
            json!({"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": read});
        let answered = world
            .post("/definitions", json!({"permissions": [permissions]}))
            .await;
        assert_eq!(answered.status, StatusCode::NO_CONTENT, "{answered:?}");
        assert_eq!(world.get("/permissions/%2F/guest").await["read"], read);
    }
    world.stop().await;
}
