//! HTTP requests to other servers, such as a token issuer or a management API.
//!
//! [`HttpsClient`] wraps reqwest for infrequent requests. It limits their duration and response size, and rereads the CA
//! file each time so that a rotated CA takes effect without a restart.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use reqwest::{Body, ClientBuilder, Url, redirect};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::blocking;
use crate::limits::{ANSWER_BYTES, ANSWER_TIMEOUT};

/// Where common operating systems keep their CA bundle.
const SYSTEM_AUTHORITIES: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// Limits threads that read CA certificates, which block if the volume does not respond.
pub static AUTHORITY_READS: Semaphore = Semaphore::const_new(4);

/// An HTTPS client with its trusted CAs and limits.
#[derive(Debug, Clone)]
pub struct HttpsClient {
    /// The CAs that may have signed a server's certificate.
    pub authorities: Authorities,
    /// Which servers may be reached over `http://`.
    pub plain_http: PlainHttp,
    /// Timeout for the whole request, from connecting to the last byte of the response.
    pub timeout: Duration,
    /// The maximum size of a response body.
    pub max_response_bytes: usize,
}

/// Trusted CA certificates.
#[derive(Debug, Clone)]
pub enum Authorities {
    /// The operating system's CA bundle.
    System,
    /// A PEM file, reread for each request.
    File(PathBuf),
    /// Inline PEM text.
    Text(Arc<str>),
}

/// The servers to which a client may speak HTTP without TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlainHttp {
    /// No server.
    Forbidden,
    /// Loopback addresses.
    LoopbackOnly,
    /// All servers.
    Allowed,
}

/// The reason why a URL cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum UrlError {
    /// The text is not a URL with a host, or it has a user name.
    #[error(
        "expected a URL with a scheme and without a user name, such as https://example.com/path"
    )]
    Malformed,
    /// The URL has another scheme, or plain HTTP is not allowed there.
    #[error("the URL must begin with https://")]
    NotHttps,
    /// The path has a `.` or `..` segment. reqwest would resolve it, even if percent-encoded, and so address another object.
    #[error("the names '.' and '..' cannot be used in a URL")]
    DotSegment,
}

/// Why a request failed. No variant contains text from the server.
#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    /// The URL cannot be used.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The file with trusted CA certificates cannot be used.
    #[error("cannot read the CA certificates in {path}: {reason}")]
    Authorities {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The operating system has no trusted CA certificates.
    #[error("no system CA certificates were found; configure a CA file with `ca`")]
    NoAuthorities,
    /// TLS cannot be configured.
    #[error("cannot configure TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// The TCP connection failed.
    #[error("cannot connect: {0}")]
    Connect(io::Error),
    /// The TLS handshake failed.
    #[error("cannot connect: {0}")]
    Handshake(io::Error),
    /// The connection broke before the response arrived. The server may have carried out the request.
    #[error("no HTTP response: {0}")]
    Disconnected(String),
    /// The server does not speak HTTP.
    #[error("no HTTP response: {0}")]
    NotHttp(String),
    /// The status is not 2xx.
    #[error("the server responded with status {0}")]
    Status(StatusCode),
    /// The response body is too long or incomplete.
    #[error("the response is longer than {0} bytes, or incomplete")]
    Body(usize),
    /// The request took too long.
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
}

impl From<reqwest::Error> for HttpsError {
    /// Keeps only the root cause, because reqwest's own message is just "error sending request" and the URL.
    fn from(error: reqwest::Error) -> Self {
        let mut cause: &(dyn Error + 'static) = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        let reason = cause.to_string();
        if error.is_connect() {
            // reqwest counts the TLS handshake as connecting, but only TCP failures are bare OS errors.
            let os_error = cause.downcast_ref().and_then(io::Error::raw_os_error);
            if error.is_dns() || os_error.is_some() {
                Self::Connect(io::Error::other(reason))
            } else {
                Self::Handshake(io::Error::other(reason))
            }
        } else if cause.downcast_ref().is_some_and(hyper::Error::is_parse) {
            Self::NotHttp(reason)
        } else {
            Self::Disconnected(reason)
        }
    }
}

fn parse_url(text: &str, plain_http: PlainHttp) -> Result<Url, UrlError> {
    // `Url` silently repairs typos and resolves dot segments, so check the text as it was written first.
    let written: Uri = text.parse().map_err(|_| UrlError::Malformed)?;
    let authority = written.authority().ok_or(UrlError::Malformed)?;
    if authority.as_str().contains('@') {
        return Err(UrlError::Malformed);
    }
    let host = authority.host().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match (written.scheme_str(), plain_http) {
        (Some("https"), _) | (Some("http"), PlainHttp::Allowed) => {}
        (Some("http"), PlainHttp::LoopbackOnly) if is_loopback => {}
        _ => return Err(UrlError::NotHttps),
    }
    let path = written.path().to_ascii_lowercase().replace("%2e", ".");
    if path
        .split(['/', '\\'])
        .any(|name| matches!(name, "." | ".."))
    {
        return Err(UrlError::DotSegment);
    }
    Url::parse(text).map_err(|_| UrlError::Malformed)
}

/// Returns an error if a client could not use the URL.
pub fn check_url(url: &str, plain_http: PlainHttp) -> Result<(), UrlError> {
    parse_url(url, plain_http).map(drop)
}

/// Starts a reqwest client that follows no redirects and ignores proxy variables, so that credentials only reach the
/// configured server.
fn client_builder(tls: Arc<ClientConfig>) -> ClientBuilder {
    reqwest::Client::builder()
        .tls_backend_preconfigured(Arc::unwrap_or_clone(tls))
        .redirect(redirect::Policy::none())
        .no_proxy()
}

impl HttpsClient {
    /// Creates a client with default limits for the node's own requests. `ca` is a PEM file, or
    /// `None` to use the system CAs.
    pub fn new(ca: Option<PathBuf>, plain_http: PlainHttp) -> Self {
        Self {
            authorities: ca.map_or(Authorities::System, Authorities::File),
            plain_http,
            timeout: ANSWER_TIMEOUT,
            max_response_bytes: ANSWER_BYTES,
        }
    }

    /// Fetches `url` and returns the response body.
    pub async fn get(&self, url: &str) -> Result<Bytes, HttpsError> {
        self.send_successfully(url, Request::get("/").body(Full::default()))
            .await
    }

    /// Posts a JSON document, with an optional bearer token, and returns the response body.
    pub async fn post_json(
        &self,
        url: &str,
        bearer: Option<&str>,
        document: Vec<u8>,
    ) -> Result<Bytes, HttpsError> {
        let mut request = Request::post("/").header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = bearer {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        self.send_successfully(url, request.body(Full::from(document)))
            .await
    }

    async fn send_successfully(
        &self,
        url: &str,
        request: Result<Request<Full<Bytes>>, http::Error>,
    ) -> Result<Bytes, HttpsError> {
        let response = self
            .send(url, request.map_err(|_| UrlError::Malformed)?)
            .await?;
        if !response.status().is_success() {
            return Err(HttpsError::Status(response.status()));
        }
        Ok(response.into_body())
    }

    /// Sends a request to `url` and returns the response with any status. `url` replaces the URI of
    /// the request.
    ///
    /// # Errors
    /// See [`HttpsError`].
    pub async fn send(
        &self,
        url: &str,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, HttpsError> {
        let url = parse_url(url, self.plain_http)?;
        let json = header::HeaderValue::from_static("application/json");
        request.headers_mut().entry(header::ACCEPT).or_insert(json);
        timeout(self.timeout, self.exchange(url, request))
            .await
            .map_err(|_| HttpsError::Timeout(self.timeout))?
    }

    /// Like [`Self::send`], but returns as soon as the response begins. The timeout and the size limit don't apply to the body.
    ///
    /// # Errors
    /// See [`HttpsError`].
    pub async fn open_stream(
        &self,
        url: &str,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, HttpsError> {
        let url = parse_url(url, self.plain_http)?;
        timeout(self.timeout, self.begin(url, request))
            .await
            .map_err(|_| HttpsError::Timeout(self.timeout))?
    }

    async fn exchange(
        &self,
        url: Url,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, HttpsError> {
        self.read_body(self.begin(url, request).await?).await
    }

    async fn begin(
        &self,
        url: Url,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Body>, HttpsError> {
        let tls = if url.scheme() == "https" {
            load_tls_config(self.authorities.clone()).await?
        } else {
            // Plain HTTP has to work in images without CA certificates.
            tls_config_trusting(RootCertStore::empty())?
        };
        let client = client_builder(tls).build()?;
        let (head, body) = request.into_parts();
        let request = client
            .request(head.method, url)
            .headers(head.headers)
            .body(Body::wrap(body));
        Ok(request.send().await?.into())
    }

    /// Reads the rest of a response from [`Self::open_stream`].
    ///
    /// # Errors
    /// The body is too long or incomplete.
    pub async fn read_body(&self, response: Response<Body>) -> Result<Response<Bytes>, HttpsError> {
        let (head, body) = response.into_parts();
        let body = Limited::new(body, self.max_response_bytes)
            .collect()
            .await
            .map_err(|_| HttpsError::Body(self.max_response_bytes))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

/// Performs the TLS handshake with the server `host`.
///
/// # Errors
/// The CA certificates are unusable, or the handshake fails.
pub async fn start_tls(
    stream: TcpStream,
    host: &str,
    authorities: Authorities,
) -> Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>, HttpsError> {
    let name = ServerName::try_from(host.to_owned()).map_err(|_| UrlError::Malformed)?;
    TlsConnector::from(load_tls_config(authorities).await?)
        .connect(name, stream)
        .await
        .map_err(HttpsError::Handshake)
}

/// Runs [`tls_config`] on a blocking thread, because the file may be large and its volume slow.
async fn load_tls_config(authorities: Authorities) -> Result<Arc<ClientConfig>, HttpsError> {
    let permit = AUTHORITY_READS.acquire().await;
    blocking::run_with_permit(permit, move || tls_config(&authorities))
        .await
        .map_err(|error| HttpsError::Connect(io::Error::other(error)))?
}

/// Builds a TLS client configuration that trusts `authorities`.
pub fn tls_config(authorities: &Authorities) -> Result<Arc<ClientConfig>, HttpsError> {
    tls_config_trusting(trusted_roots(authorities)?)
}

fn tls_config_trusting(roots: RootCertStore) -> Result<Arc<ClientConfig>, HttpsError> {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

/// Loads the CA certificates. Blocks the thread.
///
/// # Errors
/// No certificates were found, or a configured one is invalid.
pub fn trusted_roots(authorities: &Authorities) -> Result<RootCertStore, HttpsError> {
    Ok(match authorities {
        Authorities::File(path) => configured_authorities(path)?,
        Authorities::Text(text) => {
            let certificates = CertificateDer::pem_slice_iter(text.as_bytes());
            valid_authorities(Path::new("the settings"), certificates)?
        }
        Authorities::System => {
            let mut paths = SYSTEM_AUTHORITIES.iter().map(Path::new);
            let path = paths
                .find(|path| path.is_file())
                .ok_or(HttpsError::NoAuthorities)?;
            system_authorities(path)?
        }
    })
}

/// Maximum size of a CA file. For comparison, Debian's bundle is 220 KB.
const AUTHORITIES_BYTES: u64 = 4 << 20;

/// Checks that a configured CA file is readable and holds valid certificates.
pub fn check_authorities(path: &Path) -> Result<(), HttpsError> {
    configured_authorities(path).map(drop)
}

/// Reads a user-configured CA file, failing on any invalid certificate.
fn configured_authorities(path: &Path) -> Result<RootCertStore, HttpsError> {
    // Reading a device or a pipe might never finish.
    let size =
        std::fs::metadata(path).map(|file| if file.is_file() { file.len() } else { u64::MAX });
    match size {
        Ok(size) if size > AUTHORITIES_BYTES => {
            let reason = format!("expected a regular file of at most {AUTHORITIES_BYTES} bytes");
            return Err(unusable_authorities(path, reason));
        }
        _ => {}
    }
    let certificates =
        CertificateDer::pem_file_iter(path).map_err(|error| unusable_authorities(path, error))?;
    valid_authorities(path, certificates)
}

/// Builds a root store, failing on any invalid certificate. `path` is used only in errors.
fn valid_authorities(
    path: &Path,
    certificates: impl Iterator<Item = Result<CertificateDer<'static>, pem::Error>>,
) -> Result<RootCertStore, HttpsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        let certificate = certificate.map_err(|error| unusable_authorities(path, error))?;
        roots
            .add(certificate)
            .map_err(|_| unusable_authorities(path, "one of the certificates is invalid"))?;
    }
    if roots.is_empty() {
        return Err(unusable_authorities(path, "no certificate was found"));
    }
    Ok(roots)
}

/// Reads the system CA bundle. Invalid certificates are skipped, because the broker's administrator
/// cannot fix them.
fn system_authorities(path: &Path) -> Result<RootCertStore, HttpsError> {
    let mut roots = RootCertStore::empty();
    let certificates =
        CertificateDer::pem_file_iter(path).map_err(|error| unusable_authorities(path, error))?;
    roots.add_parsable_certificates(certificates.filter_map(Result::ok));
    Ok(roots)
}

fn unusable_authorities(path: &Path, reason: impl ToString) -> HttpsError {
    HttpsError::Authorities {
        path: path.to_path_buf(),
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn client() -> HttpsClient {
        let ca = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        HttpsClient {
            authorities: Authorities::Text(ca.into()),
            plain_http: PlainHttp::Allowed,
            timeout: ANSWER_TIMEOUT,
            max_response_bytes: 4,
        }
    }

    /// Sends a request to a server that replies with `reply` and closes the connection.
    async fn get(scheme: &str, reply: &'static str) -> Result<Bytes, HttpsError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(reply.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.ok();
        });
        client().get(&url).await
    }

    #[tokio::test]
    async fn response_size_is_limited() {
        let body = get("http", "HTTP/1.1 200 OK\r\n\r\n1234").await;
        assert_eq!(body.unwrap(), "1234");
        let body = get("http", "HTTP/1.1 200 OK\r\n\r\n12345").await;
        assert!(matches!(body, Err(HttpsError::Body(4))), "{body:?}");
    }

    #[tokio::test]
    async fn redirects_are_not_followed() {
        let reply = "HTTP/1.1 302 Found\r\nLocation: /other\r\n\r\n";
        let error = get("http", reply).await.unwrap_err();
        assert!(
            matches!(error, HttpsError::Status(StatusCode::FOUND)),
            "{error:?}"
        );
    }

    #[tokio::test]
    async fn errors_name_the_failed_step_and_the_root_cause() {
        // A socket that is bound but not listening refuses connections.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("https://{}/", socket.local_addr().unwrap());
        let error = client().get(&url).await.unwrap_err();
        assert!(matches!(error, HttpsError::Connect(_)), "{error:?}");
        assert!(error.to_string().contains("Connection refused"), "{error}");

        let error = get("https", "HTTP/1.1 400 Bad Request\r\n\r\n")
            .await
            .unwrap_err();
        assert!(matches!(error, HttpsError::Handshake(_)), "{error:?}");
        assert!(error.to_string().contains("corrupt message"), "{error}");

        let error = get("http", "AMQP\0\0\x09\x01").await.unwrap_err();
        assert!(matches!(error, HttpsError::NotHttp(_)), "{error:?}");
        let error = get("http", "").await.unwrap_err();
        assert!(matches!(error, HttpsError::Disconnected(_)), "{error:?}");
    }

    #[test]
    fn dot_segments_are_refused_instead_of_resolved() {
        let check = |name| {
            check_url(
                &format!("https://host/api/queues/%2F/{name}/contents"),
                PlainHttp::Forbidden,
            )
        };
        for name in [".", "..", "%2E", ".%2e"] {
            assert!(matches!(check(name), Err(UrlError::DotSegment)), "{name}");
        }
        for name in ["...", "a.b", "%252E", "..%2F"] {
            assert!(check(name).is_ok(), "{name}");
        }
    }

    #[test]
    fn plain_http_is_refused_except_to_allowed_loopback_addresses() {
        for (address, strictly, with_loopback) in [
            ("https://login.example.com/a?b", true, true),
            ("https://[::1]:8443", true, true),
            ("http://127.0.0.1:1/x", false, true),
            ("http://localhost/x", false, true),
            ("http://[::1]/x", false, true),
            ("http://login.example.com", false, false),
            ("http://127.0.0.1.example.com", false, false),
            ("http://localhost@example.com/", false, false),
            ("https://user@example.com/", false, false),
            ("https://login.example.com:65535/", true, true),
            ("https://login.example.com:65536/", false, false),
            ("ftp://127.0.0.1/", false, false),
            ("file:///etc/passwd", false, false),
            ("/relative", false, false),
            ("", false, false),
        ] {
            let is_allowed = |plain_http| check_url(address, plain_http).is_ok();
            assert_eq!(is_allowed(PlainHttp::Forbidden), strictly, "{address}");
            assert_eq!(
                is_allowed(PlainHttp::LoopbackOnly),
                with_loopback,
                "{address}"
            );
        }
    }

    #[test]
    fn invalid_certificate_is_an_error_in_a_configured_file_and_skipped_in_a_system_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("authorities.pem");
        let key = rcgen::KeyPair::generate().expect("a key");
        let good = rcgen::CertificateParams::default()
            .self_signed(&key)
            .expect("a certificate")
            .pem();
        let broken = "-----BEGIN CERTIFICATE-----\nMAAA\n-----END CERTIFICATE-----\n";
        for (text, ours, systems) in [
            (good.clone(), Some(1), 1),
            (format!("{broken}{good}"), None, 1),
            (String::new(), None, 0),
        ] {
            std::fs::write(&path, text).expect("written");
            let configured = configured_authorities(&path).ok();
            assert_eq!(configured.map(|roots| roots.len()), ours);
            let roots = system_authorities(&path).expect("a readable file");
            assert_eq!(roots.len(), systems);
        }
    }
}
