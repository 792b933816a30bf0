//! Exports messages from [quarantined](warren_storage::quarantine) log records.

use std::collections::HashSet;

use serde_json::Value;
use warren_engine::node_log::log::location;
use warren_model::command::{
    Command, EntryError, EntryHeader, decode_command, decode_compaction, intact_publishes,
};
use warren_model::{Message, ShardId};
use warren_storage::{Files, Kind, OpenError, Recovered, Tag, read_quarantined};
use warren_transfer::message;

use crate::routes::messages::{PayloadFormat, to_json as message_json};

/// What [`export_quarantined`] could not export.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Omitted {
    /// Records that are corrupt or can't be decoded.
    pub records: u64,
    /// Messages that were routed to several queues, and whose body is stored outside the quarantined records.
    pub messages: u64,
}

/// Calls `visit` with each message in the quarantined records called `name`, in the management API's JSON format.
/// Returns what it had to leave out.
///
/// # Errors
/// Fails if the files can't be read or were written by an incompatible version.
pub fn export_quarantined(
    files: &impl Files,
    name: &str,
    mut visit: impl FnMut(Value),
) -> Result<Omitted, OpenError> {
    let mut omitted = Omitted::default();
    let mut exported = HashSet::new();
    read_quarantined(files, name, |found| {
        let (place, payload) = match found {
            Recovered::Record {
                tag,
                position,
                stamp,
                payload,
                ..
            } => {
                omitted.records += u64::from(check_format(tag, &payload).is_err());
                (location(position).stamped(stamp), payload)
            }
            Recovered::Corrupt {
                position,
                stamp,
                payload,
                ..
            } => {
                omitted.records += 1;
                (location(position).stamped(stamp), payload)
            }
            Recovered::Snapshot(_) => return,
        };
        // Search by checksum, which also finds the intact messages of an unreadable record.
        for (publish, at) in intact_publishes(place, &payload) {
            let start = (at.offset - place.at.offset) as usize;
            let command = payload.slice(start..start + publish.len());
            if let Some(body) = publish.link() {
                omitted.messages += u64::from(!exported.contains(&body));
            } else if let Ok(message) = Message::from_log(&command, at.stamped(place.stamp)) {
                exported.insert(at);
                visit(to_json(&message));
            }
        }
    })?;
    Ok(omitted)
}

/// Checks that a record with messages can be decoded completely.
fn check_format(tag: Tag, mut payload: &[u8]) -> Result<(), EntryError> {
    if tag.kind == Kind::Compaction {
        decode_compaction(payload, |_, _| {})?;
    } else if tag.kind == Kind::Entry && tag.shard != ShardId::METADATA.0 {
        for _ in 0..EntryHeader::decode(&mut payload)?.commands {
            if let Command::Publish(publish) = decode_command(&mut payload)? {
                publish.check_exchange()?;
            }
        }
    }
    Ok(())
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
