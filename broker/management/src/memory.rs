//! Per-request memory accounting for the parsed body, messages and the response.
//!
//! Handlers charge memory before allocating it. Lists are charged one object at a time, since an object's size is only
//! known once it has been converted. If the node is out of memory, the request gets status 503.

use std::sync::Arc;

use axum::http::StatusCode;
use parking_lot::Mutex;
use serde_json::Value as Json;
use tokio::time::{Instant, sleep};
use warren_budget::{Charge, Class};
use warren_json::size::rendered_bytes;
use warren_resources::alarms::Alarms;
use warren_resources::limits::MEMORY_INTERVAL;

use crate::limits::{
    REQUEST_MEMORY_SHARE, REQUEST_OWN_BYTES, REQUEST_QUEUE_TIMEOUT, RESPONSE_MEMORY_INTERVAL,
};
use crate::response::ApiError;

/// Reservation granularity, so that a long list needs few reservations.
const STEP_BYTES: u64 = 128 << 10;

/// One request's memory, released on drop.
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
    reservations: Vec<Charge>,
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

    /// Allows another `bytes` without a reservation. Only use this for requests whose concurrency is bounded by a
    /// permit.
    pub(crate) fn allow(&self, bytes: u64) {
        self.account.lock().covered += bytes;
    }

    /// Returns the total charged so far.
    pub(crate) fn charged(&self) -> u64 {
        self.account.lock().charged
    }

    /// Rolls back to an earlier value of [`Self::charged`]. The reservations are kept for later charges.
    pub(crate) fn refund_to(&self, bytes: u64) {
        self.account.lock().charged = bytes;
    }

    /// Charges `bytes` without waiting.
    ///
    /// # Errors
    /// 503 if the node is out of memory.
    pub(crate) fn try_charge(&self, bytes: u64) -> Result<(), ApiError> {
        let mut account = self.account.lock();
        let charged = account.charged + bytes;
        if charged > account.covered {
            let missing = (charged - account.covered).next_multiple_of(STEP_BYTES);
            let reservation = self
                .alarms
                .budget
                .try_charge(Class::Tasks, missing)
                .ok_or_else(|| no_memory(charged))?;
            account.reservations.push(reservation);
            account.covered += missing;
        }
        account.charged = charged;
        Ok(())
    }

    /// Charges `bytes`, waiting up to [`REQUEST_QUEUE_TIMEOUT`] for memory.
    ///
    /// # Errors
    /// 503 if the node is still out of memory.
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

    /// Checks that another `bytes` fit in the per-request budget, which keeps one request from taking all free memory.
    ///
    /// # Errors
    /// 503 if they don't.
    pub(crate) fn check_share(&self, bytes: u64) -> Result<(), ApiError> {
        let share = self.alarms.memory().limit / REQUEST_MEMORY_SHARE;
        let charged = self.charged() + bytes;
        if charged > share {
            return Err(no_memory(charged));
        }
        Ok(())
    }

    /// Collects a list, charging for each object and its serialized form.
    ///
    /// # Errors
    /// 503 if the node runs out of memory.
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

    /// Holds the reservations until the next memory reading, which will include the response.
    pub(crate) fn release_after_measurement(self: Arc<Self>) {
        tokio::spawn(async move {
            sleep(MEMORY_INTERVAL).await;
            drop(self);
        });
    }
}

fn no_memory(bytes: u64) -> ApiError {
    let reason = format!(
        "not enough memory for this request ({bytes} bytes needed); send a smaller body, ask for fewer objects, \
         shorten messages with `truncate`, or increase the memory limit"
    );
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
}
