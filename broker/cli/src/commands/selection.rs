//! Selects messages with the filter flags, and reads, replays, moves or discards them by ID.
//!
//! [`QueueName::act_on`] handles the matches while the search is still running, so its memory doesn't grow with the
//! queue. The search ends after as many messages as the queue had at the start. That keeps it from chasing later
//! arrivals, such as a replayed message that has failed again. It can still meet some if they have a higher priority, or
//! if other messages leave meanwhile.

use std::collections::{BTreeMap, HashSet};

use clap::Args;
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use serde_json::json;
use warren_contract::messages::{
    DeathReason, DiscardRequest, Discarded, MAX_IDS, MoveRequest, Moved, Outcome, PeekedMessage,
    ReplayRequest, Replayed, SearchStep,
};
use warren_platform::wall_clock::wall_clock_ms;

use super::messages::QueueName;
use crate::error::{CONFLICT, CommandError, NOT_REACHABLE};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode};
use crate::output::plural;
use crate::progress::Progress;
use crate::{stderr, stdout};

/// The maximum number of IDs in a request to read messages.
pub(super) const READ_IDS: usize = 100;

/// The flags that select messages. A message must match all of them.
#[derive(Debug, Args)]
pub(super) struct Filter {
    /// Only messages with this text in the payload, routing key, a property or a header. Ignores ASCII case.
    #[arg(long, value_name = "TEXT", help_heading = "Filters", value_parser = NonEmptyStringValueParser::new())]
    search: Option<String>,
    /// Only messages with this header (repeatable).
    #[arg(long = "header", value_name = "NAME=VALUE", help_heading = "Filters", value_parser = header)]
    headers: Vec<(String, String)>,
    /// Only messages that were dead-lettered for this reason.
    #[arg(long, help_heading = "Filters", value_parser = PossibleValuesParser::new(DeathReason::ALL.map(DeathReason::name)))]
    reason: Option<String>,
    /// Only dead letters from this queue.
    #[arg(long, value_name = "QUEUE", help_heading = "Filters", value_parser = NonEmptyStringValueParser::new())]
    source: Option<String>,
    /// Only messages dead-lettered since this time, such as 2026-12-23T09:00:00Z, or 2h for two hours ago.
    #[arg(long, value_name = "TIME", help_heading = "Filters", value_parser = unix_seconds)]
    since: Option<u64>,
    /// Only messages dead-lettered until this time.
    #[arg(long, value_name = "TIME", help_heading = "Filters", value_parser = unix_seconds)]
    until: Option<u64>,
    /// Only the messages with these IDs, separated by commas.
    #[arg(
        long = "id",
        value_name = "ID",
        help_heading = "Filters",
        value_delimiter = ',',
        value_parser = NonEmptyStringValueParser::new(),
        conflicts_with_all = ["search", "headers", "reason", "source", "since", "until"]
    )]
    ids: Vec<String>,
}

pub(super) fn header(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE, such as tenant=acme"),
    }
}

fn unix_seconds(text: &str) -> Result<u64, &'static str> {
    if let Some(ago) = warren_platform::duration::parse(text) {
        return Ok((wall_clock_ms() / 1_000).saturating_sub(ago.as_secs()));
    }
    match warren_config::parse_time(text) {
        Ok(milliseconds) => Ok(milliseconds / 1_000),
        Err(_) => Err("expected a time such as 2026-12-23T09:00:00Z, or an age such as 30m or 2d"),
    }
}

/// The messages that match a filter.
pub(super) struct Matches {
    /// In delivery order, or in the order of `--id`.
    pub(super) ids: Vec<String>,
    /// Empty for `--id`, which needs no search.
    pub(super) groups: Groups,
}

/// The number of dead letters by reason, source queue and last failure.
type Groups = BTreeMap<(DeathReason, String, Option<String>), u64>;

impl Filter {
    pub(super) fn is_empty(&self) -> bool {
        !self.has_ids() && self.parameters().is_empty()
    }

    /// Returns whether the user listed the messages. Unlike matches of a search, they might not exist.
    pub(super) fn has_ids(&self) -> bool {
        !self.ids.is_empty()
    }

    /// Returns the query parameters of the search.
    fn parameters(&self) -> Vec<String> {
        let mut parameters = Vec::new();
        for (name, value) in [
            ("text", self.search.clone()),
            ("reason", self.reason.clone()),
            ("source", self.source.clone()),
            ("since", self.since.map(|time| time.to_string())),
            ("until", self.until.map(|time| time.to_string())),
        ] {
            if let Some(value) = value {
                parameters.push(format!("{name}={}", encode(&value)));
            }
        }
        for (name, value) in &self.headers {
            parameters.push(format!("header={}", encode(&format!("{name}={value}"))));
        }
        parameters
    }

    /// Returns the first `limit` matches, or all of them.
    pub(super) fn find(
        &self,
        queue: &QueueName,
        client: &ManagementClient,
        limit: Option<u64>,
    ) -> Result<Matches, CommandError> {
        let progress = Progress::start("searching");
        let mut ids = Vec::new();
        let groups = self.for_each_batch(queue, client, limit, &progress, |batch| {
            ids.extend_from_slice(batch);
            Ok(())
        })?;
        Ok(Matches { ids, groups })
    }

    /// Passes the IDs of the first `limit` matches, or of all, to `handle` in batches of up to [`MAX_IDS`].
    fn for_each_batch(
        &self,
        queue: &QueueName,
        client: &ManagementClient,
        limit: Option<u64>,
        progress: &Progress,
        mut handle: impl FnMut(&[String]) -> Result<(), CommandError>,
    ) -> Result<Groups, CommandError> {
        let mut wanted = limit.map_or(usize::MAX, |limit| limit as usize);
        let mut groups = Groups::new();
        let mut step = if self.has_ids() {
            self.listed_ids()
        } else if let Some(limit) = limit.filter(|_| self.is_empty()) {
            // Every message matches, so there is no need to read more.
            self.search(queue, client, &[format!("limit={limit}")])?
        } else {
            self.search(queue, client, &[])?
        };
        let total = step.total;
        let mut scanned = 0;
        loop {
            for group in step.groups {
                let key = (group.reason, group.source, group.failure);
                *groups.entry(key).or_default() += group.count;
            }
            step.ids.truncate(wanted);
            wanted -= step.ids.len();
            let mut position = scanned;
            for batch in step.ids.chunks(MAX_IDS) {
                progress.set(position, total);
                handle(batch)?;
                position += batch.len() as u64;
            }
            scanned += step.scanned;
            progress.set(scanned, total);
            let Some(cursor) = step.next else {
                return Ok(groups);
            };
            if scanned >= total || wanted == 0 {
                return Ok(groups);
            }
            let range = [
                format!("cursor={}", encode(&cursor)),
                format!("limit={}", total - scanned),
            ];
            step = self.search(queue, client, &range).map_err(advise_rerun)?;
        }
    }

    /// Returns the distinct values of `--id` as the result of a complete search.
    fn listed_ids(&self) -> SearchStep {
        let mut seen = HashSet::new();
        let mut ids = self.ids.clone();
        ids.retain(|id| seen.insert(id.clone()));
        SearchStep {
            scanned: ids.len() as u64,
            total: ids.len() as u64,
            ids,
            ..SearchStep::default()
        }
    }

    /// Runs one step of the search. `range` are the query parameters that say where it starts and ends.
    fn search(
        &self,
        queue: &QueueName,
        client: &ManagementClient,
        range: &[String],
    ) -> Result<SearchStep, CommandError> {
        let mut parameters = self.parameters();
        parameters.extend_from_slice(range);
        let path = format!("{}?{}", queue.path("search"), parameters.join("&"));
        let call = Call::get("cannot search the queue", &path, MANAGEMENT);
        queue.call(client, &call)
    }
}

/// Replaces the hint if a restart or failover has interrupted a command whose earlier requests succeeded.
pub(super) fn advise_rerun(error: CommandError) -> CommandError {
    match error.code {
        CONFLICT | NOT_REACHABLE => error.with_hint(
            "the broker may be restarting or failing over; run the command again to continue",
        ),
        _ => error,
    }
}

/// What to do with selected messages.
#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    Replay,
    MoveTo(&'a str),
    Discard,
}

impl Action<'_> {
    /// Returns the verb for the progress bar and the verb for the result.
    fn verbs(self) -> (&'static str, &'static str) {
        match self {
            Self::Replay => ("replaying", "replayed"),
            Self::MoveTo(_) => ("moving", "moved"),
            Self::Discard => ("discarding", "discarded"),
        }
    }
}

/// What has happened to the selected messages so far.
#[derive(Default)]
pub(super) struct Tally {
    done: u64,
    /// The number of skipped messages by reason.
    skipped: BTreeMap<String, u64>,
}

impl Tally {
    fn skipped(&self) -> u64 {
        self.skipped.values().sum()
    }

    /// Fails if any message was skipped, because a script must not assume that all were handled.
    pub(super) fn check(&self, failure: &str, hint: &str) -> Result<(), CommandError> {
        if self.skipped.is_empty() {
            return Ok(());
        }
        let mut reason = format!("skipped {}", plural(self.skipped(), "message"));
        for (why, count) in &self.skipped {
            reason += &format!("\n  {count}: {why}");
        }
        Err(CommandError::new(failure, 1, reason, hint))
    }
}

impl QueueName {
    /// Reads the messages with these IDs, omitting those that are gone. `options` are more query parameters.
    pub(super) fn read_by_id(
        &self,
        client: &ManagementClient,
        mut ids: &[String],
        options: &str,
    ) -> Result<Vec<PeekedMessage>, CommandError> {
        let mut messages = Vec::new();
        while !ids.is_empty() {
            let batch = &ids[..ids.len().min(READ_IDS)];
            let query = format!("ids={}&{options}", encode(&batch.join(",")));
            let found = self.read_messages(client, &query)?;
            // A large response ends early, so the IDs after the last one may still exist.
            let last = found.last().map(|message| &message.id);
            let position = batch.iter().position(|id| Some(id) == last);
            ids = &ids[position.map_or(batch.len(), |position| position + 1)..];
            messages.extend(found);
        }
        Ok(messages)
    }

    /// Applies an action to the first `limit` matches of a filter, or to all, and prints how many. Fails if any are skipped.
    pub(super) fn act_on(
        &self,
        client: &ManagementClient,
        action: Action<'_>,
        filter: &Filter,
        limit: Option<u64>,
    ) -> Result<(), CommandError> {
        let (doing, done) = action.verbs();
        let progress = Progress::start(doing);
        let mut tally = Tally::default();
        let result = filter.for_each_batch(self, client, limit, &progress, |batch| {
            self.act_on_batch(client, action, batch, &mut tally)
                .map_err(advise_rerun)
        });
        drop(progress);
        stdout::print(format!("{done} {}\n", plural(tally.done, "message")).as_bytes())?;
        if result.is_ok() && tally.done + tally.skipped() == 0 {
            stderr::print_line(&format!("no message in '{}' matches", self.queue));
        }
        let checked = tally.check(
            &format!("some messages were not {done}"),
            "use `warren peek` with the same filters to see which are still in the queue",
        );
        let Err(error) = result else {
            return checked;
        };
        if tally.skipped() > 0 {
            stderr::print_line(&format!("skipped {}", plural(tally.skipped(), "message")));
        }
        if error.has_unknown_outcome() {
            stderr::print_line(&format!(
                "the outcome of the last request is unknown, so more may have been {done}"
            ));
        }
        Err(error)
    }

    /// Applies an action to at most [`MAX_IDS`] messages, in as many requests as the broker needs.
    pub(super) fn act_on_batch(
        &self,
        client: &ManagementClient,
        action: Action<'_>,
        ids: &[String],
        tally: &mut Tally,
    ) -> Result<(), CommandError> {
        let mut remaining = ids.to_vec();
        // Each request either makes progress or fails.
        while !remaining.is_empty() {
            let (done, outcome) = self.request(client, action, remaining)?;
            tally.done += done;
            for skipped in outcome.skipped {
                *tally.skipped.entry(skipped.reason).or_default() += 1;
            }
            remaining = outcome.remaining;
        }
        Ok(())
    }

    fn request(
        &self,
        client: &ManagementClient,
        action: Action<'_>,
        ids: Vec<String>,
    ) -> Result<(u64, Outcome), CommandError> {
        match action {
            Action::Replay => {
                let path = self.path("replay");
                let body = json!(ReplayRequest { ids });
                let call = Call::post("cannot replay the messages", &path, &body);
                let answer: Replayed = self.call(client, &call)?;
                Ok((answer.replayed, answer.outcome))
            }
            Action::MoveTo(destination) => {
                let body = json!(MoveRequest {
                    ids: Some(ids),
                    count: None,
                    destination: destination.to_owned()
                });
                let answer: Moved = self.change(client, "move", &body)?;
                Ok((answer.moved, answer.outcome))
            }
            Action::Discard => {
                let path = self.path("discard");
                let body = json!(DiscardRequest { ids });
                let call = Call::post("cannot remove the messages", &path, &body);
                let answer: Discarded = self.call(client, &call)?;
                Ok((answer.discarded, answer.outcome))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_absolute_or_an_age() {
        assert_eq!(unix_seconds("2000-02-29T01:00:00+01:00"), Ok(951_782_400));
        let before = wall_clock_ms() / 1_000 - 7_200;
        let parsed = unix_seconds("2h").unwrap();
        assert!((before..=wall_clock_ms() / 1_000 - 7_200).contains(&parsed));
        assert!(unix_seconds("yesterday").is_err());
    }
}
