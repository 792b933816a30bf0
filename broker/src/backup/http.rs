//! The HTTP client of `object_store`, made of the hyper and rustls that the workspace has anyway.

use std::time::Duration;

use async_trait::async_trait;
use axum::http::uri::Scheme;
use http_body_util::{BodyExt, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::TokioExecutor;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::time::timeout;

use crate::network::https_client::{Authorities, HttpsError, tls_config};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for a request with its whole response. A part of 4 MiB then needs 140 KB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum length of a response in bytes. A manifest of this length lists about 600,000 parts.
const RESPONSE_BYTES: usize = 64 << 20;

/// Creates the clients for a store and for its token services.
#[derive(Debug)]
pub(super) struct Connector(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Connector {
    pub(super) fn new(authorities: &Authorities) -> Result<Self, HttpsError> {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config((*tls_config(authorities)?).clone())
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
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
    client: Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>,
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
        let response = timeout(REQUEST_TIMEOUT, self.exchange(request)).await;
        response.map_err(|_| {
            let reason = format!("no response within {} s", REQUEST_TIMEOUT.as_secs());
            failure(HttpErrorKind::Timeout, reason)
        })?
    }
}

impl Service {
    /// Reads the whole response, so that `object_store` also repeats a request whose response is cut. Each request of a
    /// backup can be repeated.
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.client.request(request).await.map_err(|error| {
            let causes = format!("{:#}", anyhow::Error::new(error));
            failure(HttpErrorKind::Request, causes)
        })?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| failure(HttpErrorKind::Request, error.to_string()))?;
        Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
    }
}

fn failure(kind: HttpErrorKind, reason: impl Into<String>) -> HttpError {
    HttpError::new(kind, std::io::Error::other(reason.into()))
}
