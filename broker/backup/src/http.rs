//! Connects `object_store` to reqwest.
//!
//! `object_store`'s built-in connector doesn't limit response sizes, and its timeouts would abort an upload that is slow
//! but still making progress.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use axum::body::HttpBody;
use axum::http::header::CONTENT_LENGTH;
use axum::http::uri::Scheme;
use axum::http::{Response, Uri};
use bytes::Bytes;
use futures::{TryStreamExt, stream};
use http_body_util::{BodyDataStream, BodyExt, Limited, StreamBody};
use hyper::body::Frame;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Body, Client, NoProxy, Proxy};
use tokio::sync::Notify;
use tokio::time::sleep;
use warren_platform::https_client::{Authorities, client_builder, tls_config};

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

/// Upload progress is tracked in chunks of this many bytes.
const CHUNK_BYTES: usize = 16 << 10;

/// Returns the proxy configured in the environment. It only applies to HTTPS, because plain HTTP servers are local, like
/// the instance metadata service.
fn proxy_from_env() -> anyhow::Result<Option<Proxy>> {
    for name in ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"] {
        let url = std::env::var(name).unwrap_or_default();
        if url.is_empty() {
            continue;
        }
        // reqwest silently bypasses a proxy that it cannot use. Errors omit the URL, which may contain a password.
        let invalid = || format!("{name} is not a URL; percent-encode its user and password");
        let uri: Uri = url.parse().ok().with_context(invalid)?;
        ensure!(
            matches!(uri.scheme_str(), None | Some("http" | "https")),
            "the proxy in {name} must begin with http:// or https://"
        );
        let proxy = Proxy::https(&url).ok().with_context(invalid)?;
        return Ok(Some(proxy.no_proxy(NoProxy::from_env())));
    }
    Ok(None)
}

/// Creates the clients for a store and for its token services.
#[derive(Debug)]
pub(crate) struct Connector(Client);

impl Connector {
    pub(crate) fn new(authorities: &Authorities) -> anyhow::Result<Self> {
        let mut client = client_builder(tls_config(authorities)?).connect_timeout(CONNECT_TIMEOUT);
        if let Some(proxy) = proxy_from_env()? {
            client = client.proxy(proxy);
        }
        Ok(Self(client.build()?))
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
    client: Client,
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
        let progress = Arc::new(Notify::new());
        let mut exchange = pin!(self.exchange(request, &progress));
        loop {
            tokio::select! {
                biased;
                response = &mut exchange => {
                    return response.map_err(|error| failure(HttpErrorKind::Request, format!("{error:#}")));
                }
                () = progress.notified() => {}
                () = sleep(IDLE_TIMEOUT) => {
                    let reason = format!("timed out after {} s without data", IDLE_TIMEOUT.as_secs());
                    return Err(failure(HttpErrorKind::Request, reason));
                }
            }
        }
    }
}

impl Service {
    /// Sends a request, and notifies `progress` whenever data moves in either direction.
    ///
    /// Buffers the whole response, so that `object_store` also retries truncated ones. All backup requests are safe to
    /// retry.
    async fn exchange(
        &self,
        request: HttpRequest,
        progress: &Arc<Notify>,
    ) -> anyhow::Result<HttpResponse> {
        let object = request.extensions().get::<ObjectLimit>().copied();
        let (mut head, body) = request.into_parts();
        let mut request = self.client.request(head.method, head.uri.to_string());
        if !body.is_empty() {
            head.headers
                .insert(CONTENT_LENGTH, body.content_length().into());
            request = request.body(upload(body, Arc::clone(progress)));
        }
        let response = request.headers(head.headers).send().await;
        // The URL may contain a SAS token.
        let response = response.map_err(reqwest::Error::without_url)?;
        progress.notify_one();
        let (head, body) = Response::from(response).into_parts();
        let limit = object.map_or(RESPONSE_BYTES, |object| object.0);
        if object.is_some() && body.size_hint().lower() > limit {
            // Returning an error would trigger retries. The caller sees the length in the headers and reports the
            // object.
            return Ok(HttpResponse::from_parts(head, Bytes::new().into()));
        }
        let body = body.map_frame(|frame| {
            progress.notify_one();
            frame
        });
        let body = Limited::new(body, usize::try_from(limit).unwrap_or(usize::MAX))
            .collect()
            .await
            .map_err(anyhow::Error::from_boxed)?;
        Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
    }
}

/// Splits a request body into chunks, and notifies `progress` whenever the connection takes one.
fn upload(body: HttpRequestBody, progress: Arc<Notify>) -> Body {
    let split = |mut bytes: Bytes| {
        stream::iter(std::iter::from_fn(move || {
            let chunk = bytes.split_to(bytes.len().min(CHUNK_BYTES));
            (!chunk.is_empty()).then_some(Ok::<_, HttpError>(Frame::data(chunk)))
        }))
    };
    let chunks = BodyDataStream::new(body)
        .map_ok(split)
        .try_flatten()
        .inspect_ok(move |_| progress.notify_one());
    Body::wrap(StreamBody::new(chunks))
}

fn failure(kind: HttpErrorKind, reason: impl Into<String>) -> HttpError {
    HttpError::new(kind, std::io::Error::other(reason.into()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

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
