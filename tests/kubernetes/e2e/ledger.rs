//! Messages that publishers reported, to compare with the contents of a queue.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

/// The messages that `publish.py` reported, as `<publisher>-<number>` with increasing numbers.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Confirmed messages, which the queue must contain.
    confirmed: BTreeSet<String>,
    /// Messages without a confirm before the connection was lost, which the queue may contain.
    unknown: BTreeSet<String>,
}

impl Ledger {
    /// Records an output line of a publisher.
    pub(crate) fn record(&mut self, line: &str) {
        if let Some(message) = line.strip_prefix("confirmed ") {
            self.confirmed.insert(message.to_owned());
        } else if let Some(message) = line.strip_prefix("unknown ") {
            self.unknown.insert(message.to_owned());
        }
    }

    /// Number of confirmed messages.
    pub(crate) fn confirmed(&self) -> usize {
        self.confirmed.len()
    }

    /// Compares with the messages `found` in a queue, from its head on.
    ///
    /// # Errors
    /// A confirmed message is lost, a message is unknown or present twice, or the messages of a
    /// publisher are out of order.
    pub(crate) fn check(&self, found: &[String]) -> Result<()> {
        let distinct: BTreeSet<String> = found.iter().cloned().collect();
        let lost: Vec<_> = self.confirmed.difference(&distinct).collect();
        ensure!(
            lost.is_empty(),
            "{} confirmed messages are lost: {lost:?}",
            lost.len()
        );
        let invented: Vec<_> = distinct
            .iter()
            .filter(|message| {
                !self.confirmed.contains(*message) && !self.unknown.contains(*message)
            })
            .collect();
        ensure!(invented.is_empty(), "nobody sent {invented:?}");
        ensure!(
            distinct.len() == found.len(),
            "{} messages are duplicates",
            found.len() - distinct.len()
        );
        let publishers: BTreeSet<_> = found
            .iter()
            .filter_map(|message| Some(message.rsplit_once('-')?.0))
            .collect();
        for publisher in publishers {
            let number = |message: &String| {
                message
                    .strip_prefix(publisher)?
                    .strip_prefix('-')?
                    .parse::<u64>()
                    .ok()
            };
            ensure!(
                found.iter().filter_map(number).is_sorted(),
                "the messages of {publisher} are out of order"
            );
        }
        Ok(())
    }
}

impl std::fmt::Display for Ledger {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "{} messages confirmed, {} unconfirmed",
            self.confirmed.len(),
            self.unknown.len()
        )
    }
}

#[test]
fn ledger_finds_lost_unknown_duplicate_and_disordered_messages() {
    let mut ledger = Ledger::default();
    for line in [
        "confirmed a-9",
        "unknown a-10",
        "confirmed a-11",
        "halfway",
        "confirmed b-1",
    ] {
        ledger.record(line);
    }
    assert_eq!(ledger.to_string(), "3 messages confirmed, 1 unconfirmed");
    let check = |found: &[&str]| {
        let found: Vec<String> = found.iter().map(|&message| message.to_owned()).collect();
        ledger.check(&found).map_err(|error| error.to_string())
    };
    assert_eq!(check(&["a-9", "a-11", "b-1"]), Ok(()));
    assert_eq!(check(&["b-1", "a-9", "a-10", "a-11"]), Ok(()));
    assert_eq!(
        check(&["a-9", "b-1"]),
        Err("1 confirmed messages are lost: [\"a-11\"]".into())
    );
    assert_eq!(
        check(&["a-9", "a-11", "a-12", "b-1"]),
        Err("nobody sent [\"a-12\"]".into())
    );
    assert_eq!(
        check(&["a-9", "a-9", "a-11", "b-1"]),
        Err("1 messages are duplicates".into())
    );
    assert_eq!(
        check(&["a-11", "a-9", "b-1"]),
        Err("the messages of a are out of order".into())
    );
}
