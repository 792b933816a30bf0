//! Tests of the node's own user, which is not in the topology.

use axum::http::StatusCode;
use serde_json::json;
use warren_config::{Config, DefaultUserConfig};

use super::World;

#[tokio::test]
async fn node_user_is_listed_with_all_permissions() {
    let world = World::start().await;
    assert_eq!(
        world.put("/vhosts/new", json!({})).await,
        StatusCode::CREATED
    );
    assert_eq!(
        world.get("/users/guest").await["tags"],
        json!(["administrator"])
    );
    assert_eq!(world.get("/users").await[0]["name"], "guest");
    assert_eq!(world.get("/users/without-permissions").await, json!([]));
    for path in ["/permissions", "/users/guest/permissions"] {
        let vhosts: Vec<_> = world
            .get(path)
            .await
            .as_array()
            .expect("a list")
            .iter()
            .map(|of| of["vhost"].clone())
            .collect();
        assert_eq!(vhosts, ["/", "new"], "{path}");
    }
    let rights =
        json!({"user": "guest", "vhost": "new", "configure": ".*", "write": ".*", "read": ".*"});
    assert_eq!(world.get("/permissions/new/guest").await, rights);
    assert_eq!(world.get("/vhosts/new/permissions").await, json!([rights]));
}

#[tokio::test]
async fn changed_built_in_user_is_stored() {
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    let some = json!({"configure": "^mine", "write": ".*", "read": ".*"});
    let topics = json!({"exchange": "amq.topic", "write": "^a", "read": ".*"});
    for (path, body) in [
        ("/permissions/%2F/guest", some),
        ("/topic-permissions/%2F/guest", topics),
        ("/user-limits/guest/max-channels", json!({"value": 5})),
    ] {
        let world = World::start().await;
        assert_eq!(
            world.put("/vhosts/new", json!({})).await,
            StatusCode::CREATED
        );
        assert_eq!(
            world.put("/permissions/%2F/guest", all.clone()).await,
            StatusCode::NO_CONTENT
        );
        assert_eq!(
            world.get("/whoami").await["is_internal_user"],
            false,
            "{path}"
        );
        assert!(world.put(path, body).await.is_success(), "{path}");
        assert_eq!(
            world.get("/whoami").await["is_internal_user"],
            true,
            "{path}"
        );
        assert_eq!(
            world.get("/permissions/new/guest").await["configure"],
            ".*",
            "{path}"
        );
    }
}

#[tokio::test]
async fn permissions_of_the_built_in_user_can_be_deleted() {
    let world = World::start().await;
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    assert_eq!(
        world.put("/permissions/missing/guest", all).await,
        StatusCode::BAD_REQUEST
    );
    assert_eq!(
        world.delete("/permissions/%2F/guest").await,
        StatusCode::NO_CONTENT
    );
    assert_eq!(world.get("/users/guest/permissions").await, json!([]));
    assert_eq!(
        world.delete("/permissions/%2F/guest").await,
        StatusCode::NOT_FOUND
    );
}

#[tokio::test]
async fn first_user_keeps_guest_and_deleted_guest_stays_deleted() {
    let world = World::start().await;
    assert_eq!(world.get("/whoami").await["is_internal_user"], false);
    let bob = json!({"password": "secret", "tags": "administrator"});
    assert_eq!(world.put("/users/bob", bob).await, StatusCode::CREATED);
    let guest = world.get("/whoami").await;
    assert_eq!(
        (&guest["name"], &guest["is_internal_user"]),
        (&json!("guest"), &json!(true))
    );
    assert_eq!(world.delete("/users/guest").await, StatusCode::NO_CONTENT);
    let refused = world.ask(super::Method::Get, "/whoami", json!(null)).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    let users = world
        .ask_as(("bob", "secret"), super::Method::Get, "/users", json!(null))
        .await;
    assert_eq!(users.body.as_array().map(Vec::len), Some(1), "{users:?}");
}

#[tokio::test]
async fn only_user_guest_can_be_deleted() {
    let world = World::start().await;
    assert_eq!(world.delete("/users/guest").await, StatusCode::NO_CONTENT);
    let refused = world.ask(super::Method::Get, "/whoami", json!(null)).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn new_guest_keeps_all_permissions() {
    let world = World::start().await;
    assert_eq!(
        world.put("/vhosts/new", json!({})).await,
        StatusCode::CREATED
    );
    let user = json!({"password": "other", "tags": "administrator"});
    assert_eq!(
        world.put("/users/guest", user).await,
        StatusCode::NO_CONTENT
    );
    let refused = world.ask(super::Method::Get, "/whoami", json!(null)).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    let rights = world
        .ask_as(
            ("guest", "other"),
            super::Method::Get,
            "/permissions",
            json!(null),
        )
        .await;
    assert_eq!(rights.body.as_array().map(Vec::len), Some(2), "{rights:?}");
}

/// Starts a node whose configuration defines the user `guest`.
pub(super) async fn with_configured_user() -> World {
    World::start_with(0, |directory| {
        let [name_file, password_file] = ["username", "password"].map(|name| directory.join(name));
        for file in [&name_file, &password_file] {
            std::fs::write(file, "guest").expect("written");
        }
        let default_user = DefaultUserConfig {
            name_file,
            password_file,
            next_password_file: None,
            previous_password_file: None,
            previous_password_until_file: None,
        };
        Config {
            default_user: Some(default_user),
            ..Config::default()
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn node_user_keeps_its_password_when_a_tool_writes_it_back() {
    for world in [World::start().await, with_configured_user().await] {
        for path in ["/users/guest", "/permissions/%2F/guest"] {
            let read = world.get(path).await;
            assert_eq!(world.put(path, read).await, StatusCode::NO_CONTENT);
        }
        assert_eq!(world.get("/whoami").await["name"], "guest");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn configured_user_refuses_a_changed_copy() {
    let world = with_configured_user().await;
    for (field, value) in [
        ("password_hash", json!("")),
        ("tags", json!(["monitoring"])),
        ("limits", json!({"max-channels": 1})),
    ] {
        let mut user = world.get("/users/guest").await;
        user[field] = value;
        let status = world.put("/users/guest", user).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{field}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_cannot_create_the_configured_default_user() {
    let world = with_configured_user().await;
    let export = world.get("/definitions").await;
    assert_eq!([&export["users"], &export["permissions"]], [&json!([]); 2]);
    let user = |name: &str| json!({"name": name, "password_hash": "", "tags": ["administrator"]});
    let answered = world
        .post(
            "/definitions",
            json!({"users": [user("guest"), user("bob")]}),
        )
        .await;
    assert_eq!(answered.status, StatusCode::BAD_REQUEST);
    assert!(
        answered
            .reason()
            .contains("user 'guest' is the node's own user, which the configuration defines"),
        "{answered:?}"
    );
    let handles = world.node.handles();
    assert!(
        handles.topology.load().user("guest").is_none()
            && handles.topology.load().user("bob").is_some()
    );
    // The node's own user stays visible while its files cannot be read, and its name stays reserved.
    std::fs::remove_file(world.directory.path().join("username")).expect("removed");
    assert!(handles.authentication.is_reserved("guest"));
    let refused = world.ask(super::Method::Get, "/whoami", json!(null)).await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
}
