//! Access to routes by user tags and permissions.

use axum::http::request::Builder;

use super::*;
use crate::route_types::Access;

/// The tags of users, and the routes that they may use.
const USERS: [(&str, &[Access]); 5] = [
    ("", &[Access::Login]),
    ("management", &[Access::Login, Access::Management]),
    (
        "policymaker",
        &[Access::Login, Access::Management, Access::Policymaker],
    ),
    (
        "monitoring",
        &[Access::Login, Access::Management, Access::Monitoring],
    ),
    (
        "administrator",
        &[
            Access::Login,
            Access::Management,
            Access::Policymaker,
            Access::Monitoring,
            Access::Administrator,
        ],
    ),
];

#[tokio::test(flavor = "multi_thread")]
async fn route_requires_its_tags() {
    let world = World::start().await;
    for (tag, _) in USERS {
        world.add_user(&format!("user-{tag}"), tag).await;
    }
    for route in routes::all() {
        // The objects in the path do not exist.
        let path = route
            .path
            .strip_prefix("/api")
            .expect("all are under it")
            .replace(['{', '}'], "");
        for (tag, allowed) in USERS {
            let name = format!("user-{tag}");
            let answered = world
                .ask_as((&name, "secret"), route.method, &path, json!({}))
                .await;
            let refused = answered.status == StatusCode::UNAUTHORIZED
                && ["Not management user", route.access.refusal()].contains(&answered.reason());
            let expected = !allowed.contains(&route.access);
            assert_eq!(
                refused,
                expected,
                "{} {} as '{tag}': {answered:?}",
                route.method.name(),
                route.path
            );
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_requires_a_login() {
    let world = World::start().await;
    for route in routes::all() {
        let path = route.path.replace(['{', '}'], "");
        let request = Request::builder()
            .method(route.method.name())
            .uri(&path)
            .body(Body::empty());
        let answered = world.send(request.expect("a request")).await;
        assert_eq!(answered.status, StatusCode::UNAUTHORIZED, "{path}");
        assert_eq!(
            answered.headers["www-authenticate"], "Basic realm=\"RabbitMQ Management\"",
            "{path}"
        );
    }
    let wrong = world
        .ask_as(("guest", "wrong"), Method::Get, "/whoami", json!({}))
        .await;
    assert_eq!(wrong.status, StatusCode::UNAUTHORIZED);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn virtual_host_without_permissions_is_404_except_for_administrators() {
    let world = World::start().await;
    world.add_user("manager", "management").await;
    world.add_user("watcher", "monitoring").await;
    world.add_user("boss", "administrator").await;
    assert_eq!(
        world.put("/vhosts/theirs", json!({})).await,
        StatusCode::CREATED
    );
    assert_eq!(
        world.put("/queues/theirs/q", json!({})).await,
        StatusCode::CREATED
    );
    for path in [
        "/queues/theirs",
        "/queues/theirs/q",
        "/exchanges/theirs",
        "/bindings/theirs",
        "/policies/theirs",
    ] {
        for (user, expected) in [("manager", 404), ("watcher", 404), ("boss", 200)] {
            let answered = world
                .ask_as((user, "secret"), Method::Get, path, Json::Null)
                .await;
            assert_eq!(answered.status.as_u16(), expected, "{path} as {user}");
        }
    }
    for (user, count) in [("manager", 0), ("watcher", 0), ("boss", 1)] {
        let answered = world
            .ask_as((user, "secret"), Method::Get, "/queues", Json::Null)
            .await;
        assert_eq!(
            answered.body.as_array().expect("a list").len(),
            count,
            "{user}"
        );
    }
    let names = world
        .ask_as(
            ("watcher", "secret"),
            Method::Get,
            "/vhosts?columns=name",
            Json::Null,
        )
        .await;
    assert_eq!(
        names.body,
        json!([{"name": "/"}, {"name": "theirs"}]),
        "who watches the node sees that they exist"
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_need_the_permissions_of_amqp() {
    let world = World::start().await;
    world.add_user("manager", "management").await;
    let ask = async |method, path: &str, body| {
        world
            .ask_as(("manager", "secret"), method, path, body)
            .await
            .status
    };
    for (method, path, body) in [
        (Method::Put, "/queues/%2F/other", json!({})),
        (Method::Put, "/exchanges/%2F/other", json!({})),
        (Method::Post, "/bindings/%2F/e/amq.topic/q/mine", json!({})),
    ] {
        assert_eq!(
            ask(method, path, body).await,
            StatusCode::UNAUTHORIZED,
            "{path}"
        );
    }
    assert_eq!(
        ask(Method::Put, "/queues/%2F/mine", json!({})).await,
        StatusCode::CREATED
    );
    assert_eq!(
        ask(Method::Put, "/exchanges/%2F/mine", json!({})).await,
        StatusCode::CREATED
    );
    assert_eq!(
        ask(Method::Post, "/bindings/%2F/e/mine/q/mine", json!({})).await,
        StatusCode::CREATED
    );
    assert_eq!(
        world.put("/queues/%2F/other", json!({})).await,
        StatusCode::CREATED
    );
    assert_eq!(
        ask(Method::Delete, "/queues/%2F/other", json!({})).await,
        StatusCode::UNAUTHORIZED
    );
    assert_eq!(
        ask(Method::Delete, "/queues/%2F/mine", json!({})).await,
        StatusCode::NO_CONTENT
    );
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_other_sites_cannot_change_objects() {
    let world = World::start().await;
    for (method, path, header, expected) in [
        (
            "PUT",
            "/queues/%2F/q",
            ("origin", "http://evil.example"),
            403,
        ),
        ("PUT", "/queues/%2F/q", ("origin", "null"), 403),
        (
            "PUT",
            "/queues/%2F/q",
            ("origin", "http://broker:15672"),
            201,
        ),
        // This read publishes a message.
        (
            "GET",
            "/aliveness-test/%2F",
            ("sec-fetch-site", "cross-site"),
            403,
        ),
        (
            "GET",
            "/aliveness-test/%2F",
            ("sec-fetch-site", "same-origin"),
            200,
        ),
    ] {
        let request = as_guest(method, path, "broker:15672");
        let status = status(&world, request.header(header.0, header.1)).await;
        assert_eq!(status, expected, "{method} {path} {header:?}");
    }
    let link = as_guest("GET", "/overview", "broker:15672")
        .header("sec-fetch-site", "cross-site")
        .header("sec-fetch-mode", "navigate");
    assert_eq!(status(&world, link).await, 200);
    world.stop().await;
}

/// A page whose name leads to this broker (DNS rebinding) knows the password of `guest`, and no others.
#[tokio::test(flavor = "multi_thread")]
async fn default_password_is_refused_at_names_of_websites() {
    let world = World::start().await;
    world.add_user("boss", "administrator").await;
    for (host, expected) in [
        ("evil.example:15672", 403),
        ("localhost.evil.example", 403),
        ("localhost:15672", 200),
        ("127.0.0.1:15672", 200),
        ("orders.shop.svc", 200),
    ] {
        let request = as_guest("GET", "/overview", host);
        assert_eq!(status(&world, request).await, expected, "{host}");
    }
    let request = request_as("boss:secret", "GET", "/overview", "queues.example.com");
    assert_eq!(
        status(&world, request).await,
        200,
        "an Ingress has any name"
    );
    world.stop().await;
}

fn as_guest(method: &str, path: &str, host: &str) -> Builder {
    request_as("guest:guest", method, path, host)
}

fn request_as(credentials: &str, method: &str, path: &str, host: &str) -> Builder {
    let credentials = BASE64_STANDARD.encode(credentials);
    Request::builder()
        .method(method)
        .uri(format!("/api{path}"))
        .header("host", host)
        .header("authorization", format!("Basic {credentials}"))
}

async fn status(world: &World, request: Builder) -> u16 {
    let request = request.body(Body::empty()).expect("a request");
    world.send(request).await.status.as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_a_user_are_rate_limited() {
    let world = World::start_with_rate(3).await;
    let mut statuses = Vec::new();
    for _ in 0..4 {
        statuses.push(
            world
                .ask(Method::Get, "/whoami", Json::Null)
                .await
                .status
                .as_u16(),
        );
    }
    assert_eq!(statuses, [200, 200, 200, 429]);
    world.stop().await;
}
