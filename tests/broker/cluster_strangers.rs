//! The port between nodes, without certificates, for other users of the machine.

use std::fmt::Write;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use warren_tests::harness::Cluster;

/// A user without rights to the data directories: `nobody` on most systems.
const STRANGER: u32 = 65_534;

/// Asks the node for its state, as another node does before it forwards clients. Returns the answer.
fn ask_as(user: u32, node: SocketAddr) -> Result<String> {
    const SCRIPT: &str =
        r#"exec 3<>"/dev/tcp/$0/$1" && printf "$2" >&3 && head -c 1000 <&3 | tr -d '\0'"#;
    let hello = r#"{"version":3,"cluster":1,"generation":0,"node":666,"purpose":"Status"}"#;
    let len = u32::try_from(hello.len())?.to_le_bytes();
    let mut bytes = String::new();
    for byte in len.iter().chain(hello.as_bytes()) {
        write!(bytes, "\\x{byte:02x}")?;
    }
    let output = Command::new("bash")
        .args(["-c", SCRIPT, &node.ip().to_string()])
        .args([&node.port().to_string(), &bytes])
        .uid(user)
        .output()
        .context("become another user: this needs root")?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn other_users_of_the_machine_get_no_answer_from_a_node() -> Result<()> {
    let cluster = Cluster::start(1)?;
    let node = cluster.node_address(0);
    let answer = ask_as(0, node)?;
    ensure!(answer.contains("belongs to generation"), "root: {answer:?}");
    let answer = ask_as(STRANGER, node)?;
    ensure!(
        answer.is_empty(),
        "an unauthenticated client receives {answer:?}"
    );
    Ok(())
}
