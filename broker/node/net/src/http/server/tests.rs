//! A server on a real socket with clients that write raw bytes.

use std::time::Duration;

use axum::body::Bytes;
use axum::routing::{get, post};
use futures::future::pending;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use warren_config::AcceptConfig;
use warren_telemetry::metrics::Metrics;

use super::*;

const BODY_BYTES: usize = 1_000;
const SLOTS: usize = 4;

/// Only a server that hangs takes this long.
const HANG: Duration = Duration::from_secs(120);

/// Lets a test wait until a handler runs, and the handler until the test continues.
#[derive(Default)]
struct Gate {
    begun: Notify,
    go_on: Notify,
}

/// A server with a few routes.
async fn server(gate: Arc<Gate>) -> (HttpServer, SocketAddr) {
    let wait = move || async move {
        gate.begun.notify_one();
        gate.go_on.notified().await;
        "waited"
    };
    let router =
        Router::new()
            .route(
                "/peer",
                get(|ConnectInfo(peer): ConnectInfo<ClientAddress>| async move {
                    peer.address.to_string()
                }),
            )
            .route(
                "/length",
                post(|body: Bytes| async move { body.len().to_string() }),
            )
            .route("/wait", get(wait))
            .route("/for-ever", get(pending::<&str>));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let acceptor = Acceptor::new(
        listener,
        &AcceptConfig::default(),
        Metrics::new().expect("metrics"),
    );
    (
        HttpServer::with_slots(
            acceptor,
            None,
            limit_bodies(router, BODY_BYTES),
            None,
            SLOTS,
        ),
        address,
    )
}

async fn connect(address: SocketAddr) -> TcpStream {
    TcpStream::connect(address)
        .await
        .expect("the server listens")
}

/// Sends `request` and returns all received text until the server closes the connection.
async fn exchange(stream: &mut TcpStream, request: &str) -> String {
    // The server may close the connection during the write. Its response is still read.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    String::from_utf8(answer).expect("text")
}

async fn ask(address: SocketAddr, request: &str) -> String {
    exchange(&mut connect(address).await, request).await
}

fn get_of(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
}

#[tokio::test]
async fn handler_receives_the_client_address() {
    let (_server, address) = server(Arc::default()).await;
    let mut stream = connect(address).await;
    let own = stream.local_addr().expect("connected").to_string();
    let answer = exchange(&mut stream, &get_of("/peer")).await;
    assert!(
        answer.starts_with("HTTP/1.1 200") && answer.ends_with(&own),
        "{answer}"
    );
}

#[tokio::test]
async fn request_head_is_limited_to_16_kib() {
    let (_server, address) = server(Arc::default()).await;
    let start = "GET /peer HTTP/1.1\r\nhost: x\r\nconnection: close\r\nx: ";
    for (len, status) in [(HTTP_HEADER_BYTES, "200"), (HTTP_HEADER_BYTES + 1, "431")] {
        let filling = "y".repeat(len - start.len() - 4);
        let answer = ask(address, &format!("{start}{filling}\r\n\r\n")).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{len} bytes: {answer}"
        );
    }
}

#[tokio::test]
async fn body_limit_applies_with_and_without_content_length() {
    let (_server, address) = server(Arc::default()).await;
    for (len, status) in [(BODY_BYTES, "200"), (BODY_BYTES + 1, "413")] {
        let head = "POST /length HTTP/1.1\r\nhost: x\r\nconnection: close\r\n";
        let body = "y".repeat(len);
        let announced = format!("{head}content-length: {len}\r\n\r\n{body}");
        let (first, second) = body.split_at(600);
        let chunked = format!(
            "{head}transfer-encoding: chunked\r\n\r\n{:x}\r\n{first}\r\n{:x}\r\n{second}\r\n0\r\n\r\n",
            first.len(),
            second.len()
        );
        for request in [announced, chunked] {
            let answer = ask(address, &request).await;
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status}")),
                "{len} bytes: {answer}"
            );
        }
    }
}

#[tokio::test]
async fn new_connection_replaces_the_longest_idle_one_but_no_running_request() {
    let gate = Arc::new(Gate::default());
    let (_server, address) = server(Arc::clone(&gate)).await;
    let mut answered = connect(address).await;
    answered
        .write_all(get_of("/wait").as_bytes())
        .await
        .expect("sent");
    gate.begun.notified().await;
    let mut idle = Vec::new();
    for _ in 1..SLOTS {
        idle.push(connect(address).await);
    }
    let answer = ask(address, &get_of("/peer")).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert_eq!(
        idle[0].read(&mut [0]).await.expect("the server closed it"),
        0
    );
    let still = idle[1]
        .try_read(&mut [0])
        .expect_err("it is open and has no data");
    assert_eq!(still.kind(), std::io::ErrorKind::WouldBlock);
    gate.go_on.notify_one();
    assert!(exchange(&mut answered, "").await.ends_with("waited"));
}

#[tokio::test]
async fn stopping_server_finishes_running_requests_within_a_time_limit() {
    let gate = Arc::new(Gate::default());
    let (server, address) = server(Arc::clone(&gate)).await;
    let mut ends = connect(address).await;
    let mut hangs = connect(address).await;
    let mut idle = connect(address).await;
    ends.write_all(get_of("/wait").as_bytes())
        .await
        .expect("sent");
    hangs
        .write_all(get_of("/for-ever").as_bytes())
        .await
        .expect("sent");
    gate.begun.notified().await;
    let stopped = tokio::spawn(server.stop());
    assert_eq!(idle.read(&mut [0]).await.expect("the server closed it"), 0);
    gate.go_on.notify_one();
    assert!(exchange(&mut ends, "").await.ends_with("waited"));
    timeout(HANG, stopped)
        .await
        .expect("it stops")
        .expect("no panic");
    assert_eq!(exchange(&mut hangs, "").await, "");
    assert!(TcpStream::connect(address).await.is_err());
}
