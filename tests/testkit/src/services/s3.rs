//! A real S3 server behind a proxy that fails on request.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::Result;

use crate::services::seaweedfs::{ACCESS_KEY, SECRET_KEY, SeaweedFs};

/// The response of an overloaded store.
const SLOW_DOWN: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// The behaviour of an [`S3Proxy`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum S3Fault {
    /// All requests reach the server.
    #[default]
    None,
    /// Connections stay open, and transfer no data.
    Silent,
    /// Each request gets the status 503.
    Unavailable,
    /// Connections fail in turn: with 503, within a request, or instead of a response. All data is delayed.
    Unreliable,
}

/// A proxy for a [`SeaweedFs`].
#[derive(Debug)]
pub struct S3Proxy {
    address: SocketAddr,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    fault: Mutex<S3Fault>,
    /// The connections of clients, which a new fault closes.
    clients: Mutex<Vec<TcpStream>>,
    connections: AtomicU64,
    failures: AtomicU64,
    requests: AtomicU64,
}

/// The limits of one direction of a connection.
#[derive(Clone, Copy)]
struct Limits {
    /// Number of reads after which the connection is cut, before it forwards the last one.
    reads: u64,
    delay: Duration,
}

impl S3Proxy {
    /// Starts a proxy at a free port of this address.
    ///
    /// # Errors
    /// No port is free.
    pub fn start(server: &SeaweedFs, ip: IpAddr) -> Result<Self> {
        let listener = TcpListener::bind((ip, 0))?;
        let address = listener.local_addr()?;
        let target = server.address();
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                thread::spawn(move || state.serve(client, target));
            }
        });
        Ok(Self { address, state })
    }

    /// Returns the names and values of the credentials for this proxy.
    pub fn credentials(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY.to_owned()),
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
        ]
    }

    /// Closes all connections, and applies a fault to the next ones.
    pub fn set(&self, fault: S3Fault) {
        let mut clients = lock(&self.state.clients);
        *lock(&self.state.fault) = fault;
        for client in clients.drain(..) {
            client.shutdown(Shutdown::Both).ok();
        }
    }

    /// Returns the number of connections that the proxy has refused or cut.
    pub fn failures(&self) -> u64 {
        self.state.failures.load(Ordering::Relaxed)
    }

    /// Returns the number of forwarded requests.
    pub fn requests(&self) -> u64 {
        self.state.requests.load(Ordering::Relaxed)
    }
}

impl State {
    fn serve(&self, mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
        let fault = {
            let mut clients = lock(&self.clients);
            clients.push(client.try_clone()?);
            *lock(&self.fault)
        };
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        let limits = |reads, delay| Limits {
            reads,
            delay: Duration::from_millis(delay),
        };
        let cut = 2 + number % 7;
        let (requests, responses) = match (fault, number % 3) {
            (S3Fault::None, _) => (limits(u64::MAX, 0), limits(u64::MAX, 0)),
            (S3Fault::Silent, _) => return Ok(()),
            (S3Fault::Unavailable, _) | (S3Fault::Unreliable, 0) => {
                self.failures.fetch_add(1, Ordering::Relaxed);
                // A client rejects a response before its request.
                client.peek(&mut [0])?;
                client.write_all(SLOW_DOWN)?;
                return io::copy(&mut client, &mut io::sink()).map(drop);
            }
            (S3Fault::Unreliable, 1) => (limits(cut, 5), limits(u64::MAX, 5)),
            (S3Fault::Unreliable, _) => (limits(u64::MAX, 5), limits(cut, 5)),
        };
        let server = TcpStream::connect(target)?;
        thread::scope(|scope| {
            scope.spawn(|| self.forward(&client, &server, requests));
            self.forward(&server, &client, responses);
        });
        Ok(())
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, limits: Limits) {
        to.set_nodelay(true).ok();
        let mut buffer = vec![0; 1 << 20];
        let mut reads = 0;
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            reads += 1;
            if reads == limits.reads {
                self.failures.fetch_add(1, Ordering::Relaxed);
                break;
            }
            let methods: [&[u8]; 5] = [b"GET /", b"PUT /", b"HEAD /", b"POST /", b"DELETE /"];
            if methods.iter().any(|start| buffer[..len].starts_with(start)) {
                self.requests.fetch_add(1, Ordering::Relaxed);
            }
            thread::sleep(limits.delay);
            if to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        from.shutdown(Shutdown::Both).ok();
        to.shutdown(Shutdown::Both).ok();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
