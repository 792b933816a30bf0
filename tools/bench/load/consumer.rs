//! A connection that consumes.

use std::io::Write;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use warren_amqp::{ToServer, basic};

use super::endpoint::{Endpoint, Stream};
use super::frames::{BODY, Frames, HEADER, METHOD, fail_if_closed, number_at};
use super::message::Stamp;
use super::{Load, Progress, QUEUE, histogram, now};

/// Class and method number of `basic.deliver`: 60, 60.
const DELIVER: [u8; 4] = [0, 60, 0, 60];
/// Time after which an idle consumer checks whether the load is over.
const IDLE: Duration = Duration::from_millis(100);

/// A connected consumer.
pub(super) struct Consumer {
    stream: Box<dyn Stream>,
    frames: Frames,
    /// Number of deliveries for each acknowledgement.
    ack: u64,
}

/// The delivery whose frames are arriving.
#[derive(Default)]
struct Delivery {
    tag: u64,
    /// Bytes of the body that are still to come.
    missing: u64,
    stamp: Option<Stamp>,
}

impl Consumer {
    /// Connects and subscribes the consumers of `load`.
    pub(super) fn connect_all(endpoint: &Endpoint, load: &Load) -> Result<Vec<Self>> {
        let connect = |_| {
            let (mut connection, socket) = endpoint.connect()?;
            connection.consume(QUEUE, false, load.prefetch)?;
            socket.set_read_timeout(Some(IDLE))?;
            let (stream, received) = connection.into_parts();
            Ok(Self {
                stream,
                frames: Frames::new(&received),
                ack: load.ack,
            })
        };
        (0..load.consumers).map(connect).collect()
    }

    /// Reads deliveries until the load is over. Returns their latencies.
    ///
    /// # Errors
    /// The broker closes the connection or cancels the consumer, or a message is duplicate or out of order.
    pub(super) fn run(mut self, progress: &Progress) -> Result<Histogram<u64>> {
        let mut latency = histogram();
        let mut delivery = Delivery::default();
        let mut newest = 0;
        while !progress.is_over.load(Ordering::Relaxed) {
            let arrival = now();
            while let Some(frame) = self.frames.next()? {
                let Some(stamp) = delivery.take(frame.kind, frame.payload)? else {
                    continue;
                };
                ensure!(
                    stamp.number > newest,
                    "message {} came after {newest}",
                    stamp.number
                );
                newest = stamp.number;
                progress.first_delivery.get_or_init(Instant::now);
                progress.record(&mut latency, stamp.due, arrival);
                progress.checksum.fetch_add(newest, Ordering::Relaxed);
                progress.consumed.fetch_add(1, Ordering::Relaxed);
                if delivery.tag.is_multiple_of(self.ack) {
                    self.acknowledge(delivery.tag)?;
                }
            }
            self.frames.wait(&mut self.stream)?;
        }
        Ok(latency)
    }

    fn acknowledge(&mut self, delivery_tag: u64) -> Result<()> {
        let mut bytes = Vec::with_capacity(32);
        ToServer::BasicAck(basic::Ack {
            delivery_tag,
            multiple: self.ack > 1,
        })
        .encode(1, &mut bytes);
        self.stream
            .write_all(&bytes)
            .context("send an acknowledgement")
    }
}

impl Delivery {
    /// Handles a frame. Returns the message's stamp if this was its last frame.
    fn take(&mut self, kind: u8, payload: &[u8]) -> Result<Option<Stamp>> {
        match kind {
            METHOD if payload.starts_with(&DELIVER) => {
                // The consumer's tag, a short string, precedes the delivery tag.
                let at = 5 + usize::from(payload.get(4).copied().unwrap_or_default());
                self.tag = number_at(payload, at).context("a delivery without a tag")?;
            }
            METHOD => fail_if_closed(payload)?,
            HEADER => self.missing = number_at(payload, 4).context("a header without a size")?,
            BODY => {
                if self.stamp.is_none() {
                    self.stamp = Some(Stamp::read(payload)?);
                }
                let left = self.missing.checked_sub(payload.len() as u64);
                self.missing = left.context("a body is longer than its header says")?;
                if self.missing == 0 {
                    return Ok(self.stamp.take());
                }
            }
            _ => {}
        }
        Ok(None)
    }
}
