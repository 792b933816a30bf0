//! Multiplexes the listeners of a broker onto shared statistics streams.
//!
//! A broker serves a limited number of streams, each on its own connection, and every namespace with scaled consumers has a
//! listener. [`StatisticsStreams::subscribe`] therefore reuses an existing stream if the extra queues fit in its request.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::listener::RETRY_DELAY_MAX;
use crate::platform::backoff::Retry;
use warren_autoscaler::STATISTICS_AGE_MAX_MS;
use warren_autoscaler::{Line, QueueSelector};
use warren_client::{BrokerApi, BrokerError, Endpoint, fits_one_stream};

/// The broker ends each response periodically and we reconnect at once. A response shorter than this counts as a failure.
const RESPONSE_TIME_MIN: Duration = Duration::from_secs(60);

/// Delay before reconnecting after a listener joins. Batches joins, and keeps one flapping listener from starving the others.
const JOIN_DELAY: Duration = Duration::from_secs(1);

/// Updates that can wait for a listener.
pub(super) const UPDATES: usize = 64;

/// The open streams of all brokers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct StatisticsStreams(Arc<Mutex<Vec<Weak<Stream>>>>);

/// Names and patterns of queues.
pub(super) type Queues = BTreeSet<QueueSelector>;

/// A line of the broker, or the error that has interrupted the stream.
pub(super) type Update = Result<Line, String>;

/// The updates for one listener. A stream ends with its last subscription.
pub(super) struct Subscription {
    pub(super) updates: mpsc::Receiver<Update>,
    _stream: Arc<Stream>,
}

struct Stream {
    endpoint: Endpoint,
    subscribers: watch::Sender<Vec<Subscriber>>,
}

#[derive(Clone)]
struct Subscriber {
    queues: Queues,
    updates: mpsc::Sender<Update>,
}

impl StatisticsStreams {
    /// Subscribes to the statistics of `queues`. The first updates are the current statistics of each queue.
    pub(super) fn subscribe(&self, endpoint: &Endpoint, queues: Queues) -> Subscription {
        let (sender, updates) = mpsc::channel(UPDATES);
        let subscriber = Subscriber {
            queues,
            updates: sender,
        };
        let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        streams.retain(|stream| stream.strong_count() > 0);
        let with_room = streams
            .iter()
            .filter_map(Weak::upgrade)
            .find(|stream| stream.endpoint == *endpoint && stream.has_room_for(&subscriber));
        let stream = if let Some(stream) = with_room {
            stream.add(subscriber);
            stream
        } else {
            // If the queues don't fit in one request, the broker rejects only this new stream.
            let stream = Stream::open(endpoint.clone(), subscriber);
            streams.push(Arc::downgrade(&stream));
            stream
        };
        Subscription {
            updates,
            _stream: stream,
        }
    }
}

impl Stream {
    fn open(endpoint: Endpoint, first: Subscriber) -> Arc<Self> {
        let (subscribers, changes) = watch::channel(vec![first]);
        tokio::spawn(run(endpoint.clone(), changes));
        Arc::new(Self {
            endpoint,
            subscribers,
        })
    }

    fn has_room_for(&self, new: &Subscriber) -> bool {
        let subscribers = self.subscribers.borrow();
        fits_one_stream(&queues_of(subscribers.iter().chain([new])))
    }

    fn add(&self, new: Subscriber) {
        self.subscribers.send_modify(|subscribers| {
            subscribers.retain(|subscriber| !subscriber.updates.is_closed());
            subscribers.push(new);
        });
    }
}

impl Subscriber {
    async fn send(&self, update: Update) {
        // The listener may have left.
        self.updates.send(update).await.ok();
    }
}

/// Returns the queues of the subscribers that have not left, without duplicates.
fn queues_of<'s>(subscribers: impl Iterator<Item = &'s Subscriber>) -> Vec<&'s QueueSelector> {
    let queues: BTreeSet<_> = subscribers
        .filter(|subscriber| !subscriber.updates.is_closed())
        .flat_map(|subscriber| &subscriber.queues)
        .collect();
    queues.into_iter().collect()
}

/// Reads statistics until the stream is dropped. Sends a new request after listeners have joined.
async fn run(endpoint: Endpoint, mut changes: watch::Receiver<Vec<Subscriber>>) {
    loop {
        let subscribers = changes.borrow_and_update().clone();
        let joined = async {
            changes.changed().await?;
            sleep(JOIN_DELAY).await;
            changes.has_changed()
        };
        tokio::select! {
            joined = joined => if joined.is_err() {
                return;
            },
            never = read_repeatedly(&endpoint, &subscribers) => match never {},
        }
    }
}

async fn read_repeatedly(endpoint: &Endpoint, subscribers: &[Subscriber]) -> Infallible {
    let mut retry = Retry::at_least_every(RETRY_DELAY_MAX);
    loop {
        let start = Instant::now();
        let error = match read_response(endpoint, subscribers, &mut retry).await {
            Ok(()) if start.elapsed() >= RESPONSE_TIME_MIN => continue,
            Ok(()) => "the broker closed the statistics stream early".to_owned(),
            Err(error) => error.to_string(),
        };
        let delay = retry.failed(Instant::now());
        warn!(broker = %endpoint.address, error, ?delay, "failed to read queue statistics; retrying after a delay");
        for subscriber in subscribers {
            subscriber.send(Err(error.clone())).await;
        }
        sleep(delay).await;
    }
}

/// Sends one request, and passes each line of its response to the subscribers that it concerns.
async fn read_response(
    endpoint: &Endpoint,
    subscribers: &[Subscriber],
    retry: &mut Retry,
) -> Result<(), BrokerError> {
    let queues = queues_of(subscribers.iter());
    let mut lines = BrokerApi::new(endpoint)?.statistics(&queues).await?;
    // A lost node produces no connection error, so time out on silence.
    let silence_max = Duration::from_millis(STATISTICS_AGE_MAX_MS);
    while let Some(line) = timeout(silence_max, lines.next())
        .await
        .map_err(|_| BrokerError::Timeout)?
    {
        let line = line?;
        retry.succeeded();
        for subscriber in subscribers {
            if line.concerns(&subscriber.queues) {
                subscriber.send(Ok(line.clone())).await;
            }
        }
    }
    Ok(())
}
