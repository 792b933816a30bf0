//! `kubectl warren take-service`: applications reach a MessageQueue under the name of their old broker.

use std::io::Write;
use std::process::{ExitCode, Stdio};

use anyhow::Context;
use clap::Args;
use serde_json::{Value, json};

use super::{Kubectl, MISSING, exit_code};
use crate::error::CommandError;

const PURPOSE: &str = "the Service cannot be taken over";

#[derive(Debug, Args)]
pub(super) struct TakeService {
    /// Name of the MessageQueue.
    name: String,
    /// Name of the old broker's Service. It keeps its IP address, and is created if it does not exist.
    service: String,
}

impl TakeService {
    pub(super) fn run(&self, kubectl: &Kubectl) -> anyhow::Result<ExitCode> {
        kubectl.with_object(("messagequeue", &self.name), |queue| {
            check_migration(queue, &self.service)?;
            kubectl.with_object(("service", &self.name), |own| self.redirect(kubectl, own))
        })
    }

    /// Gives the old Service the selector and the ports of the MessageQueue's own one.
    fn redirect(&self, kubectl: &Kubectl, own: &Value) -> anyhow::Result<ExitCode> {
        let get = [
            "get",
            "service",
            &self.service,
            "--ignore-not-found",
            "--output=json",
        ];
        let output = kubectl
            .process()
            .args(get)
            .stderr(Stdio::inherit())
            .output()
            .context(MISSING)?;
        if !output.status.success() {
            return Ok(exit_code(output.status));
        }
        let old: Option<Value> = serde_json::from_slice(&output.stdout).ok();
        let verb = if old.is_some() { "replace" } else { "create" };
        let new = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": self.service}, "spec": {}});
        let service = redirected(old.unwrap_or(new), own)?;
        let mut process = kubectl.process();
        process.args([verb, "--filename=-"]).stdin(Stdio::piped());
        let mut process = process.spawn().context(MISSING)?;
        let mut input = process.stdin.take().context("kubectl has no input")?;
        input.write_all(service.to_string().as_bytes())?;
        // kubectl reads until its input is closed.
        drop(input);
        Ok(exit_code(process.wait()?))
    }
}

/// Checks that the migration does not need the Service any more.
fn check_migration(queue: &Value, service: &str) -> Result<(), CommandError> {
    if queue["spec"]["migrateFrom"].is_null() {
        return Ok(());
    }
    let reason =
        format!("the migration is running, and may reach the old broker through Service {service}");
    let hint = "stop the clients of the old broker, wait for the condition CutOver, and remove spec.migrateFrom";
    Err(CommandError::new(PURPOSE, 1, reason, hint))
}

/// Returns `service` with the selector and the ports of `own`.
fn redirected(mut service: Value, own: &Value) -> Result<Value, CommandError> {
    if let Some(owner) = service["metadata"]["ownerReferences"].get(0) {
        let [kind, name] = ["kind", "name"].map(|field| owner[field].as_str().unwrap_or_default());
        let reason = format!("it belongs to {kind} {name}, whose operator would undo the change");
        return Err(CommandError::new(
            PURPOSE,
            1,
            reason,
            "delete the old broker, and repeat the command",
        ));
    }
    let old_ports = service["spec"]["ports"].take();
    let old_port = |number: &Value| {
        let mut ports = old_ports.as_array().into_iter().flatten();
        ports.find(|port| port["port"] == *number)
    };
    let mut ports = own["spec"]["ports"].as_array().cloned().unwrap_or_default();
    let plain = json!(5672);
    if old_port(&plain).is_some() && !ports.iter().any(|port| port["port"] == plain) {
        let reason = "its clients use port 5672, and the MessageQueue has only TLS";
        return Err(CommandError::new(
            PURPOSE,
            1,
            reason,
            "set spec.tls.plainPort to true",
        ));
    }
    for port in &mut ports {
        port["nodePort"] =
            old_port(&port["port"]).map_or(Value::Null, |old| old["nodePort"].clone());
    }
    service["spec"]["ports"] = ports.into();
    service["spec"]["selector"] = own["spec"]["selector"].clone();
    Ok(service)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(ports: &[u16]) -> Value {
        let ports: Vec<_> = ports
            .iter()
            .map(|port| json!({"port": port, "nodePort": 30_001}))
            .collect();
        json!({"spec": {"selector": {"app": "new"}, "ports": ports}})
    }

    fn old() -> Value {
        let ports = json!([{"port": 5672, "nodePort": 30_002}, {"port": 15672}]);
        json!({"spec": {"clusterIP": "10.0.0.9", "selector": {"old": "yes"}, "ports": ports}})
    }

    #[test]
    fn service_keeps_its_addresses() {
        let ports = json!([{"port": 5671, "nodePort": null}, {"port": 5672, "nodePort": 30_002}]);
        assert_eq!(
            redirected(old(), &own(&[5671, 5672])).unwrap()["spec"],
            json!({"clusterIP": "10.0.0.9", "selector": {"app": "new"}, "ports": ports})
        );
    }

    #[test]
    fn service_that_would_not_work_is_refused() {
        let error = redirected(old(), &own(&[5671])).unwrap_err();
        assert!(error.to_string().contains("port 5672"), "{error}");
        let mut owned = old();
        owned["metadata"] =
            json!({"ownerReferences": [{"kind": "RabbitmqCluster", "name": "old"}]});
        let error = redirected(owned, &own(&[5672])).unwrap_err();
        assert!(error.to_string().contains("RabbitmqCluster old"), "{error}");
    }
}
