//! Routes a complete message and sends it to the shards of its queues.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::Exception;
use warren_model::command::{Attributes, Extensions, PublishNumber};
use warren_queue::Receipt;
use warren_topology::{Identity, Route, Routes, Topology};

use crate::channel::{Channel, not_open};
use crate::confirm::{ConfirmWatch, Confirms};
use crate::direct_reply::send_replies;
use crate::misrouted::{Misrouted, is_mistake};
use crate::properties::{CheckedProperties, stored_header};
use crate::publish_once::repeatable_random;
use crate::route_cache::{PublishAddress, Publisher, RoutingProperties, exchange_name};
use crate::shard_inputs::{Parts, Payload, batch_kind, split_into_batches};
use crate::trace::MessageView;
use crate::{ChannelCounters, Client, ClientEvent, SessionContext, SessionOutput};

impl Client {
    /// Validates a message, routes it and sends it to its shards. Check [`Self::accepts_publish`] first.
    ///
    /// # Errors
    /// The properties are invalid, the exchange doesn't exist, or the user may not publish to it. An error has no
    /// side effects.
    pub fn publish(
        &mut self,
        message: &PublishedMessage<'_>,
        context: &mut SessionContext<'_>,
        out: &mut SessionOutput,
    ) -> Result<(), Exception> {
        let content = match CheckedProperties::of(
            message.header,
            self.options.message_limits,
            self.expected_user(),
            context.topology,
        ) {
            Ok(content) => content,
            Err(exception) => return self.check_exchange(*message, context).and(Err(exception)),
        };
        let changed;
        let mut published = *message;
        if !content.is_unchanged() {
            changed = self.changed_header(published, &content, context)?;
            published.header = &changed;
        }
        if self.has_publish_options {
            return self.route_with_options(published, &content, context, out);
        }
        self.route_with(PublishOptions::default(), published, &content, context, out)
    }

    /// Returns the user that the `user-id` property must match, or `None` if the client moves other
    /// users' messages.
    #[inline]
    pub(crate) fn expected_user(&self) -> Option<&Identity> {
        if self.options.is_mover {
            return None;
        }
        Some(&self.identity)
    }

    /// Checks the exchange alone, because RabbitMQ reports exchange errors before message errors.
    #[cold]
    pub(crate) fn check_exchange(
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
        let Some(channel) = self.channels.get_mut(number).filter(|it| it.is_open()) else {
            return Err(not_open(number));
        };
        let publish_context = PublishContext {
            topology: context.topology,
            vhost: &self.vhost,
            counters: &mut channel.counters,
            publish_number: options.number,
            extensions: options.extensions,
        };
        let publisher = Publisher {
            identity: &self.identity,
            vhost: &self.vhost,
        };
        let routes = if let Some(queue) = options.queue {
            // The name isn't used for routing, but it is stored with the message.
            exchange_name(published.exchange)?;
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

/// Per-publish options derived from the option of [`Client::open_channel`].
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
pub struct PublishedMessage<'a> {
    /// The publisher's channel.
    pub channel: u16,
    /// If set, an unroutable message comes back as [`ClientEvent::Returned`] instead of being dropped.
    pub mandatory: bool,
    /// Name of the exchange, at most 255 bytes.
    pub exchange: &'a [u8],
    /// The routing key, at most 65,535 bytes.
    pub routing_key: &'a [u8],
    /// The payload of an AMQP 0-9-1 content header, which holds the properties and the size of the body.
    pub header: &'a [u8],
    /// The body.
    pub body: &'a [u8],
}

/// State of the connection that a publish depends on.
#[derive(Debug)]
pub(super) struct PublishContext<'a> {
    topology: &'a Topology,
    vhost: &'a Arc<str>,
    counters: &'a mut ChannelCounters,
    publish_number: Option<PublishNumber>,
    extensions: Extensions<'static>,
}

impl<'a> PublishedMessage<'a> {
    #[inline]
    pub(crate) fn address(&self) -> PublishAddress<'a> {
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

    /// Returns the size of the names and the header in bytes.
    #[inline]
    pub(crate) fn head_len(&self) -> usize {
        self.exchange.len() + self.routing_key.len() + self.header.len()
    }

    /// Returns the size of names, header and body in bytes.
    pub(super) fn len(&self) -> u64 {
        (self.head_len() + self.body.len()) as u64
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
        out.counts.received(self.head_len(), body.len());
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
                return_to_publisher(channel, &parts, out);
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

/// Returns an unroutable message to its publisher. This precedes the confirm, as in RabbitMQ.
#[cold]
fn return_to_publisher(number: u16, parts: &Parts<'_>, out: &mut SessionOutput) {
    out.counts.unroutable_returned += 1;
    out.emit(ClientEvent::Returned(number, Box::new(parts.to_message())));
}
