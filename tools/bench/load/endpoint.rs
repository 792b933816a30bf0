//! Connections to a broker, with or without TLS.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use anyhow::Result;
use warren_testkit::connection::Connection;
use warren_testkit::pki;

use super::TIMEOUT;

/// A port of a broker on this machine.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) port: u16,
    /// The CA's certificate in PEM format, if the port speaks TLS.
    pub(crate) authority: Option<String>,
}

/// A TCP or TLS stream.
pub(crate) trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

impl Endpoint {
    /// A port without TLS.
    pub(crate) fn plain(port: u16) -> Self {
        Self {
            port,
            authority: None,
        }
    }

    /// Logs in as `guest` and opens channel 1. Also returns the underlying socket, for timeouts and polling.
    ///
    /// # Errors
    /// The broker refuses the connection or doesn't answer.
    pub(crate) fn connect(&self) -> Result<(Connection<Box<dyn Stream>>, TcpStream)> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let (socket, stream): (_, Box<dyn Stream>) = if let Some(authority) = &self.authority {
            let config = pki::client_config(authority, None)?;
            let (stream, _) = pki::connect(address, &config)?.into_parts();
            (stream.sock.try_clone()?, Box::new(stream))
        } else {
            let (stream, _) = Connection::raw(address)?.into_parts();
            (stream.try_clone()?, Box::new(stream))
        };
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let mut connection = Connection::over(stream).log_in("guest", "guest", "/")?;
        connection.open_channel(1)?;
        Ok((connection, socket))
    }
}
