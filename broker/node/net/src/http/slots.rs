//! Limits an HTTP port's connections, and chooses which to evict when it is full.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::limits::{HTTP_READ_TIME, HTTP_SHORT_RESPONSE_BYTES, HTTP_SLOT_TIME};

/// The connection slots of a port.
///
/// When all slots are taken, a new connection replaces the one that has waited longest for a
/// request. If none waits, it replaces the one whose response has taken longest, if that is more
/// than [`HTTP_SLOT_TIME`].
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    capacity: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    taken: usize,
    /// Idle connections, longest idle first.
    waiting: BTreeMap<u64, CancellationToken>,
    /// Connections with a response in progress, oldest request first.
    answered: BTreeMap<u64, (Instant, CancellationToken)>,
    last: u64,
}

/// The slot of a connection. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    shed: CancellationToken,
    /// The key in `State::waiting` or `State::answered`.
    number: Mutex<u64>,
}

/// A request whose response is incomplete. Dropping it ends the request.
#[derive(Debug)]
pub(super) struct ActiveRequest(Arc<ConnectionSlot>);

/// The slot of a request's connection. Handlers find it in the extensions of the request.
#[derive(Debug, Clone)]
pub struct RequestSlot(pub(super) Arc<ConnectionSlot>);

/// A response body. When it is complete or dropped, its connection waits for the next request.
#[derive(Debug)]
pub(super) struct TrackedBody<B> {
    body: B,
    /// Closes the connection if the client reads too slowly.
    timer: Option<AbortHandle>,
    _answer: ActiveRequest,
}

impl ConnectionSlots {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            state: Mutex::default(),
        }
    }

    /// Takes a slot for a new connection. Returns `None` if all slots are busy with recent
    /// requests.
    pub(super) fn enter(slots: &Arc<Self>) -> Option<ConnectionSlot> {
        let mut state = slots.state();
        if state.taken < slots.capacity {
            state.taken += 1;
        } else {
            // The new connection owns the slot from here on, even if the old one's task ends later.
            state.shed(Instant::now())?.cancel();
        }
        let shed = CancellationToken::new();
        let number = Mutex::new(state.wait(shed.clone()));
        drop(state);
        Some(ConnectionSlot {
            slots: Arc::clone(slots),
            shed,
            number,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn wait(&mut self, shed: CancellationToken) -> u64 {
        self.last += 1;
        self.waiting.insert(self.last, shed);
        self.last
    }

    fn answer(&mut self, shed: CancellationToken) -> u64 {
        self.last += 1;
        self.answered.insert(self.last, (Instant::now(), shed));
        self.last
    }

    /// Removes and returns the connection that a new one replaces.
    fn shed(&mut self, now: Instant) -> Option<CancellationToken> {
        if let Some((_, waiting)) = self.waiting.pop_first() {
            return Some(waiting);
        }
        let first = self.answered.first_entry()?;
        let is_slow = now.duration_since(first.get().0) >= HTTP_SLOT_TIME;
        is_slow.then(|| first.remove().1)
    }

    fn remove(&mut self, number: u64) {
        self.waiting.remove(&number);
        self.answered.remove(&number);
    }
}

impl ConnectionSlot {
    /// Returns a token that is cancelled when another connection takes the slot.
    pub(super) fn shed(&self) -> CancellationToken {
        self.shed.clone()
    }

    /// Marks the connection as busy with a request.
    pub(super) fn begin(slot: Arc<Self>) -> ActiveRequest {
        slot.set_waiting(false);
        ActiveRequest(slot)
    }

    /// Closes the connection and frees its slot, even if no other connection needs it.
    fn cut_off(&self) {
        let mut state = self.slots.state();
        if !self.shed.is_cancelled() {
            state.remove(*self.number.lock());
            state.taken -= 1;
            self.shed.cancel();
        }
    }

    fn set_waiting(&self, waits: bool) {
        let mut state = self.slots.state();
        let mut number = self.number.lock();
        state.remove(*number);
        // A replaced connection no longer has a slot.
        if !self.shed.is_cancelled() {
            let shed = self.shed.clone();
            *number = if waits {
                state.wait(shed)
            } else {
                state.answer(shed)
            };
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut state = self.slots.state();
        state.remove(*self.number.lock());
        if !self.shed.is_cancelled() {
            state.taken -= 1;
        }
    }
}

impl RequestSlot {
    /// Awaits `login`, treating the connection as idle and evictable in the meantime. Otherwise
    /// unauthenticated clients could fill every slot with throttled logins.
    pub async fn replaceable_during<T>(&self, login: impl Future<Output = T>) -> T {
        let mut login = pin!(login);
        if let Some(result) = login.as_mut().now_or_never() {
            return result;
        }
        self.0.set_waiting(true);
        let result = login.await;
        self.0.set_waiting(false);
        result
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.set_waiting(true);
    }
}

impl<B: Body> TrackedBody<B> {
    /// Tracks a response body. The client has to read a long one within [`HTTP_READ_TIME`].
    pub(super) fn new(body: B, answer: ActiveRequest) -> Self {
        let is_long = body
            .size_hint()
            .upper()
            .is_none_or(|len| len > HTTP_SHORT_RESPONSE_BYTES);
        let timer = is_long.then(|| {
            let slot = Arc::downgrade(&answer.0);
            let cut_off = async move {
                sleep(HTTP_READ_TIME).await;
                if let Some(slot) = slot.upgrade() {
                    slot.cut_off();
                }
            };
            tokio::spawn(cut_off).abort_handle()
        });
        Self {
            body,
            timer,
            _answer: answer,
        }
    }

    /// Tracks an endless streaming response, which has no time limit.
    pub(super) fn endless(body: B, answer: ActiveRequest) -> Self {
        Self {
            body,
            timer: None,
            _answer: answer,
        }
    }
}

impl<B> Drop for TrackedBody<B> {
    fn drop(&mut self) {
        if let Some(timer) = &self.timer {
            timer.abort();
        }
    }
}

impl<B: Body + Unpin> Body for TrackedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use http_body_util::Full;
    use tokio::time::{advance, pause};

    use super::*;

    #[test]
    fn new_connection_replaces_the_one_that_waited_longest() {
        let slots = Arc::new(ConnectionSlots::new(2));
        let enter = || ConnectionSlots::enter(&slots);
        let first = enter().expect("empty");
        let second = enter().expect("half empty");
        let third = enter().expect("others wait");
        assert!(first.shed().is_cancelled() && !second.shed().is_cancelled());
        // The second connection ends a request and now waits behind the third.
        let second = Arc::new(second);
        drop(ConnectionSlot::begin(Arc::clone(&second)));
        let fourth = enter().expect("others wait");
        assert!(third.shed().is_cancelled() && !second.shed().is_cancelled());
        drop((first, third, fourth));
        assert_eq!(
            slots.state().taken,
            1,
            "replaced connections have already freed their slots"
        );
        drop(second);
        let state = slots.state();
        assert_eq!(
            (state.taken, state.waiting.len(), state.answered.len()),
            (0, 0, 0)
        );
    }

    #[tokio::test]
    async fn new_connection_replaces_the_one_with_the_slowest_response() {
        pause();
        let slots = Arc::new(ConnectionSlots::new(2));
        let slow = Arc::new(ConnectionSlots::enter(&slots).expect("room"));
        let _slow = ConnectionSlot::begin(Arc::clone(&slow));
        advance(HTTP_SLOT_TIME - Duration::from_millis(1)).await;
        let other = Arc::new(ConnectionSlots::enter(&slots).expect("room"));
        let _other = ConnectionSlot::begin(Arc::clone(&other));
        assert!(
            ConnectionSlots::enter(&slots).is_none(),
            "no response has taken long enough"
        );
        advance(Duration::from_millis(1)).await;
        let place = ConnectionSlots::enter(&slots);
        assert!(place.is_some() && slow.shed().is_cancelled() && !other.shed().is_cancelled());
    }

    #[tokio::test]
    async fn client_that_reads_a_long_response_too_slowly_is_disconnected() {
        pause();
        let slots = Arc::new(ConnectionSlots::new(3));
        let short = usize::try_from(HTTP_SHORT_RESPONSE_BYTES).expect("it fits");
        let answer = |bytes: usize| {
            let slot = Arc::new(ConnectionSlots::enter(&slots).expect("room"));
            let body = TrackedBody::new(
                Full::new(Bytes::from(vec![0; bytes])),
                ConnectionSlot::begin(Arc::clone(&slot)),
            );
            (slot, body)
        };
        let [
            (short, _short_body),
            (read, read_body),
            (unread, _unread_body),
        ] = [short, short + 1, short + 1].map(answer);
        sleep(HTTP_READ_TIME - Duration::from_millis(1)).await;
        drop(read_body);
        assert!(
            ![&short, &read, &unread]
                .iter()
                .any(|slot| slot.shed().is_cancelled())
        );
        sleep(Duration::from_millis(2)).await;
        assert!(unread.shed().is_cancelled(), "the client has not read it");
        assert!(!short.shed().is_cancelled() && !read.shed().is_cancelled());
        assert_eq!(slots.state().taken, 2);
    }

    #[tokio::test]
    async fn new_connection_replaces_one_whose_login_waits() {
        let slots = Arc::new(ConnectionSlots::new(1));
        let slot = Arc::new(ConnectionSlots::enter(&slots).expect("room"));
        let _request = ConnectionSlot::begin(Arc::clone(&slot));
        let request_slot = RequestSlot(Arc::clone(&slot));
        request_slot
            .replaceable_during(tokio::task::yield_now())
            .await;
        assert!(
            ConnectionSlots::enter(&slots).is_none(),
            "the login has ended"
        );
        let mut login = pin!(request_slot.replaceable_during(std::future::pending::<()>()));
        assert!(login.as_mut().now_or_never().is_none());
        assert!(ConnectionSlots::enter(&slots).is_some() && slot.shed().is_cancelled());
    }

    #[test]
    fn new_connection_is_refused_while_all_slots_have_recent_requests() {
        let slots = Arc::new(ConnectionSlots::new(2));
        let [first, second] =
            [(); 2].map(|()| Arc::new(ConnectionSlots::enter(&slots).expect("room")));
        let answers = [first, second].map(ConnectionSlot::begin);
        assert!(ConnectionSlots::enter(&slots).is_none());
        drop(answers);
        assert!(ConnectionSlots::enter(&slots).is_some());
    }
}
