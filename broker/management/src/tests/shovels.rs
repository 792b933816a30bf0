//! Shovels between queues of one node, and who may create them.

use tokio::time::{sleep, timeout};

use super::*;

/// A shovel from queue `one` to queue `two`, with these changes.
fn shovel(changes: Json) -> Json {
    let mut value = json!({
        "src-uri": "amqp://", "src-queue": "one", "dest-uri": "amqp://", "dest-queue": "two", "reconnect-delay": 0.01
    });
    let fields = value.as_object_mut().expect("an object");
    fields.extend(changes.as_object().expect("an object").clone());
    json!({"value": value})
}

/// Waits until `is_true` returns true for a document of the API.
async fn wait_for(world: &World, path: &str, is_true: impl Fn(&Json) -> bool) -> Json {
    let waiting = async {
        loop {
            let found = world.get(path).await;
            if is_true(&found) {
                return found;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANG, waiting).await.expect(path)
}

async fn get_all(world: &World, queue: &str) -> Vec<Json> {
    let body = json!({"count": 1000, "ackmode": "ack_requeue_false", "encoding": "auto"});
    let path = format!("/queues/%2F/{queue}/get");
    let answer = world.post(&path, body).await;
    answer.body.as_array().expect("messages").clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn shovel_moves_messages_in_order_and_deletes_itself() {
    let world = World::start().await;
    world.put("/queues/%2F/one", json!({"durable": true})).await;
    for number in 0..100 {
        world.publish("one", &number.to_string()).await;
    }
    let path = "/parameters/shovel/%2F/s";
    let value = shovel(json!({"src-delete-after": "queue-length"}));
    assert_eq!(world.put(path, value).await, 201);
    wait_for(&world, "/shovels", |shovels| *shovels == json!([])).await;
    assert_eq!(world.ask(Method::Get, path, Json::Null).await.status, 404);
    let moved = get_all(&world, "two").await;
    let payloads: Vec<_> = moved
        .iter()
        .map(|message| message["payload"].clone())
        .collect();
    let expected: Vec<_> = (0..100).map(|number| json!(number.to_string())).collect();
    assert_eq!(payloads, expected);
    assert_eq!(moved[0]["routing_key"], "two");
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_message_can_keep_its_exchange_and_its_user() {
    let world = World::start().await;
    world.put("/queues/%2F/one", json!({"durable": true})).await;
    world
        .put("/queues/%2F/copy", json!({"durable": true}))
        .await;
    let binding = json!({"routing_key": "key"});
    world
        .post("/bindings/%2F/e/amq.direct/q/one", binding)
        .await;
    let message = json!({
        "routing_key": "key", "payload": "m", "payload_encoding": "string",
        "properties": {"user_id": "guest", "headers": {"CC": ["copy"]}}
    });
    let publish = "/exchanges/%2F/amq.direct/publish";
    world.post(publish, message).await;
    let value = shovel(json!({"dest-keep-addresses": true, "src-delete-after": 1}));
    world.put("/parameters/shovel/%2F/s", value).await;
    wait_for(&world, "/shovels", |shovels| *shovels == json!([])).await;
    let moved = get_all(&world, "two").await;
    assert_eq!(moved.len(), 1);
    let message = &moved[0];
    assert_eq!(message["exchange"], "amq.direct");
    assert_eq!(message["routing_key"], "key");
    assert_eq!(message["properties"]["user_id"], "guest");
    // The header names further queues. The message was there before.
    assert!(get_all(&world, "copy").await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn status_explains_why_a_shovel_does_not_run() {
    let world = World::start().await;
    let value = shovel(json!({"src-predeclared": true, "reconnect-delay": 0}));
    world.put("/parameters/shovel/%2F/s", value).await;
    let is_terminated = |shovels: &Json| shovels[0]["state"] == "terminated";
    let status = wait_for(&world, "/shovels/%2F", is_terminated).await;
    let reason = status[0]["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("no queue 'one' in vhost '/'"), "{reason}");
    world.put("/queues/%2F/one", json!({"durable": true})).await;
    let restart = "/shovels/vhost/%2F/s/restart";
    assert_eq!(world.delete(restart).await, 204);
    let is_running = |shovels: &Json| shovels[0]["state"] == "running";
    let status = wait_for(&world, "/shovels/%2F", is_running).await;
    assert_eq!(status[0]["src_queue"], "one");
    assert_eq!(status[0]["dest_queue"], "two");
    assert_eq!(world.delete("/shovels/vhost/%2F/s").await, 204);
    assert_eq!(world.get("/shovels").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn shovels_are_part_of_the_definitions() {
    let world = World::start().await;
    let value = shovel(json!({}));
    world.put("/parameters/shovel/%2F/s", value.clone()).await;
    let definitions = world.get("/definitions").await;
    let parameter = &definitions["parameters"][0];
    assert_eq!(parameter["component"], "shovel");
    assert_eq!(parameter["value"], value["value"]);
    let other = World::start().await;
    assert_eq!(other.post("/definitions", definitions).await.status, 204);
    let shovels = other.get("/parameters/shovel").await;
    assert_eq!(shovels[0]["value"], value["value"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn shovel_has_the_permissions_of_its_creator() {
    let world = World::start().await;
    for (user, tags) in [("maker", "policymaker"), ("manager", "management")] {
        let body = json!({"password": user, "tags": tags});
        world.put(&format!("/users/{user}"), body).await;
        let permissions = json!({"configure": "^(one|two)$", "write": "^(one|two|amq.default)$", "read": "^one$"});
        world
            .put(&format!("/permissions/%2F/{user}"), permissions)
            .await;
    }
    let put = async |user: &str, changes: Json| {
        let path = "/parameters/shovel/%2F/s";
        let answer = world.ask_as((user, user), Method::Put, path, shovel(changes));
        answer.await.status.as_u16()
    };
    assert_eq!(put("manager", json!({})).await, 401);
    let elsewhere = json!({"dest-uri": "amqp://127.0.0.1:1"});
    assert_eq!(put("maker", elsewhere.clone()).await, 401);
    assert_eq!(put("maker", json!({})).await, 201);
    let has_state = |state: &'static str| move |shovels: &Json| shovels[0]["state"] == json!(state);
    wait_for(&world, "/shovels", has_state("running")).await;
    let path = "/permissions/%2F/maker";
    let permissions = world.get(path).await;
    assert_eq!(world.delete(path).await, 204);
    wait_for(&world, "/shovels", has_state("terminated")).await;
    world.put(path, permissions).await;
    wait_for(&world, "/shovels", has_state("running")).await;
    world
        .put("/queues/%2F/secret", json!({"durable": true}))
        .await;
    assert_eq!(put("maker", json!({"src-queue": "secret"})).await, 204);
    let status = wait_for(&world, "/shovels", has_state("terminated")).await;
    let reason = status[0]["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("refused for user 'maker'"), "{reason}");

    let other = World::start().await;
    let definitions = world.get("/definitions").await;
    assert_eq!(other.post("/definitions", definitions).await.status, 204);
    let status = wait_for(&other, "/shovels", has_state("terminated")).await;
    let reason = status[0]["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("refused for user 'maker'"), "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_administrators_see_passwords_of_shovels() {
    let world = World::start().await;
    let body = json!({"password": "maker", "tags": "policymaker,monitoring"});
    world.put("/users/maker", body).await;
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    world.put("/permissions/%2F/maker", all).await;
    let value = shovel(json!({"dest-uri": ["amqp://user:canary@127.0.0.1:1/v"]}));
    world.put("/parameters/shovel/%2F/s", value).await;
    for path in [
        "/parameters",
        "/parameters/shovel",
        "/parameters/shovel/%2F",
        "/parameters/shovel/%2F/s",
        "/shovels/vhost/%2F/s",
        "/shovels",
    ] {
        let seen = world.ask_as(("maker", "maker"), Method::Get, path, Json::Null);
        let seen = seen.await;
        assert_eq!(seen.status, 200, "{path}");
        assert!(!seen.body.to_string().contains("canary"), "{path}");
    }
    let seen = world.get("/parameters/shovel/%2F/s").await;
    assert!(seen.to_string().contains("canary"));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_shovel_shows_its_ends_without_passwords() {
    let world = World::start().await;
    let value =
        shovel(json!({"src-uri": "amqp://app:canary@127.0.0.1:1", "reconnect-delay": 3600}));
    assert_eq!(world.put("/parameters/shovel/%2F/s", value).await, 201);
    wait_for(&world, "/shovels", |shovels| {
        shovels[0]["state"] == "terminated"
    })
    .await;
    let shovels = world.get("/shovels?definitions=true").await;
    assert_eq!(shovels[0]["definition"]["src-queue"], "one");
    assert!(!shovels.to_string().contains("canary"), "{shovels}");
}
