//! `kubectl warren ui`: opens the management UI in a browser, already logged in.
//!
//! A URL ends up in the browser's history and in the process list, so it must not contain the token. The plugin trades the token
//! for a one-time login code instead, which the UI in turn trades for a session.

use std::process::{Command as Process, ExitCode};

use clap::Args;
use serde_json::json;
use warren_contract::session::{CODE_PATH, LoginCode};

use super::session::Session;
use super::{Kubectl, exit_code};
use crate::management_client::{Call, ManagementClient};
use crate::{stderr, stdout};

/// How long to wait for a login code.
const TIMEOUT_SECONDS: u64 = 30;

#[derive(Debug, Args)]
pub(super) struct Ui {
    /// Print the link instead of opening a browser. It works once, within two minutes.
    #[arg(long)]
    print: bool,
}

impl Ui {
    /// Forwards a port to the MessageQueue `name` and opens the UI. Runs until the user interrupts it.
    pub(super) fn run(&self, kubectl: &Kubectl, name: &str) -> anyhow::Result<ExitCode> {
        let Session {
            token, mut forward, ..
        } = Session::open(kubectl, name)?;
        let code = request_login_code(&forward.address, token)?;
        let url = format!("http://{}/#code={code}", forward.address);
        if self.print || !open_browser(&url) {
            stdout::print(format!("{url}\n").as_bytes())?;
        }
        stderr::print_line("forwarding the management UI; press Ctrl-C to stop");
        Ok(exit_code(forward.process.wait()?))
    }
}

fn request_login_code(address: &str, token: String) -> anyhow::Result<String> {
    let client = ManagementClient::with_token(format!("http://{address}"), token, TIMEOUT_SECONDS);
    let purpose = "cannot log in to the management UI";
    let call = Call::post(purpose, CODE_PATH, &json!({}));
    // Getting a code changes nothing that matters, so a lost response is an ordinary failure.
    let response = client
        .call(&call)
        .map_err(|error| error.with_failure(purpose))?;
    Ok(call.decode::<LoginCode>(&response)?.code)
}

/// Opens `url` in the default browser, and returns whether that worked.
fn open_browser(url: &str) -> bool {
    let program = if cfg!(target_os = "macos") {
        "open"
    } else {
        "xdg-open"
    };
    let opened = Process::new(program).arg(url).status();
    opened.is_ok_and(|status| status.success())
}
