//! Limits of responses, and the visibility of other users' objects.

use std::sync::Barrier;

use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::Semaphore;
use warren_resources::throttling::permits::KeyedPermits;

use super::*;
use crate::caller::Caller;
use crate::dispatch::run_handler;
use crate::limits::{ANSWERS_AT_ONCE, COLUMNS, LIST_PART};
use crate::memory::RequestMemory;
use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::{ApiResponse, ApiResult};
use crate::route_types::{Access, Handler, ResponseSize, Route, get};

#[tokio::test(flavor = "multi_thread")]
async fn streamed_list_is_complete_sorted_and_reduced_to_columns() {
    let world = World::start().await;
    let count = 2 * LIST_PART + 1;
    let definitions: Json = (0..count)
        .map(|number| {
            json!({
                "vhost": "/", "name": format!("{number:04}"), "durable": false, "auto_delete": false,
                "arguments": {"x-max-length": count - number},
            })
        })
        .collect();
    let made = world
        .post("/definitions", json!({"queues": definitions}))
        .await;
    assert_eq!(made.status, StatusCode::NO_CONTENT, "{made:?}");
    let named = |numbers: Vec<usize>| -> Json {
        numbers
            .into_iter()
            .map(|number| json!({"name": format!("{number:04}")}))
            .collect()
    };
    for (query, expected) in [
        ("", named((0..count).collect())),
        ("&sort_reverse=true", named((0..count).rev().collect())),
        (
            "&sort=arguments.x-max-length",
            named((0..count).rev().collect()),
        ),
    ] {
        assert_eq!(
            world.get(&format!("/queues?columns=name{query}")).await,
            expected,
            "{query}"
        );
    }
    let page = world
        .get("/queues?columns=name&sort=arguments.x-max-length&page=2&page_size=2")
        .await;
    assert_eq!(page["items"], named(vec![count - 3, count - 4]));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn columns_are_limited_without_duplicates() {
    let world = World::start().await;
    let columns = |count: usize| {
        (0..count)
            .map(|number| format!("c{number}"))
            .collect::<Vec<_>>()
            .join(",")
    };
    for (columns, expected) in [
        (columns(COLUMNS), 200),
        (columns(COLUMNS + 1), 400),
        ("a,".repeat(3_000), 200),
    ] {
        let path = format!("/queues?columns={columns}");
        assert_eq!(
            world
                .ask(Method::Get, &path, json!(null))
                .await
                .status
                .as_u16(),
            expected
        );
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_of_other_virtual_hosts_are_hidden() {
    let world = World::start().await;
    world.add_user("manager", "management").await;
    world.put("/vhosts/theirs", json!({})).await;
    world.put("/queues/theirs/there", json!({})).await;
    let got = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
    let message =
        json!({"routing_key": "", "payload": "", "payload_encoding": "string", "properties": {}});
    let ask = async |method, path: &str, body: &Json| {
        let answered = world
            .ask_as(("manager", "secret"), method, path, body.clone())
            .await;
        (answered.status.as_u16(), answered.body)
    };
    for (method, path, body) in [
        (Method::Post, "/queues/{}/there/get", &got),
        (Method::Post, "/exchanges/{}/amq.topic/publish", &message),
        (Method::Put, "/queues/{}/there", &json!({})),
        (Method::Delete, "/queues/{}/there", &json!(null)),
        (Method::Delete, "/queues/{}/there/contents", &json!(null)),
        (Method::Post, "/bindings/{}/e/amq.topic/q/there", &json!({})),
    ] {
        let there = ask(method, &path.replace("{}", "theirs"), body).await;
        let nowhere = ask(method, &path.replace("{}", "nowhere"), body).await;
        assert_eq!((there.0, &there), (404, &nowhere), "{path}");
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn administrator_without_permissions_can_import() {
    let world = World::start().await;
    assert_eq!(
        world
            .put(
                "/users/boss",
                json!({"password": "secret", "tags": "administrator"})
            )
            .await
            .as_u16(),
        201
    );
    let definitions = json!({
        "vhosts": [{"name": "new"}],
        "queues": [{"vhost": "new", "name": "q", "durable": true, "auto_delete": false, "arguments": {}}],
    });
    let answered = world
        .ask_as(
            ("boss", "secret"),
            Method::Post,
            "/definitions",
            definitions,
        )
        .await;
    assert_eq!(answered.status, StatusCode::NO_CONTENT, "{answered:?}");
    assert_eq!(
        world.get("/queues/new/q?columns=name").await,
        json!({"name": "q"})
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn properties_key_identifies_one_binding() {
    let world = World::start().await;
    world.put("/queues/%2F/q", json!({})).await;
    for key in ["a/b", "a%2Fb"] {
        world
            .post(
                "/bindings/%2F/e/amq.direct/q/q",
                json!({"routing_key": key}),
            )
            .await;
    }
    assert_eq!(
        world.delete("/bindings/%2F/e/amq.direct/q/q/a%252Fb").await,
        StatusCode::NO_CONTENT
    );
    let left = world.get("/bindings/%2F/e/amq.direct/q/q").await;
    assert_eq!(
        (left.as_array().map(Vec::len), &left[0]["routing_key"]),
        (Some(1), &json!("a%2Fb"))
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_large_responses_are_limited_and_small_ones_are_not() {
    let world = World::start().await;
    world.put("/queues/%2F/q", json!({})).await;
    let payload = "x".repeat(200_000);
    let message = json!({"routing_key": "q", "payload": payload, "payload_encoding": "string", "properties": {}});
    assert_eq!(
        world
            .post("/exchanges/%2F/amq.default/publish", message)
            .await
            .body,
        json!({"routed": true})
    );
    let got = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
    assert_eq!(
        world
            .put(
                "/users/other",
                json!({"password": "secret", "tags": "administrator"})
            )
            .await
            .as_u16(),
        201
    );
    let rights = json!({"configure": ".*", "write": ".*", "read": ".*"});
    assert_eq!(
        world.put("/permissions/%2F/other", rights).await,
        StatusCode::CREATED
    );
    let guest = ("guest", "guest");
    let other = ("other", "secret");
    let ask = |login| {
        world.router.clone().oneshot(world.request(
            login,
            Method::Post,
            "/queues/%2F/q/get",
            got.clone(),
        ))
    };
    let mut unread = Vec::new();
    for _ in 0..ANSWERS_AT_ONCE / 2 {
        unread.push(ask(guest).await.expect("it cannot fail"));
    }
    let next = tokio::spawn(ask(guest));
    for _ in 0..ANSWERS_AT_ONCE / 2 {
        let answered = ask(other).await.expect("it cannot fail");
        assert_eq!(
            answered.status(),
            StatusCode::OK,
            "one user leaves half of the places to others"
        );
        unread.push(answered);
    }
    for path in [
        "/health/checks/virtual-hosts",
        "/overview",
        "/whoami",
        "/nodes",
        "/queues/%2F/q",
    ] {
        assert_ne!(world.get(path).await, Json::Null, "others are served");
    }
    assert!(!next.is_finished(), "it waits");
    unread.remove(0);
    assert_eq!(
        next.await
            .expect("no panic")
            .expect("it cannot fail")
            .status(),
        StatusCode::OK
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_of_other_users_do_not_delay_an_administrator() {
    let world = World::start().await;
    world.put("/queues/%2F/q", json!({"durable": true})).await;
    let message = json!({"routing_key": "q", "payload": "x".repeat(200_000), "payload_encoding": "string", "properties": {}});
    world
        .post("/exchanges/%2F/amq.default/publish", message)
        .await;
    let get = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
    let mut unread = Vec::new();
    for user in ["one", "other"] {
        let account = json!({"password": "secret", "tags": "management"});
        world.put(&format!("/users/{user}"), account).await;
        let rights = json!({"configure": ".*", "write": ".*", "read": ".*"});
        world.put(&format!("/permissions/%2F/{user}"), rights).await;
        for _ in 0..ANSWERS_AT_ONCE / 2 {
            let request = world.request(
                (user, "secret"),
                Method::Post,
                "/queues/%2F/q/get",
                get.clone(),
            );
            let response = world
                .router
                .clone()
                .oneshot(request)
                .await
                .expect("it cannot fail");
            assert_eq!(response.status(), StatusCode::OK);
            unread.push(response);
        }
    }
    assert!(world.get("/bindings").await.is_array());
    drop(unread);
    world.stop().await;
}

/// The meeting of the test with the handler that it calls.
static MEETING: Barrier = Barrier::new(2);

static SLOW: Route = get(
    "/api/slow",
    Access::Login,
    ResponseSize::List,
    "It takes its time.",
    Handler::Sync(slow),
);

fn slow(_: &ApiRequest) -> ApiResult {
    MEETING.wait();
    Ok(ApiResponse::Done)
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_request_holds_its_permit_until_the_work_ends() {
    let world = World::start().await;
    let (parts, _) = world
        .request(("guest", "guest"), Method::Get, "/slow", Json::Null)
        .into_parts();
    let handles = Arc::clone(&world.admin.api);
    let request = ApiRequest {
        topology: handles.topology.load_full(),
        caller: Caller::authenticate(&parts.headers, Ipv4Addr::LOCALHOST.into(), None, &handles)
            .await
            .expect("it logs in"),
        path: vec![],
        query: Query::parse(""),
        body: Bytes::new(),
        content_type: String::new(),
        reason: None,
        columns: None,
        peer: (Ipv4Addr::LOCALHOST, 50_000).into(),
        via: None,
        amqp_clients: Arc::new(KeyedPermits::new(1, 1)),
        statistics_readers: Arc::new(Semaphore::new(1)),
        permit: None,
        memory: Arc::new(RequestMemory::new(&handles.alarms)),
        handles,
    };
    let permits = KeyedPermits::new(2, 1);
    let request = ApiRequest {
        permit: permits.acquire("guest").now_or_never().map(Arc::new),
        ..request
    };
    assert!(
        run_handler(&SLOW, request).now_or_never().is_none(),
        "the response is being made"
    );
    assert!(
        permits.acquire("guest").now_or_never().is_none(),
        "the abandoned work holds its permit"
    );
    warren_platform::blocking::run(|| MEETING.wait())
        .await
        .expect("no panic");
    permits.acquire("guest").await;
    world.stop().await;
}
