//! An address that leads to one broker or another, like the name of a Service.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread;

use anyhow::Result;

/// A TCP proxy whose targets a test changes, and whose connections it cuts.
pub struct Switch {
    /// The address for clients.
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// New connections go to the first one that listens.
    targets: Vec<SocketAddr>,
    open: Vec<Weak<TcpStream>>,
    forwarded_bytes: Arc<AtomicU64>,
    stall: Arc<Stall>,
}

/// See [`Switch::stall_at`].
#[derive(Default)]
struct Stall {
    start: OnceLock<&'static str>,
    is_reached: AtomicBool,
}

impl Stall {
    fn applies_to(&self, data: &[u8]) -> bool {
        let start = self.start.get();
        start.is_some_and(|it| data.starts_with(it.as_bytes()))
    }
}

impl Switch {
    /// Opens a port that leads to `target`.
    ///
    /// # Errors
    /// No port is free.
    pub fn new(target: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let switch = Self {
            address: listener.local_addr()?,
            state: Arc::default(),
        };
        switch.lead_to(&[target]);
        let state = Arc::downgrade(&switch.state);
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Some(state) = state.upgrade() else {
                    return;
                };
                lock(&state).connect(client);
            }
        });
        Ok(switch)
    }

    /// Ends all connections, and leads new ones to these addresses.
    pub fn lead_to(&self, targets: &[SocketAddr]) {
        lock(&self.state).targets = targets.to_vec();
        self.cut();
    }

    /// Returns the bytes that have passed in both directions.
    pub fn forwarded_bytes(&self) -> u64 {
        lock(&self.state).forwarded_bytes.load(Ordering::Relaxed)
    }

    /// Leaves the HTTP requests with this start without an answer. Only the first call has an effect.
    pub fn stall_at(&self, start: &'static str) {
        lock(&self.state).stall.start.get_or_init(|| start);
    }

    /// Returns whether a request for [`Self::stall_at`] has arrived.
    pub fn has_stalled(&self) -> bool {
        lock(&self.state).stall.is_reached.load(Ordering::Relaxed)
    }

    /// Ends all connections, with the data that is on its way.
    pub fn cut(&self) {
        for stream in lock(&self.state)
            .open
            .drain(..)
            .filter_map(|it| it.upgrade())
        {
            stream.shutdown(Shutdown::Both).ok();
        }
    }
}

impl State {
    fn connect(&mut self, client: TcpStream) {
        let Ok(server) = TcpStream::connect(&self.targets[..]) else {
            return;
        };
        let [client, server] = [client, server].map(Arc::new);
        for (from, to) in [(Arc::clone(&client), Arc::clone(&server)), (server, client)] {
            to.set_nodelay(true).ok();
            self.open.push(Arc::downgrade(&from));
            let forwarded = Arc::clone(&self.forwarded_bytes);
            let stall = Arc::clone(&self.stall);
            thread::spawn(move || {
                let mut buffer = [0; 8 << 10];
                while let Ok(length @ 1..) = (&*from).read(&mut buffer) {
                    let data = &buffer[..length];
                    if stall.applies_to(data) {
                        stall.is_reached.store(true, Ordering::Relaxed);
                        continue;
                    }
                    if (&*to).write_all(data).is_err() {
                        break;
                    }
                    forwarded.fetch_add(length as u64, Ordering::Relaxed);
                }
                to.shutdown(Shutdown::Both).ok();
            });
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
