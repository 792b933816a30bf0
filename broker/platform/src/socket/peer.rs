//! Pairs a socket with the input left over between reads.

use std::future::{pending, poll_fn};

use tokio::io::{AsyncRead, AsyncWrite};

use super::buffers::with_read_buffer;
use super::{Socket, SocketEvent};

/// A socket and the received bytes that the state machine has not consumed yet.
pub struct Peer<S> {
    /// The stream with its unsent output.
    pub socket: Socket<S>,
    /// Received bytes that the caller has not consumed, such as an incomplete frame.
    pub partial: Vec<u8>,
    /// True if the state machine has stopped reading. `partial` may then contain whole frames.
    pub is_held: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Peer<S> {
    /// Wraps a stream. Allocates no buffer.
    pub fn new(stream: S) -> Self {
        Self {
            socket: Socket::new(stream),
            partial: Vec::new(),
            is_held: false,
        }
    }

    /// Passes the leftover bytes and `len` newly read ones to `read`, which returns how many it
    /// consumed. The rest is kept for next time.
    pub fn consume(&mut self, len: usize, read: impl FnOnce(&[u8]) -> usize) {
        let partial = &mut self.partial;
        with_read_buffer(|buffer| {
            let bytes = &buffer[..partial.len() + len];
            let consumed = read(bytes);
            partial.clear();
            partial.extend_from_slice(&bytes[consumed..]);
        });
        if self.partial.is_empty() {
            self.partial = Vec::new();
        }
    }
}

/// Writes output if the socket accepts it, and otherwise reads up to `reads` bytes (nothing if
/// `None`). Never completes if there is no `peer`.
pub async fn poll_peer<S: AsyncRead + AsyncWrite + Unpin>(
    peer: Option<&mut Peer<S>>,
    output: &[u8],
    reads: Option<usize>,
) -> SocketEvent {
    let Some(peer) = peer else {
        return pending().await;
    };
    let reading = reads.map(|most| (&*peer.partial, most));
    poll_fn(|context| peer.socket.poll(output, reading, context)).await
}
