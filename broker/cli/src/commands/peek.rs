//! `warren peek` and `dead-letters`: show waiting messages without consuming them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};
use warren_contract::messages::{DeathGroup, PeekedMessage};

use super::columns::ROUTING_KEY;
use super::messages::{QueueName, REQUEST_MESSAGES};
use super::selection::Filter;
use crate::error::{CommandError, NOT_FOUND};
use crate::management_client::ManagementClient;
use crate::output::{Format, OutputFlags, plural, pretty_json};
use crate::table::{CellFormat, Column, table};
use crate::{stderr, stdout};

pub(super) const PEEK_EXAMPLES: &str = "\
Examples:
  warren peek orders
  warren peek orders --search 'order 1042' --header tenant=acme
  warren peek orders --skip 1000 --count 5 --json | jq -r '.[].payload'";

pub(super) const DEAD_LETTERS_EXAMPLES: &str = "\
Examples:
  warren dead-letters orders.dead
  warren dead-letters orders.dead --reason rejected --since 2h
  warren dead-letters orders.dead --search 'order 1042' --json

Pass the same filters to `warren replay`, `move` or `discard` to act on these messages.";

const PURPOSE: &str = "cannot read the messages";

/// Tables truncate payloads to this many bytes.
const SHOWN_BYTES: u64 = 100;

const POSITION: Column<'_> = Column::named("position", "place");
const ID: Column<'_> = Column::new("id");
const FAILURE: Column<'_> = Column::named("last-failure", "death.failure");
const PAYLOAD: Column<'_> = Column::new("payload");

const DEAD_LETTER_COLUMNS: &[Column<'_>] = &[
    Column::named("time", "death.time").shown_as(CellFormat::Time),
    Column::named("reason", "death.reason"),
    Column::named("source", "death.source"),
    Column::named("attempts", "death.attempts"),
    ID,
];

#[derive(Debug, Args)]
pub struct Peek {
    #[command(flatten)]
    queue: QueueName,
    /// Number of messages to show.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Number of messages to skip first.
    #[arg(long, default_value_t = 0)]
    skip: u64,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    client: ManagementClient,
}

impl Peek {
    /// Prints ready messages.
    pub(super) fn print_messages(&self) -> anyhow::Result<()> {
        self.mention_older_messages()?;
        let mut ids = Vec::new();
        let (messages, first_column) = if self.filter.is_empty() {
            (self.read_head()?, POSITION)
        } else {
            let limit = Some(self.skip.saturating_add(self.count));
            ids = self.filter.find(&self.queue, &self.client, limit)?.ids;
            (self.read_page(&ids)?, ID)
        };
        let text = match self.output.format() {
            Format::Json => pretty_json(&json!(messages)),
            Format::Text => {
                let columns = [
                    first_column,
                    Column::new("exchange"),
                    ROUTING_KEY,
                    Column::new("redelivered"),
                    Column::named("size", "payload_bytes").shown_as(CellFormat::Bytes),
                ];
                message_table(&columns, &messages)
            }
        };
        stdout::print(text.as_bytes())?;
        Ok(self.finish(&ids, &messages)?)
    }

    /// Prints the number of matching dead letters by reason, source and last failure, and then a page of them.
    pub(super) fn print_dead_letters(&self) -> anyhow::Result<()> {
        self.mention_older_messages()?;
        let matches = self.filter.find(&self.queue, &self.client, None)?;
        let messages = self.read_page(&matches.ids)?;
        let (total, counts) = if self.filter.has_ids() {
            let mut counts = BTreeMap::new();
            for death in messages.iter().filter_map(|it| it.death.clone()) {
                let group = (death.reason, death.source, death.failure);
                *counts.entry(group).or_default() += 1;
            }
            (messages.len(), counts)
        } else {
            (matches.ids.len(), matches.groups)
        };
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        let mut groups = Vec::new();
        for ((reason, source, failure), count) in counts {
            groups.push(json!(DeathGroup {
                reason,
                source,
                failure,
                count
            }));
        }
        if self.output.format() == Format::Json {
            let report = json!({"apiVersion": "warren/v1", "total": total, "groups": groups, "messages": messages});
            stdout::print(pretty_json(&report).as_bytes())?;
            return Ok(self.finish(&matches.ids, &messages)?);
        }
        let mut text = message_table(DEAD_LETTER_COLUMNS, &messages);
        if !groups.is_empty() {
            let mut columns = Vec::from(["count", "reason", "source"].map(Column::new));
            if groups.iter().any(|group| group.get("failure").is_some()) {
                columns.push(Column::named(FAILURE.name, "failure"));
            }
            text = format!("{}\n{text}", table(&columns, &groups));
        }
        stdout::print(text.as_bytes())?;
        if messages.len() < total {
            stderr::print_line(&format!(
                "showing {} of {total} messages; use --count, --skip or a filter to see others",
                messages.len()
            ));
        }
        Ok(self.finish(&matches.ids, &messages)?)
    }

    fn mention_older_messages(&self) -> Result<(), CommandError> {
        if let Some(old) = self.queue.replaced_queue(&self.client, PURPOSE)? {
            stderr::print_line(&format!(
                "older messages are in '{}' until the change to this queue's arguments finishes",
                old.escape_debug()
            ));
        }
        Ok(())
    }

    /// Returns the query parameter that suits the output format.
    fn options(&self) -> String {
        match self.output.format() {
            Format::Text => format!("truncate={SHOWN_BYTES}"),
            // Plain JSON cannot represent every header type, such as decimals.
            Format::Json => "typed_headers=true".to_owned(),
        }
    }

    fn read_head(&self) -> Result<Vec<PeekedMessage>, CommandError> {
        let mut messages = Vec::new();
        // Responses are limited in size, so this may take several requests.
        while (messages.len() as u64) < self.count {
            let count = (self.count - messages.len() as u64).min(REQUEST_MESSAGES);
            let skip = self.skip.saturating_add(messages.len() as u64);
            let query = format!("count={count}&skip={skip}&{}", self.options());
            let more = self.queue.read_messages(&self.client, &query)?;
            if more.is_empty() {
                break;
            }
            messages.extend(more);
        }
        Ok(messages)
    }

    /// Returns the part of `ids` that `--skip` and `--count` select.
    fn page<'a>(&self, ids: &'a [String]) -> &'a [String] {
        let ids = ids.get(self.skip as usize..).unwrap_or_default();
        &ids[..ids.len().min(self.count as usize)]
    }

    fn read_page(&self, ids: &[String]) -> Result<Vec<PeekedMessage>, CommandError> {
        self.queue
            .read_by_id(&self.client, self.page(ids), &self.options())
    }

    /// Says what the output lacks. Fails if a message that the user named with `--id` is gone.
    fn finish(&self, ids: &[String], shown: &[PeekedMessage]) -> Result<(), CommandError> {
        if self.output.format() == Format::Text && shown.iter().any(is_truncated) {
            stderr::print_line(&format!(
                "payloads are truncated to {SHOWN_BYTES} bytes; add --json to see them in full"
            ));
        }
        let gone = self.page(ids).len().saturating_sub(shown.len());
        if self.filter.has_ids() && gone > 0 {
            let reason = format!(
                "{} not found in '{}'",
                plural(gone as u64, "message"),
                self.queue.queue
            );
            let hint = "check the IDs. A message that is consumed, or held by a consumer, is no longer waiting";
            return Err(CommandError::new(PURPOSE, NOT_FOUND, reason, hint));
        }
        Ok(())
    }
}

fn is_truncated(message: &PeekedMessage) -> bool {
    message.content.payload_bytes > SHOWN_BYTES
}

/// Returns a table with `columns`, then the last failure if any message has one, and then the payload.
fn message_table(columns: &[Column<'_>], messages: &[PeekedMessage]) -> String {
    let mut columns = columns.to_vec();
    let mut deaths = messages.iter().filter_map(|it| it.death.as_ref());
    if deaths.any(|death| death.failure.is_some()) {
        columns.push(FAILURE);
    }
    columns.push(PAYLOAD);
    let row = |message: &PeekedMessage| {
        let mut payload = message.content.payload.clone();
        if message.content.payload_encoding == "base64" {
            payload.insert_str(0, "base64:");
        }
        if is_truncated(message) {
            payload.push('…');
        }
        let mut row = json!(message);
        row["payload"] = payload.into();
        row
    };
    table(&columns, &messages.iter().map(row).collect::<Vec<Value>>())
}
