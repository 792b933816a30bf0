//! `warren drain`: lets consumers finish their messages before their applications stop.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use hyper::Method;
use serde_json::{Value, json};

use crate::error::{CommandError, NOT_FOUND};
use crate::management_client::{Call, ManagementClient, encode, json as response_json};
use crate::stdout;

pub(super) const EXAMPLES: &str = "\
Examples:
  warren drain 10.0.0.7
  warren drain 10.0.0.7 --queue invoices --queue 'tasks.*' --vhost shop
  warren drain 10.0.0.7 --end";

/// Interval at which the command asks for the messages that the consumers hold.
const INTERVAL: Duration = Duration::from_millis(500);

const PURPOSE: &str = "the clients cannot be drained";

/// Exit code if the consumers have not finished in time.
const TIMEOUT: u8 = 7;

#[derive(Debug, Args)]
pub struct Drain {
    /// IP address of a client, or the UID of its pod. Commas separate several names of one client.
    #[arg(required = true, value_name = "CLIENT")]
    clients: Vec<String>,
    /// Seconds after which the deliveries resume, 1 to 3600.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Queue to drain, in which * stands for any characters. Default: all except exclusive and auto-delete queues.
    #[arg(long = "queue", value_name = "QUEUE", conflicts_with = "end")]
    queues: Vec<String>,
    /// Virtual host of these queues.
    #[arg(long, default_value = "/", requires = "queues")]
    vhost: String,
    /// Resume the deliveries now.
    #[arg(long)]
    end: bool,
    #[command(flatten)]
    client: ManagementClient,
}

impl Drain {
    /// Stops the deliveries to the consumers of the clients, and waits until they hold no messages.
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
            let held = self.renew(seconds, deadline, &started)?;
            if held == 0 {
                return Ok(stdout::print(self.summary(seconds).as_bytes())?);
            }
            if left.is_zero() {
                let what = "the consumers have not finished";
                let reason = format!("unacknowledged messages after {} s: {held}", self.seconds);
                let hint = "choose more --seconds, or stop the applications: other consumers then get the messages again";
                return Err(CommandError::new(what, TIMEOUT, reason, hint).into());
            }
            sleep(INTERVAL.min(left));
        }
    }

    /// Refuses a misspelt name or pattern, of which the clients would hold no messages.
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

    /// Describes the end of a drain.
    fn summary(&self, seconds: u64) -> String {
        let result = if self.queues.is_empty() {
            "the consumers hold no messages, and their applications can stop if they acknowledge after their work".to_owned()
        } else {
            format!(
                "the consumers hold no messages of {} in virtual host '{}'",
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

    /// Begins the drains, and refuses a client without a connection. Its address is probably wrong. Returns the start time of the node.
    fn begin_all(&self) -> Result<Value, CommandError> {
        let mut started = None;
        for client in &self.clients {
            let mut is_connected = false;
            for name in client.split(',') {
                let answer = self.begin(name, self.seconds)?;
                is_connected |= answer["connections"] != 0;
                started.get_or_insert_with(|| answer["node_started_ms"].clone());
            }
            if !is_connected {
                let reason = format!("no connection comes from {client}");
                let hint = "if the application runs, find its address with `warren connections`. This client and those \
                            before it stay drained for --seconds, or until --end";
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

    /// Renews the drains in the node that has `started` at this time, and returns the number of messages that the clients hold.
    fn renew(&self, seconds: u64, deadline: Instant, started: &Value) -> Result<u64, CommandError> {
        let mut held = 0;
        for name in self.names() {
            let answer = self.begin(name, seconds)?;
            if answer["node_started_ms"] != *started {
                let reason = "the broker has restarted or has a new leader, which has interrupted the drain and the connections";
                return Err(CommandError::new(
                    PURPOSE,
                    1,
                    reason,
                    "repeat the command when the clients have reconnected",
                ));
            }
            if answer["renewed"] == false && Instant::now() < deadline {
                // The request has begun the drain again.
                self.end(name)?;
                let reason = format!("another command has ended the drain of {name}");
                return Err(CommandError::new(PURPOSE, 1, reason, "repeat the command"));
            }
            held += answer["unacked"].as_u64().unwrap_or_default();
        }
        Ok(held)
    }

    /// Drains an address or a pod for `seconds`, and returns the answer.
    fn begin(&self, name: &str, seconds: u64) -> Result<Value, CommandError> {
        let body = self.body(seconds).to_string();
        Ok(response_json(&self.client.call(&call(
            Method::PUT,
            &path(name),
            body,
        ))?))
    }

    fn body(&self, seconds: u64) -> Value {
        let mut queues = Vec::new();
        for queue in &self.queues {
            let field = if queue.contains('*') {
                "pattern"
            } else {
                "name"
            };
            queues.push(json!({"vhost": self.vhost, field: queue}));
        }
        if queues.is_empty() {
            return json!({ "seconds": seconds });
        }
        json!({"seconds": seconds, "queues": queues})
    }

    fn end(&self, client: &str) -> Result<(), CommandError> {
        let path = path(client);
        let call = Call {
            purpose: "the drain cannot be ended",
            ..call(Method::DELETE, &path, String::new())
        };
        match self.client.call(&call) {
            Err(error) if error.code == NOT_FOUND => Err(call.error(
                NOT_FOUND,
                format!("{client} is not drained"),
                "check the address",
            )),
            answer => answer.map(drop),
        }
    }
}

/// Converts a pattern with `*` for the filter of the management API.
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
    format!("/api/warren/drains/{}", encode(client))
}

fn call(method: Method, path: &str, body: String) -> Call<'_> {
    Call {
        method,
        body: body.into(),
        ..Call::get(PURPOSE, path, "administrator")
    }
}
