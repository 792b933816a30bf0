//! Makes a connection with constant input yield, so that other connections get to write.
//!
//! A busy Tokio worker polls for I/O readiness only every 61 task polls, and one task poll can read
//! 16 MiB. A consumer's socket accepts [far less](warren_net::limits::SOCKET_UNSENT_BYTES) at a time, so
//! consumers would fall behind a publisher of large messages.

use warren_platform::limits::READ_BYTES;

/// Input after which a connection yields. Each yield costs a poll for I/O and ends the batches for shards and consumers,
/// so yielding after every read costs throughput.
const TURN_BYTES: usize = 2 * READ_BYTES;

/// The bytes that a connection has read since it last yielded or waited for input.
#[derive(Debug, Default)]
pub(super) struct ReadTurn {
    bytes: usize,
}

impl ReadTurn {
    pub(super) fn record_read(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Starts a new turn because the socket has no input, so Tokio polls for I/O readiness before
    /// the next read anyway.
    ///
    /// Otherwise short bursts would add up to a yield in the middle of one. That splits a
    /// publisher's confirm window in two, and from then on each half needs its own disk sync.
    pub(super) fn record_wait(&mut self) {
        self.bytes = 0;
    }

    /// Yields once [`TURN_BYTES`] have been read. Tokio polls for I/O readiness before
    /// resuming the task.
    pub(super) async fn yield_if_over(&mut self) {
        if self.bytes >= TURN_BYTES {
            self.bytes = 0;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::net::UnixStream;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn ready_socket_is_served_within_two_turns() -> anyhow::Result<()> {
        // Both tasks have to run on the one worker.
        let publisher = tokio::spawn(async {
            let (socket, _client) = UnixStream::pair()?;
            let consumer = tokio::spawn(async move { socket.writable().await });
            let mut turn = ReadTurn::default();
            for _ in 0..2 {
                turn.record_read(TURN_BYTES);
                turn.yield_if_over().await;
            }
            anyhow::ensure!(consumer.is_finished(), "the consumer has had no turn");
            Ok(())
        });
        publisher.await?
    }

    #[tokio::test]
    async fn small_reads_share_a_turn() {
        let mut turn = ReadTurn::default();
        let yields = (1..=9).filter(|_| {
            turn.record_read(TURN_BYTES / 4);
            turn.yield_if_over().now_or_never().is_none()
        });
        assert!(yields.eq([4, 8]));
    }

    #[tokio::test]
    async fn bursts_shorter_than_a_turn_are_not_split() {
        let mut turn = ReadTurn::default();
        for _burst in 0..4 {
            for bytes in [READ_BYTES, READ_BYTES / 2] {
                turn.record_read(bytes);
                assert!(turn.yield_if_over().now_or_never().is_some());
            }
            turn.record_wait();
        }
    }
}
