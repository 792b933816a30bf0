//! Records sent, confirmed and delivered messages, and checks the guarantees of a queue.
//!
//! The rules come from Jepsen's total-queue checker: lost = confirmed − delivered, unexpected =
//! delivered − sent. Three rules are added. A second delivery has the redelivered flag. Each
//! publisher's messages are first delivered in the order of publishing. A message without a
//! redelivery is delivered once.
//!
//! A message takes a few bytes, so that tests can record millions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A copy of a message: its queue, its publisher, and its number among that publisher's messages.
type Copy = (String, u64, u64);

/// Limit of recorded violations of each kind. One fails the test; the others help to find a
/// pattern.
const VIOLATION_LIMIT: usize = 20;

/// The messages of a test, as its clients sent and received them.
#[derive(Debug, Default)]
pub struct History {
    streams: BTreeMap<String, BTreeMap<u64, Stream>>,
    /// Queues whose redelivered messages may arrive late.
    late_redeliveries: BTreeSet<String>,
    sent: u64,
    confirmed: u64,
    /// Number of confirmed copies that were not delivered yet.
    due: u64,
    deliveries: u64,
    redeliveries: u64,
    unexpected: Vec<Copy>,
    unflagged: Vec<Copy>,
    disordered: Vec<Copy>,
}

/// One publisher's messages for one queue.
#[derive(Debug, Default)]
struct Stream {
    /// Flags of each number: [`SENT`], [`CONFIRMED`], [`SEEN`].
    known: Vec<u8>,
    /// The greatest number that the queue has delivered.
    newest: u64,
}

const SENT: u8 = 1;
const CONFIRMED: u8 = 2;
const SEEN: u8 = 4;

/// Counts and violations of a test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// Copies sent.
    pub sent: u64,
    /// Copies confirmed.
    pub confirmed: u64,
    /// Deliveries, with redeliveries.
    pub deliveries: u64,
    /// Deliveries with the redelivered flag.
    pub redeliveries: u64,
    /// Confirmed copies that were never delivered. This list and the ones below hold the first 20.
    pub lost: Vec<(String, u64, u64)>,
    /// Deliveries that were never sent to this queue.
    pub unexpected: Vec<(String, u64, u64)>,
    /// Repeated deliveries without the redelivered flag.
    pub unflagged: Vec<(String, u64, u64)>,
    /// Copies first delivered after a later message of the same publisher.
    pub disordered: Vec<(String, u64, u64)>,
}

impl History {
    /// Accepts that a queue redelivers messages after later ones.
    ///
    /// This happens if a client gets messages before the broker notices that the client's last connection has ended.
    pub fn allow_late_redeliveries(&mut self, queue: &str) {
        self.late_redeliveries.insert(queue.to_owned());
    }

    /// Records that `publisher` sends message `number` to these queues. Numbers are small, because
    /// each costs a byte up to the greatest.
    pub fn sends(&mut self, queues: &[&str], publisher: u64, number: u64) {
        for queue in queues {
            self.sent += u64::from(self.set_flag(queue, publisher, number, SENT));
        }
    }

    /// Records a confirm. From now on the broker must not lose the message.
    pub fn confirms(&mut self, queues: &[&str], publisher: u64, number: u64) {
        for queue in queues {
            if self.set_flag(queue, publisher, number, CONFIRMED) {
                self.confirmed += 1;
                self.due += u64::from(!self.has_flag(queue, publisher, number, SEEN));
            }
        }
    }

    /// Records a delivery to a consumer of `queue`.
    pub fn delivers(&mut self, queue: &str, publisher: u64, number: u64, redelivered: bool) {
        let copy = || (queue.to_owned(), publisher, number);
        self.deliveries += 1;
        self.redeliveries += u64::from(redelivered);
        if !self.has_flag(queue, publisher, number, SENT) {
            return keep(&mut self.unexpected, copy());
        }
        if !self.set_flag(queue, publisher, number, SEEN) {
            if !redelivered {
                keep(&mut self.unflagged, copy());
            }
            return;
        }
        self.due -= u64::from(self.has_flag(queue, publisher, number, CONFIRMED));
        let may_be_late = redelivered && self.late_redeliveries.contains(queue);
        let stream = self.stream(queue, publisher);
        if number < stream.newest {
            if may_be_late {
                return;
            }
            keep(&mut self.disordered, copy());
        } else {
            stream.newest = number;
        }
    }

    /// Returns whether `queue` has delivered this message.
    pub fn has_delivered(&self, queue: &str, publisher: u64, number: u64) -> bool {
        self.has_flag(queue, publisher, number, SEEN)
    }

    /// Number of confirmed copies.
    pub fn confirmed_count(&self) -> u64 {
        self.confirmed
    }

    /// Number of confirmed copies that were not delivered yet.
    pub fn due_count(&self) -> u64 {
        self.due
    }

    /// Checks all rules.
    pub fn verdict(&self) -> Verdict {
        Verdict {
            sent: self.sent,
            confirmed: self.confirmed,
            deliveries: self.deliveries,
            redeliveries: self.redeliveries,
            lost: self.lost().take(VIOLATION_LIMIT).collect(),
            unexpected: self.unexpected.clone(),
            unflagged: self.unflagged.clone(),
            disordered: self.disordered.clone(),
        }
    }

    fn lost(&self) -> impl Iterator<Item = Copy> {
        let streams = self
            .streams
            .iter()
            .flat_map(|(queue, streams)| streams.iter().map(move |entry| (queue, entry)));
        streams.flat_map(|(queue, (publisher, stream))| {
            let numbers = (0..)
                .zip(&stream.known)
                .filter(|(_, known)| **known & (CONFIRMED | SEEN) == CONFIRMED);
            numbers.map(|(number, _)| (queue.clone(), *publisher, number))
        })
    }

    fn stream(&mut self, queue: &str, publisher: u64) -> &mut Stream {
        if !self.streams.contains_key(queue) {
            self.streams.insert(queue.to_owned(), BTreeMap::new());
        }
        let streams = self
            .streams
            .get_mut(queue)
            .expect("it was put there if it was missing");
        streams.entry(publisher).or_default()
    }

    /// Sets a flag. Returns true if it was not set before.
    fn set_flag(&mut self, queue: &str, publisher: u64, number: u64, what: u8) -> bool {
        let known = &mut self.stream(queue, publisher).known;
        let index = usize::try_from(number).expect("numbers are small");
        if known.len() <= index {
            known.resize(index + 1, 0);
        }
        let is_new = known[index] & what == 0;
        known[index] |= what;
        is_new
    }

    fn has_flag(&self, queue: &str, publisher: u64, number: u64, what: u8) -> bool {
        let stream = self
            .streams
            .get(queue)
            .and_then(|streams| streams.get(&publisher));
        let known = stream.and_then(|stream| stream.known.get(usize::try_from(number).ok()?));
        known.is_some_and(|known| known & what != 0)
    }
}

fn keep(violations: &mut Vec<Copy>, copy: Copy) {
    if violations.len() < VIOLATION_LIMIT {
        violations.push(copy);
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            sent,
            confirmed,
            deliveries,
            redeliveries,
            lost,
            unexpected,
            ..
        } = self;
        let lost = lost.len();
        let unexpected = unexpected.len();
        write!(
            out,
            "{sent} sent, {confirmed} confirmed, {deliveries} deliveries, {redeliveries} redelivered, {lost} lost, \
             {unexpected} unexpected"
        )
    }
}

impl Verdict {
    /// Returns whether no rule was violated.
    pub fn is_good(&self) -> bool {
        [
            &self.lost,
            &self.unexpected,
            &self.unflagged,
            &self.disordered,
        ]
        .iter()
        .all(|violations| violations.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Messages 1 to 3 of publisher 7 for queue `q`. Messages 1 and 2 are confirmed.
    fn history() -> History {
        let mut history = History::default();
        (1..=3).for_each(|number| history.sends(&["q"], 7, number));
        history.confirms(&["q"], 7, 1);
        history.confirms(&["q"], 7, 2);
        history
    }

    #[test]
    fn delivery_of_an_unconfirmed_message_is_optional() {
        let mut history = history();
        history.delivers("q", 7, 1, false);
        assert_eq!(history.due_count(), 1);
        history.delivers("q", 7, 2, false);
        assert!(history.due_count() == 0 && history.verdict().is_good());
        history.delivers("q", 7, 3, true);
        history.delivers("q", 7, 1, true);
        let verdict = history.verdict();
        assert!(verdict.is_good());
        assert_eq!(
            (
                verdict.sent,
                verdict.confirmed,
                verdict.deliveries,
                verdict.redeliveries
            ),
            (3, 2, 4, 2)
        );
    }

    #[test]
    fn confirm_may_follow_delivery() {
        let mut history = history();
        (1..=3).for_each(|number| history.delivers("q", 7, number, false));
        history.confirms(&["q"], 7, 3);
        assert_eq!((history.confirmed_count(), history.due_count()), (3, 0));
        assert!(history.verdict().is_good());
    }

    #[test]
    fn confirmed_message_without_delivery_is_lost() {
        let mut history = history();
        history.delivers("q", 7, 1, false);
        assert_eq!(history.verdict().lost, [("q".to_owned(), 7, 2)]);
    }

    #[test]
    fn delivery_that_was_not_sent_to_the_queue_is_unexpected() {
        let mut history = history();
        history.delivers("q", 7, 4, false);
        history.delivers("other", 7, 1, false);
        assert_eq!(
            history.verdict().unexpected,
            [("q".to_owned(), 7, 4), ("other".to_owned(), 7, 1)]
        );
    }

    #[test]
    fn second_delivery_needs_redelivered_flag() {
        let mut history = history();
        history.delivers("q", 7, 1, false);
        history.delivers("q", 7, 1, false);
        assert_eq!(history.verdict().unflagged, [("q".to_owned(), 7, 1)]);
    }

    #[test]
    fn late_redelivery_is_accepted_on_request() {
        let mut history = history();
        history.allow_late_redeliveries("q");
        history.delivers("q", 7, 2, false);
        history.delivers("q", 7, 1, true);
        assert!(history.verdict().is_good());
        history.delivers("q", 7, 3, false);
        history.sends(&["q"], 7, 4);
        history.sends(&["q"], 7, 5);
        history.delivers("q", 7, 5, false);
        history.delivers("q", 7, 4, false);
        assert_eq!(history.verdict().disordered, [("q".to_owned(), 7, 4)]);
    }

    #[test]
    fn first_deliveries_keep_publishing_order() {
        let mut history = history();
        history.delivers("q", 7, 2, false);
        history.delivers("q", 7, 1, false);
        assert_eq!(history.verdict().disordered, [("q".to_owned(), 7, 1)]);
        assert!(!history.verdict().is_good());
    }
}
