//! `warren drain`: lets consumers finish their messages before their applications stop.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use hyper::Method;
use serde_json::json;
use warren_contract::drains::{DrainProgress, DrainRequest, PATH, SelectedQueues};

use crate::error::{CommandError, NOT_FOUND, TIMEOUT};
use crate::management_client::{Call, ManagementClient, encode, json as response_json};
use crate::output::plural;
use crate::stdout;

pub(super) const EXAMPLES: &str = "\
Examples:
  warren drain 10.0.0.7
  warren drain 10.0.0.7 --queue invoices --queue 'tasks.*' --vhost shop
  warren drain 10.0.0.7 --end";

/// How often to poll the number of unacknowledged messages.
const INTERVAL: Duration = Duration::from_millis(500);

const PURPOSE: &str = "cannot drain the clients";

#[derive(Debug, Args)]
pub struct Drain {
    /// A client's IP address or pod UID. If one client has several, separate them with commas.
    #[arg(required = true, value_name = "CLIENT")]
    clients: Vec<String>,
    /// Resume deliveries after this many seconds (1 to 3600).
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Queue to drain; * is a wildcard. Default: all except exclusive and auto-delete queues.
    #[arg(long = "queue", value_name = "QUEUE", conflicts_with = "end")]
    queues: Vec<String>,
    /// Virtual host of these queues.
    #[arg(long, default_value = "/", requires = "queues")]
    vhost: String,
    /// Resume deliveries now.
    #[arg(long)]
    end: bool,
    #[command(flatten)]
    client: ManagementClient,
}

impl Drain {
    /// Stops deliveries to the clients, and waits until they have no unacknowledged messages.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        if self.end {
            for name in self.names() {
                self.end(name)?;
            }
            return Ok(());
        }
        self.check_queues()?;
        let deadline = Instant::now() + Duration::from_secs(self.seconds);
        let started = self.begin_all()?;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            // Rounded up, so that the drains do not expire before the deadline.
            let seconds = (left.as_secs() + 1).min(self.seconds);
            let held = self.renew(seconds, deadline, started)?;
            if held == 0 {
                return Ok(stdout::print(self.summary(seconds).as_bytes())?);
            }
            if left.is_zero() {
                let what = "the drain timed out";
                let reason = format!(
                    "the consumers still hold {} after {} s",
                    plural(held, "message"),
                    self.seconds
                );
                let hint = "increase --seconds, or stop the applications anyway. Their messages will be redelivered to other consumers";
                return Err(CommandError::new(what, TIMEOUT, reason, hint).into());
            }
            sleep(INTERVAL.min(left));
        }
    }

    /// Rejects a name or pattern that matches no queue. Otherwise a typo would look like a successful drain.
    fn check_queues(&self) -> Result<(), CommandError> {
        for queue in &self.queues {
            let vhost = encode(&self.vhost);
            let name = encode(&regular_expression(queue));
            let path = format!("/api/queues/{vhost}?page=1&page_size=1&use_regex=true&name={name}");
            let call = call(Method::GET, &path, String::new());
            if response_json(&self.client.call(&call)?)["filtered_count"] == 0 {
                let reason = format!(
                    "no queue in virtual host '{}' matches '{queue}'",
                    self.vhost
                );
                return Err(call.error(NOT_FOUND, reason, "check --queue and --vhost"));
            }
        }
        Ok(())
    }

    /// Describes a completed drain.
    fn summary(&self, seconds: u64) -> String {
        let result = if self.queues.is_empty() {
            "the consumers hold no messages, so it is safe to stop applications that acknowledge after processing".to_owned()
        } else {
            format!(
                "the consumers hold no messages from {} in virtual host '{}'",
                self.queues.join(", "),
                self.vhost
            )
        };
        format!("{result}; deliveries resume in {seconds} s\n")
    }

    /// Returns the addresses and UIDs of all clients.
    fn names(&self) -> impl Iterator<Item = &str> {
        self.clients.iter().flat_map(|client| client.split(','))
    }

    /// Starts the drains and returns the node's start time. Fails if a client isn't connected, since its address is probably wrong.
    fn begin_all(&self) -> Result<u64, CommandError> {
        let mut started = None;
        for client in &self.clients {
            let mut is_connected = false;
            for name in client.split(',') {
                let answer = self.begin(name, self.seconds)?;
                is_connected |= answer.connections != 0;
                started.get_or_insert(answer.node_started_ms);
            }
            if !is_connected {
                let reason = format!("there are no connections from {client}");
                let hint = "if the application is running, look up its address with `warren connections`. This client and those \
                            listed before it stay drained until --seconds have passed or you use --end";
                return Err(CommandError::new(
                    "the drain is incomplete",
                    NOT_FOUND,
                    reason,
                    hint,
                ));
            }
        }
        Ok(started.unwrap_or_default())
    }

    /// Renews the drains and returns the number of unacknowledged messages. Fails if the node's start time is no longer `started`.
    fn renew(&self, seconds: u64, deadline: Instant, started: u64) -> Result<u64, CommandError> {
        let mut held = 0;
        for name in self.names() {
            let answer = self.begin(name, seconds)?;
            if answer.node_started_ms != started {
                let reason =
                    "a restart or leader change interrupted the drain and closed the connections";
                return Err(CommandError::new(
                    PURPOSE,
                    1,
                    reason,
                    "try again once the clients have reconnected",
                ));
            }
            if !answer.renewed && Instant::now() < deadline {
                // Our renewal has just restarted the drain, so undo that.
                self.end(name)?;
                let reason = format!("another command ended the drain of {name}");
                return Err(CommandError::new(PURPOSE, 1, reason, "try again"));
            }
            held += answer.unacked;
        }
        Ok(held)
    }

    /// Drains an address or a pod for `seconds`, and returns the response.
    fn begin(&self, name: &str, seconds: u64) -> Result<DrainProgress, CommandError> {
        let queues = self
            .queues
            .iter()
            .map(|queue| SelectedQueues::new(&self.vhost, queue, queue.contains('*')));
        let body = json!(DrainRequest {
            seconds,
            queues: (!self.queues.is_empty()).then(|| queues.collect())
        });
        self.client
            .fetch(&call(Method::PUT, &path(name), body.to_string()))
    }

    fn end(&self, client: &str) -> Result<(), CommandError> {
        let path = path(client);
        let call = Call {
            purpose: "cannot end the drain",
            ..call(Method::DELETE, &path, String::new())
        };
        match self.client.call(&call) {
            Err(error) if error.code == NOT_FOUND => Err(call.error(
                NOT_FOUND,
                format!("{client} is not being drained"),
                "check the address",
            )),
            answer => answer.map(drop),
        }
    }
}

/// Converts a wildcard pattern to a regular expression for the management API's name filter.
fn regular_expression(pattern: &str) -> String {
    let mut expression = String::from("^");
    for character in pattern.chars() {
        if character == '*' {
            expression.push('.');
        } else if r"\.+?()|[]{}^$".contains(character) {
            expression.push('\\');
        }
        expression.push(character);
    }
    expression + "$"
}

fn path(client: &str) -> String {
    format!("{PATH}/{}", encode(client))
}

fn call(method: Method, path: &str, body: String) -> Call<'_> {
    Call {
        method,
        body: body.into(),
        ..Call::get(PURPOSE, path, "administrator")
    }
}
