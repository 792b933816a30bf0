//! `make demo`: its check of the prerequisites, and the failover with local processes.
//!
//! `tests/kubernetes/e2e/long.rs` runs the demo on Kubernetes.

use std::process::Command;

use warren_testkit::release::workspace;

use crate::machine::Machine;

/// Runs `start.sh` with these programs in front of the real ones. Checks that it fails before it compiles anything, and
/// returns its message.
fn refusal(programs: &[(&str, &str)]) -> String {
    let working = ["cargo", "cc", "docker", "helm", "kubectl"].map(|name| (name, ""));
    let machine = Machine::with(&[&working, programs].concat());
    let path = format!(
        "{}:{}",
        machine.path().display(),
        std::env::var("PATH").unwrap()
    );
    let mut script = Command::new(workspace().join("tools/demo/start.sh"));
    let output = script.env("PATH", path).output().unwrap();
    assert!(!output.status.success(), "{output:?}");
    let calls = machine.calls();
    assert!(
        !calls.iter().any(|call| call.starts_with("cargo")),
        "{calls:?}"
    );
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn unsupported_system_is_refused_at_once() {
    let message = refusal(&[("uname", "echo Darwin arm64")]);
    assert!(message.contains("needs Linux"), "{message}");
    let message = refusal(&[("cc", "exit 1")]);
    assert!(message.contains("glibc-static"), "{message}");
}

#[test]
fn kind_with_an_unsupported_kubernetes_is_refused_at_once() {
    let message = refusal(&[("kind", "echo kind v0.27.0 go1.23.6 linux/amd64")]);
    assert!(message.contains("Upgrade to kind 0.28"), "{message}");
}

#[test]
fn local_demo_runs_its_job_once_and_says_what_it_skipped() {
    let mut demo = Command::new(env!("CARGO_BIN_EXE_demo"));
    let output = demo.arg("--local").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let story = String::from_utf8(output.stdout).unwrap();
    assert!(
        story.contains("exactly once") && story.contains("Skipped"),
        "{story}"
    );
}
