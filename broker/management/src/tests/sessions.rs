//! Sessions of the management UI.

use super::*;

const SESSION: &str = "/warren/session";
const CODE: &str = "/warren/session/code";

async fn log_in(world: &World, login: (&str, &str)) -> String {
    let answer = world.ask_as(login, Method::Post, SESSION, Json::Null).await;
    answer.body["token"].as_str().expect("a token").to_owned()
}

async fn status(world: &World, token: &str, method: Method, path: &str) -> StatusCode {
    let request = Request::builder()
        .method(method.name())
        .uri(format!("/api{path}"))
        .header("authorization", format!("Session {token}"))
        .body(Body::empty());
    world.send(request.expect("a request")).await.status
}

#[tokio::test(flavor = "multi_thread")]
async fn session_has_the_rights_of_its_user_until_the_logout() {
    let world = World::start().await;
    world.add_user("bob", "management").await;
    let token = log_in(&world, ("bob", "secret")).await;
    assert_eq!(status(&world, &token, Method::Get, "/queues").await, 200);
    assert_eq!(status(&world, &token, Method::Get, "/users").await, 401);
    assert_eq!(status(&world, &token, Method::Post, SESSION).await, 400);
    assert_eq!(status(&world, &token, Method::Delete, SESSION).await, 204);
    assert_eq!(status(&world, &token, Method::Get, "/queues").await, 401);
    world.stop().await;
}

async fn get_code(world: &World, login: (&str, &str)) -> String {
    let answer = world.ask_as(login, Method::Post, CODE, Json::Null).await;
    answer.body["code"].as_str().expect("a code").to_owned()
}

async fn post_with_code(world: &World, code: &str, path: &str) -> (StatusCode, Json) {
    let request = Request::post(format!("/api{path}"))
        .header("authorization", format!("Code {code}"))
        .body(Body::empty());
    let answer = world.send(request.expect("a request")).await;
    (answer.status, answer.body)
}

#[tokio::test(flavor = "multi_thread")]
async fn login_code_opens_one_session_with_the_callers_rights() {
    let world = World::start().await;
    world.add_user("bob", "management").await;
    let code = get_code(&world, ("bob", "secret")).await;
    let (_, body) = post_with_code(&world, &code, SESSION).await;
    let token = body["token"].as_str().expect("a token");
    assert_eq!(status(&world, token, Method::Get, "/queues").await, 200);
    assert_eq!(status(&world, token, Method::Get, "/users").await, 401);
    assert_eq!(post_with_code(&world, &code, SESSION).await.0, 401);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn login_code_cannot_extend_a_login() {
    let world = World::start().await;
    world.add_user("bob", "management").await;
    let token = log_in(&world, ("bob", "secret")).await;
    assert_eq!(status(&world, &token, Method::Post, CODE).await, 400);
    let code = get_code(&world, ("bob", "secret")).await;
    assert_eq!(post_with_code(&world, &code, CODE).await.0, 400);

    let code = get_code(&world, ("bob", "secret")).await;
    let bob = json!({"password": "new", "tags": "management"});
    world.put("/users/bob", bob).await;
    assert_eq!(post_with_code(&world, &code, SESSION).await.0, 401);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn session_ends_with_its_password() {
    let world = World::start().await;
    let token = log_in(&world, ("guest", "guest")).await;
    // The first user turns the built-in guest into a stored user.
    world.add_user("bob", "management").await;
    assert_eq!(status(&world, &token, Method::Get, "/users").await, 200);
    let guest = json!({"password": "new", "tags": "administrator"});
    world.put("/users/guest", guest).await;
    assert_eq!(status(&world, &token, Method::Get, "/users").await, 401);
    let old = json!({"password": "guest", "tags": "administrator"});
    let answer = world
        .ask_as(("guest", "new"), Method::Put, "/users/guest", old)
        .await;
    assert_eq!(answer.status, 204);
    assert_eq!(status(&world, &token, Method::Get, "/users").await, 401);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn session_continues_after_its_password_could_not_be_checked() {
    let world = node_user::with_configured_user().await;
    let token = log_in(&world, ("guest", "guest")).await;
    let file = world.directory.path().join("password");
    std::fs::remove_file(&file).expect("removed");
    assert_eq!(status(&world, &token, Method::Get, "/users").await, 503);
    std::fs::write(&file, "guest").expect("written");
    assert_eq!(status(&world, &token, Method::Get, "/users").await, 200);
    world.stop().await;
}
