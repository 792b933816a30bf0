//! Checks the recovery of a shard with any bytes: a snapshot, an entry and a compaction record. The
//! shard never panics, and a restored snapshot encodes to the same state.

use warren_model::command::{EntryHeader, encode_create};
use warren_model::{Location, Message, QueueId};
use warren_queue::Shard;

/// Replays `bytes` as an entry and as a compaction record, and restores them as a snapshot.
pub(crate) fn check(bytes: &[u8]) {
    let at = Location {
        segment: 1,
        offset: 24,
        len: 1 << 20,
    };
    let _ = Message::from_publish(bytes.to_vec().into());
    let _ = Message::from_log(&bytes.to_vec().into(), at);
    // Commands of an entry name queues. The first byte is the number of existing queues.
    let Some((count, rest)) = bytes.split_first() else {
        return;
    };
    let mut shard = Shard::new();
    for queue in 0..u32::from(count % 4) {
        let header = EntryHeader {
            commands: 1,
            epoch_start: false,
            now_ms: 0,
            epoch: 0,
        };
        let mut create = header.encode().to_vec();
        encode_create(QueueId(queue), &mut create);
        shard.replay(at, &create).expect("the entry is valid");
    }
    let _ = shard.apply_compaction(at, rest);
    let _ = shard.replay(at, rest);
    check_snapshot(&shard);
    if let Ok(mut shard) = Shard::restore(bytes) {
        check_snapshot(&shard);
        shard.become_leader();
    }
}

fn check_snapshot(shard: &Shard) {
    let snapshot = shard.snapshot();
    let encoded = snapshot.encode();
    let again = Shard::restore(&encoded).expect("an encoded snapshot is valid");
    assert_eq!(again.snapshot().encode(), encoded);
    assert_eq!(again.totals().messages.ready, shard.totals().messages.ready);
    let live = snapshot.live();
    let live_records = snapshot.live_records(&live.keys().copied().collect());
    assert_eq!(
        live_records
            .iter()
            .map(|record| record.references.len() as u64)
            .sum::<u64>(),
        shard.totals().messages.ready
    );
}
