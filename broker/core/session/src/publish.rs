//! `basic.publish`: assembles the message from its frames, routes it and sends it to shards.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::delivery::{Content, encode_return};
use warren_amqp::{ReplyCode, WholePublish, basic};
use warren_model::Exception;
use warren_model::command::{Attributes, Extensions, PublishNumber};
use warren_queue::Receipt;
use warren_topology::{Identity, Route, Routes, Topology};

use super::channel::Channel;
use super::confirm::{ConfirmWatch, Confirms};
use super::direct_reply::send_replies;
use super::misrouted::{Misrouted, is_mistake};
use super::properties::{CheckedProperties, check_size, stored_header};
use super::publish_once::repeatable_random;
use super::route_cache::{PublishAddress, Publisher, RoutingProperties};
use super::trace::MessageView;
use super::{
    ChannelCounters, Origin, Session, SessionContext, SessionOutput, SpaceAnswer, SpaceRequest,
};
use crate::limits::{BODY_GROWTH, UNFINISHED_BYTES};
use crate::shard_inputs::{Parts, Payload, batch_kind, split_into_batches};

/// A message that is being received. A body in a single frame needs no buffer.
#[derive(Debug, Default)]
pub(super) struct Assembly {
    expected: ExpectedFrame,
    exchange: String,
    routing_key: Vec<u8>,
    mandatory: bool,
    space: Space,
    header: Vec<u8>,
    body: Vec<u8>,
}

/// The outcome of the storage quota check for a message.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Space {
    /// The virtual host hasn't been full since the message began.
    #[default]
    NotAsked,
    Granted,
    /// The message is nacked after its last frame.
    Refused,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum ExpectedFrame {
    /// `basic.publish` or another method.
    #[default]
    Method,
    /// The content header.
    Header,
    /// A body frame. Holds the number of body bytes still expected.
    Body(u64),
}

impl Assembly {
    pub(super) fn is_in_progress(&self) -> bool {
        self.expected != ExpectedFrame::Method
    }

    /// Returns whether the assembly holds no allocations.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        let names = self.exchange.capacity() + self.routing_key.capacity();
        names + self.header.capacity() + self.body.capacity() == 0
    }

    /// Returns the bytes buffered for a message whose body is still arriving.
    pub(super) fn unfinished_bytes(&self) -> u64 {
        match self.expected {
            ExpectedFrame::Body(_) => (self.header.len() + self.body.len()) as u64,
            ExpectedFrame::Method | ExpectedFrame::Header => 0,
        }
    }

    /// Appends a body fragment. `missing` is the number of bytes still to come after it.
    fn append(&mut self, payload: &[u8], missing: u64) {
        let len = self.body.len() + payload.len();
        if len > self.body.capacity() {
            // Grow in large steps, because each reallocation briefly holds two copies. But don't
            // trust the announced size until the client has sent a fair part of it.
            let missing = usize::try_from(missing).unwrap_or(usize::MAX);
            let capacity = len.saturating_add(missing).min(len * BODY_GROWTH);
            self.body.reserve_exact(capacity - self.body.len());
        }
        self.body.extend_from_slice(payload);
    }

    /// Returns the error for an unexpected frame.
    #[cold]
    pub(super) fn interrupted(&self) -> Exception {
        let text = match self.expected {
            ExpectedFrame::Method => "expected method frame, got non method frame instead",
            ExpectedFrame::Header => {
                "expected content header for class 60, got non content header frame instead"
            }
            ExpectedFrame::Body(_) => "expected content body, got non content body frame instead",
        };
        Exception::connection(ReplyCode::UnexpectedFrame, text)
    }

    fn begin(publish: &basic::Publish<'_>) -> Self {
        Self {
            expected: ExpectedFrame::Header,
            exchange: publish.exchange.to_string(),
            routing_key: publish.routing_key.to_vec(),
            mandatory: publish.mandatory,
            space: Space::NotAsked,
            header: Vec::new(),
            body: Vec::new(),
        }
    }
}

impl Session {
    pub(super) fn basic_publish(
        &mut self,
        origin: Origin,
        publish: &basic::Publish<'_>,
    ) -> Result<(), Exception> {
        if publish.immediate {
            return Err(Exception::connection(
                ReplyCode::NotImplemented,
                "immediate=true",
            ));
        }
        self.open_channel(origin)?.assembly = Assembly::begin(publish);
        Ok(())
    }

    /// Returns the user that the `user-id` property must match, or `None` if the client moves other
    /// users' messages.
    #[inline]
    fn expected_user(&self) -> Option<&Identity> {
        if self.options.is_mover {
            return None;
        }
        Some(&self.identity)
    }

    /// Returns the origin to report for an error in a content frame.
    pub(super) fn content_origin(&mut self, number: u16) -> Origin {
        let publishing = self
            .channel(number)
            .is_some_and(|channel| channel.assembly.is_in_progress());
        let (class_id, method_id) = if publishing {
            basic::Publish::ID
        } else {
            (0, 0)
        };
        Origin {
            channel: number,
            class_id,
            method_id,
        }
    }

    /// Fast path for the common case in which all frames of a publish have arrived. Returns false,
    /// with no side effects, if the frames must be handled one by one, for example to report an
    /// error.
    #[inline]
    pub(super) fn whole_publish(
        &mut self,
        publish: &WholePublish<'_>,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> bool {
        let channel = self.channels.get(publish.channel);
        if self.alarm.is_on()
            || self.alarm.is_vhost_full()
            || !channel.is_some_and(|channel| channel.accepts_publish())
        {
            return false;
        }
        let Ok(content) = CheckedProperties::of(
            publish.header_payload,
            self.options.message_limits,
            self.expected_user(),
            context.topology,
        ) else {
            return false;
        };
        let published = PublishedMessage {
            channel: publish.channel,
            mandatory: publish.mandatory,
            exchange: publish.exchange,
            routing_key: publish.routing_key,
            header: publish.header_payload,
            body: publish.body,
        };
        self.published(published, &content, context, out).is_ok()
    }

    pub(super) fn content_header(
        &mut self,
        number: u16,
        payload: &[u8],
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let message_bytes = self.options.message_limits.body_bytes;
        let Some(assembly) = self.assembly(number)? else {
            return Ok(());
        };
        if assembly.expected != ExpectedFrame::Header {
            return Err(assembly.interrupted());
        }
        let body_size = check_size(payload, message_bytes)?;
        if self.alarm.is_vhost_full() && !self.ask_for_space(number, payload, body_size, context) {
            self.wait_for_space(payload.len() as u64, out);
            return Ok(());
        }
        self.notify_unblocked(out);
        let Some(assembly) = self.assembly(number)? else {
            return Ok(());
        };
        assembly.header.extend_from_slice(payload);
        assembly.expected = ExpectedFrame::Body(body_size);
        if body_size == 0 {
            return self.assembled(number, &[], context, out);
        }
        self.unfinished_bytes += payload.len() as u64;
        self.check_unfinished_size()
    }

    /// Requests storage quota for the channel's current message and records the outcome in its
    /// assembly. Returns false if the message must wait.
    #[cold]
    fn ask_for_space(
        &mut self,
        number: u16,
        header: &[u8],
        body_size: u64,
        context: &mut SessionContext<'_>,
    ) -> bool {
        let answer = self.reserve_space(number, header, body_size, context);
        // Block internal clients such as shovels instead of nacking, since they would just retry.
        let is_internal = self.options.is_internal;
        let Some(channel) = self.channel(number) else {
            return true;
        };
        channel.assembly.space = match answer {
            SpaceAnswer::Granted => Space::Granted,
            SpaceAnswer::Full if channel.reports_nacks && !is_internal => Space::Refused,
            SpaceAnswer::Full | SpaceAnswer::Wait => return false,
        };
        true
    }

    fn reserve_space(
        &mut self,
        number: u16,
        header: &[u8],
        body_size: u64,
        context: &mut SessionContext<'_>,
    ) -> SpaceAnswer {
        // A transaction reserves space for all its messages at commit.
        let channel = self.channels.get(number);
        let Some(channel) = channel.filter(|channel| channel.transaction.is_none()) else {
            return SpaceAnswer::Granted;
        };
        let Assembly {
            exchange,
            routing_key,
            ..
        } = &channel.assembly;
        let size = (exchange.len() + routing_key.len() + header.len()) as u64 + body_size;
        let address = PublishAddress {
            exchange: exchange.as_bytes(),
            routing_key,
        };
        let publisher = Publisher {
            identity: &self.identity,
            vhost: &self.vhost,
        };
        let content = CheckedProperties::of(
            header,
            self.options.message_limits,
            self.expected_user(),
            context.topology,
        );
        let routes = match content {
            Ok(_) if channel.kept_addresses.is_some() => {
                let address = PublishAddress {
                    exchange: b"",
                    routing_key: channel.last_queue.as_bytes(),
                };
                self.routes
                    .find(context, publisher, address, RoutingProperties::NONE)
            }
            Ok(content) if content.has_copies() => {
                self.routes.find_all(context, publisher, address, &content)
            }
            Ok(content) => {
                self.routes
                    .find(context, publisher, address, content.routing_properties)
            }
            Err(exception) => Err(exception),
        };
        // Errors are reported after the last frame. Count an unroutable message once, because it
        // may have become routable by then.
        let queues = routes.map(Routes::as_slice).unwrap_or_default();
        let bytes = size * queues.len().max(1) as u64;
        context.connection_counter.reserve_space(SpaceRequest {
            bytes,
            queues: &mut queues.iter().map(|route| route.queue),
            is_commit: false,
        })
    }

    /// Requests storage quota for a message that began before the virtual host filled up. Otherwise
    /// a client could bypass the quota by announcing large messages on thousands of channels and
    /// sending the bodies later.
    ///
    /// Messages that are at least half received are exempt. The limit on partially received
    /// messages already bounds them, and blocking them would pin that memory.
    #[cold]
    fn ask_for_space_late(&mut self, number: u16, context: &mut SessionContext<'_>) -> bool {
        let Some(channel) = self.channel(number) else {
            return true;
        };
        let assembly = &channel.assembly;
        let ExpectedFrame::Body(missing) = assembly.expected else {
            return true;
        };
        let received = assembly.body.len() as u64;
        if assembly.space != Space::NotAsked || received >= missing {
            return true;
        }
        let header = assembly.header.clone();
        self.ask_for_space(number, &header, received + missing, context)
    }

    pub(super) fn content_body(
        &mut self,
        number: u16,
        payload: &[u8],
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if self.alarm.is_vhost_full() && !self.ask_for_space_late(number, context) {
            self.wait_for_space(payload.len() as u64, out);
            return Ok(());
        }
        self.notify_unblocked(out);
        let Some(assembly) = self.assembly(number)? else {
            return Ok(());
        };
        let ExpectedFrame::Body(missing) = assembly.expected else {
            return Err(assembly.interrupted());
        };
        let Some(missing) = missing.checked_sub(payload.len() as u64) else {
            let text = "content body frame exceeds remaining content size";
            return Err(Exception::connection(ReplyCode::FrameError, text));
        };
        assembly.expected = ExpectedFrame::Body(missing);
        if missing > 0 {
            assembly.append(payload, missing);
            self.unfinished_bytes += payload.len() as u64;
            return self.check_unfinished_size();
        }
        let unfinished = assembly.unfinished_bytes();
        let mut body = core::mem::take(&mut assembly.body);
        self.unfinished_bytes -= unfinished;
        // A body in a single frame is not copied here.
        if body.is_empty() {
            return self.assembled(number, payload, context, out);
        }
        body.extend_from_slice(payload);
        self.assembled(number, &body, context, out)
    }

    /// Limits the memory for incomplete messages on all channels together.
    fn check_unfinished_size(&self) -> Result<(), Exception> {
        // Always allow one maximum-size message.
        let message = self.options.message_limits.body_bytes
            + self.options.message_limits.header_bytes as u64;
        let limit = UNFINISHED_BYTES.max(message);
        if self.unfinished_bytes <= limit {
            return Ok(());
        }
        let text = format!(
            "unfinished bodies on this connection exceed {limit} bytes; complete them before you start more"
        );
        Err(Exception::connection(ReplyCode::ResourceError, text))
    }

    /// Returns the channel's message in progress, or `None` if the channel is closing and ignores
    /// content.
    fn assembly(&mut self, number: u16) -> Result<Option<&mut Assembly>, Exception> {
        if !self.channels.contains(number) {
            return Err(Assembly::default().interrupted());
        }
        Ok(self.channel(number).map(|channel| &mut channel.assembly))
    }

    /// Handles a message after its last frame.
    fn assembled(
        &mut self,
        number: u16,
        body: &[u8],
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let Some(channel) = self.channels.get_mut(number) else {
            return Ok(());
        };
        // Take the assembly, so that an idle channel holds no buffers.
        let assembly = core::mem::take(&mut channel.assembly);
        let published = PublishedMessage {
            channel: number,
            mandatory: assembly.mandatory,
            exchange: assembly.exchange.as_bytes(),
            routing_key: &assembly.routing_key,
            header: &assembly.header,
            body,
        };
        if assembly.space == Space::Refused {
            self.check_exchange(published, context)?;
            self.refuse_publish(number);
            return Ok(());
        }
        match CheckedProperties::of(
            published.header,
            self.options.message_limits,
            self.expected_user(),
            context.topology,
        ) {
            Ok(content) => self.published(published, &content, context, out),
            Err(exception) => self.check_exchange(published, context).and(Err(exception)),
        }
    }

    /// Nacks the channel's next publish without sending it to a shard.
    #[cold]
    fn refuse_publish(&mut self, number: u16) {
        let Some(channel) = self.channels.get_mut(number) else {
            return;
        };
        let Some(confirms) = &mut channel.confirms else {
            return;
        };
        if let Some(publisher) = &mut channel.publisher {
            publisher.refused(confirms.published_count());
        }
        let sequence = confirms.next();
        confirms.published(0);
        confirms.refused(sequence, 1);
        self.unconfirmed += 1;
        self.confirms_due(number);
    }

    /// Checks the exchange alone, because RabbitMQ reports exchange errors before message errors.
    #[cold]
    fn check_exchange(
        &mut self,
        published: PublishedMessage<'_>,
        context: &mut SessionContext<'_>,
    ) -> Result<(), Exception> {
        let publisher = Publisher {
            identity: &self.identity,
            vhost: &self.vhost,
        };
        self.routes
            .find(
                context,
                publisher,
                published.address(),
                RoutingProperties::NONE,
            )
            .map(drop)
    }

    /// Publishes a complete message. An error leaves the session unchanged.
    #[inline(always)]
    fn published(
        &mut self,
        published: PublishedMessage<'_>,
        content: &CheckedProperties<'_>,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let changed;
        let mut published = published;
        if !content.is_unchanged() {
            changed = self.changed_header(published, content, context)?;
            published.header = &changed;
        }
        self.route(published, content, context, out)
    }

    #[cold]
    fn changed_header(
        &mut self,
        published: PublishedMessage<'_>,
        content: &CheckedProperties<'_>,
        context: &mut SessionContext<'_>,
    ) -> Result<Vec<u8>, Exception> {
        self.check_exchange(published, context)?;
        let reply_to = content
            .wants_direct_reply
            .then(|| self.reply_to(published.channel))
            .transpose()?;
        Ok(stored_header(
            published.header,
            content,
            reply_to.as_deref(),
        ))
    }

    #[inline]
    fn route(
        &mut self,
        published: PublishedMessage<'_>,
        content: &CheckedProperties<'_>,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        if self.has_publish_options {
            return self.route_with_options(published, content, context, out);
        }
        self.route_with(PublishOptions::default(), published, content, context, out)
    }

    /// Routes a message on a connection with [`PublishOptions`].
    #[inline(never)]
    fn route_with_options(
        &mut self,
        published: PublishedMessage<'_>,
        content: &CheckedProperties<'_>,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let channel = self.channels.get(published.channel);
        let kept = channel.and_then(|channel| channel.kept_addresses);
        let queue = match channel {
            Some(channel) if kept.is_some() => Some(channel.last_queue.clone()),
            _ => None,
        };
        let content = &match kept {
            Some(kept) if kept.is_migration => content.migrated(),
            _ => content.moved(kept.is_some()),
        };
        let headers = content.routing_properties.headers;
        let options = PublishOptions {
            number: channel
                .and_then(Channel::publish_number)
                .or_else(|| kept?.number(headers)),
            queue: queue.as_deref(),
            extensions: match kept {
                Some(kept) if kept.is_redelivered(headers) => Extensions::REDELIVERED,
                _ => Extensions::default(),
            },
        };
        let Some(number) = options.number else {
            return self.route_with(options, published, content, context, out);
        };
        let mut context = SessionContext {
            now: context.now,
            topology: context.topology,
            random: &mut repeatable_random(number),
            accepts_replies: context.accepts_replies,
            connection_counter: &mut *context.connection_counter,
        };
        self.route_with(options, published, content, &mut context, out)
    }

    /// Routes a message and sends it to its shards. In a transaction, the message waits for
    /// `tx.commit`.
    #[inline(always)]
    fn route_with(
        &mut self,
        options: PublishOptions<'_>,
        published: PublishedMessage<'_>,
        content: &CheckedProperties<'_>,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let connection = self.id;
        let number = published.channel;
        let Some(channel) = self.channels.get_mut(number) else {
            return Ok(());
        };
        let publish_context = PublishContext {
            topology: context.topology,
            vhost: &self.vhost,
            frame_max: self.frame_max,
            counters: &mut channel.counters,
            publish_number: options.number,
            extensions: options.extensions,
        };
        let publisher = Publisher {
            identity: &self.identity,
            vhost: &self.vhost,
        };
        let routes = if let Some(queue) = options.queue {
            let address = PublishAddress {
                exchange: b"",
                routing_key: queue.as_bytes(),
            };
            self.routes
                .find(context, publisher, address, RoutingProperties::NONE)?
        } else if content.has_copies() {
            self.routes
                .find_all(context, publisher, published.address(), content)?
        } else {
            self.routes.find(
                context,
                publisher,
                published.address(),
                content.routing_properties,
            )?
        };
        let with_copies;
        let routes = if routes.has_subscribers() {
            let counter = &mut *context.connection_counter;
            with_copies =
                routes.with_copies(|copies| counter.admit_copies(copies, published.len()));
            &with_copies
        } else {
            routes
        };
        let copies = routes.len() as u64;
        let confirm = channel.confirms.as_ref().map(Confirms::next);
        let mut receipt = Receipt {
            connection,
            channel: number,
            first: 0,
            len: 1,
            index: 0,
            // Shovels and moves ack the source once confirmed, so a publish to a just-deleted queue
            // must not be confirmed. Other clients do get that confirm, as in RabbitMQ.
            needs_queue: self.options.is_internal && published.mandatory && copies == 1,
        };
        let batches = if let Some(transaction) = &mut channel.transaction {
            // Shards receive the message after `tx.commit`, so there is no batch to confirm yet.
            let priority = content.attributes_for(routes).priority;
            let uncommitted = &mut self.uncommitted_bytes;
            transaction.reserve(&published, priority, routes, context.topology, uncommitted)?;
            transaction.publish(published, content, routes, receipt, publish_context);
            0
        } else {
            receipt.first = confirm.unwrap_or_default();
            let receipt = confirm.map(|_| receipt);
            published.enqueue(content, routes, receipt, publish_context, out)
        };
        self.publishers += usize::from(channel.counters.published == 1);
        self.routes
            .count(content.has_copies(), published.exchange, copies);
        if let Some(tracing) = &mut self.tracing {
            tracing.published(number, published.view(content), copies, confirm, out);
        }
        if let Some(confirms) = &mut channel.confirms {
            out.counts.received_confirm += 1;
            if self.confirm_watch == ConfirmWatch::Requested {
                self.confirm_watch = ConfirmWatch::Watching {
                    channel: number,
                    number: confirms.next(),
                };
            }
            confirms.published(batches);
            self.unconfirmed += 1;
            if batches == 0 {
                self.confirms_due(number);
            }
        }
        Ok(())
    }
}

/// Per-publish options derived from the extensions that the client enabled in `channel.open`.
#[derive(Debug, Clone, Copy, Default)]
struct PublishOptions<'a> {
    /// Publish number, used to detect retransmissions.
    number: Option<PublishNumber>,
    /// Target queue, which overrides normal routing.
    queue: Option<&'a str>,
    extensions: Extensions<'static>,
}

/// A complete message from a client.
#[derive(Debug, Clone, Copy)]
pub(super) struct PublishedMessage<'a> {
    channel: u16,
    mandatory: bool,
    exchange: &'a [u8],
    routing_key: &'a [u8],
    header: &'a [u8],
    body: &'a [u8],
}

/// State of the connection that a publish depends on.
#[derive(Debug)]
pub(super) struct PublishContext<'a> {
    topology: &'a Topology,
    vhost: &'a Arc<str>,
    frame_max: u32,
    counters: &'a mut ChannelCounters,
    publish_number: Option<PublishNumber>,
    extensions: Extensions<'static>,
}

impl<'a> PublishedMessage<'a> {
    #[inline]
    fn address(&self) -> PublishAddress<'a> {
        PublishAddress {
            exchange: self.exchange,
            routing_key: self.routing_key,
        }
    }

    fn view(&self, content: &CheckedProperties<'a>) -> MessageView<'a> {
        let Self {
            exchange,
            routing_key,
            body,
            ..
        } = *self;
        MessageView {
            exchange,
            routing_key,
            headers: content.routing_properties.headers,
            body_bytes: body.len(),
        }
    }

    /// Returns the size of names, header and body in bytes.
    pub(super) fn len(&self) -> u64 {
        (self.exchange.len() + self.routing_key.len() + self.header.len() + self.body.len()) as u64
    }

    /// Returns the address of this unroutable message if it looks like a routing mistake.
    #[cold]
    fn misrouted(
        &self,
        content: &CheckedProperties<'_>,
        topology: &Topology,
        vhost: &str,
    ) -> Option<Misrouted> {
        let name = core::str::from_utf8(self.exchange).ok()?;
        let exchange = topology.vhost(vhost)?.exchange(name)?;
        is_mistake(exchange, content, self.mandatory).then(|| Misrouted {
            exchange: Arc::clone(&exchange.name),
            routing_key: String::from_utf8_lossy(self.routing_key).into_owned(),
        })
    }

    /// Sends the message to its queues' shards and to any direct reply consumers, or returns or
    /// drops it if it is unroutable. Returns the number of publish batches it was added to.
    #[inline(always)]
    pub(super) fn enqueue(
        self,
        content: &CheckedProperties<'_>,
        routes: &Routes,
        receipt: Option<Receipt>,
        publish_context: PublishContext<'_>,
        out: &mut SessionOutput,
    ) -> u16 {
        let PublishContext {
            topology,
            vhost,
            frame_max,
            counters,
            publish_number,
            extensions,
        } = publish_context;
        let Self {
            channel,
            mandatory,
            exchange,
            routing_key,
            header,
            body,
            ..
        } = self;
        let attributes = Attributes {
            number: publish_number,
            extensions,
            ..content.attributes_for(routes)
        };
        let parts = Parts::new(exchange, routing_key, header, body, attributes);
        counters.published += 1;
        let head_len = exchange.len() + routing_key.len() + header.len();
        out.counts.received(head_len, body.len());
        out.counts.routed += routes.len() as u64;
        out.counts.routed_bytes += self.len() * routes.own_len() as u64;
        let may_reply = routes.is_empty() || content.has_copies();
        let replies = if may_reply {
            send_replies(&parts, vhost, content.further_keys(), out)
        } else {
            0
        };
        if routes.is_unroutable() && replies == 0 {
            if out.misrouted.is_none() {
                out.misrouted = self.misrouted(content, topology, vhost);
            }
            if mandatory {
                counters.returned += 1;
                return_to_publisher(channel, &parts, frame_max, out);
            } else {
                counters.dropped += 1;
                out.counts.unroutable_dropped += 1;
            }
        }
        let payload = out.shards.payload(&parts, routes.len());
        let has_subscribers = routes.own_len() < routes.len();
        // Most messages go to one queue, which needs no grouping by shard and batch kind.
        if let [route] = routes.as_slice()
            && !has_subscribers
        {
            let kind = batch_kind(route.logging, content.persistent);
            let queue = core::iter::once(route.queue);
            out.shards
                .publish(route.shard, kind, queue, &payload, receipt);
            return 1;
        }
        routes
            .by_shard()
            .map(|routes| {
                add_to_batches(
                    routes,
                    has_subscribers,
                    content.persistent,
                    &payload,
                    receipt,
                    out,
                )
            })
            .sum()
    }
}

/// Adds the message to the publish batches of one shard and returns the number of batches.
fn add_to_batches(
    routes: &[Route],
    has_subscribers: bool,
    persistent: bool,
    payload: &Payload<'_>,
    receipt: Option<Receipt>,
    out: &mut SessionOutput,
) -> u16 {
    let mut batches = 0;
    for (kind, queues) in split_into_batches(routes, persistent) {
        if let Some(first) = routes.first() {
            out.shards
                .publish(first.shard, kind, queues, payload, receipt);
            if has_subscribers {
                out.shards.mark_copies(first.shard, routes);
            }
            batches += 1;
        }
    }
    batches
}

/// Returns an unroutable message to its publisher. `basic.return` precedes the confirm, as in
/// RabbitMQ.
fn return_to_publisher(number: u16, parts: &Parts<'_>, frame_max: u32, out: &mut SessionOutput) {
    out.counts.unroutable_returned += 1;
    let method = basic::Return {
        reply_code: ReplyCode::NoRoute.code(),
        reply_text: ReplyCode::NoRoute.name(),
        // Routing rejects an exchange whose name is not UTF-8.
        exchange: core::str::from_utf8(parts.exchange).unwrap_or_default(),
        routing_key: parts.routing_key,
    };
    let content = Content {
        header_payload: parts.header,
        body: parts.body,
    };
    encode_return(number, &method, content, frame_max, &mut out.frames);
}
