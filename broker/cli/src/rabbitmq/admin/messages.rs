//! `rabbitmqadmin publish` and `get`.

use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use serde_json::{Value, json};

use super::api::{Api, PURPOSE, usage};
use super::fields::{JsonObject, json_object};
use super::options::Format;
use super::table::print_rows;
use crate::error::{self, CommandError};
use crate::rabbitmq::node::{failure, path, print};

#[derive(Debug, Args)]
pub(super) struct Publish {
    /// The version 2 keyword.
    #[arg(value_name = "message", value_parser = ["message"], hide_possible_values = true)]
    noun: Option<String>,
    /// Name of the exchange. Default: the default exchange.
    #[arg(short, long)]
    exchange: Option<String>,
    /// Routing key; for the default exchange, the name of the queue.
    #[arg(short = 'k', long, required_unless_present = "exchange")]
    routing_key: Option<String>,
    /// Body of the message.
    #[arg(short = 'm', long, conflicts_with = "payload_file")]
    payload: Option<String>,
    /// Encoding of --payload.
    #[arg(long, default_value = "string", value_parser = ["string", "base64"], requires = "payload")]
    payload_encoding: String,
    /// File containing the body, or - for standard input.
    #[arg(short = 'f', long, value_name = "FILE", default_value = "-")]
    payload_file: PathBuf,
    /// Properties as a JSON object. With `{"delivery_mode": 2}`, the message survives a restart.
    #[arg(short, long, default_value = "{}", value_parser = json_object)]
    properties: JsonObject,
}

impl Publish {
    pub(super) fn run(self, api: &Api) -> Result<(), CommandError> {
        let (payload, encoding) = match self.payload {
            Some(payload) => (payload, self.payload_encoding.as_str()),
            None => {
                let bytes = error::read(PURPOSE, &self.payload_file, "the payload")?;
                (BASE64_STANDARD.encode(bytes), "base64")
            }
        };
        let body = json!({
            "routing_key": self.routing_key.unwrap_or_default(),
            "payload": payload,
            "payload_encoding": encoding,
            "properties": self.properties,
        });
        let exchange = match self.exchange.as_deref() {
            None | Some("") => "amq.default",
            Some(name) => name,
        };
        let path = path("/api/exchanges/{}/{}/publish", &[api.vhost(), exchange]);
        if api.post(&path, &body)?["routed"] == true {
            return api.confirm("Message published");
        }
        // RabbitMQ's tool succeeds here, and scripts depend on that.
        print("Message published but NOT routed")
    }
}

#[derive(Debug, Args)]
pub(super) struct Get {
    /// The version 2 keyword. With it, the command removes the messages by default.
    #[arg(value_name = "messages", value_parser = ["messages"], hide_possible_values = true)]
    noun: Option<String>,
    /// Name of the queue.
    #[arg(short, long)]
    queue: String,
    /// Maximum number of messages.
    #[arg(short, long, default_value_t = 1)]
    count: usize,
    /// ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false.
    #[arg(short, long, alias = "ackmode", value_name = "MODE")]
    ack_mode: Option<String>,
    /// Encoding of the payloads. With auto, only binary ones are in Base64.
    #[arg(long, default_value = "auto", value_parser = ["auto", "base64"])]
    encoding: String,
}

impl Get {
    pub(super) fn run(&self, api: &Api) -> Result<(), CommandError> {
        if api.options.format() == Format::Bash {
            return Err(usage(
                "--format bash cannot print payloads",
                "use --format raw_json",
            ));
        }
        let mode = match self.ack_mode.as_deref() {
            Some(mode) => mode,
            None if self.noun.is_some() => "ack_requeue_false",
            None => "ack_requeue_true",
        };
        let body = json!({"count": self.count, "ackmode": mode, "encoding": self.encoding});
        let path = path("/api/queues/{}/{}/get", &[api.vhost(), &self.queue]);
        let columns = [
            "routing_key",
            "exchange",
            "message_count",
            "payload",
            "payload_bytes",
            "payload_encoding",
            "properties",
            "redelivered",
        ];
        let messages = api.post(&path, &body)?;
        print_rows(&api.options, &messages, &columns)?;
        // Once the messages are removed, failing could make a script discard the only copy.
        if mode.ends_with("requeue_true") {
            self.check_complete(&messages)?;
        }
        Ok(())
    }

    /// Fails if the response size limit cut off messages, because a script may take success as permission to purge the queue.
    fn check_complete(&self, messages: &Value) -> Result<(), CommandError> {
        if let Some(messages) = messages.as_array()
            && messages.len() < self.count
            && messages
                .last()
                .is_some_and(|last| last["message_count"] != 0)
        {
            let reason = format!(
                "only {} messages fit in the response, but the queue has more",
                messages.len()
            );
            return Err(failure(
                reason,
                "use `warren peek --json`, which has no such limit",
            ));
        }
        Ok(())
    }
}
