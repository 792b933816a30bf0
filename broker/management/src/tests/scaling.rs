//! The report about scaled consumers: who sees it, and its limits.

use super::*;
use crate::limits::SCALED_CONSUMERS;

const SCALING: &str = "/warren/scaling";

fn consumer(vhost: &str) -> Json {
    json!({
        "name": "mail",
        "vhost": vhost,
        "queue": "orders",
        "target": "Deployment mail",
        "current_replicas": 2,
        "wanted_replicas": 5,
        "reason": "Backlog",
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn report_is_listed_with_an_explanation() {
    let world = World::start().await;
    let body = json!({"consumers": [consumer("/"), consumer("elsewhere")]});
    assert_eq!(world.put(SCALING, body).await, StatusCode::NO_CONTENT);
    let listed = world.get(SCALING).await;
    assert_eq!(listed[0]["wanted_replicas"], 5);
    assert_eq!(
        listed[0]["explanation"],
        "the pods are needed to clear the backlog within drainWithin, or to make up for pods that aren't consuming"
    );
    assert_eq!(listed[1], Json::Null, "the virtual host does not exist");
    let none = json!({"consumers": []});
    assert_eq!(world.put(SCALING, none).await, StatusCode::NO_CONTENT);
    assert_eq!(world.get(SCALING).await, json!([]));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_reports_are_refused() {
    let world = World::start().await;
    let many = vec![consumer("/"); SCALED_CONSUMERS + 1];
    for consumers in [json!(null), json!([{"name": "mail"}]), json!(many)] {
        let body = json!({ "consumers": consumers });
        assert_eq!(world.put(SCALING, body).await, StatusCode::BAD_REQUEST);
    }
    world.stop().await;
}
