//! Objects are deleted and corrupted at random after their writer has ended, so nothing repairs them. A model says which
//! restores must still succeed.

use std::fs;
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::Timestamp;
use warren_storage::Random;
use warren_testkit::sample::{first_seed, sample_size};
use warren_testkit::{Broker, HANG, wait_until};

use crate::corruption::{check_reason, has_corruption, is_listed};
use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, flip_bit, now, numbers, take_messages, text,
};

/// A period in which the queue did not change.
struct Period {
    /// In milliseconds since 1970.
    times: Range<u64>,
    messages: Range<u64>,
    /// A restore of its start needs no objects with other numbers.
    objects: RangeInclusive<u64>,
}

#[test]
fn corruption_costs_only_the_moments_that_need_the_object() -> Result<()> {
    let first = first_seed(1);
    for seed in first..first + sample_size(1, 20) as u64 {
        check(Random(seed)).with_context(|| format!("seed {seed}"))?;
    }
    Ok(())
}

fn check(mut random: Random) -> Result<()> {
    let store = Store::in_directory()?;
    let history = write_history(&store, &mut random)?;
    let mut manifests = store.objects("manifests")?;
    // An interrupted upload has a '#' in its name.
    manifests.retain(|path| !text(path).contains('#'));
    let parts = store.objects("parts")?;
    // No neighbour shows that the first or the last manifest is missing.
    let mut faults = vec![
        (&manifests[0], true),
        (&manifests[manifests.len() - 1], true),
    ];
    for objects in [&manifests, &parts] {
        for is_deleted in [true, false] {
            faults.push((&objects[random.below(objects.len())], is_deleted));
        }
    }
    for (object, is_deleted) in faults {
        let intact = fs::read(object)?;
        if is_deleted || intact.is_empty() {
            fs::remove_file(object)?;
        } else {
            flip_bit(object)?;
        }
        // `list` downloads no parts.
        let is_list_exact = is_deleted || manifests.contains(object);
        check_restores(
            &store,
            &history,
            number_of(object)?,
            is_list_exact,
            &mut random,
        )
        .with_context(|| format!("{}, deleted: {is_deleted}", object.display()))?;
        fs::write(object, intact)?;
    }
    store.run("verify", &[]).map(drop)
}

/// Publishes, consumes, kills the broker before its uploads, and makes a full backup.
fn write_history(store: &Store, random: &mut Random) -> Result<Vec<Period>> {
    let config = format!("{SMALL_LOG}{}", store.backup());
    let mut node = Node::start(&config)?;
    let mut history = Vec::new();
    let mut messages = 0..0;
    let mut first_object = 1;
    for step in 0..6 {
        if step == 3 {
            first_object = last_manifest(store)? + 1;
            node.run(&["full-backup"])?;
        }
        let mut publisher = Publisher::connect(node.broker.address)?;
        for _ in 0..random.below(20).min(messages.clone().count()) {
            publisher.connection.get("orders")?;
            messages.start += 1;
        }
        let end = messages.end + 1 + random.below(80) as u64;
        publisher.publish("orders", messages.end..end, 1_000)?;
        messages.end = end;
        if random.once_in(3) {
            node = node.restart(&config)?;
        }
        let latest = archived(&node.broker)?["latest"].take();
        let start = serde_json::from_value::<Timestamp>(latest)?.as_millisecond() as u64;
        wait_until(HANG, || Ok(now() > start))?;
        history.push(Period {
            times: start..now(),
            messages: messages.clone(),
            objects: first_object..=last_manifest(store)?,
        });
    }
    // The heartbeat follows a manifest within a second.
    let end = history.last().context("a period")?.times.start;
    wait_until(HANG, || {
        let beat: serde_json::Value =
            serde_json::from_slice(&fs::read(store.path("heartbeat/writer"))?)?;
        Ok(beat["written"]["time"].as_u64() >= Some(end))
    })?;
    node.broker.kill()?;
    Ok(history)
}

/// Restores the start of each period, a random time in it, and the latest moment. `corrupt`: the number of the corrupt object.
fn check_restores(
    store: &Store,
    history: &[Period],
    corrupt: u64,
    is_list_exact: bool,
    random: &mut Random,
) -> Result<()> {
    let listed = store.run("list", &[])?;
    let is_verified = store.run("verify", &[]).is_ok();
    ensure!(
        !is_list_exact || is_verified != has_corruption(&listed),
        "{listed}"
    );
    for period in history {
        let Range { start, end } = period.times;
        for millis in [start, start + random.below((end - start) as usize) as u64] {
            let time = Timestamp::from_millisecond(millis as i64)?;
            let is_restored = restore(store, Some(&time.to_string()), period)?;
            ensure!(
                !is_list_exact || is_restored == is_listed(&listed, time),
                "{time}: {listed}"
            );
            if millis == start && !is_restored {
                ensure!(
                    period.objects.contains(&corrupt),
                    "{time} does not need the object"
                );
                ensure!(!is_verified, "verify succeeds without {time}");
            }
        }
    }
    let has_latest = restore(store, None, history.last().context("a period")?)?;
    ensure!(
        has_latest || !is_verified,
        "verify succeeds without the latest moment"
    );
    Ok(())
}

/// Returns true if a restore has the messages of `period`, and false if it fails with a reason.
fn restore(store: &Store, time: Option<&str>, period: &Period) -> Result<bool> {
    match store.restore(time) {
        Ok((directory, _)) => {
            let found = take_messages(Broker::start(&directory)?.address, "orders")?;
            ensure!(
                found == numbers(period.messages.clone()),
                "{time:?} has {found:?}"
            );
            Ok(true)
        }
        Err(error) => check_reason(&error).map(|()| false),
    }
}

fn last_manifest(store: &Store) -> Result<u64> {
    number_of(store.objects("manifests")?.last().context("a manifest")?)
}

fn number_of(object: &Path) -> Result<u64> {
    let name = object.file_name().context("a name")?.to_string_lossy();
    Ok(name[..20].parse()?)
}
