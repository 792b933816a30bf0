//! The list of queues with diagnoses.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn urgent_queues_come_first() {
    let world = World::start().await;
    for name in ["fine", "short", "long"] {
        world.put(&format!("/queues/%2F/{name}"), json!({})).await;
    }
    for queue in ["short", "long", "long"] {
        world.publish(queue, "x").await;
    }
    let answer = world
        .get("/warren/queues?columns=name,diagnosis.condition&page_size=2")
        .await;
    assert_eq!(
        answer["items"],
        json!([
            {"name": "long", "diagnosis": {"condition": "no_consumers"}},
            {"name": "short", "diagnosis": {"condition": "no_consumers"}},
        ])
    );
    assert_eq!(
        answer["severities"],
        json!({"critical": 2, "warning": 0, "notice": 0, "fine": 1})
    );
    assert_eq!(
        (&answer["page_count"], &answer["total_count"]),
        (&json!(2), &json!(3))
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn list_is_selected_and_sorted() {
    let world = World::start().await;
    for (name, kind) in [("b", "classic"), ("a", "quorum"), ("bc", "quorum")] {
        let body = json!({"durable": true, "arguments": {"x-queue-type": kind}});
        world.put(&format!("/queues/%2F/{name}"), body).await;
    }
    world.publish("b", "x").await;
    for (query, expected) in [
        ("sort=name", json!(["a", "b", "bc"])),
        ("sort=messages_ready&name=B", json!(["b", "bc"])),
        (
            "sort=name&sort_reverse=true&page_size=2",
            json!(["bc", "b"]),
        ),
        ("type=quorum", json!(["a", "bc"])),
        ("vhost=none", json!([])),
        ("dead_letters=true", json!([])),
    ] {
        let answer = world.get(&format!("/warren/queues?{query}")).await;
        let names = answer["items"].as_array().into_iter().flatten();
        let names: Json = names.map(|item| item["name"].clone()).collect();
        assert_eq!(names, expected, "{query}");
    }
    let refused = world
        .ask(Method::Get, "/warren/queues?sort=color", json!(null))
        .await;
    assert_eq!(refused.status, StatusCode::BAD_REQUEST);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_contain_each_queue_once() {
    let world = World::start().await;
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        world.put(&format!("/queues/%2F/{name}"), json!({})).await;
    }
    world.publish("d", "x").await;
    let mut listed = Vec::new();
    for page in 1..=3 {
        let path = format!("/warren/queues?page={page}&page_size=2");
        let answer = world.get(&path).await;
        listed.extend(answer["items"].as_array().cloned().unwrap_or_default());
    }
    let order: Json = listed.iter().map(|queue| queue["name"].clone()).collect();
    assert_eq!(order, json!(["d", "a", "b", "c", "e"]));
    let fields = listed.iter().map(|queue| queue["messages"].clone());
    assert_eq!(fields.collect::<Json>(), json!([1, 0, 0, 0, 0]));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_sees_only_queues_of_own_virtual_hosts() {
    let world = World::start().await;
    world.put("/vhosts/other", json!({})).await;
    world.add_user("mallory", "management").await;
    world.put("/queues/other/secret", json!({})).await;
    world.put("/queues/%2F/open", json!({})).await;
    let answer = world
        .ask_as(
            ("mallory", "secret"),
            Method::Get,
            "/warren/queues?columns=name",
            json!(null),
        )
        .await;
    assert_eq!(answer.body["items"], json!([{"name": "open"}]));
    assert_eq!(answer.body["total_count"], 1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_queue_that_has_dropped_a_dead_letter_needs_attention() {
    let world = World::start().await;
    let arguments = json!({"x-message-ttl": 0, "x-dead-letter-exchange": "amq.direct"});
    let queue = json!({ "arguments": arguments });
    world.put("/queues/%2F/jobs", queue).await;
    world.publish("jobs", "x").await;
    let end = tokio::time::Instant::now() + HANG;
    loop {
        let answer = world.get("/warren/queues").await;
        if answer["items"][0]["diagnosis"]["condition"] == "drops_messages"
            && answer["severities"]["warning"] == 1
        {
            break;
        }
        assert!(tokio::time::Instant::now() < end, "{answer}");
        tokio::task::yield_now().await;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_queue_that_drops_every_message_needs_attention() {
    let world = World::start().await;
    for (name, argument) in [("expires", "x-message-ttl"), ("overflows", "x-max-length")] {
        let queue = json!({"arguments": {argument: 0}});
        world.put(&format!("/queues/%2F/{name}"), queue).await;
        world.publish(name, "x").await;
    }
    let end = tokio::time::Instant::now() + HANG;
    loop {
        let answer = world.get("/warren/queues").await;
        if answer["severities"]["warning"] == 2 {
            break;
        }
        assert!(tokio::time::Instant::now() < end, "{answer}");
        tokio::task::yield_now().await;
    }
    world.stop().await;
}
