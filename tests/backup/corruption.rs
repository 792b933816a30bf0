//! Objects are deleted, corrupted and withheld at random while brokers restart. No restore may return other messages than those of
//! its moment, and `list`, `verify` and the status must agree with the restores.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;
use warren_storage::Random;
use warren_testkit::machine::process::retry;
use warren_testkit::sample::{first_seed, sample_size};
use warren_testkit::{Broker, HANG};

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, flip_bit, numbers, take_messages, text, wait_for,
};

/// The time of a moment, and the numbers of the messages in the queue then.
type Moment = (String, Vec<u64>);

#[test]
fn each_restore_equals_the_model_or_fails_as_the_reports_say() -> Result<()> {
    let first = first_seed(1);
    for seed in first..first + sample_size(1, 20) as u64 {
        check(Random(seed)).with_context(|| format!("seed {seed}"))?;
    }
    Ok(())
}

fn check(mut random: Random) -> Result<()> {
    let store = Store::in_directory()?;
    let config = format!("{SMALL_LOG}{}verify_seconds = 1", store.backup());
    let mut node = Node::start(&config)?;
    archived(&node.broker)?;
    let mut moments = Vec::<Moment>::new();
    let mut queue = 0..0;
    let mut withheld = Vec::new();
    let mut untouched = BTreeSet::new();
    for _ in 0..12 {
        let mut publisher = Publisher::connect(node.broker.address)?;
        if !queue.is_empty() && random.once_in(3) {
            publisher.connection.purge_queue("orders")?;
            queue.start = queue.end;
        }
        let end = queue.end + 1 + random.below(80) as u64;
        publisher.publish("orders", queue.end..end, 1_000)?;
        queue.end = end;
        let time = archived(&node.broker)?["latest"]
            .as_str()
            .context("a time")?
            .to_owned();
        moments.push((time, numbers(queue.clone())));
        untouched.extend(objects(&store, "manifests")?);
        let object = random_object(&store, &mut random)?;
        let fault = random.below(6);
        if fault < 3 {
            untouched.remove(&object);
        }
        match fault {
            0 => fs::remove_file(object)?,
            1 => flip_bit(&object)?,
            2 => {
                withheld.push((fs::read(&object)?, object.clone()));
                fs::remove_file(object)?;
            }
            3 => node = node.restart(&config)?,
            _ => {}
        }
    }
    // The broker may have used the number of a missing last manifest again.
    for (bytes, object) in withheld.into_iter().filter(|(_, object)| !object.exists()) {
        fs::write(object, bytes)?;
    }
    retry(HANG, || {
        ensure!(
            store.messages("orders")? == numbers(queue.clone()),
            "the latest moment is old"
        );
        Ok(())
    })?;
    // The second verification from now has begun after the repair.
    for _ in 0..2 {
        let now = Timestamp::now();
        wait_for(&node.broker, |state| {
            time_of(&state["backup"]["last_verified"]) > Some(now)
        })?;
    }
    let listed = retry(HANG, || {
        let status = node.broker.api("/api/warren/backup")?;
        let listed = store.run("list", &[])?;
        ensure!(
            status["backup"]["gaps"] == listed["gaps"],
            "{status} differs from {listed}"
        );
        ensure!(
            status["backup"]["earliest"] == listed["earliest"],
            "{status} differs from {listed}"
        );
        ensure!(
            node.run(&["status"]).is_err() == has_corruption(&listed),
            "{status}"
        );
        Ok(listed)
    })?;
    node.broker.kill()?;
    untouched.retain(|manifest| !manifest.exists());
    ensure!(untouched.is_empty(), "the broker has deleted {untouched:?}");
    ensure!(
        store.run("verify", &[]).is_err() == has_corruption(&listed),
        "{listed}"
    );
    moments
        .iter()
        .try_for_each(|moment| check_restore(&store, &listed, moment))
}

fn check_restore(store: &Store, listed: &Value, (time, expected): &Moment) -> Result<()> {
    let is_listed = is_listed(listed, time.parse()?);
    match store.restore(Some(time)) {
        Ok((directory, _)) => {
            ensure!(is_listed, "{time} can be restored: {listed}");
            let found = take_messages(Broker::start(&directory)?.address, "orders")?;
            ensure!(
                found == *expected,
                "{time} has {found:?} instead of {expected:?}"
            );
        }
        Err(error) => {
            ensure!(!is_listed, "{time} is in no gap of {listed}: {error}");
            check_reason(&error)?;
        }
    }
    Ok(())
}

/// Returns whether the output of `list` promises a time.
pub(crate) fn is_listed(listed: &Value, time: Timestamp) -> bool {
    let at = Some(time);
    let is_in_gap = |gap: &Value| time_of(&gap["after"]) < at && at < time_of(&gap["before"]);
    let period = time_of(&listed["earliest"])..=time_of(&listed["latest"]);
    period.contains(&at) && !gaps(listed).any(is_in_gap)
}

/// Checks that the error of a restore names a corrupt object or another time.
pub(crate) fn check_reason(error: &anyhow::Error) -> Result<()> {
    let text = error.to_string();
    let reasons = ["is missing", "does not match its checksum", "Choose "];
    ensure!(reasons.iter().any(|reason| text.contains(reason)), "{text}");
    Ok(())
}

fn random_object(store: &Store, random: &mut Random) -> Result<PathBuf> {
    let mut objects = objects(store, ["parts", "manifests"][random.below(2)])?;
    ensure!(!objects.is_empty(), "the backup has no objects");
    Ok(objects.swap_remove(random.below(objects.len())))
}

fn objects(store: &Store, directory: &str) -> Result<Vec<PathBuf>> {
    let mut objects = store.objects(directory)?;
    // An unfinished upload has a '#' in its name. Without any intact manifest, the owner of a backup is unknown.
    objects.retain(|path| {
        !text(path).contains('#') && !text(path).ends_with("manifests/00000000000000000001")
    });
    Ok(objects)
}

fn gaps(listed: &Value) -> impl Iterator<Item = &Value> {
    listed["gaps"].as_array().into_iter().flatten()
}

pub(crate) fn has_corruption(listed: &Value) -> bool {
    gaps(listed).any(|gap| gap["corrupt"] == true)
}

fn time_of(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}
