//! Splits received bytes into frames without copying. Decodes only fields that a load needs.

use std::io::{ErrorKind, Read};

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::{ToClient, connection, limits};

/// Frame types (AMQP 0-9-1, 2.3.5).
pub(super) const METHOD: u8 = 1;
pub(super) const HEADER: u8 = 2;
pub(super) const BODY: u8 = 3;
const FRAME_END: u8 = 0xce;
/// Length of type, channel and size.
const HEAD_LEN: usize = 7;
const OVERHEAD: usize = limits::FRAME_OVERHEAD as usize;

/// Length of the receive buffer, which must hold the largest frame.
const BUFFER_LEN: usize = 256 << 10;

/// The receiving end of a connection.
#[derive(Debug)]
pub(super) struct Frames {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

/// Type and payload of a frame.
#[derive(Debug, Clone, Copy)]
pub(super) struct RawFrame<'a> {
    pub(super) kind: u8,
    pub(super) payload: &'a [u8],
}

/// Result of a read from the socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadResult {
    /// The read returned bytes.
    Data,
    /// No bytes arrived within the socket's timeout.
    TimedOut,
}

impl Frames {
    /// Creates a buffer that already contains `received`.
    pub(super) fn new(received: &[u8]) -> Self {
        let mut buffer = vec![0; BUFFER_LEN.max(received.len())];
        buffer[..received.len()].copy_from_slice(received);
        Self {
            buffer,
            start: 0,
            end: received.len(),
        }
    }

    /// Waits for bytes until the socket's timeout.
    ///
    /// # Errors
    /// The connection is lost.
    pub(super) fn wait(&mut self, stream: &mut impl Read) -> Result<ReadResult> {
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        match stream.read(&mut self.buffer[self.end..]) {
            Ok(0) => bail!("the broker closed the connection"),
            Ok(len) => {
                self.end += len;
                Ok(ReadResult::Data)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(ReadResult::TimedOut),
            Err(error) => Err(error).context("receive from the broker"),
        }
    }

    /// Returns the next complete frame.
    ///
    /// # Errors
    /// The bytes are not valid frames.
    pub(super) fn next(&mut self) -> Result<Option<RawFrame<'_>>> {
        let rest = &self.buffer[self.start..self.end];
        let Some(head) = rest.first_chunk::<HEAD_LEN>() else {
            return Ok(None);
        };
        let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
        ensure!(
            size + OVERHEAD <= BUFFER_LEN,
            "a frame of {size} bytes exceeds the negotiated maximum"
        );
        let Some(frame) = rest.get(..size + OVERHEAD) else {
            return Ok(None);
        };
        ensure!(
            frame[size + HEAD_LEN] == FRAME_END,
            "a frame has no frame-end byte"
        );
        self.start += frame.len();
        Ok(Some(RawFrame {
            kind: head[0],
            payload: &frame[HEAD_LEN..size + HEAD_LEN],
        }))
    }
}

/// Fails if `payload` is a method that closes the connection or channel or cancels the consumer.
/// Ignores other methods.
pub(super) fn fail_if_closed(payload: &[u8]) -> Result<()> {
    match ToClient::decode(payload)? {
        ToClient::ConnectionClose(connection::Close {
            reply_code,
            reply_text,
            ..
        }) => {
            bail!("the broker closed the connection: {reply_code} {reply_text}")
        }
        ToClient::ChannelClose(close) => {
            bail!(
                "the broker closed the channel: {} {}",
                close.reply_code,
                close.reply_text
            )
        }
        ToClient::BasicCancel(_) => bail!("the broker cancelled the consumer"),
        ToClient::BasicNack(nack) => bail!("the broker rejected message {}", nack.delivery_tag),
        _ => Ok(()),
    }
}

/// Reads the eight bytes at `at` as a big-endian number.
pub(super) fn number_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes
        .get(at..)?
        .first_chunk()
        .map(|bytes| u64::from_be_bytes(*bytes))
}
