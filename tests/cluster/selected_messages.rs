//! A replay or discard of selected dead letters that a failover interrupts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use warren_testkit::{Cluster, Connection, HANG, request_as, to_queue, wait_until};

const MESSAGES: u64 = 12_000;
const DEAD: &str = "/api/warren/queues/%2F/dead";

/// Every third message is to be replayed, discarded or kept.
fn body(number: u64) -> String {
    let fate = ["replay", "discard", "keep"][number as usize % 3];
    format!("{fate} {number}")
}

fn bodies(fate: &str) -> impl Iterator<Item = String> {
    (0..MESSAGES)
        .map(body)
        .filter(move |body| body.starts_with(fate))
}

#[test]
fn failover_loses_no_selected_message_and_touches_no_other() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    fill_dead_letter_queue(&cluster, leader)?;
    let management = cluster.node(leader)?.management;
    let work = [
        ("replay", search(management, "replay")?),
        ("discard", search(management, "discard")?),
    ];

    thread::scope(|scope| {
        for (action, ids) in &work {
            // The kill interrupts these requests. Never send the last ID, so that work remains on any machine.
            scope.spawn(move || act_on(management, action, &ids[..ids.len() - 1]).ok());
        }
        wait_until(HANG, || Ok(depth(&cluster, leader, "jobs")? > 0))?;
        cluster.kill(leader)
    })?;

    // The new leader gets the IDs that the old one issued.
    let leader = cluster.node(cluster.leader()?)?;
    for (action, ids) in &work {
        act_on(leader.management, action, ids)?;
    }
    let kept = take_all(leader.address, "dead")?;
    ensure!(
        kept.into_iter().eq(bodies("keep")),
        "other dead letters have changed"
    );
    // The batch in flight may have been copied twice.
    let replayed: BTreeSet<_> = take_all(leader.address, "jobs")?.into_iter().collect();
    ensure!(
        replayed == bodies("replay").collect(),
        "{} were replayed",
        replayed.len()
    );
    Ok(())
}

fn fill_dead_letter_queue(cluster: &Cluster, leader: usize) -> Result<()> {
    let node = cluster.node(leader)?;
    let mut connection = Connection::with_channel(node.address)?;
    connection.declare_queues(["dead", "jobs"])?;
    let policy = |definition| json!({"pattern": "^jobs$", "definition": definition});
    let overflow =
        json!({"max-length": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "dead"});
    node.put("/api/policies/%2F/jobs", &policy(overflow))?;
    connection.confirm_select()?;
    connection
        .publish_all((0..MESSAGES).map(|it| (to_queue("jobs"), true, body(it).into_bytes())))?;
    connection.wait_for_confirms(MESSAGES)?;
    wait_until(HANG, || {
        Ok(depth(cluster, leader, "dead")? == MESSAGES && depth(cluster, leader, "jobs")? == 0)
    })?;
    node.put(
        "/api/policies/%2F/jobs",
        &policy(json!({"max-length": 1_000_000})),
    )
}

fn depth(cluster: &Cluster, node: usize, queue: &str) -> Result<u64> {
    let queue = cluster
        .node(node)?
        .api(&format!("/api/queues/%2F/{queue}"))?;
    queue["messages"].as_u64().context("a count")
}

fn call(management: SocketAddr, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
    let (status, answer) = request_as("guest:guest", management, method, path, body)?;
    ensure!(status == 200, "{path}: {status} {answer}");
    Ok(answer)
}

fn search(management: SocketAddr, text: &str) -> Result<Vec<Value>> {
    let mut ids = Vec::new();
    let mut cursor = String::new();
    loop {
        let step = call(
            management,
            "GET",
            &format!("{DEAD}/search?text={text}{cursor}"),
            None,
        )?;
        ids.extend_from_slice(step["ids"].as_array().context("a list")?);
        match step["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(ids),
        }
    }
}

fn act_on(management: SocketAddr, action: &str, ids: &[Value]) -> Result<()> {
    for batch in ids.chunks(100) {
        let mut remaining = json!(batch);
        while !remaining.is_null() {
            let body = json!({"ids": remaining});
            remaining =
                call(management, "POST", &format!("{DEAD}/{action}"), Some(&body))?["remaining"]
                    .take();
        }
    }
    Ok(())
}

/// Consumes a queue, and checks that no message is flagged as redelivered.
fn take_all(address: SocketAddr, queue: &str) -> Result<Vec<String>> {
    let mut connection = Connection::with_channel(address)?;
    let (count, _) = connection.declare_queue(queue, true, true)?;
    connection.consume(queue, true, 0)?;
    let mut bodies = Vec::new();
    for _ in 0..count {
        let message = connection.receive_message()?;
        ensure!(!message.redelivered, "a message in '{queue}' is flagged");
        bodies.push(String::from_utf8(message.body)?);
    }
    Ok(bodies)
}
