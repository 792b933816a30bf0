//! Looks inside the fixtures' message logs, to check that this version would write the same bytes and that the fixtures are as
//! varied as they are meant to be.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use warren_model::ShardId;
use warren_model::command::{EntryHeader, decode_command};
use warren_queue::Shard;
use warren_replication::MEMBERS_SHARD;
use warren_storage::{FileDisk, Kind, Log, Options, Recovered, owner_of_log};
use warren_topology::Change;

use crate::{for_each_generation, unpack};

#[test]
fn old_snapshots_and_topology_changes_encode_to_the_same_bytes() -> Result<()> {
    for_each_generation(check)
}

pub(crate) fn check(generation: &Path) -> Result<()> {
    let directory = unpack(generation, "node-0")?;
    let disk = FileDisk::open(directory.path().join("log"))?;
    let options = Options {
        cluster_id: owner_of_log(&disk)?.unwrap_or_default(),
        ..Options::default()
    };
    let mut recovered = Vec::new();
    Log::open(disk, options, |item| recovered.push(item))?;

    let mut has_checkpoint = false;
    let mut has_members = false;
    let mut commands = BTreeSet::new();
    let mut changes = BTreeSet::new();
    for item in recovered {
        match item {
            Recovered::Snapshot(snapshot) if snapshot.shard == MEMBERS_SHARD => {}
            Recovered::Snapshot(snapshot) if snapshot.shard == ShardId::METADATA.0 => {
                check_changes(&snapshot.payload)?;
            }
            Recovered::Snapshot(snapshot) => {
                let encoded = Shard::restore(&snapshot.payload)?.snapshot().encode();
                ensure!(
                    encoded == snapshot.payload,
                    "the snapshot of shard {} changed\nfrom {:?}\n  to {encoded:?}",
                    snapshot.shard,
                    &snapshot.payload[..]
                );
                has_checkpoint = true;
            }
            Recovered::Record { tag, payload, .. } => match tag.kind {
                Kind::Entry if tag.shard == ShardId::METADATA.0 => {
                    changes.extend(check_changes(&payload)?);
                }
                Kind::Entry => commands.extend(command_kinds(&payload)?),
                Kind::Members => has_members = true,
                _ => {}
            },
            corrupt => anyhow::bail!("{corrupt:?}"),
        }
    }
    ensure!(has_checkpoint && has_members);
    // The rest take a resumed consumer or a restore (commands 14 and 15), or a migration (changes 24 and 26). Change 7 only
    // occurs in snapshots.
    ensure!(
        (1..=13).all(|kind| commands.contains(&kind)),
        "the log has only these commands: {commands:?}"
    );
    ensure!(
        (1..=25).all(|kind| changes.contains(&kind) || [7, 24].contains(&kind)),
        "the log has only these topology changes: {changes:?}"
    );
    Ok(())
}

/// Checks that each topology change in `bytes` encodes to the bytes it was decoded from. Returns their kinds.
fn check_changes(mut bytes: &[u8]) -> Result<Vec<u8>> {
    let mut kinds = Vec::new();
    while let Some(kind) = bytes.first() {
        kinds.push(*kind);
        let (change, len) = Change::decode(bytes)?;
        let mut encoded = Vec::new();
        change.encode(&mut encoded);
        ensure!(encoded == bytes[..len], "{change:?} has a new encoding");
        bytes = &bytes[len..];
    }
    Ok(kinds)
}

/// Returns the kind of each command in a shard's entry.
fn command_kinds(mut entry: &[u8]) -> Result<Vec<u8>> {
    let mut kinds = Vec::new();
    for _ in 0..EntryHeader::decode(&mut entry)?.commands {
        kinds.extend(entry.first());
        decode_command(&mut entry)?;
    }
    Ok(kinds)
}
