//! The port between nodes, without certificates, for processes that lack the secret.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use warren_testkit::{Broker, Cluster, DataDirectory, HANG};

#[test]
fn client_without_the_secret_gets_only_the_challenge_of_a_node() -> Result<()> {
    let cluster = Cluster::start(1)?;
    let hello =
        r#"{"version":5,"cluster":1,"generation":0,"node":666,"process":1,"purpose":"Status"}"#;
    let len = u32::try_from(hello.len())?.to_le_bytes();
    let nonce_and_proof = [0; 48];
    let mut client = TcpStream::connect(cluster.node_address(0))?;
    client.set_read_timeout(Some(HANG))?;
    client.write_all(&nonce_and_proof[..16])?;
    client.read_exact(&mut [0; 48])?;
    client.write_all(&[&nonce_and_proof[16..], &len, hello.as_bytes()].concat())?;
    let mut answer = Vec::new();
    // The node resets the connection, because it has not read all bytes.
    client.read_to_end(&mut answer).ok();
    ensure!(answer.is_empty(), "the client receives {answer:?}");
    Ok(())
}

#[test]
fn node_with_another_secret_does_not_join_and_names_its_file() -> Result<()> {
    let cluster = Cluster::start(1)?;
    let directory = DataDirectory::new()?;
    let home = DataDirectory::new()?;
    let file = home.path().join("other-secret");
    let member = cluster.node_address(0).to_string();
    let config = format!(
        "[cluster]\nlisten = \"127.0.0.1:0\"\nnodes = [{member:?}]\nsecret_file = {file:?}\n"
    );
    let node = Broker::start_with_config(&directory, &config)?;
    let reason = format!("does not have the secret in {}", file.display());
    node.wait_for_line(|line| {
        let refusals = line["refusals"].as_str().unwrap_or_default();
        refusals.contains(&reason)
    })?;
    ensure!(fs::metadata(file)?.permissions().mode() & 0o777 == 0o600);
    Ok(())
}
