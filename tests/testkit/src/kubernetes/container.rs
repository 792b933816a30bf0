//! Processes of a pod's container, for tests that kill or disconnect them. They run on this machine
//! with both providers.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::Kubernetes;
use crate::command::output_of;
use crate::machine::process::ProcessId;

/// A running container.
#[derive(Debug)]
pub struct Container {
    /// ID in the container engine.
    id: String,
    processes: Vec<ProcessId>,
}

impl Container {
    /// Finds the container of `pod`.
    ///
    /// # Errors
    /// The pod has no running container on this machine.
    pub fn of(kubernetes: &Kubernetes, namespace: &str, pod: &str) -> Result<Self> {
        Self::with_status(kubernetes, namespace, pod, "containerStatuses")
    }

    /// Finds the first sidecar of `pod`, which is an init container.
    ///
    /// # Errors
    /// The pod has no running sidecar on this machine.
    pub fn sidecar_of(kubernetes: &Kubernetes, namespace: &str, pod: &str) -> Result<Self> {
        Self::with_status(kubernetes, namespace, pod, "initContainerStatuses")
    }

    fn with_status(
        kubernetes: &Kubernetes,
        namespace: &str,
        pod: &str,
        statuses: &str,
    ) -> Result<Self> {
        let id = format!("jsonpath={{.status.{statuses}[0].containerID}}");
        let said = kubernetes.kubectl(&["-n", namespace, "get", "pod", pod, "-o", &id])?;
        let (_, id) = said
            .split_once("://")
            .with_context(|| format!("the pod {pod} has no container: {said:?}"))?;
        let entries = std::fs::read_dir("/proc").context("list the processes")?;
        let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let is_inside = |pid: &u32| {
            std::fs::read_to_string(format!("/proc/{pid}/cgroup"))
                .is_ok_and(|groups| groups.contains(id))
        };
        let processes: Vec<_> = pids.filter(is_inside).filter_map(ProcessId::of).collect();
        ensure!(
            !processes.is_empty(),
            "no process of this machine belongs to the pod {pod}"
        );
        Ok(Self {
            id: id.to_owned(),
            processes,
        })
    }

    /// ID in the container engine. A restart changes it.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Resident memory of all processes in bytes.
    ///
    /// # Errors
    /// A process has ended.
    pub fn memory(&self) -> Result<u64> {
        let resident = |process: &ProcessId| {
            let path = format!("/proc/{}/status", process.pid());
            let status = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
            let kilobytes = line.and_then(|line| line.split_whitespace().next());
            let kilobytes: u64 = kilobytes.context("the process has ended")?.parse()?;
            Ok(kilobytes * 1_024)
        };
        self.processes.iter().map(resident).sum()
    }

    /// Kills all processes of the container with SIGKILL.
    ///
    /// # Errors
    /// This process has no permission.
    pub fn kill(&self) -> Result<()> {
        self.processes.iter().try_for_each(|process| process.kill())
    }

    /// Drops all packets from the container to these addresses until the returned value is dropped.
    ///
    /// # Errors
    /// nft is missing or has no permission.
    pub fn block_traffic_to(&self, addresses: &[&str]) -> Result<TrafficBlock> {
        let process = *self
            .processes
            .first()
            .context("a container has a process")?;
        let block = TrafficBlock(process);
        let addresses = addresses.join(", ");
        block.nft(&format!(
            "table inet {TABLE} {{ chain out {{ type filter hook output priority 0; ip daddr {{ {addresses} }} drop; }}; }}"
        ))?;
        Ok(block)
    }
}

/// Name of the nftables table that drops the packets.
const TABLE: &str = "warren_cut";

/// A rule that drops packets from a container to an address.
#[derive(Debug)]
pub struct TrafficBlock(ProcessId);

impl TrafficBlock {
    fn nft(&self, rules: &str) -> Result<()> {
        let target = format!("--target={}", self.0.pid());
        output_of(Command::new("nsenter").args([&target, "--net", "--", "nft", rules])).map(drop)
    }
}

impl Drop for TrafficBlock {
    fn drop(&mut self) {
        // The network namespace of an ended process does not exist any more.
        if self.0.is_running()
            && let Err(error) = self.nft(&format!("delete table inet {TABLE}"))
        {
            eprintln!("cannot unblock the traffic of a pod: {error:#}");
        }
    }
}
