//! Parses socket addresses from configuration.

use std::net::SocketAddr;

/// Parses a socket address from a setting, an environment variable or a flag.
///
/// # Errors
/// The text is not an IP address with a port.
pub fn socket_address(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        format!("{text:?} is not an IP address and a port, such as 127.0.0.1:5672 or [::1]:5672")
    })
}
