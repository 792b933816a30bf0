//! The sans-I/O state machine for one connection, whichever protocol it speaks.
//!
//! A [`Session`] has two halves. The [`Client`] holds the broker's rules: identity, permissions,
//! routing, confirms, settlement, delivery credit, quotas and statistics. It never reads or writes a
//! frame. A [`Protocol`], such as the crate `warren-amqp091`, decodes frames into calls on the
//! `Client`, and encodes the resulting [events](ClientEvent) and deliveries.
//!
//! ```text
//!              bytes  ┌──────────┐   calls   ┌────────┐  inputs, requests
//!   socket ─────────▶ │ Protocol │ ────────▶ │ Client │ ─────────────────▶ shards, metadata
//!          ◀───────── │          │ ◀──────── │        │ ◀─────────────────
//!              frames └──────────┘   events  └────────┘  events, answers
//! ```
//!
//! The model uses the terms of AMQP 0-9-1, because queues store every message with a 0-9-1 content
//! header, and the management API reports every connection as channels and consumers.
//!
//! Requests are handled in order. When one needs a response from a shard or the metadata, the
//! session *waits*: it reads no frames until the response arrives, but still sends deliveries and
//! confirms. Publishes and acknowledgements never wait for a response.
//!
//! # Order of calls
//!
//! Each state machine has a single owner, which forwards its outputs to the others. A persistent
//! message takes this path:
//!
//! 1. [`Session::receive`] has the protocol decode the bytes of a connection. [`Client::publish`] routes the message with a
//!    snapshot of the [`Topology`](warren_topology::Topology).
//! 2. [`SessionOutput::next_shard_inputs`] returns the inputs for each shard. The owner of the shard calls
//!    [`Shard::tick`](warren_queue::Shard::tick) with the time, and then [`Shard::handle`](warren_queue::Shard::handle).
//! 3. [`Shard::take_entry`](warren_queue::Shard::take_entry) returns the commands for the log. After their commit,
//!    [`Shard::committed`](warren_queue::Shard::committed) enqueues the message and delivers it.
//! 4. [`Session::handle_shard_event`] and [`Session::send_confirms`] turn the shard's events into deliveries and confirms.
//!
//! A declaration goes from the session to [`Topology::prepare`](warren_topology::Topology::prepare). Its caller logs and
//! applies the changes, and answers with [`Session::handle_metadata_answer`].

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod limits;

// The two halves of a session, and what passes between them.
mod client;
mod options;
mod output;
mod protocol;
mod session;

// The connection and its channels.
mod blocked;
mod channel;
mod close;
mod connection_counter;
mod timer;
mod used_queues;

// Authentication.
mod credentials;
mod sasl;

// Declarations.
mod declare;

// Publishers.
mod admission;
mod confirm;
mod deduplication_key;
mod direct_reply;
mod expiration;
mod keep_addresses;
mod misrouted;
mod properties;
mod publish;
mod publish_once;
mod route_cache;
mod sender_selected;
mod transaction;

// Consumers.
mod acknowledge;
mod claims;
mod consume;
mod consume_arguments;
mod deliver;
mod prefetch;
mod unacked;

// Statistics and traces.
mod statistics;
mod trace;

// The dead-letter router, and the batches in which it and sessions publish to shards.
pub mod dead_letter;
mod shard_inputs;

// Helpers.
mod base64url;
mod number_map;

pub use admission::{Admission, Progress};
pub use blocked::VHOST_FULL;
pub use channel::ChannelState;
pub use client::{Client, Phase, SessionContext, Tuning};
pub use confirm::Confirm;
pub use connection_counter::{ConnectionCounter, SpaceAnswer, SpaceRequest};
pub use consume::Subscribe;
pub use credentials::{AuthenticatedUser, LoginResult};
pub use direct_reply::{DirectReply, ReplyAddress};
pub(crate) use expiration::parse_expiration;
pub use keep_addresses::{ALL_REDELIVERED, KEEP_ADDRESSES, REDELIVERED_HEADER};
pub use misrouted::Misrouted;
pub use number_map::NumberMap;
pub use options::SessionOptions;
pub use output::{
    Counts, Login, LoginRequest, MESSAGE_SIZES, MetadataAnswer, MetadataRequest, Notice,
    SessionOutput,
};
pub use prefetch::PrefetchScope;
pub(crate) use properties::attributes_for;
pub use properties::check_content_header;
pub use protocol::{
    Answer, CancelReason, ClientEvent, Fetched, OutgoingMessage, Protocol, Resumed,
};
pub use publish::PublishedMessage;
pub use sasl::PasswordMechanisms;
pub use session::Session;
pub use statistics::{
    ChannelCounters, ChannelStatistics, ConnectionState, ExchangeCounts, SessionStatistics,
    SubscriberStatistics,
};
pub use trace::{TraceContext, TraceEvent, TraceOutcome, TracedMessage};
