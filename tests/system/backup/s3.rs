//! Backups in a real S3 server that fails.

use std::net::Ipv4Addr;
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use warren_testkit::services::seaweedfs::{BUCKET, SECRET_KEY, SeaweedFs};
use warren_testkit::{
    Broker, Cluster, Connection, DataDirectory, HANG, S3Fault, S3Proxy, wait_until,
};

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, assert_fails, numbers, publish, take_messages,
    wait_for, wait_for_problem, wait_for_reason,
};

impl Store {
    pub(crate) fn behind(proxy: &S3Proxy, path: &str) -> Result<Self> {
        let store = Self {
            url: format!("s3://{BUCKET}/{path}"),
            ..Self::in_directory()?
        };
        for (name, value) in proxy.credentials() {
            store.set_credential(name, &value)?;
        }
        Ok(store)
    }

    fn set_credential(&self, name: &str, value: &str) -> Result<()> {
        Ok(fs::write(self.directory.path().join(name), value)?)
    }
}

type Scenario = fn(&S3Proxy) -> Result<()>;

/// The scenarios share one server, whose start takes longer than each of them.
#[test]
fn backup_survives_a_failing_store() -> Result<()> {
    let scenarios: [(&str, Scenario); 4] = [
        ("idle broker", idle_broker_reports_a_failing_store),
        ("unreliable store", next_leader_continues_the_backup),
        ("silent store", silent_store_blocks_no_publisher),
        ("credentials", changed_credentials_apply_without_a_restart),
    ];
    let server = SeaweedFs::start()?;
    thread::scope(|scope| {
        let running = scenarios.map(|(name, scenario)| {
            let proxy = S3Proxy::start(&server, Ipv4Addr::LOCALHOST.into());
            scope.spawn(move || scenario(&proxy?).context(name))
        });
        server_needs_a_trusted_certificate(&server).context("TLS")?;
        let mut results = running.into_iter().map(|thread| thread.join());
        results.try_for_each(|result| result.expect("no assertion fails"))
    })
}

fn server_needs_a_trusted_certificate(server: &SeaweedFs) -> Result<()> {
    let proxy = S3Proxy::start(server, Ipv4Addr::LOCALHOST.into())?;
    let store = Store::behind(&proxy, "tls")?;
    let (url, certificate) = server.https();
    store.set_credential("AWS_ENDPOINT_URL", &url)?;
    store.set_credential("AWS_ALLOW_HTTP", "false")?;
    assert_fails(store.run("list", &[]), "invalid peer certificate");
    store.set_credential("ca.crt", certificate)?;
    let node = Node::start(&store.backup())?;
    // These messages need several parts of the maximum length.
    Publisher::connect(node.broker.address)?.publish("orders", 0..2, 9 << 20)?;
    archived(&node.broker)?;
    assert_eq!(store.run("verify", &[])?["messages"], 2);
    assert_eq!(store.messages("orders")?, numbers(0..2));
    Ok(())
}

/// Kills two leaders during uploads that fail in all ways.
fn next_leader_continues_the_backup(proxy: &S3Proxy) -> Result<()> {
    let store = Store::behind(proxy, "cluster")?;
    let mut cluster = Cluster::start_with(3, &format!("{SMALL_LOG}{}", store.backup()), "")?;
    let mut leader = cluster.leader()?;
    archived(cluster.node(leader)?)?;
    proxy.set(S3Fault::Unreliable);
    let mut next = 0;
    for _ in 0..2 {
        let mut publisher = Publisher::connect(cluster.node(leader)?.address)?;
        let failures = proxy.failures();
        // Consumed messages let checkpoints delete segments.
        for _ in 0..10 {
            publisher.publish("orders", next..next + 10, 100)?;
            publisher.publish("consumed", 0..100, 1_000)?;
            publisher.connection.purge_queue("consumed")?;
            next += 10;
        }
        // An idle broker sends no uploads that could fail.
        wait_until(HANG, || {
            publisher.publish("orders", next..next + 1, 100)?;
            next += 1;
            Ok(proxy.failures() >= failures + 3)
        })?;
        cluster.kill(leader)?;
        let killed = leader;
        leader = cluster.leader_after(killed)?;
        cluster.start_node(killed)?;
        cluster.wait_until_complete()?;
    }
    let leader = cluster.node(cluster.leader()?)?;
    archived(leader)?;
    assert_eq!(leader.metric("warren_backup_gaps_total")?, 0.0);
    // A kill can undo the last purge.
    let mut connection = Connection::with_channel(leader.address)?;
    let (unpurged, _) = connection.declare_queue("consumed", true, true)?;
    drop(cluster);
    assert_eq!(store.messages("orders")?, numbers(0..next));
    proxy.set(S3Fault::None);
    assert_eq!(
        store.run("verify", &[])?["messages"],
        next + u64::from(unpurged)
    );
    Ok(())
}

/// Passes three times the size of the volume through a broker whose store does not respond.
fn silent_store_blocks_no_publisher(proxy: &S3Proxy) -> Result<()> {
    let store = Store::behind(proxy, "silent")?;
    let node = Node::start_on(DataDirectory::on_volume(48)?, &store.backup())?;
    let mut publisher = Publisher::connect(node.broker.address)?;
    let mut pass = |mebibytes| {
        (0..mebibytes).try_for_each(|_| {
            publisher.publish("consumed", 1_000..1_016, 64 << 10)?;
            publisher.connection.purge_queue("consumed").map(drop)
        })
    };
    publish(&node.broker, 0..10)?;
    pass(16)?;
    let before = archived(&node.broker)?;
    let memory = node.broker.resident_bytes()?;

    proxy.set(S3Fault::Silent);
    publish(&node.broker, 10..20)?;
    pass(72)?;
    let in_gap = k8s_openapi::jiff::Timestamp::now().to_string();
    pass(72)?;
    let growth = node.broker.resident_bytes()?.saturating_sub(memory);
    ensure!(growth < 64 << 20, "the memory has grown by {growth} bytes");
    wait_for_problem(&node.broker, "backup_failed", true)?;

    proxy.set(S3Fault::None);
    archived(&node.broker)?;
    wait_for_problem(&node.broker, "backup_failed", false)?;
    node.broker
        .wait_for_metric("warren_backup_gaps_total", |value| value >= 1.0)?;
    assert_eq!(store.messages("orders")?, numbers(0..20));
    let (directory, _) = store.restore(before["latest"].as_str())?;
    let earlier = Broker::start(&directory)?;
    assert_eq!(take_messages(earlier.address, "orders")?, numbers(0..10));
    assert_fails(store.restore(Some(&in_gap)), "no recovery points between");
    Ok(())
}

fn idle_broker_reports_a_failing_store(proxy: &S3Proxy) -> Result<()> {
    let store = Store::behind(proxy, "idle")?;
    let node = Node::start(&store.backup())?;
    archived(&node.broker)?;
    proxy.set(S3Fault::Unavailable);
    wait_for_problem(&node.broker, "backup_failed", true)?;
    assert_fails(node.run(&["status"]), "backups are failing");
    proxy.set(S3Fault::None);
    wait_for_problem(&node.broker, "backup_failed", false)
}

fn changed_credentials_apply_without_a_restart(proxy: &S3Proxy) -> Result<()> {
    let store = Store::behind(proxy, "credentials")?;
    store.set_credential("AWS_ALLOW_HTTP", "false")?;
    store.set_credential("AWS_SECRET_ACCESS_KEY", "a-wrong-secret")?;
    let config = format!("{SMALL_LOG}{}retention_seconds = 1", store.backup());
    // A new broker has to read its destination, and one with data does not wait for it.
    wait_for_reason(&Node::start(&config)?, "does not begin with https://")?;
    let node = Node::start("")?.restart(&config)?;
    let fails_with = |words: &str| {
        let reason = "/backup/last_failure_reason";
        wait_for(&node.broker, |state| {
            let reason = state.pointer(reason).and_then(|it| it.as_str());
            reason.is_some_and(|reason| reason.contains(words))
        })
    };
    fails_with("does not begin with https://")?;
    assert_eq!(proxy.requests(), 0);
    store.set_credential("AWS_ALLOW_HTTP", "true")?;
    fails_with("403")?;
    assert!(node.run(&["status"]).is_err());
    assert!(!node.broker.has_logged("a-wrong-secret"));
    proxy.set(S3Fault::Unavailable);
    store.set_credential("AWS_SECRET_ACCESS_KEY", SECRET_KEY)?;
    fails_with("503")?;
    proxy.set(S3Fault::None);
    publish(&node.broker, 0..10)?;
    archived(&node.broker)?;

    // The deletion of old objects uses other requests of S3.
    let mut publisher = Publisher::connect(node.broker.address)?;
    publisher.publish("consumed", 0..900, 1_000)?;
    let first = archived(&node.broker)?["latest"].take();
    wait_until(HANG, || {
        publisher.connection.purge_queue("consumed")?;
        publisher.publish("consumed", 0..50, 1_000)?;
        let listed = store.run("list", &[]).unwrap_or_default();
        Ok(listed["earliest"].as_str() > first.as_str())
    })?;
    assert!(!node.broker.has_logged("cannot be checked or deleted"));
    node.broker.kill()?;
    assert_eq!(store.messages("orders")?, numbers(0..10));
    Ok(())
}
