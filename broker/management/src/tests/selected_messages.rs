//! Searching a queue, acting on messages by ID, and tailing.

use futures::StreamExt;

use super::dead_letters::{reject, reject_jobs};
use super::*;

const DEAD: &str = "/warren/queues/%2F/dead";

impl World {
    /// Returns the IDs of the messages in `dead` that match a query.
    pub(super) async fn search(&self, query: &str) -> Vec<Json> {
        let step = self.get(&format!("{DEAD}/search?{query}")).await;
        assert_eq!(step.get("next"), None);
        step["ids"].as_array().expect("a list").clone()
    }

    /// Returns the payloads of a queue's ready messages.
    async fn payloads(&self, queue: &str) -> Vec<String> {
        let messages = self
            .get(&format!("/warren/queues/%2F/{queue}/messages"))
            .await;
        let messages = messages.as_array().expect("a list").iter();
        messages
            .map(|it| it["payload"].as_str().expect("text").to_owned())
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn search_looks_at_payloads_properties_headers_and_deaths() {
    let world = World::start().await;
    reject(&world, &[]).await;
    let headers = json!({"order": 4711, "tenant": "acme", "trace": {"tags": ["Slow"]}});
    for (payload, properties) in [
        ("Größe: 1.5 (XL)", json!({})),
        ("second", json!({"message_id": "m-77", "headers": headers})),
    ] {
        let message = json!({"routing_key": "jobs", "payload": payload, "payload_encoding": "string", "properties": properties});
        world
            .post("/exchanges/%2F/amq.default/publish", message)
            .await;
    }
    reject_jobs(&world, 2).await;
    world.publish("dead", "published directly").await;
    let all = world.search("").await;
    for (query, expected) in [
        ("text=gr%C3%B6%C3%9Fe", &[0][..]),
        ("text=.5%20(xl", &[0]),
        ("text=1.", &[0]),
        ("text=M-77", &[1]),
        ("text=471", &[1]),
        ("text=slow", &[1]),
        ("text=rejected", &[]),
        ("header=order%3D4711&header=tenant%3Dacme", &[1]),
        ("header=order%3D471", &[]),
        ("reason=rejected&source=jobs&since=1000", &[0, 1]),
        ("reason=rejected&text=directly", &[]),
        ("reason=expired", &[]),
        ("source=other", &[]),
        ("until=1000", &[]),
    ] {
        let expected: Vec<_> = expected.iter().map(|index| all[*index].clone()).collect();
        assert_eq!(world.search(query).await, expected, "{query}");
    }
    let step = world.get(&format!("{DEAD}/search")).await;
    assert_eq!(
        step["groups"],
        json!([{"reason": "rejected", "source": "jobs", "count": 2}])
    );
    assert_eq!((&step["scanned"], &step["total"]), (&json!(3), &json!(3)));
    let stats = world
        .get("/queues/%2F/dead?columns=messages_ready,message_stats")
        .await;
    assert_eq!(stats["messages_ready"], 3);
    assert_eq!(stats["message_stats"]["deliver_get"], 0);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn search_examines_no_more_messages_than_its_limit() {
    let world = World::start().await;
    reject(&world, &["a", "b", "c"]).await;
    let ids = world.search("").await;
    let step = world.get(&format!("{DEAD}/search?limit=2")).await;
    assert_eq!(step["ids"], json!(ids[..2]));
    let cursor = step["next"].as_str().expect("a cursor");
    assert_eq!(world.search(&format!("cursor={cursor}")).await, ids[2..]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_filters_and_ids_are_refused_with_a_reason() {
    let world = World::start().await;
    reject(&world, &["one"]).await;
    for (path, reason) in [
        ("search?txet=one", "unknown search parameter 'txet'"),
        ("search?text=", "is empty"),
        ("search?text=a&text=b", "only once"),
        ("search?reason=failed", "use one of rejected, expired"),
        ("search?header=order", "NAME=VALUE"),
        ("search?since=yesterday", "whole number"),
        ("search?since=2&until=1", "later than"),
        ("search?cursor=7", "cursor is invalid"),
        ("search?cursor=1-2-3", "start the search again"),
        ("messages?ids=4711", "not a message ID"),
    ] {
        let answer = world
            .ask(Method::Get, &format!("{DEAD}/{path}"), Json::Null)
            .await;
        assert!(answer.status.is_client_error(), "{answer:?}");
        assert!(answer.reason().contains(reason), "{answer:?}");
    }
    let stream = json!({"durable": true, "arguments": {"x-queue-type": "stream"}});
    world.put("/queues/%2F/events", stream).await;
    for (path, body, reason) in [
        ("dead/discard", json!({"ids": []}), "1 to 1000"),
        ("dead/replay", json!({"ids": []}), "1 to 1000"),
        ("dead/move", json!({"destination": "jobs"}), "either"),
        ("events/discard", json!({"ids": ["1-0"]}), "is a stream"),
    ] {
        let answer = world
            .post(&format!("/warren/queues/%2F/{path}"), body)
            .await;
        assert!(answer.reason().contains(reason), "{answer:?}");
    }
    assert_eq!(world.payloads("dead").await, ["one"]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_selected_messages_are_replayed_moved_or_discarded() {
    let world = World::start().await;
    reject(&world, &["a", "b", "c", "d", "e", "f"]).await;
    world.put("/queues/%2F/parked", json!({})).await;
    world.publish("dead", "stray").await;
    let ids = world.search("").await;

    let body = json!({"ids": [ids[1]]});
    let answer = world.post(&format!("{DEAD}/discard"), body).await;
    assert_eq!(answer.body, json!({"discarded": 1}));

    let body = json!({"ids": [ids[1], ids[2], ids[6], ids[2], ids[4]]});
    let answer = world.post(&format!("{DEAD}/replay"), body).await.body;
    assert_eq!(answer["replayed"], 2, "{answer}");
    for (index, id, reason) in [
        (0, 1, "no longer in the queue"),
        (1, 6, "not a dead letter"),
    ] {
        let skipped = &answer["skipped"][index];
        assert_eq!(skipped["id"], ids[id]);
        assert!(skipped["reason"].to_string().contains(reason), "{answer}");
    }

    let body = json!({"ids": [ids[6], ids[4]], "destination": "parked"});
    let answer = world.post(&format!("{DEAD}/move"), body).await.body;
    assert_eq!(
        (&answer["moved"], &answer["skipped"][0]["id"]),
        (&json!(1), &ids[4])
    );

    assert_eq!(world.payloads("jobs").await, ["c", "e"]);
    assert_eq!(world.payloads("parked").await, ["stray"]);
    assert_eq!(world.payloads("dead").await, ["a", "d", "f"]);
    let list = [5, 4, 0]
        .map(|index| ids[index].as_str().expect("text"))
        .join(",");
    let left = world.get(&format!("{DEAD}/messages?ids={list}")).await;
    assert_eq!(
        (&left[0]["payload"], &left[1]["payload"]),
        (&json!("f"), &json!("a"))
    );
    assert_eq!(
        (&left[0]["redelivered"], &left[2]),
        (&json!(false), &Json::Null)
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_replays_of_a_message_copy_it_once() {
    let world = World::start().await;
    reject(&world, &["one"]).await;
    let body = json!({"ids": world.search("").await});
    let path = format!("{DEAD}/replay");
    futures::future::join_all((0..4).map(|_| world.post(&path, body.clone()))).await;
    assert_eq!(world.payloads("jobs").await, ["one"]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_do_not_fit_into_the_destination_remain() {
    let world = World::start().await;
    reject(&world, &["a", "b", "c"]).await;
    let short = json!({"arguments": {"x-max-length": 1}});
    world.put("/queues/%2F/short", short).await;
    let ids = world.search("").await;
    let path = format!("{DEAD}/move");
    let answer = world
        .post(&path, json!({"ids": ids, "destination": "short"}))
        .await;
    assert_eq!(answer.body, json!({"moved": 1, "remaining": ids[1..]}));
    let refused = world
        .post(&path, json!({"ids": ids[1..], "destination": "short"}))
        .await;
    assert!(refused.reason().contains("is full"), "{refused:?}");
    assert_eq!(world.payloads("short").await, ["a"]);
    assert_eq!(world.payloads("dead").await, ["b", "c"]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_can_neither_see_nor_remove_messages_without_the_permission() {
    let world = World::start().await;
    reject(&world, &["secret"]).await;
    // Permissions of this user cover names that begin with m.
    world.add_user("mallory", "management").await;
    world
        .put("/queues/%2F/mine", json!({"durable": true}))
        .await;
    world.publish("mine", "own").await;
    let ids = world.search("").await;
    let login = ("mallory", "secret");
    let body = json!({"ids": ids, "destination": "mine"});
    for (method, action) in [
        (Method::Get, "search"),
        (Method::Get, "tail"),
        (Method::Post, "replay"),
        (Method::Post, "move"),
        (Method::Post, "discard"),
    ] {
        let answer = world
            .ask_as(login, method, &format!("{DEAD}/{action}"), body.clone())
            .await;
        assert_eq!(
            answer.status,
            StatusCode::UNAUTHORIZED,
            "{action}: {answer:?}"
        );
    }
    let path = format!(
        "/warren/queues/%2F/mine/messages?ids={}",
        ids[0].as_str().expect("text")
    );
    let foreign = world.ask_as(login, Method::Get, &path, Json::Null).await;
    assert_eq!(foreign.body, json!([]), "an ID only works in its own queue");
    assert_eq!(world.payloads("dead").await, ["secret"]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_copies_new_messages_until_the_permission_is_revoked() {
    let world = World::start().await;
    world.add_user("mallory", "management").await;
    for queue in ["mine", "other"] {
        world.put(&format!("/queues/%2F/{queue}"), json!({})).await;
    }
    world.publish("mine", "before").await;
    let path = "/warren/queues/%2F/mine/tail?truncate=3";
    let request = world.request(("mallory", "secret"), Method::Get, path, Json::Null);
    let response = world
        .router
        .clone()
        .oneshot(request)
        .await
        .expect("it cannot fail");
    let lines = response.into_body().into_data_stream();
    let mut lines =
        lines.map(|line| serde_json::from_slice::<Json>(&line.expect("a line")).expect("JSON"));
    assert_eq!(lines.next().await, Some(json!({"missed": 0})));

    world.publish("other", "unrelated").await;
    world.publish("mine", "after").await;
    let mut messages = lines.filter_map(|line| std::future::ready(line.get("message").cloned()));
    let message = messages.next().await.expect("a message");
    assert_eq!(
        (&message["payload"], &message["payload_bytes"]),
        (&json!("aft"), &json!(5))
    );
    assert_eq!(world.payloads("mine").await, ["before", "after"]);

    world.delete("/permissions/%2F/mallory").await;
    world.publish("mine", "revoked").await;
    assert_eq!(messages.next().await, None);
    world.stop().await;
}
