//! A shovel's task: connects to both ends, runs the transfer, and reconnects after errors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use warren_amqp::{Table, ToClient, ToServer, basic, queue};
use warren_amqp_client::{CHANNEL, ClientError, durable_queue};
use warren_node::cluster_name::cluster_name;
use warren_session::KEEP_ADDRESSES;
use warren_topology::Shovel;

use super::connect::{Connected, connect};
use super::definition::{AckMode, Definition, DeleteAfter, Place};
use super::link::{Link, LinkError};
use super::memory::{Reservation, ShovelCount};
use super::progress::Progress;
use super::publishing::{Publishing, ShovelNames};
use super::quarantine::Quarantine;
use super::status::{Blockage, Running, State, Status};
use super::transfer::{Transfer, TransferLimits};
use super::uri::BrokerUri;
use super::{CONSUMER_TAG, ShovelHandles};
use crate::limits::SHOVEL_MESSAGE_SHARE;
use crate::publisher::Publisher;

/// Time limit for each setup step, such as declaring a queue.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);

/// Pause after quarantining a message. Each one costs two new connections, and the destination may reject them all.
const QUARANTINE_PAUSE: Duration = Duration::from_millis(200);

/// Runs one shovel.
pub(super) struct Worker {
    pub(super) handles: Arc<ShovelHandles>,
    pub(super) memory: Arc<ShovelCount>,
    pub(super) shovel: Arc<Shovel>,
    pub(super) definition: Definition,
    pub(super) status: Arc<Status>,
}

impl Worker {
    /// Moves messages, reconnecting after errors. Returns true if the shovel completed, and false if it gave up.
    pub(super) async fn run(self) -> bool {
        let vhost = &*self.shovel.vhost;
        let shovel = &*self.shovel.name;
        let mut progress = Progress::new(&self.definition.source);
        loop {
            self.status.set(State::Starting);
            let Err(reason) = self.move_messages(&mut progress).await else {
                return true;
            };
            let Some(delay) = self.definition.reconnect_delay else {
                warn!(
                    vhost,
                    shovel, reason, "shovel stopped; not reconnecting because reconnect-delay is 0"
                );
                self.status.set(State::Terminated(reason));
                return false;
            };
            info!(vhost, shovel, reason, "shovel failed; will reconnect");
            self.status.set(State::Terminated(reason));
            sleep(delay).await;
        }
    }

    /// Makes one attempt. Returns `Ok` once all messages have been moved.
    async fn move_messages(&self, progress: &mut Progress) -> Result<(), String> {
        let from = self.connect(&self.definition.source.uris, "").await?;
        // Open the destination before consuming. If it is down, we would only requeue deliveries, which counts towards
        // their delivery limit.
        let to = self.open_destination().await?;
        let running = Running::new(from.uri, to.uri);
        let mut link = in_time(from.uri, self.prepare_source(from, to, progress)).await?;
        let result = self.run_link(&mut link, &running, progress).await;
        progress.record(&link);
        if result.is_err() && link.transfer.has_redelivered() {
            self.flush_link(&mut link, &running, progress).await?;
        }
        let refusal = result?;
        self.close(&mut link).await?;
        refusal.map_or(Ok(()), Err)
    }

    /// Runs the link to completion, reconnecting the destination as needed. Returns `Ok(Some(reason))` if a message
    /// can't be moved and retries are disabled.
    async fn run_link(
        &self,
        link: &mut Link,
        running: &Running,
        progress: &mut Progress,
    ) -> Result<Option<String>, String> {
        let reconnect_delay = self.definition.reconnect_delay;
        let mut last_blockage = None;
        while !self.is_finished(&link.transfer) {
            let oversized = self.oversized(&link.transfer);
            if reconnect_delay.is_none() && (oversized.is_some() || link.transfer.is_paused()) {
                return Ok(oversized.or_else(|| Some(ClientError::Nacked.to_string())));
            }
            let blockage = link.blockage();
            if blockage != last_blockage {
                self.log_blockage(blockage, progress);
                last_blockage = blockage;
            }
            self.status.set(match oversized {
                Some(reason) => State::Terminated(reason),
                None => State::Running(running.progress(&link.transfer, blockage)),
            });
            let mut result = link.step().await;
            if let Err(LinkError::Destination(reason)) = &result
                && link.transfer.has_invalid_message()
            {
                result = self.pass_invalid_message(link, reason.clone()).await;
            }
            match (result, reconnect_delay) {
                (Ok(()), _) => {}
                (Err(LinkError::Destination(reason)), Some(delay)) => {
                    self.reconnect_destination(link, reason, delay).await?;
                }
                (Err(LinkError::Source(reason) | LinkError::Destination(reason)), _) => {
                    return Err(reason);
                }
            }
        }
        Ok(None)
    }

    /// After losing the source, forwards the messages we still hold, even though the source will redeliver them.
    ///
    /// Every lost connection counts towards the source's delivery limit. Flushing messages that were already
    /// redeliveries gets them to the destination before the source can drop them.
    async fn flush_link(
        &self,
        link: &mut Link,
        running: &Running,
        progress: &mut Progress,
    ) -> Result<(), String> {
        if self.definition.reconnect_delay.is_some() {
            link.transfer.lose_source();
            self.run_link(link, running, progress).await?;
        }
        Ok(())
    }

    fn log_blockage(&self, blockage: Option<Blockage>, progress: &mut Progress) {
        if let Some(reason) = blockage
            && progress.should_log(reason, Instant::now())
        {
            let vhost = &*self.shovel.vhost;
            let shovel = &*self.shovel.name;
            warn!(vhost, shovel, %reason, "the shovel is blocked");
        }
    }

    fn is_finished(&self, transfer: &Transfer) -> bool {
        // As in RabbitMQ, nacked messages count towards a numeric `src-delete-after`.
        let has_number = matches!(
            self.definition.source.delete_after,
            DeleteAfter::Messages(_)
        );
        transfer.is_finished()
            || has_number && transfer.is_paused() && transfer.remaining() == Some(0)
    }

    /// Returns an error message if the next message is too large for the shovel.
    fn oversized(&self, transfer: &Transfer) -> Option<String> {
        let size = transfer.oversized()?;
        let limit = self.largest_body();
        Some(format!(
            "the next message is {size} bytes, but shovels on this broker can hold at most {limit}; increase the broker's memory limit"
        ))
    }

    /// Returns the size of the largest body that the shovel reads, in bytes.
    fn largest_body(&self) -> u64 {
        let share = self.handles.alarms.memory().limit / SHOVEL_MESSAGE_SHARE;
        self.handles.amqp.message_limits.body_bytes.max(share)
    }

    /// Handles a channel closed over an invalid message: quarantines the culprit if it is known, and reopens the
    /// destination.
    async fn pass_invalid_message(&self, link: &mut Link, reason: String) -> Result<(), LinkError> {
        if let Some(message) = link.transfer.lend_invalid_message() {
            let queue = Quarantine::queue_name(&self.definition.source.place, &self.shovel.name);
            let quarantine = Quarantine::new(queue, reason, &message, link.transfer.publishing());
            let mut publisher = Publisher::default();
            publisher.push(message);
            let result = self
                .serve_source_during(link, self.quarantine(&quarantine, &mut publisher))
                .await;
            for message in publisher.into_messages() {
                link.transfer.end_loan(message, result.is_ok());
            }
            result?;
        }
        let to = self
            .serve_source_during(link, self.open_destination())
            .await?;
        link.set_destination(to)
            .map_err(|error| LinkError::Destination(error.to_string()))
    }

    async fn quarantine(
        &self,
        quarantine: &Quarantine,
        publisher: &mut Publisher,
    ) -> Result<(), String> {
        let vhost = &*self.shovel.vhost;
        let shovel = &*self.shovel.name;
        let Quarantine { queue, reason, .. } = quarantine;
        let failed =
            |error| format!("{reason}; failed to quarantine the message in '{queue}': {error}");
        let source = self
            .connect(&self.definition.source.uris, "")
            .await
            .map_err(failed)?;
        in_time(source.uri, quarantine.publish(source.client, publisher))
            .await
            .map_err(failed)?;
        if self.status.quarantined().is_none() {
            warn!(
                vhost,
                shovel,
                queue,
                reason,
                "shovel is quarantining messages that the destination rejects"
            );
        }
        self.status.count_quarantined(queue.clone(), reason.clone());
        sleep(QUARANTINE_PAUSE).await;
        Ok(())
    }

    /// Keeps the source connection alive while awaiting `work`.
    async fn serve_source_during<T>(
        &self,
        link: &mut Link,
        work: impl Future<Output = Result<T, String>>,
    ) -> Result<T, LinkError> {
        tokio::select! {
            result = Box::pin(work) => result.map_err(LinkError::Destination),
            reason = self.serve_source(link) => Err(LinkError::Source(reason)),
        }
    }

    /// Services the source connection until it fails, and returns the reason.
    async fn serve_source(&self, link: &mut Link) -> String {
        loop {
            if let Err(LinkError::Source(reason)) = link.step().await {
                return reason;
            }
        }
    }

    /// Reconnects the destination while keeping the source connection and its unconfirmed messages.
    async fn reconnect_destination(
        &self,
        link: &mut Link,
        reason: String,
        delay: Duration,
    ) -> Result<(), String> {
        let vhost = &*self.shovel.vhost;
        let shovel = &*self.shovel.name;
        info!(
            vhost,
            shovel, reason, "shovel lost its destination; will reconnect"
        );
        self.status.set(State::Terminated(reason));
        let connect = async {
            loop {
                sleep(delay).await;
                match self.open_destination().await {
                    Ok(to) => return to,
                    Err(reason) => self.status.set(State::Terminated(reason)),
                }
            }
        };
        let to = tokio::select! {
            to = connect => to,
            reason = self.serve_source(link) => return Err(reason),
        };
        link.set_destination(to).map_err(|error| error.to_string())
    }

    /// Closes both connections gracefully, which guarantees that the source has processed all acks.
    async fn close(&self, link: &mut Link) -> Result<(), String> {
        link.transfer.close();
        while !(link.transfer.source_is_closed && link.transfer.destination_is_closed) {
            if let Err(LinkError::Source(reason) | LinkError::Destination(reason)) =
                link.step().await
            {
                return Err(reason);
            }
        }
        Ok(())
    }

    async fn open_destination(&self) -> Result<Connected<'_>, String> {
        let destination = &self.definition.destination;
        let options = if destination.keeps_addresses {
            KEEP_ADDRESSES
        } else {
            ""
        };
        let mut to = self.connect(&destination.uris, options).await?;
        in_time(to.uri, self.prepare_destination(&mut to)).await?;
        Ok(to)
    }

    async fn connect<'a>(
        &self,
        uris: &'a [BrokerUri],
        options: &str,
    ) -> Result<Connected<'a>, String> {
        connect(&self.handles, &self.shovel, uris, options).await
    }

    async fn prepare_destination(&self, to: &mut Connected<'_>) -> Result<(), ClientError> {
        if let Place::Queue { .. } = &self.definition.destination.place {
            open_queue(to, &self.definition.destination.place).await?;
        }
        if self.definition.ack_mode == AckMode::OnConfirm {
            to.client.confirm_publishes().await?;
            to.close_when_dropped(&self.handles);
        }
        Ok(())
    }

    /// Starts consuming from the source.
    async fn prepare_source<'a>(
        &self,
        mut from: Connected<'a>,
        to: Connected<'a>,
        progress: &Progress,
    ) -> Result<Link, ClientError> {
        let source = &self.definition.source;
        let (queue, ready) = open_queue(&mut from, &source.place).await?;
        let remaining = match source.delete_after {
            DeleteAfter::QueueLength => Some(ready.into()),
            DeleteAfter::Never | DeleteAfter::Messages(_) => progress.remaining,
        };
        // With `no-ack`, deliveries beyond the requested count would be lost.
        let ack_mode = match self.definition.ack_mode {
            AckMode::NoAck if remaining.is_some() => AckMode::OnPublish,
            mode => mode,
        };
        if remaining != Some(0) {
            let prefetch = prefetch(progress.prefetch, remaining);
            let arguments = progress.consumer_arguments(source);
            consume(&mut from, &queue, ack_mode, prefetch, &arguments).await?;
        }
        let limits = TransferLimits {
            messages: remaining,
            body_bytes: self.largest_body(),
            source_frame_max: from.client.frame_max(),
            stream: progress.stream,
        };
        let memory = Reservation::new(
            &self.memory,
            &self.handles.alarms.budget,
            &self.shovel.vhost,
        );
        let mut transfer = Transfer::new(self.publishing(&from, &to), ack_mode, limits, memory);
        if matches!(source.delete_after, DeleteAfter::QueueLength) {
            transfer.end_when_empty(queue);
        }
        let mut link = Link::new(transfer, from)?;
        link.set_destination(to)?;
        Ok(link)
    }

    fn publishing(&self, from: &Connected<'_>, to: &Connected<'_>) -> Publishing {
        let names = ShovelNames {
            cluster: &cluster_name(&self.handles.topology.load()),
            vhost: &self.shovel.vhost,
            name: &self.shovel.name,
            uris: [&from.uri.shown, &to.uri.shown],
        };
        // Only an administrator's shovel to the local broker may publish under another user's ID.
        let removes_user = to.uri.server.is_some() || self.shovel.user.is_some();
        Publishing::new(&self.definition, names, removes_user)
    }
}

/// Caps the prefetch count (0 means unlimited) at the number of messages left to move.
///
/// Surplus deliveries would be requeued, which counts towards their delivery limit.
fn prefetch(configured: u16, remaining: Option<u64>) -> u16 {
    match remaining.and_then(|remaining| u16::try_from(remaining).ok()) {
        Some(remaining) if configured == 0 || remaining < configured => remaining,
        _ => configured,
    }
}

async fn consume(
    from: &mut Connected<'_>,
    queue: &str,
    ack_mode: AckMode,
    prefetch_count: u16,
    arguments: &[u8],
) -> Result<(), ClientError> {
    let consume = basic::Consume {
        queue,
        consumer_tag: CONSUMER_TAG,
        no_local: false,
        no_ack: ack_mode == AckMode::NoAck,
        exclusive: false,
        no_wait: false,
        arguments: Table::new(arguments),
    };
    from.client.consume(prefetch_count, consume).await
}

/// Runs a setup step with a timeout, prefixing errors with the broker's URI.
async fn in_time<T>(
    uri: &BrokerUri,
    step: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, String> {
    let shown = &uri.shown;
    match timeout(PREPARE_TIMEOUT, step).await {
        Ok(result) => result.map_err(|error| format!("{shown}: {error}")),
        Err(_) => Err(format!(
            "{shown}: timed out after {} s",
            PREPARE_TIMEOUT.as_secs()
        )),
    }
}

/// Declares the queue if it is missing, and returns its name and number of ready messages. For an exchange, declares
/// and binds an exclusive queue instead.
async fn open_queue(
    broker: &mut Connected<'_>,
    place: &Place,
) -> Result<(String, u32), ClientError> {
    let client = &mut broker.client;
    match place {
        Place::Queue {
            name,
            arguments,
            is_predeclared,
        } => {
            let declare = durable_queue(name, Table::new(arguments));
            let passive = *is_predeclared || client.has_queue(name).await?;
            client
                .declare_queue(queue::Declare { passive, ..declare })
                .await
        }
        Place::Exchange { name, key } => {
            let declared = client
                .declare_queue(queue::Declare {
                    durable: false,
                    exclusive: true,
                    ..durable_queue("", Table::EMPTY)
                })
                .await?;
            let bind = ToServer::QueueBind(queue::Bind {
                queue: &declared.0,
                exchange: name.as_deref().unwrap_or_default(),
                routing_key: key.as_deref().unwrap_or_default(),
                no_wait: false,
                arguments: Table::EMPTY,
            });
            let is_ok = |answer: &ToClient<'_>| matches!(answer, ToClient::QueueBindOk(_));
            client.request(CHANNEL, bind, is_ok).await?;
            Ok(declared)
        }
    }
}
