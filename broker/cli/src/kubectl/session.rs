//! Reaches a broker's management API from the user's machine, through `kubectl port-forward`.

use std::os::unix::process::CommandExt;
use std::process::{Command as Process, ExitCode, Stdio};

use anyhow::{Context, ensure};

use super::tenant::SharedBroker;
use super::{Forward, Kubectl, MISSING, Streams, exit_code};
use crate::management_client::TOKEN_VARIABLE;

/// The management API's plain HTTP port in a broker pod.
const MANAGEMENT_PORT: u16 = 15672;

/// A port-forward to the management API, and the token to use with it.
pub(super) struct Session {
    pub(super) forward: Forward,
    pub(super) token: String,
    /// The tenant's virtual host, if the broker is shared.
    pub(super) vhost: Option<String>,
}

impl Session {
    /// Connects to the MessageQueue `name`: as a tenant if it is shared, and otherwise with the token of one of its pods.
    pub(super) fn open(kubectl: &Kubectl, name: &str) -> anyhow::Result<Self> {
        if let Some(shared) = SharedBroker::named(kubectl, name) {
            return shared.open();
        }
        let output = kubectl
            .exec(name, Streams::OutputOnly)
            .arg("token")
            .stderr(Stdio::inherit())
            .output()
            .context(MISSING)?;
        ensure!(
            output.status.success(),
            "cannot get a token from MessageQueue {name}"
        );
        Ok(Self {
            forward: kubectl.forward(&format!("statefulset/{name}"), MANAGEMENT_PORT)?,
            token: String::from_utf8_lossy(&output.stdout).trim().to_owned(),
            vhost: None,
        })
    }

    /// Runs a `warren` command on this machine. `needs_vhost` adds the tenant's virtual host to its arguments.
    pub(super) fn run(
        &self,
        command: &[&str],
        arguments: &[String],
        needs_vhost: bool,
    ) -> anyhow::Result<ExitCode> {
        let mut process = Process::new(std::env::current_exe()?);
        process.arg0("warren").args(command).args(arguments);
        process.arg(format!("--url=http://{}", self.forward.address));
        if needs_vhost && let Some(vhost) = &self.vhost {
            process.arg(format!("--vhost={vhost}"));
        }
        let status = process.env(TOKEN_VARIABLE, &self.token).status()?;
        Ok(exit_code(status))
    }
}
