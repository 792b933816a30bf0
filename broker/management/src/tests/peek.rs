//! Reading messages without a delivery.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn peek_leaves_messages_and_flags_as_they_are() {
    let world = World::start().await;
    world.put("/queues/%2F/q", json!({"durable": true})).await;
    for payload in ["one", "two", "three"] {
        world.publish("q", payload).await;
    }
    let path = "/warren/queues/%2F/q/messages?skip=1&truncate=2";
    for _ in 0..2 {
        let messages = world.get(path).await;
        let id = &messages[0]["id"];
        assert!(id.is_string() && *id != messages[1]["id"]);
        assert_eq!(
            messages[0],
            json!({
                "id": id, "place": 1, "payload": "tw", "payload_bytes": 3, "payload_encoding": "string", "exchange": "",
                "routing_key": "q", "redelivered": false, "delivery_count": 0, "properties": {},
            })
        );
        assert_eq!(messages.as_array().map(Vec::len), Some(2));
    }
    let stats = world
        .get("/queues/%2F/q?columns=messages_ready,message_stats")
        .await;
    assert_eq!(stats["messages_ready"], 3);
    assert_eq!(stats["message_stats"]["deliver_get"], 0);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peek_needs_the_permission_to_read() {
    let world = World::start().await;
    // Permissions of this user cover names that begin with m.
    world.add_user("mallory", "management").await;
    for (queue, expected) in [("mine", StatusCode::OK), ("q", StatusCode::UNAUTHORIZED)] {
        world.put(&format!("/queues/%2F/{queue}"), json!({})).await;
        let path = format!("/warren/queues/%2F/{queue}/messages");
        let answer = world
            .ask_as(("mallory", "secret"), Method::Get, &path, json!(null))
            .await;
        assert_eq!(answer.status, expected, "{answer:?}");
    }
    world.stop().await;
}
