//! The way of dead letters back to their queues.

use super::*;

/// Publishes messages to `jobs` and rejects them, so that they wait in `dead`.
pub(super) async fn reject(world: &World, payloads: &[&str]) {
    world
        .put("/queues/%2F/dead", json!({"durable": true}))
        .await;
    let arguments = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
    let body = json!({"durable": true, "arguments": arguments});
    world.put("/queues/%2F/jobs", body).await;
    for payload in payloads {
        world.publish("jobs", payload).await;
    }
    reject_jobs(world, payloads.len()).await;
}

/// Rejects the `count` messages of `jobs`.
pub(super) async fn reject_jobs(world: &World, count: usize) {
    let body = json!({"count": 100, "ackmode": "reject_requeue_false", "encoding": "auto"});
    world.post("/queues/%2F/jobs/get", body).await;
    while world.get("/queues/%2F/dead?columns=messages_ready").await["messages_ready"] != count {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_moves_the_first_dead_letters_back_in_order() {
    let world = World::start().await;
    reject(&world, &["one", "two", "three"]).await;
    let listed = world.get("/warren/queues?dead_letters=true").await;
    assert_eq!(listed["items"][0]["diagnosis"]["condition"], "dead_letters");
    let ids = world.search("").await;
    let answer = world
        .post("/warren/queues/%2F/dead/replay", json!({"ids": ids[..2]}))
        .await;
    assert_eq!(
        (answer.status, answer.body),
        (StatusCode::OK, json!({"replayed": 2}))
    );
    let returned = world.get("/warren/queues/%2F/jobs/messages").await;
    let payloads = [&returned[0]["payload"], &returned[1]["payload"]];
    assert_eq!(payloads, [&json!("one"), &json!("two")]);
    assert_eq!(
        returned[0]["properties"],
        json!({}),
        "no traces of the death"
    );
    let left = world.get("/warren/queues/%2F/dead/messages").await;
    assert_eq!(
        (&left[0]["payload"], &left[1]),
        (&json!("three"), &Json::Null)
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_without_a_source_changes_nothing() {
    let world = World::start().await;
    reject(&world, &["one"]).await;
    world.delete("/queues/%2F/jobs").await;
    world.put("/queues/%2F/other", json!({})).await;
    world.publish("other", "x").await;
    for (queue, reason) in [("dead", "no longer exists"), ("other", "not a dead letter")] {
        let path = format!("/warren/queues/%2F/{queue}");
        let ids = &world.get(&format!("{path}/search")).await["ids"];
        let answer = world
            .post(&format!("{path}/replay"), json!({"ids": ids}))
            .await;
        let skipped = answer.body["skipped"].to_string();
        assert!(skipped.contains(reason), "{answer:?}");
        let messages = world
            .get(&format!("/warren/queues/%2F/{queue}/messages"))
            .await;
        assert_eq!(messages[0]["redelivered"], false);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_replay_names_the_permission_to_grant() {
    let world = World::start().await;
    reject(&world, &["one"]).await;
    world.add_user("oncall", "management").await;
    let body = json!({"ids": world.search("").await});
    for (write, expected) in [
        ("amq.default", "needs write permission on queue 'jobs'"),
        ("jobs", "write access to exchange 'amq.default'"),
        ("jobs|amq.default", r#"{"replayed":1}"#),
    ] {
        let permissions = json!({"configure": "", "write": write, "read": "dead"});
        world.put("/permissions/%2F/oncall", permissions).await;
        let path = "/warren/queues/%2F/dead/replay";
        let answer = world
            .ask_as(("oncall", "secret"), Method::Post, path, body.clone())
            .await;
        assert!(answer.body.to_string().contains(expected), "{answer:?}");
    }
    world.stop().await;
}

/// A user without the permission to write to `jobs` could otherwise reach it through an administrator's replay.
#[tokio::test(flavor = "multi_thread")]
async fn x_death_of_a_client_does_not_choose_the_queue_of_a_replay() {
    let world = World::start().await;
    reject(&world, &["one"]).await;
    let death = json!({"queue": "jobs", "reason": "rejected", "exchange": "", "count": 1});
    let forged = json!({
        "routing_key": "dead",
        "payload": "forged",
        "payload_encoding": "string",
        "properties": {"headers": {"x-death": [death]}},
    });
    world
        .post("/exchanges/%2F/amq.default/publish", forged)
        .await;
    let path = "/warren/queues/%2F/dead/replay";
    let body = json!({"ids": world.search("").await});
    let answer = world.post(path, body).await.body;
    assert_eq!(answer["replayed"], 1);
    let skipped = answer["skipped"].to_string();
    assert!(skipped.contains("not a dead letter"), "{answer}");
    let returned = world.get("/warren/queues/%2F/jobs/messages").await;
    assert_eq!(
        (&returned[0]["payload"], &returned[1]),
        (&json!("one"), &Json::Null)
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_move_to_another_queue_in_order() {
    let world = World::start().await;
    reject(&world, &["one", "two", "three"]).await;
    let path = "/warren/queues/%2F/dead/move";
    for (destination, reason) in [("none", "does not exist"), ("dead", "another destination")] {
        let body = json!({"count": 1, "destination": destination});
        let refused = world.post(path, body).await;
        assert!(refused.reason().contains(reason), "{refused:?}");
    }
    let body = json!({"count": 2, "destination": "jobs"});
    let answer = world.post(path, body).await;
    assert_eq!(answer.body, json!({"moved": 2}));
    let moved = world.get("/warren/queues/%2F/jobs/messages").await;
    assert_eq!(
        (&moved[0]["payload"], &moved[1]["payload"]),
        (&json!("one"), &json!("two"))
    );
    assert!(
        moved[0]["properties"]["headers"]["x-death"].is_array(),
        "the message is unchanged"
    );
    let left = world.get("/warren/queues/%2F/dead/messages").await;
    assert_eq!(left[0]["payload"], "three");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replayed_and_moved_messages_have_their_first_address_and_reach_one_queue() {
    let world = World::start().await;
    reject(&world, &[]).await;
    world.put("/queues/%2F/audit", json!({})).await;
    for queue in ["jobs", "audit"] {
        world
            .post(
                &format!("/bindings/%2F/e/amq.topic/q/{queue}"),
                json!({"routing_key": "#"}),
            )
            .await;
    }
    let message = json!({"routing_key": "order.paid", "payload": "", "payload_encoding": "string", "properties": {}});
    world
        .post("/exchanges/%2F/amq.topic/publish", message)
        .await;
    reject_jobs(&world, 1).await;
    let replay = json!({"ids": world.search("").await});
    let move_back = json!({"count": 1, "destination": "dead"});
    for (action, body, destination) in [
        ("dead/replay", replay, "jobs"),
        ("jobs/move", move_back, "dead"),
    ] {
        world
            .post(&format!("/warren/queues/%2F/{action}"), body)
            .await;
        let messages = world
            .get(&format!("/warren/queues/%2F/{destination}/messages"))
            .await;
        assert_eq!(messages[0]["exchange"], "amq.topic", "{action}");
        assert_eq!(messages[0]["routing_key"], "order.paid", "{action}");
    }
    assert_eq!(world.get("/queues/%2F/audit").await["messages"], 1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_rules_follow_the_effective_settings() {
    let world = World::start().await;
    let queue = json!({"durable": true, "arguments": {"x-max-length": 5}});
    world.put("/queues/%2F/short", queue).await;
    let path = "/warren/queues/%2F/short/drop-rules";
    assert_eq!(
        world.get(path).await["reasons"],
        json!(["it drops its oldest messages at its length limit"])
    );
    let policy = json!({"pattern": "", "definition": {"overflow": "reject-publish"}});
    world.put("/policies/%2F/reject", policy).await;
    assert_eq!(world.get(path).await["reasons"], json!([]));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_stops_before_its_destination_drops_a_message() {
    for limit in [
        json!({"x-max-length": 2}),
        json!({"x-max-length-bytes": 10}),
    ] {
        let world = World::start().await;
        reject(&world, &["one", "two", "three"]).await;
        world
            .put("/queues/%2F/short", json!({ "arguments": limit }))
            .await;
        let path = "/warren/queues/%2F/dead/move";
        let body = json!({"count": 3, "destination": "short"});
        assert_eq!(
            world.post(path, body.clone()).await.body,
            json!({"moved": 2})
        );
        let refused = world.post(path, body).await;
        assert!(refused.reason().contains("is full"), "{refused:?}");
        assert_eq!(world.get("/queues/%2F/short").await["messages"], 2);
        assert_eq!(world.get("/queues/%2F/dead").await["messages"], 1);
        world.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn x_death_of_a_client_does_not_choose_the_address_of_a_replay() {
    let world = World::start().await;
    reject(&world, &[]).await;
    let death = json!({"queue": "jobs", "reason": "rejected", "count": 0, "exchange": "admin", "routing-keys": ["refund"]});
    let message = json!({"routing_key": "jobs", "payload": "", "payload_encoding": "string", "properties": {"headers": {"x-death": [death]}}});
    world
        .post("/exchanges/%2F/amq.default/publish", message)
        .await;
    reject_jobs(&world, 1).await;
    let body = json!({"ids": world.search("").await});
    world.post("/warren/queues/%2F/dead/replay", body).await;
    let messages = world.get("/warren/queues/%2F/jobs/messages").await;
    assert_eq!(messages[0]["routing_key"], "jobs");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_message_keeps_its_flag_and_for_an_administrator_its_user() {
    let world = World::start().await;
    reject(&world, &[]).await;
    for (user, tag) in [("app", "management"), ("boss", "administrator")] {
        world.add_user(user, tag).await;
        let everything = json!({"configure": ".*", "write": ".*", "read": ".*"});
        world
            .put(&format!("/permissions/%2F/{user}"), everything)
            .await;
    }
    let message = json!({"routing_key": "jobs", "payload": "", "payload_encoding": "string", "properties": {"user_id": "app"}});
    let path = "/exchanges/%2F/amq.default/publish";
    world
        .ask_as(("app", "secret"), Method::Post, path, message)
        .await;
    let look = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
    world.post("/queues/%2F/jobs/get", look).await;

    for (login, source, destination, user_id) in [
        (("boss", "secret"), "jobs", "dead", json!("app")),
        (("app", "secret"), "dead", "jobs", Json::Null),
    ] {
        let path = format!("/warren/queues/%2F/{source}/move");
        let body = json!({"count": 1, "destination": destination});
        let answer = world.ask_as(login, Method::Post, &path, body).await;
        assert_eq!(answer.body, json!({"moved": 1}));
        let path = format!("/warren/queues/%2F/{destination}/messages");
        let moved = &world.get(&path).await[0];
        assert_eq!(moved["redelivered"], true);
        assert_eq!(moved["properties"]["user_id"], user_id);
    }
    world.stop().await;
}
