//! The replicas of a MessageQueue.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::installation::wait_until_ready;
use crate::kubernetes::Kubernetes;
use crate::machine::process::{HANG, wait_until};

/// A MessageQueue whose number of replicas changes.
#[derive(Debug, Clone, Copy)]
pub struct Replicas<'a> {
    /// The Kubernetes of the MessageQueue.
    pub kubernetes: &'a Kubernetes,
    /// Namespace.
    pub namespace: &'a str,
    /// Name of the MessageQueue.
    pub queue: &'a str,
}

impl Replicas<'_> {
    /// Requests this number of replicas. [`Self::wait_for`] waits for them.
    ///
    /// # Errors
    /// The API server rejects the number.
    pub fn request(&self, replicas: u32) -> Result<()> {
        self.patch(&json!({"replicas": replicas}))
    }

    /// Changes the specification.
    ///
    /// # Errors
    /// The API server rejects the change.
    pub fn patch(&self, spec: &Value) -> Result<()> {
        let patch = json!({"spec": spec}).to_string();
        let patch = ["patch", "mq", self.queue, "--type=merge", "-p", &patch];
        self.kubectl(&patch).map(drop)
    }

    /// Returns the broker's image of each pod.
    ///
    /// # Errors
    /// The API server does not answer.
    pub fn images(&self) -> Result<Vec<String>> {
        let selector = format!(
            "app.kubernetes.io/name=warren-broker,warrenmq.dev/messagequeue={}",
            self.queue
        );
        let output = "jsonpath={.items[*].spec.containers[?(@.name==\"broker\")].image}";
        let images = self.kubectl(&["get", "pods", "-l", &selector, "-o", output])?;
        Ok(images.split_whitespace().map(str::to_owned).collect())
    }

    /// Waits until this number of brokers has joined the cluster, and the MessageQueue is ready.
    ///
    /// # Errors
    /// A broker does not join within five minutes.
    pub fn wait_for(&self, replicas: u32) -> Result<()> {
        let joined = format!("--for=jsonpath={{.status.joinedReplicas}}={replicas}");
        let queue = format!("mq/{}", self.queue);
        self.kubectl(&["wait", "--timeout=5m", &joined, &queue])?;
        wait_until_ready(self.kubernetes, self.namespace, &queue)
    }

    /// Waits until the status names the leader of the cluster, and returns its pod's name.
    ///
    /// # Errors
    /// The status names no leader within [`HANG`].
    pub fn leader(&self) -> Result<String> {
        self.leader_except(None)
    }

    /// Waits until another pod than `last` leads the cluster, and returns its name. The status still names `last` until
    /// the operator has noticed the new leader.
    ///
    /// # Errors
    /// The status names no other leader within [`HANG`].
    pub fn leader_after(&self, last: &str) -> Result<String> {
        self.leader_except(Some(last))
    }

    fn leader_except(&self, last: Option<&str>) -> Result<String> {
        const LEADER: &str = "{range .status.members[?(@.role==\"Leader\")]}{.name}{end}";
        let mut leader = String::new();
        wait_until(HANG, || {
            leader = self.members(LEADER)?;
            Ok(!leader.is_empty() && Some(leader.as_str()) != last)
        })
        .with_context(|| format!("the status names {leader:?} as the leader"))?;
        Ok(leader)
    }

    /// Returns the name of the node with the leader's pod.
    ///
    /// # Errors
    /// The status names no leader, or its pod does not exist.
    pub fn node_of_leader(&self) -> Result<String> {
        let pod = self.leader()?;
        self.kubectl(&["get", "pod", &pod, "-o", "jsonpath={.spec.nodeName}"])
    }

    /// Returns the broker pods with their roles, a line each.
    ///
    /// # Errors
    /// The API server does not answer.
    pub fn roles(&self) -> Result<String> {
        self.members("{range .status.members[*]}{.name} {.role}{\"\\n\"}{end}")
    }

    /// Kills the broker of a pod with SIGKILL, and deletes the pod so that no back-off delays its restart.
    ///
    /// # Errors
    /// The broker does not run on this machine, or the API server does not delete the pod.
    pub fn kill(&self, pod: &str) -> Result<()> {
        self.kubernetes.kill_container(self.namespace, pod)?;
        self.force_delete(pod)
    }

    /// Deletes a pod without its grace period. The kubelet still sends SIGTERM first, so a leader can hand over.
    ///
    /// # Errors
    /// The API server does not delete the pod.
    pub fn force_delete(&self, pod: &str) -> Result<()> {
        let delete = ["delete", "pod", pod];
        let options = ["--grace-period=0", "--force", "--wait=false"];
        self.kubectl(&[delete, options].concat()).map(drop)
    }

    /// Deletes the volume of a pod as after a loss, and waits until the broker has a new one and is ready.
    ///
    /// # Errors
    /// The new broker does not become ready within five minutes.
    pub fn replace_volume(&self, pod: &str) -> Result<()> {
        let claim = format!("data-{pod}");
        let uid = [
            "get",
            "pvc",
            &claim,
            "--ignore-not-found",
            "-o",
            "jsonpath={.metadata.uid}",
        ];
        let before = self.kubectl(&uid)?;
        self.kubectl(&["delete", "pvc", &claim, "--wait=false"])?;
        self.kubectl(&["delete", "pod", pod])?;
        wait_until(HANG, || {
            let after = self.kubectl(&uid)?;
            Ok(!after.is_empty() && after != before)
        })
        .with_context(|| format!("{pod} gets no new volume"))?;
        let is_ready = ["--for=condition=Ready", "--timeout=5m"];
        self.kubectl(&[&["wait", "pod", pod], &is_ready[..]].concat())
            .map(drop)
    }

    fn members(&self, template: &str) -> Result<String> {
        let output = format!("jsonpath={template}");
        self.kubectl(&["get", "mq", self.queue, "-o", &output])
    }

    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.kubernetes.kubectl_in(self.namespace, arguments)
    }
}
