//! Three replicas, and the end of their leader while a program publishes.

use std::collections::BTreeSet;

use anyhow::Result;
use warren_testkit::applications::client::Client;
use warren_testkit::applications::workers::{Interruption, found, publisher, reader};
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::installation::wait_until_ready;
use warren_testkit::kubernetes::Kubernetes;

use crate::conversation::MessageCounts;
use crate::sample::{BINDING, NAMESPACE, QUEUE};
use crate::step::step;

/// Messages that are published before the leader ends, and again after it.
const CONFIRMS: &str = "500";

/// Deletes the leader's pod, and counts the messages that another broker has. Also returns the pod of the new leader.
pub(crate) fn run_failover(kubernetes: &Kubernetes) -> Result<(MessageCounts, String)> {
    let replicas = Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: QUEUE,
    };
    let command =
        format!(r#"kubectl patch mq {QUEUE} --type=merge -p '{{"spec":{{"replicas":3}}}}'"#);
    step(&command, || {
        replicas.request(3)?;
        replicas.wait_for(3)?;
        let roles = replicas.roles()?;
        Ok((
            format!("three brokers have the same messages:\n{roles}"),
            (),
        ))
    })?;
    let leader = replicas.leader()?;
    let title = format!(
        "kubectl delete pod {leader} --force, while Python publishes and waits for each confirm"
    );
    step(&title, || delete_leader(replicas, &leader))
}

fn delete_leader(
    replicas: Replicas<'_>,
    leader: &str,
) -> Result<(String, (MessageCounts, String))> {
    let start = |program| Client::in_pod(replicas.kubernetes, NAMESPACE, BINDING, program);
    let prefix = format!("order-{}", std::process::id());
    let arguments = [prefix.as_str(), CONFIRMS];
    let publisher = start(publisher("publisher", &arguments))?;
    let observed = Interruption::observe(publisher, || replicas.force_delete(leader))?;
    let next_leader = replicas.leader_after(leader)?;
    wait_until_ready(replicas.kubernetes, NAMESPACE, &format!("pod/{leader}"))?;
    replicas.wait_for(3)?;
    let found: BTreeSet<_> = found(start(reader(&["orders", "take"]))?)?
        .into_iter()
        .collect();
    let sent = observed.confirmed().count();
    let received = observed.confirmed().filter(|name| found.contains(*name));
    let counts = MessageCounts {
        sent,
        received: received.count(),
    };
    let summary = format!(
        "the client reconnected, and its longest wait for a confirm was {:.1} s\n\
         {sent} messages confirmed, {} lost\n{}",
        observed.longest_wait.as_secs_f64(),
        sent - counts.received,
        replicas.roles()?,
    );
    Ok((summary, (counts, next_leader)))
}
