//! Opens connections to the broker.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use warren_amqp::{Frame, RabbitMqVersion, ToClient, decode_frame};
use warren_amqp_client::Stream;
use warren_platform::blocking;
use warren_platform::https_client::{Authorities, HttpsError, tls_config};
use warren_sidecar_protocol::PROTOCOL_HEADER;
use warren_sidecar_protocol::limits::FRAME_MAX;

use crate::token::Token;

/// Timeout covering the TCP and TLS handshakes and the broker's first response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for each extra attempt that races a slow first one.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The operator puts this file next to the CA file if the broker's certificate has only a public name.
const SERVER_NAME_FILE: &str = "server-name";

/// Limits the number of blocking threads reading the CA file.
static CA_READS: Semaphore = Semaphore::const_new(4);

/// Address and credentials for the broker.
#[derive(Debug)]
pub(crate) struct Upstream {
    address: String,
    /// The CA certificates that verify the broker, or `None` to connect without TLS.
    authorities: Option<Authorities>,
    tls: Arc<Mutex<Option<TlsSettings>>>,
    token: Token,
    /// The version that the broker announced in its last `connection.start`.
    rabbitmq_version: watch::Sender<Option<RabbitMqVersion>>,
}

/// TLS settings that all connections share, so that they can resume sessions.
#[derive(Debug)]
struct TlsSettings {
    /// Content of the CA file.
    ca: Vec<u8>,
    config: Arc<ClientConfig>,
}

/// A new broker connection and the token to log in with. The protocol header has been sent, and the
/// broker's response is waiting to be read.
pub(crate) struct Connected {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) token: Arc<[u8]>,
}

impl Upstream {
    pub(crate) fn new(address: String, authorities: Option<Authorities>, token: Token) -> Self {
        Self {
            address,
            authorities,
            tls: Arc::default(),
            token,
            rabbitmq_version: watch::Sender::new(None),
        }
    }

    /// Returns the RabbitMQ version that the broker announces, connecting to find out if it isn't
    /// known yet. Falls back to the default if the broker doesn't respond, because applications may
    /// start before it.
    pub(crate) async fn rabbitmq_version(&self) -> RabbitMqVersion {
        if self.rabbitmq_version.borrow().is_none() {
            let _ = timeout(SHORT_TIMEOUT, self.connect_without_limit()).await;
        }
        self.rabbitmq_version.borrow().unwrap_or_default()
    }

    /// Returns a receiver for renewed tokens.
    pub(crate) fn token_renewals(&self) -> watch::Receiver<Arc<[u8]>> {
        self.token.renewals()
    }

    /// Connects to the broker. The error text is suitable for both the application and the logs.
    ///
    /// A Service keeps routing to a pod on a failed machine for a while, but the broker only waits
    /// 10 seconds for consumers to resume. So if the first attempt is slow, short extra attempts
    /// race it. The first one keeps going in case the network or the broker is merely slow.
    pub(crate) async fn connect(&self) -> Result<Connected, String> {
        let result = tokio::select! {
            result = timeout(CONNECT_TIMEOUT, self.connect_without_limit()) => result,
            connected = self.connect_each_second() => return Ok(connected),
        };
        result.unwrap_or_else(|_| {
            let address = &self.address;
            Err(format!(
                "{address} did not respond within {} s",
                CONNECT_TIMEOUT.as_secs()
            ))
        })
    }

    async fn connect_each_second(&self) -> Connected {
        let mut next = Instant::now() + SHORT_TIMEOUT;
        loop {
            sleep_until(next).await;
            next = Instant::now() + SHORT_TIMEOUT;
            if let Ok(Ok(connected)) = timeout_at(next, self.connect_without_limit()).await {
                return connected;
            }
        }
    }

    async fn connect_without_limit(&self) -> Result<Connected, String> {
        let address = &self.address;
        let token = self.token.read().await?;
        let Some(authorities) = &self.authorities else {
            let stream = BufReader::new(self.connect_tcp().await?);
            return self.greet(stream, token).await;
        };
        let (config, server_name) = self.tls_config(authorities.clone()).await?;
        let host = address
            .rsplit_once(':')
            .map_or(&**address, |(host, _)| host)
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let name = server_name.unwrap_or(host);
        let name = ServerName::try_from(name.clone()).map_err(|_| {
            format!("cannot verify the certificate of {address}: '{name}' is not a valid host name")
        })?;
        let stream = TlsConnector::from(config)
            .connect(name, self.connect_tcp().await?)
            .await
            .map_err(|error| format!("the TLS handshake with {address} failed: {error}"))?;
        self.greet(stream, token).await
    }

    async fn connect_tcp(&self) -> Result<TcpStream, String> {
        let address = &self.address;
        let stream = TcpStream::connect(address)
            .await
            .map_err(|error| format!("cannot connect to {address}: {error}"))?;
        // Disable Nagle's algorithm so that small frames aren't delayed.
        let _ = stream.set_nodelay(true);
        Ok(stream)
    }

    /// Waits for an AMQP response, because a leader that has paused its clients still completes TCP
    /// and TLS handshakes.
    async fn greet(
        &self,
        mut stream: impl Stream + AsyncBufRead + 'static,
        token: Arc<[u8]>,
    ) -> Result<Connected, String> {
        let address = &self.address;
        let greeting = wait_for_greeting(&mut stream).await.map_err(|error| {
            format!("failed to start the AMQP handshake with {address}: {error}")
        })?;
        let version = announced_version(greeting).unwrap_or_default();
        self.rabbitmq_version.send_replace(Some(version));
        Ok(Connected {
            stream: Box::new(stream),
            token,
        })
    }

    /// Returns the TLS settings, and the server name to verify if it differs from the broker's
    /// host.
    async fn tls_config(
        &self,
        authorities: Authorities,
    ) -> Result<(Arc<ClientConfig>, Option<String>), String> {
        let tls = Arc::clone(&self.tls);
        let permit = CA_READS.acquire().await;
        let read = move || {
            let Authorities::File(file) = &authorities else {
                let config = tls_config(&authorities).map_err(|error| error.to_string())?;
                return Ok((config, None));
            };
            let name = std::fs::read_to_string(file.with_file_name(SERVER_NAME_FILE)).ok();
            match current_config(file, &tls) {
                Ok(config) => Ok((config, name)),
                Err(error) => Err(format!("{error}; does the MessageQueue exist?")),
            }
        };
        blocking::run_with_permit(permit, read)
            .await
            .map_err(|error| error.to_string())?
    }
}

/// Sends the protocol header and peeks at the start of the response.
async fn wait_for_greeting(stream: &mut (impl Stream + AsyncBufRead)) -> io::Result<&[u8]> {
    stream.write_all(&PROTOCOL_HEADER).await?;
    stream.flush().await?;
    let greeting = stream.fill_buf().await?;
    if greeting.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(greeting)
}

/// Returns the version in `connection.start`, which the broker sends in one TLS record.
fn announced_version(greeting: &[u8]) -> Option<RabbitMqVersion> {
    let (Frame::Method { payload, .. }, _) = decode_frame(greeting, FRAME_MAX).ok()?? else {
        return None;
    };
    let ToClient::ConnectionStart(start) = ToClient::decode(payload).ok()? else {
        return None;
    };
    RabbitMqVersion::announced_in(start.server_properties)
}

/// Returns the cached TLS config, rebuilding it if the CA file has changed. A missing file doesn't
/// count as a change, because the kubelet removes it while its ConfigMap is deleted.
fn current_config(
    file: &Path,
    tls: &Mutex<Option<TlsSettings>>,
) -> Result<Arc<ClientConfig>, HttpsError> {
    let ca = std::fs::read(file).unwrap_or_default();
    let mut tls = tls.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(last) = tls.as_ref().filter(|last| last.ca == ca || ca.is_empty()) {
        return Ok(Arc::clone(&last.config));
    }
    let config = tls_config(&Authorities::File(file.into()))?;
    *tls = Some(TlsSettings {
        ca,
        config: Arc::clone(&config),
    });
    Ok(config)
}
