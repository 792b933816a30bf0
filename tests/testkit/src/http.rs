//! HTTP requests, each on a connection of its own.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use crate::machine::process::HANG;

/// Sends a request to a management API. `user` is a name with its password, such as `guest:guest`. Returns the status and the
/// body, or `null` if that is no JSON.
///
/// # Errors
/// There is no answer.
pub fn request_as(
    user: &str,
    management: SocketAddr,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<(u16, Value)> {
    let body = body.map(Value::to_string).unwrap_or_default();
    let login = format!("Basic {}", BASE64_STANDARD.encode(user));
    let response = http_request(management, &format!("{method} {path}"), &login, &body)?;
    let (status_line, answer) = status_and_body(&response)?;
    let status = status_line
        .split(' ')
        .nth(1)
        .context("a status line")?
        .parse()?;
    Ok((status, serde_json::from_str(&answer).unwrap_or_default()))
}

/// Sends a request such as `GET /metrics`, and returns the response as it arrives, with its head. An empty `authorization`
/// leaves that header out.
///
/// # Errors
/// There is no answer.
pub fn http_request(
    address: SocketAddr,
    request: &str,
    authorization: &str,
    body: &str,
) -> Result<String> {
    let mut head = format!("{request} HTTP/1.1\r\nHost: broker\r\nConnection: close\r\n");
    if !authorization.is_empty() {
        head += &format!("Authorization: {authorization}\r\n");
    }
    let length = body.len();
    let whole =
        format!("{head}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}");

    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(HANG))?;
    stream.write_all(whole.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Returns the status line and the decoded body of a response.
///
/// # Errors
/// The response is incomplete.
pub fn status_and_body(response: &str) -> Result<(String, String)> {
    let (head, body) = response.split_once("\r\n\r\n").context("half an answer")?;
    let is_chunked = head
        .to_ascii_lowercase()
        .contains("\r\ntransfer-encoding: chunked");
    let body = if is_chunked {
        join_chunks(body)?
    } else {
        body.to_owned()
    };
    Ok((head.lines().next().unwrap_or_default().to_owned(), body))
}

/// Decodes a body in chunks (RFC 9112, section 7.1).
fn join_chunks(mut rest: &str) -> Result<String> {
    let mut body = String::new();
    loop {
        let (len, data) = rest.split_once("\r\n").context("half a chunk")?;
        let len = usize::from_str_radix(len, 16).context("the length of a chunk")?;
        body += data.get(..len).context("half a chunk")?;
        rest = data.get(len + 2..).unwrap_or_default();
        if len == 0 {
            return Ok(body);
        }
    }
}
