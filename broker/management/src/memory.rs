//! The memory of one request: the tree of its body, its messages, and its response.
//!
//! A handler charges bytes before it allocates them. Lists are charged object by object, because only the conversion shows the
//! size of an object. A request for which the node has no memory gets status 503.

use std::sync::Arc;

use axum::http::StatusCode;
use serde_json::Value as Json;
use tokio::time::{Instant, sleep};
use warren_json::size::rendered_bytes;
use warren_node::alarms::Alarms;
use warren_node::alarms::memory_shares::MemoryReservation;
use warren_node::limits::MEMORY_INTERVAL;
use warren_platform::sync::Mutex;

use crate::limits::{
    REQUEST_MEMORY_SHARE, REQUEST_OWN_BYTES, REQUEST_QUEUE_TIMEOUT, RESPONSE_MEMORY_INTERVAL,
};
use crate::response::ApiError;

/// Reservations are multiples of this number of bytes, so that a list needs few of them.
const STEP_BYTES: u64 = 128 << 10;

/// The memory of one request. Dropping the value releases it.
#[derive(Debug)]
pub(crate) struct RequestMemory {
    alarms: Arc<Alarms>,
    account: Mutex<Account>,
}

#[derive(Debug)]
struct Account {
    charged: u64,
    /// Bytes that may be charged without another reservation.
    covered: u64,
    reservations: Vec<MemoryReservation>,
}

impl RequestMemory {
    pub(crate) fn new(alarms: &Arc<Alarms>) -> Self {
        Self {
            alarms: Arc::clone(alarms),
            account: Mutex::new(Account {
                charged: 0,
                covered: REQUEST_OWN_BYTES,
                reservations: Vec::new(),
            }),
        }
    }

    /// Allows `bytes` more without a reservation. Only for requests whose number a permit limits.
    pub(crate) fn allow(&self, bytes: u64) {
        self.account.lock().covered += bytes;
    }

    /// Returns the bytes that are charged.
    pub(crate) fn charged(&self) -> u64 {
        self.account.lock().charged
    }

    /// Takes back the charges since [`Self::charged`] has returned `bytes`. Later charges use their reservations.
    pub(crate) fn refund_to(&self, bytes: u64) {
        self.account.lock().charged = bytes;
    }

    /// Charges `bytes` without waiting.
    ///
    /// # Errors
    /// 503: the node has no memory for them.
    pub(crate) fn try_charge(&self, bytes: u64) -> Result<(), ApiError> {
        let mut account = self.account.lock();
        let charged = account.charged + bytes;
        if charged > account.covered {
            let missing = (charged - account.covered).next_multiple_of(STEP_BYTES);
            let reservation = self
                .alarms
                .try_reserve_response(missing)
                .ok_or_else(|| no_memory(charged))?;
            account.reservations.push(reservation);
            account.covered += missing;
        }
        account.charged = charged;
        Ok(())
    }

    /// Charges `bytes`, and waits up to [`REQUEST_QUEUE_TIMEOUT`] for them.
    ///
    /// # Errors
    /// 503: the node has no memory for them.
    pub(crate) async fn charge(&self, bytes: u64) -> Result<(), ApiError> {
        let end = Instant::now() + REQUEST_QUEUE_TIMEOUT;
        loop {
            let result = self.try_charge(bytes);
            if result.is_ok() || Instant::now() >= end {
                return result;
            }
            sleep(RESPONSE_MEMORY_INTERVAL).await;
        }
    }

    /// Checks that the request stays within its share of the memory limit with `bytes` more. Without the share, the body or the
    /// messages of one request could use all free memory.
    ///
    /// # Errors
    /// 503: it does not.
    pub(crate) fn check_share(&self, bytes: u64) -> Result<(), ApiError> {
        let share = self.alarms.memory().limit / REQUEST_MEMORY_SHARE;
        let charged = self.charged() + bytes;
        // The limit is 0 before the first measurement.
        if share > 0 && charged > share {
            return Err(no_memory(charged));
        }
        Ok(())
    }

    /// Collects the objects of a list, and charges each of them with its text.
    ///
    /// # Errors
    /// 503: the node has no memory for the list.
    pub(crate) fn collect(
        &self,
        objects: impl Iterator<Item = Json>,
    ) -> Result<Vec<Json>, ApiError> {
        let mut list = Vec::new();
        for object in objects {
            self.try_charge(rendered_bytes(&object))?;
            list.push(object);
        }
        Ok(list)
    }

    /// Keeps the reservations until a measurement of the node's memory includes the response.
    pub(crate) fn release_after_measurement(self: Arc<Self>) {
        tokio::spawn(async move {
            sleep(MEMORY_INTERVAL).await;
            drop(self);
        });
    }
}

fn no_memory(bytes: u64) -> ApiError {
    let reason = format!(
        "the node has no {bytes} bytes of memory for this request; send a smaller body, ask for fewer objects, \
         shorten messages with `truncate`, or increase the memory limit"
    );
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
}
