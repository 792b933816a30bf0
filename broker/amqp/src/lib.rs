//! Encoding and decoding of the AMQP 0-9-1 wire format.
//!
//! This crate does no IO, reads no clock and keeps no state between calls. Decoded values borrow
//! from the caller's buffer. Encoders append to the caller's `Vec<u8>`.
//!
//! Where RabbitMQ differs from the specification, this crate follows RabbitMQ and documents the
//! difference.
//!
//! # Order of calls
//!
//! 1. A connection begins with the header that [`frame::decode_protocol_header`] reads. [`decode_frame`] splits the bytes
//!    after it into frames.
//! 2. [`ToServer::decode`] or [`ToClient::decode`] decodes the payload of a method frame.
//! 3. A method with content, such as `basic.publish`, is followed by a frame for [`Header::decode`], and by body frames.
//!    [`decode_whole_publish`] is a shortcut for a publish whose frames are all in the buffer.
//! 4. Decoding does not look into a [`Table`]. Call [`Table::validate`] for a table from a peer.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | [`publish`], [`delivery`] | fast paths for decoding a whole publish and encoding a whole delivery |
//! | [`frame`], [`content`] | frames; header and body frames, and editing message properties |
//! | [`spec`], `server_properties` | the methods, which `build.rs` generates; the `server-properties` table of `connection.start` |
//! | [`table`] | field tables, which are read without recursion |
//! | `failure` | the causes that `job.fail` reports |
//! | `wire` | integers, bits and strings |
//! | [`error`], [`limits`] | errors and their reply codes; all limits |
#![no_std]
#![cfg_attr(
    not(test),
    deny(
        clippy::arithmetic_side_effects,
        clippy::as_conversions,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod content;
pub mod delivery;
pub mod error;
mod failure;
pub mod frame;
pub mod limits;
pub mod publish;
mod server_properties;
pub mod spec;
pub mod table;
mod wire;

pub use content::{BasicProperties, Header, Properties, PropertyChanges};
pub use error::{DecodeError, ReplyCode, Severity, TableError};
pub use failure::Failure;
pub use frame::{Frame, FrameError, decode_frame};
pub use limits::TableLimits;
pub use publish::{WholePublish, decode_whole_publish};
pub use server_properties::{CLAIM_CAPABILITY, CLAIM_IF_HELD, RabbitMqVersion, server_properties};
pub use spec::{
    ToClient, ToServer, access, basic, channel, claim, confirm, connection, exchange, job, queue,
    tx,
};
pub use table::{Array, ArrayBuilder, Table, TableBuilder, Value};
