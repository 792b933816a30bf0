//! Tests of a whole node without the management API.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use tower::ServiceExt;
use warren_config::{Config, ListenersConfig, Sources};
use warren_telemetry::limits::SCRAPES;

use super::{Node, Startup};

async fn start(data_dir: &Path) -> Node {
    let free: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
    let config = Config {
        data_dir: data_dir.to_owned(),
        listeners: ListenersConfig {
            amqp: vec![free],
            metrics: Some(free),
            management: Some(free),
            ..ListenersConfig::default()
        },
        ..Config::default()
    };
    let mut startup = Startup::prepare(Sources::default(), config).expect("free ports");
    let recovered = startup.recover().await.expect("an empty log");
    startup.start_tasks(recovered).await.expect("it starts")
}

#[tokio::test]
async fn metrics_pages_with_all_objects_are_limited() {
    let directory = tempfile::tempdir().expect("a directory for the data");
    let node = start(directory.path()).await;
    let router = node.monitoring_router();
    let status = async || {
        let request = Request::get("/metrics/per-object").body(Body::empty());
        let response = router.clone().oneshot(request.expect("a valid request"));
        response.await.expect("it cannot fail").status()
    };
    let pages = u32::try_from(SCRAPES).expect("a small limit");
    let unread = Arc::clone(&node.handles.metrics.scrapes).try_acquire_many_owned(pages);
    assert!(unread.is_ok(), "no page is being written");
    assert_eq!(status().await, StatusCode::SERVICE_UNAVAILABLE);
    drop(unread);
    assert_eq!(status().await, StatusCode::OK);
    node.stop(async { true }).await;
}
