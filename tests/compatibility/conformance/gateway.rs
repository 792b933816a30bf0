//! A proxy in front of the broker that can drop connections, for clients that test their recovery.
//!
//! amqp091-go's tests use RabbitMQ's management plugin to close a connection. `GET
//! /api/connections/` lists connections by their client-provided names, and `DELETE
//! /api/connections/<name>` closes one. The gateway answers both requests and drops the connection
//! like a network failure.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use anyhow::{Context, Result};
use serde_json::{Value, json};

/// Port of the gateway.
pub(crate) const GATEWAY_PORT: u16 = 5670;
/// Port of the broker.
const BROKER_PORT: u16 = 5672;
/// Port of the management plugin.
const MANAGEMENT_PORT: u16 = 15672;
/// Maximum length of the client's methods before `connection.open`.
const GREETING_BYTES: usize = 16 << 10;

/// Open connections by the client's port.
type Connections = Arc<Mutex<BTreeMap<u16, Connection>>>;

/// An open connection.
struct Connection {
    /// The client-provided name, once known.
    name: Option<String>,
    client: TcpStream,
    broker: TcpStream,
}

/// Opens both ports. Their threads end with the process.
///
/// # Errors
/// A port is in use.
pub(crate) fn open() -> Result<()> {
    let connections = Connections::default();
    let bind = |port| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).with_context(|| format!("open port {port}"))
    };
    let clients = bind(GATEWAY_PORT)?;
    let requests = bind(MANAGEMENT_PORT)?;
    let known = connections.clone();
    thread::spawn(move || {
        clients
            .incoming()
            .flatten()
            .for_each(|client| connect(client, &known))
    });
    // A client may drop its request at any time.
    thread::spawn(move || {
        requests
            .incoming()
            .flatten()
            .for_each(|stream| drop(answer(stream, &connections)))
    });
    Ok(())
}

/// Forwards bytes in both directions, in one thread each, until either side closes.
fn connect(client: TcpStream, connections: &Connections) {
    let begin = || -> std::io::Result<()> {
        let broker = TcpStream::connect((Ipv4Addr::LOCALHOST, BROKER_PORT))?;
        broker.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let port = client.peer_addr()?.port();
        let from_client = client.try_clone()?;
        let from_broker = broker.try_clone()?;
        let to_client = client.try_clone()?;
        let to_broker = broker.try_clone()?;
        lock(connections).insert(
            port,
            Connection {
                name: None,
                client: client.try_clone()?,
                broker,
            },
        );
        let known = connections.clone();
        thread::spawn(move || {
            forward(from_client, to_broker, |greeting| {
                if let Some(connection) = lock(&known).get_mut(&port) {
                    connection.name = connection.name.take().or_else(|| connection_name(greeting));
                }
            });
            lock(&known).remove(&port);
        });
        thread::spawn(move || forward(from_broker, to_client, |_| ()));
        Ok(())
    };
    // The client or the broker may have closed already. Both sides see the end.
    begin().ok();
}

/// Copies bytes from one side to the other and closes both at the end. Passes the first bytes to
/// `greeting`.
fn forward(mut from: TcpStream, mut to: TcpStream, mut greeting: impl FnMut(&[u8])) {
    let mut first = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length) = from.read(&mut buffer)
        && length > 0
        && to.write_all(&buffer[..length]).is_ok()
    {
        if first.len() < GREETING_BYTES {
            first.extend_from_slice(&buffer[..length]);
            greeting(&first);
        }
    }
    for stream in [from, to] {
        // The call fails only if the side has closed already.
        stream.shutdown(Shutdown::Both).ok();
    }
}

/// The value of `connection_name` in the client's properties, a long string.
fn connection_name(greeting: &[u8]) -> Option<String> {
    const KEY: &[u8] = b"connection_nameS";
    let start = greeting
        .windows(KEY.len())
        .position(|window| window == KEY)?
        + KEY.len();
    let (length, rest) = greeting.get(start..)?.split_first_chunk::<4>()?;
    let name = rest.get(..u32::from_be_bytes(*length) as usize)?;
    Some(String::from_utf8_lossy(name).into_owned())
}

/// Answers one HTTP request.
fn answer(stream: TcpStream, connections: &Connections) -> std::io::Result<()> {
    let mut request = String::new();
    let mut reader = BufReader::new(&stream);
    reader.read_line(&mut request)?;
    let mut line = String::new();
    while reader.read_line(&mut line)? > 2 {
        line.clear();
    }
    let path = request.split(' ').nth(1).unwrap_or_default();
    let name = path.trim_start_matches("/api/connections/");
    let (status, body) = match request.split(' ').next() {
        Some("GET") => ("200 OK", list(&lock(connections)).to_string()),
        Some("DELETE") if drop_connection(name, &lock(connections)) => {
            ("204 No Content", String::new())
        }
        _ => ("404 Not Found", String::new()),
    };
    let length = body.len();
    write!(
        &stream,
        "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
}

fn list(connections: &BTreeMap<u16, Connection>) -> Value {
    let describe = |(port, connection): (&u16, &Connection)| {
        let name = connection.name.as_ref()?;
        Some(json!({"name": port.to_string(), "client_properties": {"connection_name": name}}))
    };
    connections.iter().filter_map(describe).collect()
}

/// Drops the connection of this name, which is the client's port. Returns whether the connection
/// exists.
fn drop_connection(name: &str, connections: &BTreeMap<u16, Connection>) -> bool {
    let Some(connection) = name
        .parse()
        .ok()
        .and_then(|port: u16| connections.get(&port))
    else {
        return false;
    };
    for stream in [&connection.client, &connection.broker] {
        // The call fails only if the side has closed already.
        stream.shutdown(Shutdown::Both).ok();
    }
    true
}

fn lock(connections: &Connections) -> std::sync::MutexGuard<'_, BTreeMap<u16, Connection>> {
    connections.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_name_is_found_once_complete() {
        let mut greeting =
            b"\x07productS\x00\x00\x00\x01x\x0fconnection_nameS\x00\x00\x00\x03abc\x05other"
                .to_vec();
        assert_eq!(connection_name(&greeting).as_deref(), Some("abc"));
        greeting.truncate(greeting.len() - 7);
        assert_eq!(connection_name(&greeting), None);
    }
}
