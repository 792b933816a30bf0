//! `kubectl warren recover`: restarts a cluster from one surviving volume after it has lost its quorum.
//!
//! The only step that changes anything is a single `cluster recover` in one pod, so the command is safe to interrupt.

use std::io::{self, Read};
use std::process::{ExitCode, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use serde_json::json;
use warren_config::CONTAINER_DATA_DIR;
use warren_contract::survey::{Diagnosis, ListedNode, LogState, Survey};

use super::{Kubectl, MISSING, Streams, exit_code};
use crate::error::{CONFLICT, CommandError, NOT_REACHABLE};
use crate::table::{Column, table};
use crate::{stderr, stdout};

/// How long to wait for a pod to respond. `kubectl exec` can hang for much longer if the pod's node is gone.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

const WHAT: &str = "cannot recover the cluster";

#[derive(Debug, Args)]
pub(super) struct Recover {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Abandon the volumes of unresponsive pods, for example after losing a zone.
    #[arg(long)]
    force: bool,
    /// Recover from this pod's volume, instead of the one with the newest message log.
    #[arg(long, value_name = "POD")]
    from: Option<String>,
}

impl Recover {
    pub(super) fn run(&self, kubectl: &Kubectl, name: &str) -> anyhow::Result<ExitCode> {
        kubectl.with_object(("statefulset", name), |set| {
            let replicas = set["spec"]["replicas"].as_u64().unwrap_or_default();
            let survey = Self::survey(kubectl, name, replicas)?;
            let rows: Vec<_> = survey
                .nodes
                .iter()
                .map(|node| json!({"pod": pod_of(node), "state": node.describe()}))
                .collect();
            stdout::print(table(&["pod", "state"].map(Column::new), &rows).as_bytes())?;
            let pod = pod_of(choose(&survey, self.force, self.from.as_deref())?);
            self.confirm(pod)?;
            self.recover(kubectl, pod, &survey)
        })
    }

    /// Surveys the cluster from every pod, since one that is partitioned from the rest may have a leader or the newest log.
    fn survey(kubectl: &Kubectl, name: &str, replicas: u64) -> anyhow::Result<Survey> {
        if replicas < 2 {
            let why = format!("{name} is not replicated (replicas: {replicas})");
            let hint = "set spec.replicas to the number of brokers that the cluster had";
            return Err(CommandError::new(WHAT, CONFLICT, why, hint).into());
        }
        let answers: Vec<_> = thread::scope(|scope| {
            let pods = (0..replicas).map(|ordinal| format!("{name}-{ordinal}"));
            let threads: Vec<_> = pods
                .map(|pod| scope.spawn(move || inspect(kubectl, &pod).context(pod)))
                .collect();
            threads.into_iter().flat_map(|it| it.join()).collect()
        });
        let mut surveys = Vec::new();
        for answer in answers {
            match answer {
                Ok(survey) => surveys.push(survey),
                Err(error) => stderr::print_line(&format!("cannot inspect pod {error:#}")),
            }
        }
        if surveys.is_empty() {
            let hint = "start a pod that still has its volume; see `kubectl describe messagequeue`";
            return Err(
                CommandError::new(WHAT, NOT_REACHABLE, "no broker is responding", hint).into(),
            );
        }
        Ok(merge(surveys))
    }

    fn confirm(&self, pod: &str) -> anyhow::Result<()> {
        let warning = format!(
            "\nThe cluster will continue with the volume of {pod} alone. Confirmed messages stored only on the other volumes will be \
             lost, and acknowledged messages may be redelivered. This cannot be undone.\n"
        );
        stdout::print(warning.as_bytes())?;
        if self.yes {
            return Ok(());
        }
        eprint!("Type yes to continue: ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        if answer.trim() != "yes" {
            let hint = "answer yes, or add --yes in a script";
            return Err(CommandError::new(WHAT, 1, "recovery was not confirmed", hint).into());
        }
        Ok(())
    }

    /// Recovers in `pod`, and waits until clients can connect.
    fn recover(&self, kubectl: &Kubectl, pod: &str, survey: &Survey) -> anyhow::Result<ExitCode> {
        // The broker checks again that the cluster has no leader, because the prompt may have been open for a while.
        let mut recover = kubectl.exec_in(pod, Streams::OutputOnly);
        recover.args([
            "cluster",
            "recover",
            "--accept-loss",
            "--data-dir",
            CONTAINER_DATA_DIR,
        ]);
        if self.force {
            recover.arg("--force");
        }
        let mut wait = kubectl.process();
        wait.args(["wait", "--for=condition=Ready", "--timeout=10m", "pod", pod]);
        for mut step in [recover, wait] {
            let status = step.stdout(Stdio::null()).status().context(MISSING)?;
            if !status.success() {
                return Ok(exit_code(status));
            }
        }
        stdout::print(next_steps(survey, pod, &kubectl.flags()).as_bytes())?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the survey of one pod.
fn inspect(kubectl: &Kubectl, pod: &str) -> anyhow::Result<Survey> {
    let mut process = kubectl.exec_in(pod, Streams::OutputOnly);
    process.args([
        "cluster",
        "inspect",
        "--json",
        "--data-dir",
        CONTAINER_DATA_DIR,
    ]);
    let mut child = process.stdout(Stdio::piped()).spawn().context(MISSING)?;
    let mut output = child
        .stdout
        .take()
        .context("cannot read kubectl's output")?;
    let (sender, received) = mpsc::channel();
    thread::spawn(move || {
        let mut json = Vec::new();
        let _ = sender.send(output.read_to_end(&mut json).map(|_| json));
    });
    let Ok(json) = received.recv_timeout(ANSWER_TIMEOUT) else {
        child.kill()?;
        child.wait()?;
        return Err(anyhow!("no response within {} s", ANSWER_TIMEOUT.as_secs()));
    };
    // kubectl has already printed the reason.
    ensure!(child.wait()?.success(), "`kubectl exec` failed");
    Ok(serde_json::from_slice(&json?)?)
}

/// Merges the pods' surveys. For each node, any response beats none, and a response that reports a leader beats any other.
fn merge(surveys: Vec<Survey>) -> Survey {
    let mut nodes: Vec<ListedNode> = Vec::new();
    for new in surveys.into_iter().flat_map(|survey| survey.nodes) {
        let has_leader = new.state.as_ref().is_some_and(|state| state.has_leader);
        match nodes.iter_mut().find(|known| known.address == new.address) {
            Some(known) if known.state.is_none() || has_leader => *known = new,
            Some(_) => {}
            None => nodes.push(new),
        }
    }
    Survey { nodes }
}

/// Picks the node to recover from, or validates the user's choice `from`.
fn choose<'a>(
    survey: &'a Survey,
    force: bool,
    from: Option<&str>,
) -> Result<&'a ListedNode, CommandError> {
    match survey.diagnosis() {
        Diagnosis::HasLeader => Err(refusal(
            "the cluster already has a leader",
            "no recovery is needed; `kubectl warren members` shows the state of the brokers",
        )),
        Diagnosis::MayElect if !force => Err(refusal(
            "the cluster may still elect a leader and keep all messages",
            "start the unresponsive pods. If their volumes are lost for good, add --force",
        )),
        _ if !force && survey.silent_node().is_some() => Err(refusal(
            "an unresponsive pod may have the newest message log",
            "start that pod. If its volume is lost for good, add --force",
        )),
        _ => match from {
            Some(pod) => named_node(survey, pod),
            None => best_node(survey),
        },
    }
}

fn named_node<'a>(survey: &'a Survey, pod: &str) -> Result<&'a ListedNode, CommandError> {
    let found = survey.nodes.iter().find(|node| pod_of(node) == pod);
    found.ok_or_else(|| {
        refusal(
            &format!("{pod} is not a broker pod of this MessageQueue"),
            "choose a pod from the table above",
        )
    })
}

fn best_node(survey: &Survey) -> Result<&ListedNode, CommandError> {
    let Some(best) = survey.best_survivor() else {
        return Err(refusal(
            "none of the responding pods has a complete message log",
            "if all volumes are lost, restore a backup to a new MessageQueue; see docs/guides/restore-a-cluster.md",
        ));
    };
    let Some(intact) = survey.intact_alternative() else {
        return Ok(best);
    };
    let corrupt = pod_of(best);
    let intact = pod_of(intact);
    Err(refusal(
        &format!("{corrupt} has the newest message log, but it is corrupt"),
        &format!(
            "take snapshots of both volumes. Then add `--from {intact}` to lose the newest messages, or `--from {corrupt}` to \
             lose the corrupt ones"
        ),
    ))
}

fn refusal(why: &str, hint: &str) -> CommandError {
    CommandError::new(WHAT, CONFLICT, why, hint)
}

/// Reports success and lists the volumes that the user has to delete. `flags` is appended to the suggested kubectl commands.
fn next_steps(survey: &Survey, survivor: &str, flags: &str) -> String {
    let mut text = format!(
        "\n{survivor} is serving clients again. Pods with empty volumes will replicate from it.\n"
    );
    for node in &survey.nodes {
        // A node without a member file joins like an empty one.
        let joins = node.state.as_ref().is_some_and(|state| {
            matches!(state.log, LogState::Empty | LogState::WithoutMemberFile(_))
        });
        let pod = pod_of(node);
        if !joins && pod != survivor {
            text += &format!(
                "{pod} cannot join with its old volume. Replace it:\n  kubectl delete pvc data-{pod} \
                 --wait=false{flags} && kubectl delete pod {pod}{flags}\n"
            );
        }
    }
    text
}

/// Returns `orders-2` for `orders-2.orders-nodes.shop.svc:5680`.
fn pod_of(node: &ListedNode) -> &str {
    node.address.split('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// The answer of a voter whose log ends with record `index`.
    fn voter(node: u64, index: u64, has_leader: bool) -> Value {
        let log = json!({"open": {"term": 1, "index": index}});
        json!({"node": node, "generation": 0, "has_leader": has_leader, "can_vouch": true, "voters": [0, 1, 2], "log": log})
    }

    fn survey(states: [Value; 3]) -> Survey {
        let node = |(ordinal, state)| json!({"address": format!("orders-{ordinal}.orders-nodes:5680"), "state": state});
        let nodes: Vec<_> = states.into_iter().enumerate().map(node).collect();
        serde_json::from_value(json!({ "nodes": nodes })).unwrap()
    }

    #[test]
    fn unresponsive_pods_are_abandoned_only_by_force() {
        let survey = survey([Value::Null, voter(1, 7, false), Value::Null]);
        let refusal = choose(&survey, false, None).unwrap_err().to_string();
        assert!(refusal.contains("--force"), "{refusal}");
        assert_eq!(pod_of(choose(&survey, true, None).unwrap()), "orders-1");
        let steps = next_steps(&survey, "orders-1", " -n shop");
        assert_eq!(steps.matches(" -n shop").count(), 4, "{steps}");
        assert!(steps.contains("data-orders-0") && steps.contains("data-orders-2"));
        assert!(!steps.contains("data-orders-1"), "{steps}");
    }

    #[test]
    fn unresponsive_pod_may_have_the_newest_log_after_a_lost_quorum() {
        let mut states = [Value::Null, voter(1, 7, false), voter(2, 7, false)];
        states[1]["can_vouch"] = json!(false);
        states[2]["can_vouch"] = json!(false);
        let survey = survey(states);
        assert_eq!(survey.diagnosis(), Diagnosis::QuorumLost);
        assert!(choose(&survey, false, None).is_err());
        assert!(choose(&survey, true, None).is_ok());
    }

    #[test]
    fn user_chooses_between_a_corrupt_log_and_an_older_one() {
        let mut corrupt = voter(1, 0, false);
        corrupt["log"] = json!({"corrupt": {"term": 1, "index": 8}});
        let survey = survey([Value::Null, corrupt, voter(2, 7, false)]);
        let refusal = choose(&survey, true, None).unwrap_err().to_string();
        for pod in ["orders-1", "orders-2"] {
            assert!(refusal.contains(&format!("--from {pod}")), "{refusal}");
            assert_eq!(pod_of(choose(&survey, true, Some(pod)).unwrap()), pod);
        }
        assert!(choose(&survey, true, Some("orders-3")).is_err());
    }

    #[test]
    fn leader_behind_a_partition_prevents_a_forced_recovery() {
        let merged = merge(vec![
            survey([voter(0, 7, false), Value::Null, Value::Null]),
            survey([Value::Null, voter(1, 9, true), voter(2, 9, true)]),
        ]);
        let refusal = choose(&merged, true, None).unwrap_err().to_string();
        assert!(refusal.contains("has a leader"), "{refusal}");
    }
}
