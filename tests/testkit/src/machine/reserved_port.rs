//! Ports for programs that cannot choose a free one themselves, or that need the same one after a restart.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use anyhow::{Context, Result};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, bind, getsockname, socket, sockopt};

/// A port that the kernel gives to no other program. Programs can listen on it, because this value only binds it.
#[derive(Debug)]
pub struct ReservedPort {
    /// The port with the address 127.0.0.1. It is reserved for `::1`, too.
    pub address: SocketAddr,
    _sockets: [Option<OwnedFd>; 2],
}

impl ReservedPort {
    /// Reserves a free port.
    ///
    /// # Errors
    /// No port is free.
    pub fn new() -> Result<Self> {
        loop {
            let first = bound(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).context("bind a port")?;
            let address = SocketAddr::try_from(getsockname(&first)?)?;
            match bound(SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()))) {
                Err(Errno::ADDRINUSE) => {}
                // Machines without IPv6 have no second address.
                second => {
                    return Ok(Self {
                        address,
                        _sockets: [Some(first), second.ok()],
                    });
                }
            }
        }
    }
}

/// A socket with this address that allows a program to listen there.
fn bound(address: SocketAddr) -> rustix::io::Result<OwnedFd> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let socket = socket(family, SocketType::STREAM, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &address)?;
    Ok(socket)
}
