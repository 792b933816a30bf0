//! Limits the kernel memory used by socket buffers.
//!
//! cgroup v2 counts these buffers towards the memory limit and can't reclaim them. The kernel fills
//! receive buffers without involving the process, so they can't be charged to the budget in
//! advance. Instead, the node limits [each socket](super::limited_socket), measures the total, and
//! resets connections before it gets OOM-killed.
//!
//! Followers do the same, because they forward clients.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::net::TcpStream;
use tracing::warn;
use warren_budget::{Candidate, MemoryLevel, select_victims};
use warren_resources::alarms::memory::resident_bytes;
use warren_resources::alarms::memory_limit::{SocketCounter, process_memory_limit};
use warren_resources::limits::{MEASUREMENTS_PER_LIMIT_READ, MEMORY_INTERVAL, MEMORY_INTERVAL_MIN};
use warren_resources::throttling::source_network;

use crate::limits::{
    RECEIVE_BUFFER_BYTES_MIN, RECEIVE_BUFFER_SHARE, SOCKET_MEMORY_SHARE, SOCKET_MEMORY_SHARE_MIN,
};

/// The lists of TCP sockets in the network namespace: proc_net(5).
const SOCKET_TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];

/// The process's client sockets. Global, because the cgroup limit applies to the whole process.
pub static SOCKET_MEMORY: SocketMemory = SocketMemory::new();

/// The sockets that carry the data of clients.
#[derive(Debug)]
pub struct SocketMemory {
    by_inode: Mutex<BTreeMap<u64, KnownSocket>>,
    /// The last measurement, in bytes.
    pub used: AtomicU64,
    /// Maximum size of one receive buffer.
    receive_buffer_bytes: AtomicUsize,
    /// True if the last measurement was above the limit.
    is_exceeded: AtomicBool,
}

#[derive(Debug, Clone)]
struct KnownSocket {
    stream: Weak<Mutex<TcpStream>>,
    /// The [source network](source_network) of the client.
    source: IpAddr,
}

/// The entry of a socket. Dropping the value removes it.
#[derive(Debug)]
pub(super) struct Registration {
    memory: &'static SocketMemory,
    inode: u64,
}

/// A socket, weighted by the bytes in both of its buffers.
type FilledSocket = Candidate<IpAddr, Weak<Mutex<TcpStream>>>;

impl SocketMemory {
    pub(super) const fn new() -> Self {
        Self {
            by_inode: Mutex::new(BTreeMap::new()),
            used: AtomicU64::new(0),
            receive_buffer_bytes: AtomicUsize::new(usize::MAX),
            is_exceeded: AtomicBool::new(false),
        }
    }

    /// Limits the receive buffers, and starts a thread that measures all buffers for `gauge`. Does nothing unless they count
    /// towards a memory limit.
    ///
    /// # Errors
    /// The limit cannot be read, or the thread cannot be started.
    pub fn start(&'static self, gauge: IntGauge) -> io::Result<()> {
        let Some(counter) = SocketCounter::find() else {
            return Ok(());
        };
        let memory_limit = process_memory_limit()?;
        self.set_memory_limit(memory_limit);
        // Use a dedicated thread, because the clients that fill the buffers also keep the runtime
        // busy.
        let thread = thread::Builder::new().name(String::from("socket-memory"));
        thread.spawn(move || self.watch(&counter, memory_limit, &gauge))?;
        Ok(())
    }

    pub(super) fn set_memory_limit(&self, memory_limit: u64) {
        let bytes = (memory_limit / RECEIVE_BUFFER_SHARE).max(RECEIVE_BUFFER_BYTES_MIN);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.receive_buffer_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Adds a socket that carries the data of `client`.
    pub(super) fn register(
        &'static self,
        stream: &Arc<Mutex<TcpStream>>,
        client: IpAddr,
    ) -> io::Result<Registration> {
        let inode = rustix::fs::fstat(&*stream.lock())?.st_ino;
        let socket = KnownSocket {
            stream: Arc::downgrade(stream),
            source: source_network(client),
        };
        self.by_inode.lock().insert(inode, socket);
        Ok(Registration {
            memory: self,
            inode,
        })
    }

    fn watch(&self, counter: &SocketCounter, mut memory_limit: u64, gauge: &IntGauge) {
        let mut has_failed = false;
        loop {
            for _ in 0..MEASUREMENTS_PER_LIMIT_READ {
                let result = self.measure(counter, memory_limit, gauge);
                if let Err(error) = &result
                    && !has_failed
                {
                    warn!(%error, "cannot measure socket memory; retrying");
                }
                has_failed = result.is_err();
                thread::sleep(self.pause(memory_limit));
            }
            // The limit of a pod may change while it runs.
            memory_limit = process_memory_limit().unwrap_or(memory_limit);
            self.set_memory_limit(memory_limit);
        }
    }

    /// Returns the time until the next measurement. It is long if the sockets are too few to matter.
    fn pause(&self, memory_limit: u64) -> Duration {
        let sockets = self.by_inode.lock().len() as u64;
        let each = self.receive_buffer_bytes.load(Ordering::Relaxed) as u64;
        if sockets.saturating_mul(each) < memory_limit / SOCKET_MEMORY_SHARE_MIN {
            MEMORY_INTERVAL
        } else {
            MEMORY_INTERVAL_MIN
        }
    }

    fn measure(
        &self,
        counter: &SocketCounter,
        memory_limit: u64,
        gauge: &IntGauge,
    ) -> io::Result<()> {
        let used = counter.bytes()?;
        self.used.store(used, Ordering::Relaxed);
        gauge.set(used.cast_signed());
        let limit = socket_limit(memory_limit, resident_bytes()?);
        self.is_exceeded.store(used > limit, Ordering::Relaxed);
        if used > limit {
            // The total includes closed sockets and those of other processes. Don't reset ordinary
            // connections with a few bytes in flight on their account.
            let kept = memory_limit / SOCKET_MEMORY_SHARE_MIN / 2;
            // Free an eighth more than necessary, so that the next packet doesn't trigger another
            // search.
            self.reset_largest(used - (limit - limit / 8), kept)?;
        }
        Ok(())
    }

    /// Resets connections until `excess` bytes are freed, or the remaining buffers total at most
    /// `kept` bytes.
    fn reset_largest(&self, excess: u64, kept: u64) -> io::Result<()> {
        let filled = self.filled_sockets()?;
        let total: u64 = filled.iter().map(|socket| socket.weight).sum();
        let largest = select_victims(filled, excess.min(total.saturating_sub(kept)));
        for filled in &largest {
            if let Some(stream) = filled.item.upgrade() {
                // Disconnecting frees both buffers immediately, even if the connection's task is
                // blocked. See connect(2).
                rustix::net::connect_unspec(&*stream.lock())?;
            }
        }
        if let Some(first) = largest.first() {
            warn!(
                source = %first.group,
                connections = largest.len(),
                bytes = largest.iter().map(|socket| socket.weight).sum::<u64>(),
                "resetting connections: the socket buffers of blocked publishers and stalled clients are using too much \
                 memory; use fewer connections, or raise the memory limit"
            );
        }
        Ok(())
    }

    /// Returns the known sockets whose buffers are not empty.
    fn filled_sockets(&self) -> io::Result<Vec<FilledSocket>> {
        let mut filled = Vec::new();
        for table in SOCKET_TABLES {
            let file = match File::open(table) {
                // The kernel has no IPv6.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            for line in BufReader::new(file).lines() {
                if let Some((inode, bytes)) = parse_socket(&line?)
                    && bytes > 0
                    && let Some(socket) = self.by_inode.lock().get(&inode).cloned()
                {
                    filled.push(Candidate {
                        group: socket.source,
                        weight: bytes,
                        item: socket.stream,
                    });
                }
            }
        }
        Ok(filled)
    }
}

impl Registration {
    /// Returns the maximum receive buffer size, or `None` if socket buffers don't count towards a
    /// memory limit.
    pub(super) fn receive_buffer_bytes(&self) -> Option<usize> {
        let bytes = self.memory.receive_buffer_bytes.load(Ordering::Relaxed);
        (bytes < usize::MAX).then_some(bytes)
    }

    /// Returns whether the buffers of all sockets exceed their limit.
    pub(super) fn is_exceeded(&self) -> bool {
        self.memory.is_exceeded.load(Ordering::Relaxed)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.memory.by_inode.lock().remove(&self.inode);
    }
}

/// Returns how much memory socket buffers may use while the process has `resident` bytes.
fn socket_limit(memory_limit: u64, resident: u64) -> u64 {
    let free = MemoryLevel::empty(memory_limit)
        .full()
        .saturating_sub(resident);
    // A follower needs little memory itself, and two sockets for each client.
    let share = (memory_limit / SOCKET_MEMORY_SHARE).max(free / 2);
    share.min(free).max(memory_limit / SOCKET_MEMORY_SHARE_MIN)
}

/// Parses a line of [`SOCKET_TABLES`] into the inode and the sum of `tx_queue` and `rx_queue`.
/// Returns `None` for the header line.
fn parse_socket(line: &str) -> Option<(u64, u64)> {
    let mut fields = line.split_ascii_whitespace();
    let (unacknowledged, unread) = fields.nth(4)?.split_once(':')?;
    let unacknowledged = u64::from_str_radix(unacknowledged, 16).ok()?;
    let unread = u64::from_str_radix(unread, 16).ok()?;
    let inode = fields.nth(4)?.parse().ok()?;
    Some((inode, unacknowledged + unread))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::limited_socket::tests::{connection, fill};

    const MIB: u64 = 1 << 20;

    #[test]
    fn sockets_get_half_of_the_free_memory_or_a_quarter_of_all() {
        let limit = |resident| socket_limit(256 * MIB, resident * MIB) / MIB;
        assert_eq!([20, 150, 200, 250].map(limit), [107, 64, 35, 8]);
    }

    #[tokio::test]
    async fn reset_frees_full_buffers_and_spares_a_small_one() -> io::Result<()> {
        static MEMORY: SocketMemory = SocketMemory::new();
        let address = Ipv4Addr::LOCALHOST;
        let (mut unread, _consumer) = connection(&MEMORY, address).await?;
        fill(&unread);
        let (mut blocked, mut publisher) = connection(&MEMORY, address).await?;
        publisher.write_all(&[0; 10_000]).await?;
        let (mut light, mut neighbour) = connection(&MEMORY, address).await?;
        neighbour.write_all(b"a").await?;
        while MEMORY.filled_sockets()?.len() < 3 {
            tokio::task::yield_now().await;
        }

        MEMORY.reset_largest(u64::MAX, 100)?;
        assert_eq!(MEMORY.filled_sockets()?.len(), 1);
        assert!(unread.read_u8().await.is_err() && blocked.read_u8().await.is_err());
        assert!(publisher.read_u8().await.is_err());
        assert_eq!(light.read_u8().await?, b'a');
        drop((unread, blocked, light));
        assert!(MEMORY.by_inode.lock().is_empty());
        Ok(())
    }
}
