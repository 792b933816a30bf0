//! Exports messages from [quarantined](warren_storage::quarantine) log records.

use std::ops::Range;

use bytes::Bytes;
use serde_json::Value;
use warren_engine::node_log::log::location;
use warren_model::command::{Command, EntryError, EntryHeader, decode_command, decode_compaction};
use warren_model::{Message, Place, ShardId};
use warren_storage::{Files, Kind, OpenError, Recovered, Tag, read_quarantined};
use warren_transfer::message;

use crate::routes::messages::{PayloadFormat, to_json as message_json};

/// Calls `visit` with each message in the quarantined records called `name`, in the management API's JSON format.
/// Returns the number of unreadable records.
///
/// # Errors
/// Fails if the files can't be read or were written by an incompatible version.
pub fn export_quarantined(
    files: &impl Files,
    name: &str,
    mut visit: impl FnMut(Value),
) -> Result<u64, OpenError> {
    let mut unreadable = 0;
    read_quarantined(files, name, |found| {
        let Recovered::Record {
            tag,
            position,
            stamp,
            payload,
            ..
        } = found
        else {
            unreadable += 1;
            return;
        };
        match messages(tag, location(position).stamped(stamp), &payload) {
            Ok(messages) => messages.iter().map(to_json).for_each(&mut visit),
            Err(_) => unreadable += 1,
        }
    })?;
    Ok(unreadable)
}

/// Returns the messages in the payload of the record at `place`.
fn messages(tag: Tag, place: Place, payload: &Bytes) -> Result<Vec<Message>, EntryError> {
    let mut messages = Vec::new();
    for range in publish_commands(tag, payload)? {
        let command_at = place
            .at
            .part(range.start as u32, range.len() as u32)
            .ok_or(EntryError::Truncated)?;
        messages.push(Message::from_log(
            &payload.slice(range),
            command_at.stamped(place.stamp),
        )?);
    }
    Ok(messages)
}

/// Returns the ranges of the publish commands in the payload of a record.
fn publish_commands(tag: Tag, payload: &[u8]) -> Result<Vec<Range<usize>>, EntryError> {
    let mut ranges = Vec::new();
    if tag.kind == Kind::Compaction {
        decode_compaction(payload, |_, range| ranges.push(range))?;
        // A message is referenced once per queue it was routed to.
        ranges.dedup();
    } else if tag.kind == Kind::Entry && tag.shard != ShardId::METADATA.0 {
        let mut rest = payload;
        for _ in 0..EntryHeader::decode(&mut rest)?.commands {
            let start = payload.len() - rest.len();
            if let Command::Publish(publish) = decode_command(&mut rest)?
                && publish.link().is_none()
            {
                ranges.push(start..start + publish.len());
            }
        }
    }
    Ok(ranges)
}

fn to_json(message: &Message) -> Value {
    let format = PayloadFormat {
        base64: false,
        truncate: usize::MAX,
    };
    let mut json = message_json(&message::Message::head_of(message), message.body(), format);
    if let Some(fields) = json.as_object_mut() {
        // This field only makes sense for a delivery from a queue.
        fields.remove("redelivered");
    }
    json
}
