//! The files of the management UI.

use super::*;

async fn file(world: &World, path: &str) -> Answered {
    let request = Request::builder().uri(path).body(Body::empty());
    world.send(request.expect("a request")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn page_needs_no_login_and_allows_only_its_own_scripts() {
    let world = World::start().await;
    for (path, content_type) in [
        ("/", "text/html; charset=utf-8"),
        ("/page/version/main.js", "text/javascript; charset=utf-8"),
    ] {
        let answer = file(&world, path).await;
        assert_eq!(answer.status, StatusCode::OK);
        assert_eq!(answer.headers["content-type"], content_type);
        let policy = answer.headers["content-security-policy"].to_str();
        let policy = policy.expect("a text");
        assert!(
            policy.contains("script-src 'self';") && !policy.contains("unsafe"),
            "{policy}"
        );
    }
    assert_eq!(
        file(&world, "/page/version/none.js").await.status,
        StatusCode::NOT_FOUND
    );
    world.stop().await;
}
