//! One address for all nodes of a cluster, as a Kubernetes Service has it.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use anyhow::{Context, Result};

/// A port that passes each connection to the next of its endpoints. Dropping the value closes the port.
#[derive(Debug)]
pub struct Service {
    /// The address for clients.
    pub address: SocketAddr,
    endpoints: Arc<Mutex<Vec<SocketAddr>>>,
}

impl Service {
    /// Opens the port, without endpoints.
    ///
    /// # Errors
    /// No port is free.
    pub fn start() -> Result<Self> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("open a port for a Service")?;
        let service = Self {
            address: listener.local_addr()?,
            endpoints: Arc::default(),
        };
        let endpoints = Arc::downgrade(&service.endpoints);
        thread::spawn(move || {
            for (count, client) in listener.incoming().map_while(Result::ok).enumerate() {
                let Some(endpoints) = endpoints.upgrade() else {
                    return;
                };
                let endpoints = endpoints.lock().unwrap_or_else(PoisonError::into_inner);
                // Without a process at the endpoint, the client's connection closes.
                if let Some(endpoint) = endpoints.get(count % endpoints.len().max(1))
                    && let Ok(server) = TcpStream::connect(endpoint)
                {
                    forward(&client, &server).ok();
                    forward(&server, &client).ok();
                }
            }
        });
        Ok(service)
    }

    /// Replaces the endpoints for new connections.
    pub fn set_endpoints(&self, endpoints: Vec<SocketAddr>) {
        *self
            .endpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = endpoints;
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.endpoints = Arc::default();
        // The listener ends with its next connection.
        TcpStream::connect(self.address).ok();
    }
}

/// Copies one direction in a thread, and then ends the connection to `target`.
fn forward(source: &TcpStream, target: &TcpStream) -> io::Result<()> {
    let mut source = source.try_clone()?;
    let mut target = target.try_clone()?;
    target.set_nodelay(true)?;
    thread::spawn(move || {
        io::copy(&mut source, &mut target).ok();
        target.shutdown(Shutdown::Both).ok();
    });
    Ok(())
}
