//! Restores to random moments, checked against a model of the queues.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;
use warren_storage::Random;
use warren_testkit::Broker;
use warren_testkit::sample::sample_size;

use crate::setup::{
    Node, Publisher, SMALL_LOG, Store, archived, now, numbers, take_messages, text,
};

/// The last queue has no consumer, so checkpoints retain and compact its segments.
const QUEUES: [&str; 3] = ["first", "second", "backlog"];

/// The numbers of the messages in each queue.
type Queues = [Range<u64>; 3];

/// A change of the queues. Times are milliseconds since 1970.
struct Step {
    began: u64,
    /// The time at which the broker had confirmed the change.
    confirmed: u64,
    /// The time at which the backup was known to have it.
    archived: Option<u64>,
    after: Queues,
}

struct Model {
    steps: Vec<Step>,
    random: Random,
}

#[test]
fn restore_to_a_random_moment_has_the_queues_of_that_moment() -> Result<()> {
    let seed = warren_testkit::sample::first_seed(1);
    check_moments(Random(seed)).with_context(|| format!("seed {seed}"))
}

fn check_moments(random: Random) -> Result<()> {
    let store = Store::in_directory()?;
    let config = format!("{SMALL_LOG}{}", store.backup());
    let mut node = Node::start(&config)?;
    let mut model = Model::begin(&node.broker, random)?;
    // Small messages give manifests with several moments, and large ones many bases.
    for len in [20, 5_000, 20, 5_000] {
        model.change_for_a_second(&node.broker, len)?;
        node = node.restart(&config)?;
        model.wait_for_backup(&node.broker)?;
    }
    node.broker.kill()?;
    let first = model.steps[0].archived.context("it is archived")?;
    let span = now() - first;
    for _ in 0..sample_size(12, 50) {
        let time = first + model.random.next_u64() % span;
        model.check_or_nearest(&store, time)?;
    }
    let mut between = moments_between_manifests(&store)?;
    between.retain(|time| *time >= first);
    ensure!(!between.is_empty(), "all moments are ends of manifests");
    for _ in 0..2 {
        let time = between[model.random.below(between.len())];
        let restored = model.check(&store, time)?;
        ensure!(restored == time, "{restored} instead of {time}");
    }
    model.check_or_nearest(&store, now())
}

/// Returns the times of the moments at which no manifest ends.
fn moments_between_manifests(store: &Store) -> Result<Vec<u64>> {
    let mut times = Vec::new();
    let mut ends = BTreeSet::new();
    // The killed broker may have left an unfinished file, whose name has a '#'.
    let mut paths = store.objects("manifests")?;
    paths.retain(|path| !text(path).contains('#'));
    for path in paths {
        let content = fs::read_to_string(path)?;
        let manifest: Value = serde_json::from_str(content.lines().next().context("JSON")?)?;
        ends.insert(manifest["end"]["time"].as_u64().context("a time")?);
        for moment in manifest["earlier"].as_array().context("moments")? {
            times.push(moment["time"].as_u64().context("a time")?);
        }
    }
    times.retain(|time| !ends.contains(time));
    Ok(times)
}

impl Model {
    fn begin(broker: &Broker, random: Random) -> Result<Self> {
        let mut publisher = Publisher::connect(broker.address)?;
        publisher.connection.declare_queues(QUEUES)?;
        let empty = Step {
            began: 0,
            confirmed: 0,
            archived: None,
            after: Queues::default(),
        };
        let steps = vec![empty];
        let mut model = Self { steps, random };
        model.wait_for_backup(broker)?;
        Ok(model)
    }

    fn wait_for_backup(&mut self, broker: &Broker) -> Result<()> {
        archived(broker)?;
        self.steps.last_mut().context("a step")?.archived = Some(now());
        Ok(())
    }

    fn change_for_a_second(&mut self, broker: &Broker, len: usize) -> Result<()> {
        let mut publisher = Publisher::connect(broker.address)?;
        let end = now() + 1_000;
        let least = self.steps.len() + 60;
        while now() < end || self.steps.len() < least {
            self.change(&mut publisher, len)?;
        }
        Ok(())
    }

    /// Acknowledges or purges messages of a random queue, and publishes to it. The confirm proves both changes.
    fn change(&mut self, publisher: &mut Publisher, len: usize) -> Result<()> {
        let mut after = self.steps.last().context("a step")?.after.clone();
        let index = self.random.below(QUEUES.len());
        let name = QUEUES[index];
        let queue = &mut after[index];
        let began = now();
        let connection = &mut publisher.connection;
        let mut count = 1 + self.random.below(5) as u64;
        if name == "backlog" {
            count = 1;
        } else if self.random.once_in(10) {
            connection.purge_queue(name)?;
            queue.start = queue.end;
        } else {
            for _ in queue.by_ref().take(self.random.below(6)) {
                let message = connection.get_to_acknowledge(name)?.context("a message")?;
                connection.ack(message.delivery_tag, false)?;
            }
        }
        let len = if name == "backlog" { 20 } else { len };
        publisher.publish(name, queue.end..queue.end + count, len)?;
        queue.end += count;
        self.steps.push(Step {
            began,
            confirmed: now(),
            archived: None,
            after,
        });
        Ok(())
    }

    /// Checks a restore of `time`. A refusal must name other times, and these must be right.
    fn check_or_nearest(&self, store: &Store, time: u64) -> Result<()> {
        let Err(error) = self.check(store, time) else {
            return Ok(());
        };
        let text = format!("{error:#}");
        if !text.contains("broker restarted") && !text.contains("after the latest recovery point") {
            return Err(error);
        }
        let words = text
            .split_whitespace()
            .map(|word| word.trim_end_matches([',', '.']));
        let times = words.filter_map(|word| word.parse::<Timestamp>().ok());
        let mut nearest: Vec<u64> = times.map(|it| it.as_millisecond() as u64).collect();
        nearest.retain(|nearest| *nearest != time);
        ensure!(!nearest.is_empty(), "{text}");
        nearest
            .into_iter()
            .try_for_each(|time| self.check(store, time).map(drop))
    }

    /// Checks that a restore has all changes that were confirmed before its moment, and none that began after it.
    /// Returns the time of the moment.
    fn check(&self, store: &Store, time: u64) -> Result<u64> {
        let wanted = Timestamp::from_millisecond(time as i64)?.to_string();
        let (directory, output) = store.restore(Some(&wanted))?;
        let moment: Timestamp = output["time"].as_str().context("a time")?.parse()?;
        let moment = moment.as_millisecond() as u64;
        ensure!(moment <= time, "{output} is after {wanted}");
        let is_included = |step: &&Step| {
            step.confirmed < moment || step.archived.is_some_and(|archived| archived <= time)
        };
        let least = self.steps.iter().rfind(is_included).context("a step")?;
        let most = self.steps.iter().rfind(|step| step.began <= moment);
        let most = most.context("a step")?;
        let broker = Broker::start(&directory)?;
        let mut messages = 0;
        for (index, name) in QUEUES.into_iter().enumerate() {
            let found = take_messages(broker.address, name)?;
            let least = &least.after[index];
            let most = &most.after[index];
            let is_possible = (least.start..=most.start).any(|start| {
                (least.end..=most.end).any(|end| start <= end && found == numbers(start..end))
            });
            ensure!(
                is_possible,
                "{name} at {wanted} has {found:?}, which is not between {least:?} and {most:?}"
            );
            messages += found.len();
        }
        ensure!(output["messages"] == messages, "{output}: {messages}");
        Ok(moment)
    }
}
