//! An HTTP server that reads each request and responds with 204.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

const THREADS: usize = 4;

/// A server on a free port of 127.0.0.1. It runs until the process exits.
#[derive(Debug)]
pub struct HttpSink {
    /// The server's port.
    pub port: u16,
    requests: Arc<AtomicUsize>,
}

impl HttpSink {
    /// Starts the server.
    ///
    /// # Errors
    /// No port is free.
    pub fn start() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = listener.local_addr()?.port();
        let requests = Arc::new(AtomicUsize::new(0));
        for _ in 0..THREADS {
            let (listener, requests) = (listener.try_clone()?, Arc::clone(&requests));
            thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    if serve(stream).is_ok() {
                        requests.fetch_add(1, Ordering::SeqCst);
                    }
                }
            });
        }
        Ok(Self { port, requests })
    }

    /// Returns the number of requests that have been answered.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

/// Answers one request, and closes the connection.
fn serve(stream: TcpStream) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    let mut length = 0;
    while line != "\r\n" {
        line.clear();
        if stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
    }
    io::copy(&mut (&mut stream).take(length), &mut io::sink())?;
    let response = b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
    stream.get_mut().write_all(response)
}
