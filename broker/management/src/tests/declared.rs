//! The objects that the Kubernetes operator has declared.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn caller_sees_only_declarations_in_its_virtual_hosts() {
    let world = World::start().await;
    world.add_user("bob", "management").await;
    for (name, objects) in [
        (
            "declared",
            json!([{"user": "app"}, {"queue": ["/", "orders"]}]),
        ),
        ("namespace_bank", json!([{"queue": ["bank", "loans"]}])),
        ("paused_bank", json!([{"queue": ["bank", "loans"]}])),
    ] {
        let part = json!({"objects": objects, "inherited": [{"queue": ["/", "old"]}]});
        let path = format!("/global-parameters/warren_{name}_0");
        world.put(&path, json!({"value": part})).await;
    }
    let answer = world
        .ask_as(
            ("bob", "secret"),
            Method::Get,
            "/warren/declared",
            Json::Null,
        )
        .await;
    assert_eq!(
        answer.body,
        json!([{"kind": "queue", "vhost": "/", "name": "orders", "namespace": null}])
    );
    assert_eq!(
        world.get("/warren/declared?kind=queue&vhost=bank").await,
        json!([{"kind": "queue", "vhost": "bank", "name": "loans", "namespace": "bank"}])
    );
    assert_eq!(
        world.get("/warren/declared?name=app").await,
        json!([{"kind": "user", "name": "app", "namespace": null}])
    );
    world.stop().await;
}
