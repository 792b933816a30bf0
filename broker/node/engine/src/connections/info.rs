//! Connection details that can be read without asking the connection's task.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tracing::info;
use warren_auth::Authenticated;
use warren_budget::{Account, Candidate, Class};
use warren_config::CertificateLogin;
use warren_model::ConnectionId;
use warren_net::client_id::{ClientId, PodUid};
use warren_net::tls::CertificateNames;
use warren_replication::NodeId;

/// Details of a connection, available from when it is accepted until it closes.
#[derive(Debug)]
pub struct ConnectionInfo {
    /// The number of the connection in this process.
    pub id: ConnectionId,
    /// The client's address.
    pub peer: SocketAddr,
    /// The node's address.
    pub local: SocketAddr,
    /// The follower that forwards this client, or `None` if it is connected directly.
    pub via: Option<NodeId>,
    /// The time of acceptance, in milliseconds since the Unix epoch.
    pub connected_at_ms: u64,
    /// The result of the TLS handshake. `None` without TLS.
    pub tls: Option<TlsInfo>,
    /// The user on whose behalf an in-process connection was opened, or `None` for an external
    /// client.
    pub inside: Option<Authenticated>,
    /// True if the node opened the connection to move messages between queues of its virtual host.
    pub is_mover: bool,
    /// The opened virtual host and the user. Set after the login.
    pub opened: OnceLock<OpenedVhost>,
    /// The client's pod. Set after a login with a token of a pod.
    pub pod: OnceLock<PodUid>,
    /// Traffic counters and status flags, updated while the connection runs.
    pub meter: Meter,
}

/// The virtual host, user and memory account of a connection that has logged in.
#[derive(Debug)]
pub struct OpenedVhost {
    /// The name of the authenticated user.
    pub user: Arc<str>,
    /// The name of the virtual host that the client opened.
    pub vhost: Arc<str>,
    /// The connection's account in the memory budget, to which its buffers and output are charged.
    pub memory: Arc<Account>,
    /// Bytes of the account's charge that are reserved for TLS buffers.
    pub tls_bytes: u64,
}

/// The result of a TLS handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsInfo {
    /// The TLS version in RabbitMQ's format, such as `tlsv1.3`.
    pub version: &'static str,
    /// The standard name of the cipher suite, such as `TLS13_AES_256_GCM_SHA384`.
    pub cipher: String,
    /// The names in the client certificate, if the client has sent one.
    pub(crate) certificate: Option<Arc<CertificateNames>>,
    /// The user that the certificate authenticates by EXTERNAL.
    pub certified_user: Option<Arc<str>>,
}

/// A connection's counters and status flags. Only its own task updates the traffic counters.
#[derive(Debug, Default)]
pub struct Meter {
    received_bytes: AtomicU64,
    received_count: AtomicU64,
    sent_bytes: AtomicU64,
    sent_count: AtomicU64,
    unsent_bytes: AtomicU64,
    /// Whether deliveries are waiting for the prefetch limit of a channel.
    has_deferred: AtomicBool,
    /// Number of unread-output checks since the client last read.
    unread_checks: AtomicU32,
    /// The connection was told to close, because it uses too much memory.
    is_closing: AtomicBool,
    /// Why the node isn't reading from the client, as encoded by the read gate.
    pub hold_reason: AtomicU8,
}

/// The values of a `Meter` at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MeterReading {
    /// Received bytes.
    pub received_bytes: u64,
    /// Number of reads.
    pub received_count: u64,
    /// Sent bytes.
    pub sent_bytes: u64,
    /// Number of writes.
    pub sent_count: u64,
    /// Bytes that wait until the client reads.
    pub unsent_bytes: u64,
}

impl ConnectionInfo {
    /// Creates the information about a new connection from `peer` to `local`.
    pub fn new(
        id: ConnectionId,
        peer: SocketAddr,
        local: SocketAddr,
        connected_at_ms: u64,
    ) -> Self {
        Self {
            id,
            peer,
            local,
            via: None,
            connected_at_ms,
            tls: None,
            inside: None,
            is_mover: false,
            opened: OnceLock::new(),
            pod: OnceLock::new(),
            meter: Meter::default(),
        }
    }

    /// Returns the user, or an empty string before the client has opened a virtual host.
    pub fn user(&self) -> &str {
        self.opened.get().map_or("", |opened| &opened.user)
    }

    /// Returns the virtual host, or an empty string before the client has opened one.
    pub fn vhost(&self) -> &str {
        self.opened.get().map_or("", |opened| &opened.vhost)
    }

    /// Returns the connection's account in the memory budget, once it has opened a virtual host.
    pub fn memory(&self) -> Option<&Arc<Account>> {
        Some(&self.opened.get()?.memory)
    }

    pub(crate) fn charged(&self, class: Class) -> u64 {
        self.memory().map_or(0, |account| account.charged(class))
    }

    /// Returns the connection as an eviction candidate, grouped by virtual host and user.
    pub(crate) fn candidate(&self, weight: u64) -> Candidate<(&str, &str), &Self> {
        Candidate {
            group: (self.vhost(), self.user()),
            weight,
            item: self,
        }
    }

    #[cfg(test)]
    pub(crate) fn for_test(
        id: u64,
        user: &str,
        budget: &warren_budget::Budget,
    ) -> (Arc<Self>, Arc<Account>) {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let info = Self::new(ConnectionId(id), address, address, 0);
        let memory = budget.node().child();
        let opened = OpenedVhost {
            user: user.into(),
            vhost: "/".into(),
            memory: Arc::clone(&memory),
            tls_bytes: 0,
        };
        info.opened.set(opened).expect("opened once");
        (Arc::new(info), memory)
    }

    /// Returns the client's pod, or its address if the pod is unknown.
    pub fn client(&self) -> ClientId {
        match self.pod.get() {
            Some(pod) => ClientId::Pod(pod.clone()),
            None => ClientId::Address(self.peer.ip().to_canonical()),
        }
    }

    /// Returns false for in-process connections (shovels and management API requests), which may
    /// have the same address as a drained application.
    pub fn can_be_drained(&self) -> bool {
        self.inside.is_none()
    }

    /// Returns whether the connection comes from this pod or address.
    pub(crate) fn is_from(&self, client: &ClientId) -> bool {
        match client {
            ClientId::Pod(pod) => self.pod.get() == Some(pod),
            ClientId::Address(address) => self.peer.ip().to_canonical() == *address,
        }
    }

    /// Returns the connection's name in RabbitMQ's format.
    pub fn name(&self) -> String {
        match self.inside {
            // In-process connections have no port to make their names unique.
            Some(_) => format!("{} -> internal-{}", self.peer, self.id.0),
            None => format!("{} -> {}", self.peer, self.local),
        }
    }
}

impl Meter {
    pub(crate) fn has_deferred(&self) -> bool {
        self.has_deferred.load(Ordering::Relaxed)
    }

    /// Records whether deliveries are held back by a channel's prefetch limit.
    pub fn set_deferred(&self, has_deferred: bool) {
        self.has_deferred.store(has_deferred, Ordering::Relaxed);
    }

    /// Counts one read of `bytes` from the client. Only the connection's task may call this.
    pub fn received(&self, bytes: usize) {
        add(&self.received_bytes, bytes as u64);
        add(&self.received_count, 1);
    }

    /// Counts one write of `bytes` to the client and resets [`Self::unread_checks`]. Only the
    /// connection's task may call this.
    pub fn sent(&self, bytes: usize) {
        add(&self.sent_bytes, bytes as u64);
        add(&self.sent_count, 1);
        self.unread_checks.store(0, Ordering::Relaxed);
    }

    /// Counts an unread-output check. Returns the number of earlier checks since the client last
    /// read.
    pub(crate) fn check_unread(&self) -> u32 {
        self.unread_checks.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the number of checks since the client has last read.
    pub fn unread_checks(&self) -> u32 {
        self.unread_checks.load(Ordering::Relaxed)
    }

    /// Records how many bytes of output are still waiting to be sent, replacing the previous value.
    pub fn leaves(&self, unsent_bytes: usize) {
        self.unsent_bytes
            .store(unsent_bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn set_closing(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Returns the current traffic counters. They are loaded one by one, so the result is not an
    /// atomic snapshot.
    pub fn read(&self) -> MeterReading {
        MeterReading {
            received_bytes: load(&self.received_bytes),
            received_count: load(&self.received_count),
            sent_bytes: load(&self.sent_bytes),
            sent_count: load(&self.sent_count),
            unsent_bytes: load(&self.unsent_bytes),
        }
    }
}

/// Adds without an atomic read-modify-write, because only one task writes the counter.
fn add(count: &AtomicU64, more: u64) {
    count.store(
        count.load(Ordering::Relaxed).wrapping_add(more),
        Ordering::Relaxed,
    );
}

impl TlsInfo {
    /// Extracts the result of a TLS handshake, or returns `None` if it is incomplete. `login_from`
    /// selects the certificate field that holds the user name, if certificate login is enabled.
    pub fn of(
        connection: &rustls::CommonState,
        login_from: Option<CertificateLogin>,
    ) -> Option<Self> {
        let version = match connection.protocol_version()? {
            rustls::ProtocolVersion::TLSv1_3 => "tlsv1.3",
            _ => "tlsv1.2",
        };
        let cipher = format!("{:?}", connection.negotiated_cipher_suite()?.suite());
        let certificate = CertificateNames::of(connection);
        let user = certificate
            .as_ref()
            .zip(login_from)
            .and_then(|(names, from)| {
                names
                    .user(from)
                    .inspect_err(
                        |reason| info!(%reason, "cannot log in with the client certificate"),
                    )
                    .ok()
            });
        let certified_user = user.map(Arc::from);
        Some(Self {
            version,
            cipher,
            certificate,
            certified_user,
        })
    }
}

fn load(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}
