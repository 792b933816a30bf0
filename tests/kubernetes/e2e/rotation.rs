//! Rotation of the default user's password, the broker's certificate and its CA while clients
//! connect continuously.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use warren_testkit::applications::client::{Client, Program};
use warren_testkit::applications::workers::{found, reader};
use warren_testkit::installation::{TIMEOUT, wait_until_ready};
use warren_testkit::kubernetes::Kubernetes;

use crate::ledger::Ledger;
use crate::orders::{NAMESPACE, manifest};

/// Name of the MessageQueue and its queue.
const NAME: &str = "rotation";
const BINDING: &str = "rotation-default-user";

/// Time for which a new CA is published before it signs: the minimum.
const OVERLAP: &str = "5m";

/// Number of certificates: the first, one for another name, and one from another CA.
const CERTIFICATES: &str = "3";

/// Rotates all of them. No client is rejected, no message is lost, and the broker does not restart.
pub(crate) fn check(kubernetes: &Kubernetes) -> Result<()> {
    apply(kubernetes, &json!([]))?;
    wait_until_ready(kubernetes, NAMESPACE, &format!("mq/{NAME}"))?;
    let pod = get(
        kubernetes,
        &format!("pod/{NAME}-0"),
        "{.metadata.uid} {.status.containerStatuses[0].restartCount}",
    )?;
    let clients = ["file", "variable"].map(|source| {
        let arguments = [NAME, source, source, CERTIFICATES];
        let name = format!("connects-by-{source}");
        let program = Program {
            name: &name,
            source: include_str!("connect.py"),
            arguments: &arguments,
        };
        Client::in_pod(kubernetes, NAMESPACE, BINDING, program)
    });
    let clients = clients.into_iter().collect::<Result<Vec<_>>>()?;
    let started = Instant::now();
    for what in ["rotate-ca", "rotate-password"] {
        kubectl(
            kubernetes,
            &["annotate", "mq", NAME, &format!("warrenmq.dev/{what}=now")],
        )?;
    }
    let is_published = "--for=jsonpath={.data.password-rotated-for}=bm93";
    kubectl(
        kubernetes,
        &["wait", is_published, &format!("secret/{BINDING}"), TIMEOUT],
    )?;
    eprintln!(
        "a new password is published after {:.1} s",
        started.elapsed().as_secs_f64()
    );
    apply(kubernetes, &json!(["mq.example.com"]))?;

    let mut ledger = Ledger::default();
    // One client reads the current Secret. The other has the values of its pod's start.
    for (client, expected) in clients.into_iter().zip([1, 0]) {
        let lines = client.finish()?;
        lines.iter().for_each(|line| ledger.record(line));
        let passwords = lines
            .iter()
            .filter(|line| *line == "another password")
            .count();
        ensure!(
            passwords == expected,
            "a client has used {passwords} new passwords, not {expected}"
        );
    }
    eprintln!(
        "{ledger} while password, certificate and CA were rotated, in {:.0} s",
        started.elapsed().as_secs_f64()
    );
    ledger.check(&found(Client::in_pod(
        kubernetes,
        NAMESPACE,
        BINDING,
        reader(&[NAME, "take"]),
    )?)?)?;
    let after = get(
        kubernetes,
        &format!("pod/{NAME}-0"),
        "{.metadata.uid} {.status.containerStatuses[0].restartCount}",
    )?;
    ensure!(
        after == pod,
        "the broker was restarted: {pod} before, {after} after"
    );
    kubectl(kubernetes, &["delete", "mq", NAME, TIMEOUT]).map(drop)
}

fn apply(kubernetes: &Kubernetes, names: &Value) -> Result<()> {
    let spec = json!({
        "storage": {"size": "1Gi", "deletionPolicy": "Delete"},
        "tls": {"caOverlap": OVERLAP, "dnsNames": names},
    });
    kubernetes.apply(&manifest(NAME, spec)).map(drop)
}

fn get(kubernetes: &Kubernetes, object: &str, path: &str) -> Result<String> {
    kubectl(
        kubernetes,
        &["get", object, "-o", &format!("jsonpath={path}")],
    )
}

fn kubectl(kubernetes: &Kubernetes, arguments: &[&str]) -> Result<String> {
    kubernetes.kubectl_in(NAMESPACE, arguments)
}
