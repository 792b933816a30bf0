//! An HTTP client for `object_store`, built on the hyper and rustls that the workspace already uses.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use axum::body::HttpBody;
use axum::http::Uri;
use axum::http::uri::Scheme;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::{Client, connect};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioIo};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::net::TcpStream;
use tower::{BoxError, ServiceExt};
use warren_platform::https_client::{Authorities, HttpsError, tls_config};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A request fails after this long without sending or receiving a byte. This has to cover the time that the end of an
/// upload spends in local socket buffers. There is no overall timeout, so that slow links still make progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Size limit in bytes for responses other than objects, such as listing pages and tokens.
const RESPONSE_BYTES: u64 = 8 << 20;

/// Request extension with the maximum object size in bytes. If the object is larger, the response comes back without a
/// body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObjectLimit(pub(crate) u64);

type StoreClient = Client<HttpsConnector<TimeoutConnector<Dialer>>, HttpRequestBody>;

/// Returns whether `HTTPS_PROXY` is set to something that [`Matcher`] ignores, so that requests would bypass the proxy.
fn has_invalid_proxy() -> bool {
    let mut values = ["HTTPS_PROXY", "https_proxy"]
        .into_iter()
        .flat_map(std::env::var);
    values.next().is_some_and(|value| {
        let matcher = Matcher::builder().https(value.clone()).build_lossy();
        !value.is_empty()
            && matcher
                .intercept(&Uri::from_static("https://store"))
                .is_none()
    })
}

/// Opens TCP connections, through the proxy in `HTTPS_PROXY` unless `NO_PROXY` names the host.
#[derive(Debug, Clone)]
struct Dialer {
    tcp: connect::HttpConnector,
    proxies: Arc<Matcher>,
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let tcp = self.tcp.clone();
        // Plain HTTP servers are local, like the instance metadata service, so they bypass the proxy.
        let proxy = match server.scheme() == Some(&Scheme::HTTPS) {
            true => self.proxies.intercept(&server),
            false => None,
        };
        Box::pin(async move {
            let Some(proxy) = proxy else {
                if server.scheme() == Some(&Scheme::HTTPS) && has_invalid_proxy() {
                    return Err(
                        "HTTPS_PROXY is not a URL; percent-encode its user and password".into(),
                    );
                }
                return Ok(tcp.oneshot(server).await?);
            };
            if proxy.uri().scheme() != Some(&Scheme::HTTP) {
                return Err("the proxy in HTTPS_PROXY or ALL_PROXY must begin with http://".into());
            }
            let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            Ok(tunnel.oneshot(server).await?)
        })
    }
}

/// Creates the clients for a store and for its token services.
#[derive(Debug)]
pub(crate) struct Connector(StoreClient);

impl Connector {
    pub(crate) fn new(authorities: &Authorities) -> Result<Self, HttpsError> {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // hyper divides this timeout among the host's addresses.
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let proxies = Arc::new(Matcher::from_env());
        let mut timed = TimeoutConnector::new(Dialer { tcp, proxies });
        timed.set_connect_timeout(Some(IDLE_TIMEOUT));
        timed.set_read_timeout(Some(IDLE_TIMEOUT));
        timed.set_write_timeout(Some(IDLE_TIMEOUT));
        // The server sends nothing while it receives an upload, so count writes as activity.
        timed.set_reset_reader_on_write(true);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config((*tls_config(authorities)?).clone())
            .https_or_http()
            .enable_http1()
            .wrap_connector(timed);
        Ok(Self(Client::builder(TokioExecutor::new()).build(connector)))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allow_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        Ok(HttpClient::new(Service {
            client: self.0.clone(),
            allows_http: allow_http.is_some_and(|value| value == "true"),
        }))
    }
}

#[derive(Debug)]
struct Service {
    client: StoreClient,
    allows_http: bool,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self.allows_http && request.uri().scheme() != Some(&Scheme::HTTPS) {
            let reason = "the endpoint does not begin with https://. To send messages without encryption, set \
                          AWS_ALLOW_HTTP or AZURE_ALLOW_HTTP to true";
            return Err(failure(HttpErrorKind::Unknown, reason));
        }
        self.exchange(request).await
    }
}

impl Service {
    /// Buffers the whole response, so that `object_store` also retries truncated ones. All backup requests are safe to
    /// retry.
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let object = request.extensions().get::<ObjectLimit>().copied();
        let response = self.client.request(request).await.map_err(|error| {
            let causes = format!("{:#}", anyhow::Error::new(error));
            failure(HttpErrorKind::Request, causes)
        })?;
        let (head, body) = response.into_parts();
        let limit = object.map_or(RESPONSE_BYTES, |object| object.0);
        if object.is_some() && body.size_hint().lower() > limit {
            // Returning an error would trigger retries. The caller sees the length in the headers and reports the
            // object.
            return Ok(HttpResponse::from_parts(head, Bytes::new().into()));
        }
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let body = Limited::new(body, limit)
            .collect()
            .await
            .map_err(|error| failure(HttpErrorKind::Request, error.to_string()))?;
        Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
    }
}

fn failure(kind: HttpErrorKind, reason: impl Into<String>) -> HttpError {
    HttpError::new(kind, std::io::Error::other(reason.into()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::sleep;

    use super::*;

    /// Downloads 100 bytes with `pause` between them, on a paused clock that advances whenever all tasks are idle.
    async fn download(pause: Duration) -> Result<HttpResponse, HttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            stream.read_u8().await.unwrap();
            tokio::time::pause();
            let head = b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n";
            stream.write_all(head).await.unwrap();
            for _ in 0..100 {
                sleep(pause).await;
                stream.write_u8(0).await.ok();
            }
            std::future::pending::<()>().await;
        });
        let service = Service {
            client: Connector::new(&Authorities::System).unwrap().0,
            allows_http: true,
        };
        let request = axum::http::Request::get(url).body(HttpRequestBody::empty());
        service.call(request.unwrap()).await
    }

    #[tokio::test]
    async fn slow_response_may_take_any_time() {
        download(IDLE_TIMEOUT / 10).await.unwrap();
    }

    #[tokio::test]
    async fn unresponsive_server_fails_the_request() {
        download(2 * IDLE_TIMEOUT).await.unwrap_err();
    }
}
