//! Statistics of queues, read as a stream.

use axum::body::BodyDataStream;
use futures::StreamExt;
use tokio::time::timeout;

use super::*;
use crate::limits::{PATTERN_QUEUES, STATISTICS_AT_ONCE, STATISTICS_QUEUES};

/// The lines of one response.
struct Lines {
    body: BodyDataStream,
    text: String,
}

impl Lines {
    async fn read(world: &World, query: &str) -> Self {
        let request = world.request(
            ("guest", "guest"),
            Method::Get,
            &format!("/warren/statistics?{query}"),
            Json::Null,
        );
        let response = world
            .router
            .clone()
            .oneshot(request)
            .await
            .expect("it cannot fail");
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()["content-type"], "application/x-ndjson");
        Self {
            body: response.into_body().into_data_stream(),
            text: String::new(),
        }
    }

    async fn next(&mut self) -> Json {
        loop {
            if let Some((line, rest)) = self.text.split_once('\n') {
                let line = serde_json::from_str(line).expect("a line of JSON");
                openapi::check_response("GET", "/api/warren/statistics", StatusCode::OK, &line);
                self.text = rest.to_owned();
                return line;
            }
            let more = timeout(HANG, self.body.next())
                .await
                .expect("it says something");
            self.text.push_str(
                std::str::from_utf8(&more.expect("it goes on").expect("octets")).expect("text"),
            );
        }
    }

    /// Returns the next line of a pattern.
    async fn next_pattern(&mut self) -> Json {
        loop {
            let line = self.next().await;
            if line["kind"] == "pattern" {
                return line;
            }
        }
    }

    /// Returns the first line of a queue that satisfies `is_so`.
    async fn until(&mut self, is_so: impl Fn(&Json) -> bool) -> Json {
        loop {
            let line = self.next().await;
            if line["kind"] == "queue" && is_so(&line) {
                return line;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_statistics_of_a_queue_are_streamed() {
    let world = World::start().await;
    let mut lines = Lines::read(&world, "queue=%252F/a%2Fb&queue=%252F/a%2Fb").await;
    let first = lines.next().await;
    assert_eq!(
        (&first["kind"], &first["vhost"], &first["name"]),
        (&json!("queue"), &json!("/"), &json!("a/b"))
    );
    assert_eq!(first.get("ready"), None, "there is no such queue yet");
    assert_eq!(lines.next().await["kind"], "alive");

    world
        .put("/queues/%2F/a%2Fb", json!({"durable": true}))
        .await;
    let made = lines.until(|line| line["ready"] == 0).await;
    assert_eq!(
        (&made["published"], &made["peers"]),
        (&json!(0), &json!([]))
    );
    let message = json!({"routing_key": "a/b", "payload": "x", "payload_encoding": "string", "properties": {}});
    world
        .post("/exchanges/%2F/amq.default/publish", message)
        .await;
    let published = lines.until(|line| line["ready"] == 1).await;
    assert_eq!(published["published"], 1);
    assert!(published["at_ms"].as_u64() >= published["since_ms"].as_u64());
    let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    world.post("/queues/%2F/a%2Fb/get", get).await;
    let done = lines.until(|line| line["ready"] == 0).await;
    assert_eq!(
        (&done["unacked"], &done["completed"]),
        (&json!(0), &json!(1))
    );
    world.delete("/queues/%2F/a%2Fb").await;
    lines.until(|line| line.get("ready").is_none()).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_limits_are_streamed_and_told_from_ordering_keys() {
    let world = World::start().await;
    let arguments = json!({"x-ordering-key": "routing-key"});
    world
        .put(
            "/queues/%2F/jobs",
            json!({"durable": true, "arguments": arguments}),
        )
        .await;
    let message = json!({"routing_key": "jobs", "payload": "x", "payload_encoding": "string", "properties": {}});
    for _ in 0..3 {
        world
            .post("/exchanges/%2F/amq.default/publish", message.clone())
            .await;
    }
    let mut lines = Lines::read(&world, "queue=%252F/jobs").await;
    let ordered = lines
        .until(|line| line["ready"] == 3 && line["parallel"] == 1)
        .await;
    assert_eq!(ordered["parallel_is_limit"], false);
    assert_eq!(ordered.get("max_per_second"), None);

    let definition = json!({"max-unacked": 1, "max-delivery-rate": "1/d"});
    let policy = json!({"pattern": "jobs", "apply-to": "queues", "definition": definition});
    world.put("/policies/%2F/limits", policy).await;
    let limited = lines
        .until(|line| line["max_per_second"].is_f64() && line["parallel_is_limit"] == true)
        .await;
    assert_eq!(limited["rate_limited"], false, "nothing was delivered yet");
    let get = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
    world.post("/queues/%2F/jobs/get", get).await;
    lines.until(|line| line["rate_limited"] == true).await;
    world.stop().await;
}

/// The operator starts a worker for a ready message, and no client causes this change.
#[tokio::test(flavor = "multi_thread")]
async fn end_of_a_retry_delay_is_streamed() {
    let world = World::start().await;
    let arguments = json!({"x-queue-type": "quorum", "x-delayed-retry-type": "all", "x-delayed-retry-min": 1_000});
    let queue = json!({"durable": true, "arguments": arguments});
    world.put("/queues/%2F/jobs", queue).await;
    let message = json!({"routing_key": "jobs", "payload": "x", "payload_encoding": "string", "properties": {}});
    world
        .post("/exchanges/%2F/amq.default/publish", message)
        .await;
    let get = json!({"count": 1, "ackmode": "reject_requeue_true", "encoding": "auto"});
    world.post("/queues/%2F/jobs/get", get).await;
    let mut lines = Lines::read(&world, "queue=%252F/jobs").await;
    let ready = lines.until(|line| line["ready"] == 1).await;
    assert_eq!(ready["unacked"], 0);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_have_the_queue_type_without_consumers() {
    let world = World::start().await;
    let kinds = [
        ("plain", json!({}), (false, false)),
        (
            "single",
            json!({"x-single-active-consumer": true}),
            (true, false),
        ),
        ("stream", json!({"x-queue-type": "stream"}), (false, true)),
    ];
    for (name, arguments, (single, stream)) in kinds {
        world
            .put(
                &format!("/queues/%2F/{name}"),
                json!({"durable": true, "arguments": arguments}),
            )
            .await;
        let told = Lines::read(&world, &format!("queue=%252F/{name}"))
            .await
            .next()
            .await;
        assert_eq!(
            (&told["single_active_consumer"], &told["stream"]),
            (&json!(single), &json!(stream)),
            "{name}"
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_need_monitoring_and_visible_queues() {
    let world = World::start().await;
    world.add_user("monitor", "monitoring").await;
    world.add_user("manager", "management").await;
    world.put("/vhosts/other", json!({})).await;
    let refused = async |user: &str, query: &str| {
        let path = format!("/warren/statistics{query}");
        world
            .ask_as((user, "secret"), Method::Get, &path, Json::Null)
            .await
            .status
            .as_u16()
    };
    assert_eq!(refused("manager", "?queue=%252F/q").await, 401);
    assert_eq!(refused("monitor", "?queue=other/q").await, 404);
    assert_eq!(refused("monitor", "").await, 400);
    assert_eq!(refused("monitor", "?queue=q").await, 400);
    let many: Vec<_> = (0..=STATISTICS_QUEUES)
        .map(|number| format!("queue=%252F/{number}"))
        .collect();
    assert_eq!(
        refused("monitor", &format!("?{}", many.join("&"))).await,
        400
    );
    Lines::read(&world, &many[1..].join("&")).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_readers_are_limited_and_replaced_after_disconnects() {
    let world = World::start().await;
    let mut readers = Vec::new();
    for _ in 0..STATISTICS_AT_ONCE {
        readers.push(Lines::read(&world, "queue=%252F/q").await);
    }
    let one_more = async || {
        world
            .ask(Method::Get, "/warren/statistics?queue=%252F/q", Json::Null)
            .await
    };
    assert_eq!(one_more().await.status, StatusCode::SERVICE_UNAVAILABLE);
    readers.clear();
    let end = tokio::time::Instant::now() + HANG;
    loop {
        let request = world.request(
            ("guest", "guest"),
            Method::Get,
            "/warren/statistics?queue=%252F/q",
            Json::Null,
        );
        if world
            .router
            .clone()
            .oneshot(request)
            .await
            .expect("it cannot fail")
            .status()
            == StatusCode::OK
        {
            break;
        }
        assert!(tokio::time::Instant::now() < end, "no place is free");
        tokio::task::yield_now().await;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pattern_follows_its_queues_without_temporary_ones_and_streams() {
    let world = World::start().await;
    let mut lines = Lines::read(&world, "pattern=%252F/tasks.*").await;
    assert_eq!(lines.next_pattern().await["queues"], json!([]));
    let stream = json!({"durable": true, "arguments": {"x-queue-type": "stream"}});
    for (name, queue) in [
        (
            "tasks.pidbox",
            json!({"durable": true, "auto_delete": true}),
        ),
        ("tasks.log", stream),
        ("other", json!({"durable": true})),
        ("tasks.a", json!({"durable": true})),
    ] {
        let status = world.put(&format!("/queues/%2F/{name}"), queue).await;
        assert_eq!(status, StatusCode::CREATED, "{name}");
    }
    assert_eq!(lines.until(|_| true).await["name"], "tasks.a");
    assert_eq!(lines.next_pattern().await["queues"], json!(["tasks.a"]));
    world.delete("/queues/%2F/tasks.a").await;
    assert_eq!(lines.next_pattern().await["queues"], json!([]));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pattern_with_too_many_queues_is_truncated() {
    let world = World::start().await;
    let queue = |number| json!({"vhost": "/", "name": format!("q{number}"), "durable": true});
    let queues: Vec<_> = (0..=PATTERN_QUEUES).map(queue).collect();
    world
        .post("/definitions", json!({ "queues": queues }))
        .await;
    let mut lines = Lines::read(&world, "pattern=%252F/q*").await;
    let line = lines.next_pattern().await;
    assert_eq!(line["truncated"], true);
    assert_eq!(line["queues"].as_array().unwrap().len(), PATTERN_QUEUES);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_report_a_pause_and_the_oldest_message() {
    let world = World::start().await;
    world.put("/queues/%2F/q", json!({"durable": true})).await;
    let age = async || world.get("/queues/%2F/q").await["oldest_message_age_seconds"].take();
    assert_eq!(age().await, Json::Null);
    let mut lines = Lines::read(&world, "queue=%252F/q").await;
    assert_eq!(lines.next().await["paused"], false);
    world.put("/queues/%2F/q/pause", json!(null)).await;
    let message =
        json!({"routing_key": "q", "payload": "x", "payload_encoding": "string", "properties": {}});
    world
        .post("/exchanges/%2F/amq.default/publish", message)
        .await;
    let line = lines.until(|line| line["ready"] == 1).await;
    assert_eq!(line["paused"], true);
    let times = ["since_ms", "oldest_arrival_ms", "at_ms"].map(|time| line[time].as_u64().unwrap());
    assert!(times.is_sorted(), "{line}");
    assert!(age().await.is_u64());
    world.stop().await;
}
