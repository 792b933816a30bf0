//! A blocking client for the management API. It finds the node, authenticates, and turns failures into errors with a hint.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use clap::Args;
use http_body_util::{BodyExt, Full};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, Response, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use warren_config::Config;
use warren_contract::local_access::{LOCAL_TOKEN_HEADER, LocalAccess};
use warren_platform::https_client::{Authorities, HttpsClient, HttpsError, PlainHttp, UrlError};

use crate::data_directory::DataDirectory;
use crate::error::{self, CommandError};

/// The maximum size of a response in bytes.
const RESPONSE_BYTES: usize = 256 << 20;

/// The management API of a broker that was started on this host with the default settings.
const DEFAULT_URL: &str = "http://127.0.0.1:15672";

/// Environment variable holding a bearer token. Used when `--url` is given without `--user`.
pub(crate) const TOKEN_VARIABLE: &str = "WARREN_TOKEN";

/// The connection flags, which double as the client.
///
/// Without a URL, a command uses the address and the token in the node's data directory. If there is no data directory
/// either, it looks for Warren on the default port.
#[derive(Debug, Args)]
pub struct ManagementClient {
    /// URL of the management API. Default: the node in the data directory, or else `http://127.0.0.1:15672`.
    // Not parsed by clap, which would echo an invalid URL along with any password in it.
    #[arg(long, value_name = "URL", help_heading = "Connection")]
    url: Option<String>,
    /// User name for --url. Default: guest.
    #[arg(
        long,
        value_name = "NAME",
        requires = "url",
        help_heading = "Connection"
    )]
    user: Option<String>,
    /// File containing the user's password, or - for standard input. Default password: guest.
    #[arg(
        long,
        value_name = "FILE",
        requires = "url",
        help_heading = "Connection"
    )]
    password_file: Option<PathBuf>,
    /// Set by `rabbitmqadmin`, or cached from the password file, since standard input can only be read once.
    #[arg(skip)]
    password: OnceLock<String>,
    /// A bearer token, which takes precedence over [`TOKEN_VARIABLE`].
    #[arg(skip)]
    token: Option<String>,
    /// CA bundle (PEM) for verifying the server. Default: the system trust store.
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    ca: Option<PathBuf>,
    /// Seconds to wait for a response.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 30,
        help_heading = "Connection"
    )]
    timeout: u64,
    #[command(flatten, next_help_heading = "Connection")]
    data_directory: DataDirectory,
    /// False for RabbitMQ's tools. They act on this host's node, and `rabbitmqctl stop` even signals its process, whereas
    /// the default port may be forwarded to a container or another host.
    #[arg(skip = true)]
    may_use_default_port: bool,
}

/// The user tags that permit most requests.
pub(crate) const MANAGEMENT: &str = "management, monitoring or administrator";

/// The user tags that permit changing policies.
pub(crate) const POLICYMAKER: &str = "policymaker or administrator";

/// The user tag that permits all requests.
pub(crate) const ADMINISTRATOR: &str = "administrator";

/// A request to the management API.
pub(crate) struct Call<'a> {
    /// How the error message starts if the request fails, such as "cannot list queues".
    pub(crate) purpose: &'a str,
    pub(crate) method: Method,
    pub(crate) path: &'a str,
    pub(crate) body: Bytes,
    /// The user tags that permit the request.
    pub(crate) tags: &'a str,
    /// When closing a connection, the reason to give its client.
    pub(crate) reason: &'a str,
}

impl<'a> Call<'a> {
    pub(crate) fn get(purpose: &'a str, path: &'a str, tags: &'a str) -> Self {
        Self {
            purpose,
            method: Method::GET,
            path,
            body: Bytes::new(),
            tags,
            reason: "",
        }
    }

    /// A POST request with a JSON body.
    pub(crate) fn post(purpose: &'a str, path: &'a str, body: &Value) -> Self {
        Self {
            method: Method::POST,
            body: body.to_string().into(),
            ..Self::get(purpose, path, MANAGEMENT)
        }
    }

    /// Rejects empty path segments. With an empty name, the path could address the whole collection.
    fn check_names(&self) -> Result<(), CommandError> {
        let path = self.path.split('?').next().unwrap_or_default();
        if path.split('/').skip(1).any(str::is_empty) {
            let reason = format!("a name in {path} is empty");
            return Err(self.error(
                2,
                reason,
                "check whether one of the arguments is an unset shell variable",
            ));
        }
        Ok(())
    }

    pub(crate) fn error(
        &self,
        code: u8,
        reason: impl std::fmt::Display,
        hint: &str,
    ) -> CommandError {
        CommandError::new(self.purpose, code, reason, hint)
    }

    /// Decodes the response to this request.
    pub(crate) fn decode<T: DeserializeOwned>(
        &self,
        response: &Response<Bytes>,
    ) -> Result<T, CommandError> {
        self.decode_bytes(response.body())
    }

    fn decode_bytes<T: DeserializeOwned>(&self, json: &[u8]) -> Result<T, CommandError> {
        serde_json::from_slice(json).map_err(|error| {
            let reason = format!("unexpected response: {error}");
            self.error(1, reason, "check that --url points to the management API")
        })
    }

    /// Like [`Self::error`], for failures after which a write may still have taken effect.
    fn unknown_outcome(
        &self,
        code: u8,
        reason: impl std::fmt::Display,
        hint: &str,
    ) -> CommandError {
        if self.method == Method::GET {
            return self.error(code, reason, hint);
        }
        CommandError::new(error::UNKNOWN_OUTCOME, code, reason, hint)
    }
}

/// Percent-encodes a name for use as a path segment.
pub(crate) fn encode(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// Returns the body as JSON, or `null` if it is invalid.
pub(crate) fn json(response: &Response<Bytes>) -> Value {
    serde_json::from_slice(response.body()).unwrap_or_default()
}

impl ManagementClient {
    /// Returns a client for the local node that waits `timeout` seconds for each response.
    pub(crate) fn of_this_host(timeout: u64) -> Self {
        Self {
            url: None,
            user: None,
            password_file: None,
            password: OnceLock::new(),
            token: None,
            ca: None,
            timeout,
            data_directory: DataDirectory::from_settings(),
            may_use_default_port: false,
        }
    }

    /// Returns a client that authenticates to `url` with a bearer token, and waits `timeout` seconds for each response.
    pub(crate) fn with_token(url: String, token: String, timeout: u64) -> Self {
        Self {
            url: Some(url),
            token: Some(token),
            ..Self::of_this_host(timeout)
        }
    }

    /// Points the client at another server.
    pub(crate) fn of_server(
        self,
        url: String,
        user: &str,
        password: &str,
        ca: Option<&Path>,
    ) -> Self {
        Self {
            url: Some(url),
            user: Some(user.to_owned()),
            password: password.to_owned().into(),
            ca: ca.map(Path::to_owned),
            ..self
        }
    }

    /// Checks a user's password by making `call` as that user.
    pub(crate) fn authenticate(
        &self,
        call: &Call<'_>,
        user: &str,
        password: &str,
    ) -> Result<bool, CommandError> {
        let server = Server {
            authorization: basic(user, password),
            ..self.server(call)?
        };
        let response = self.send_to(&server, call)?;
        match response.status() {
            StatusCode::UNAUTHORIZED => Ok(false),
            status if status.is_success() => Ok(true),
            _ => Err(server.refusal(call, &response)),
        }
    }

    /// Returns whether the user has the `administrator` tag. See [`Call::purpose`] for `purpose`.
    pub(crate) fn is_administrator(&self, purpose: &str) -> Result<bool, CommandError> {
        let user = json(&self.call(&Call::get(purpose, "/api/whoami", MANAGEMENT))?);
        Ok(user["tags"]
            .as_array()
            .is_some_and(|tags| tags.contains(&ADMINISTRATOR.into())))
    }

    /// Makes a request, and returns an error unless it succeeds.
    pub(crate) fn call(&self, call: &Call<'_>) -> Result<Response<Bytes>, CommandError> {
        self.call_accepting(call, StatusCode::OK)
    }

    /// Like [`Self::call`], but decodes the response.
    pub(crate) fn fetch<T: DeserializeOwned>(&self, call: &Call<'_>) -> Result<T, CommandError> {
        call.decode(&self.call(call)?)
    }

    /// Like [`Self::call`], but treats the status `accepted` as a success too.
    pub(crate) fn call_accepting(
        &self,
        call: &Call<'_>,
        accepted: StatusCode,
    ) -> Result<Response<Bytes>, CommandError> {
        let (server, response) = self.send_with_current_token(call)?;
        if response.status().is_success() || response.status() == accepted {
            Ok(response)
        } else {
            Err(server.refusal(call, &response))
        }
    }

    /// Fetches a list, or returns `None` if the user lacks the required tag.
    pub(crate) fn list_if_permitted<T: DeserializeOwned>(
        &self,
        call: &Call<'_>,
    ) -> Result<Option<Vec<T>>, CommandError> {
        let response = self.call_accepting(call, StatusCode::UNAUTHORIZED)?;
        if response.status() == StatusCode::UNAUTHORIZED {
            return Ok(None);
        }
        call.decode(&response).map(Some)
    }

    /// Makes a request and returns the response, whatever its status.
    pub(crate) fn send(&self, call: &Call<'_>) -> Result<Response<Bytes>, CommandError> {
        Ok(self.send_with_current_token(call)?.1)
    }

    /// Passes each line of a JSON stream to `handle`, until that breaks or the stream ends. The timeout applies to each read.
    pub(crate) fn stream<T: DeserializeOwned, B>(
        &self,
        call: &Call<'_>,
        mut handle: impl FnMut(T) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, CommandError> {
        let server = self.server(call)?;
        let request = server.request(call)?;
        let client = self.https_client(&server, call)?;
        let url = server.url_of(call)?;
        let explain = |error| self.explain(&server, call, error);
        let timed_out = |_| explain(HttpsError::Timeout(client.timeout));
        runtime(call)?.block_on(async {
            let response = client.open_stream(&url, request).await.map_err(explain)?;
            if !response.status().is_success() {
                let response = timeout(client.timeout, client.read_body(response)).await;
                let response = response.map_err(timed_out)?.map_err(explain)?;
                return Err(server.refusal(call, &response));
            }
            let mut body = response.into_body();
            let mut line = Vec::new();
            while let Some(frame) = timeout(client.timeout, body.frame())
                .await
                .map_err(timed_out)?
            {
                let frame = frame.map_err(|error| explain(error.into()))?;
                let data = frame.into_data().unwrap_or_default();
                for part in data.split_inclusive(|byte| *byte == b'\n') {
                    line.extend_from_slice(part);
                    if line.len() > RESPONSE_BYTES {
                        return Err(explain(HttpsError::Body(RESPONSE_BYTES)));
                    }
                    if !line.ends_with(b"\n") {
                        continue;
                    }
                    let flow = handle(call.decode_bytes(&line)?);
                    if flow.is_break() {
                        return Ok(flow);
                    }
                    line.clear();
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Retries once if the local token has changed. A request sent while the node is starting carries the previous process's token.
    fn send_with_current_token(
        &self,
        call: &Call<'_>,
    ) -> Result<(Server, Response<Bytes>), CommandError> {
        let mut server = self.server(call)?;
        let mut response = self.send_to(&server, call)?;
        if response.status() == StatusCode::UNAUTHORIZED {
            let current = self.server(call)?;
            if current.local_token.is_some() && current.local_token != server.local_token {
                response = self.send_to(&current, call)?;
                server = current;
            }
        }
        Ok((server, response))
    }

    /// Returns the server at `--url`, or else the local node.
    fn server(&self, call: &Call<'_>) -> Result<Server, CommandError> {
        let Some(url) = &self.url else {
            return self.local_server(call);
        };
        let token = self
            .token
            .clone()
            .or_else(|| std::env::var(TOKEN_VARIABLE).ok());
        let authorization = match (&self.user, token) {
            (None, Some(token)) => format!("Bearer {token}"),
            (user, _) => basic(user.as_deref().unwrap_or("guest"), &self.password(call)?),
        };
        Ok(Server {
            url: parse_url(call, url)?,
            authorization,
            local_token: None,
        })
    }

    /// Returns the node in the data directory. Only a command without a data directory tries the default port, because
    /// another broker may listen there.
    fn local_server(&self, call: &Call<'_>) -> Result<Server, CommandError> {
        let directory = self.data_directory.of_running_node().map_err(|error| {
            let hint = "fix the configuration, or select the node with --url";
            call.error(2, error, hint)
        })?;
        let directory = match directory {
            Some(directory) => directory,
            None if self.may_use_default_port => return self.default_server(call),
            None => Config::default().data_dir,
        };
        let Ok(access) = LocalAccess::read(&directory) else {
            let directory = std::path::absolute(&directory).unwrap_or(directory);
            let reason = format!(
                "found no running node in {}, or its cluster has no leader",
                directory.display()
            );
            let hint = "start it with `warren serve`, or select another broker with WARREN_DATA_DIR or --url. If it is running, \
                        run this command as its user or root. In a cluster, see `warren cluster inspect`";
            return Err(call.error(error::NOT_REACHABLE, reason, hint));
        };
        // Only the token proves that the port still belongs to this node, which is why `--user` requires `--url`.
        Ok(Server {
            url: parse_url(call, &access.url)?,
            authorization: format!("Bearer {}", access.token),
            local_token: Some(access.token),
        })
    }

    /// Returns the broker on the default port, unless it is RabbitMQ, which accepts the same login and most of the same requests.
    fn default_server(&self, call: &Call<'_>) -> Result<Server, CommandError> {
        let server = Server {
            url: Uri::from_static(DEFAULT_URL),
            authorization: basic("guest", "guest"),
            local_token: None,
        };
        let probe = Call::get(call.purpose, "/api/warren/node", call.tags);
        let response = self.send_to(&server, &probe)?;
        match response.status() {
            StatusCode::OK => Ok(server),
            StatusCode::UNAUTHORIZED => Err(server.refusal(&probe, &response)),
            status => Err(call.error(
                error::NOT_REACHABLE,
                format!("the server at {DEFAULT_URL} does not look like Warren ({status})"),
                "select a broker with --url or --data-dir",
            )),
        }
    }

    fn send_to(&self, server: &Server, call: &Call<'_>) -> Result<Response<Bytes>, CommandError> {
        let request = server.request(call)?;
        let client = self.https_client(server, call)?;
        let url = server.url_of(call)?;
        let response = runtime(call)?
            .block_on(client.send(&url, request))
            .map_err(|error| self.explain(server, call, error))?;
        if response.status().is_success() && !is_api_response(call, &response) {
            let reason = format!("the response from {} is not JSON", server.url);
            let hint = "check that --url points to the management API, not to a login page or another application";
            return Err(call.error(error::NOT_REACHABLE, reason, hint));
        }
        Ok(response)
    }

    fn https_client(&self, server: &Server, call: &Call<'_>) -> Result<HttpsClient, CommandError> {
        let authorities = match (server.url.scheme_str(), &self.ca) {
            (Some("https"), Some(ca)) => Authorities::File(ca.clone()),
            (Some("http" | "https"), _) => Authorities::System,
            _ => return Err(url_error(call, "--url must start with http:// or https://")),
        };
        Ok(HttpsClient {
            authorities,
            plain_http: PlainHttp::Allowed,
            timeout: Duration::from_secs(self.timeout),
            max_response_bytes: RESPONSE_BYTES,
        })
    }

    fn password(&self, call: &Call<'_>) -> Result<String, CommandError> {
        if let Some(password) = self.password.get() {
            return Ok(password.clone());
        }
        let Some(file) = &self.password_file else {
            return Ok("guest".to_owned());
        };
        let password = error::read_password(call.purpose, file, "Your password: ")?;
        Ok(self.password.get_or_init(|| password).clone())
    }

    fn explain(&self, server: &Server, call: &Call<'_>, error: HttpsError) -> CommandError {
        let hint = match error {
            HttpsError::Timeout(_) => {
                let why = format!("no response from {} within {} s", server.url, self.timeout);
                let hint = "the node may still carry out the request; increase --timeout";
                return call.unknown_outcome(error::TIMEOUT, why, hint);
            }
            HttpsError::Authorities { .. } => {
                let hint = "pass a PEM file containing the CA that signed the server's certificate";
                return call.error(2, error, hint);
            }
            HttpsError::Url(UrlError::DotSegment) => {
                return call.error(
                    2,
                    error,
                    "use an AMQP client or `curl --path-as-is` for this name",
                );
            }
            HttpsError::Handshake(_) => {
                "check --ca and the host in --url, and use http:// if the port has no TLS"
            }
            HttpsError::Disconnected(_) => {
                let reason = error::with_causes(&error.into());
                let why = format!("lost the connection to {}: {reason}", server.url);
                let hint = "check the node's logs: it may have stopped or lost its leader. If the port uses TLS, use https://";
                return call.unknown_outcome(error::NOT_REACHABLE, why, hint);
            }
            _ if self.url.is_none() && server.local_token.is_none() => {
                "start a broker with `warren serve`, or select one with --url or --data-dir"
            }
            _ => {
                "check that the node is running and that --url points to its management API. If the port uses TLS, use https://. \
                 A standby, or a node waiting for a restore, only serves /readyz on its metrics port"
            }
        };
        let reason = error::with_causes(&error.into());
        let why = format!("{} is unreachable: {reason}", server.url);
        call.error(error::NOT_REACHABLE, why, hint)
    }
}

/// A management API endpoint and the credentials for it.
struct Server {
    url: Uri,
    /// The `Authorization` header.
    authorization: String,
    /// The local node's token, if the URL came from its data directory.
    local_token: Option<String>,
}

impl Server {
    fn request(&self, call: &Call<'_>) -> Result<Request<Full<Bytes>>, CommandError> {
        call.check_names()?;
        let mut request = Request::builder()
            .method(call.method.clone())
            .header(CONTENT_TYPE, "application/json")
            .header(AUTHORIZATION, &self.authorization);
        if let Some(token) = &self.local_token {
            request = request.header(LOCAL_TOKEN_HEADER, token);
        }
        if !call.reason.is_empty() {
            request = request.header("x-reason", call.reason.as_bytes());
        }
        request
            .body(Full::new(call.body.clone()))
            .map_err(|error| url_error(call, &error.to_string()))
    }

    /// Returns the full URL for a call. The port defaults to RabbitMQ's.
    fn url_of(&self, call: &Call<'_>) -> Result<String, CommandError> {
        let host = self
            .url
            .host()
            .filter(|host| !host.is_empty())
            .ok_or_else(|| url_error(call, "--url contains no host"))?;
        let scheme = self.url.scheme_str().unwrap_or("http");
        let default = if scheme == "https" { 15671 } else { 15672 };
        let port = self.url.port_u16().unwrap_or(default);
        // A reverse proxy can select the broker by this prefix. Some tools expect the URL to end with `/api`.
        let prefix = self.url.path().trim_end_matches('/');
        let prefix = prefix.strip_suffix("/api").unwrap_or(prefix);
        Ok(format!("{scheme}://{host}:{port}{prefix}{}", call.path))
    }

    fn refusal(&self, call: &Call<'_>, response: &Response<Bytes>) -> CommandError {
        let json = json(response);
        let status = response.status();
        let mut why = format!("the node at {} returned {status}", self.url);
        if let Some(reason) = json["reason"].as_str()
            && !why.ends_with(reason)
        {
            why.push_str(": ");
            why.push_str(reason);
        }
        let is_token_refused = self.local_token.is_some() && json["error"] == "not_authorized";
        let has_user_token =
            self.local_token.is_none() && self.authorization.starts_with("Bearer ");
        match status {
            // AMQP uses the same reply code for an exceeded limit and a missing permission.
            StatusCode::UNAUTHORIZED if why.contains("connection limit (") => call.error(
                error::ACCESS_REFUSED,
                why,
                "this command needs a connection of its own. Raise the limit, or stop an application briefly",
            ),
            StatusCode::UNAUTHORIZED if is_token_refused => call.error(
                error::NOT_REACHABLE,
                format!("the node at {} rejected the token from the data directory, probably after a restart or leader change", self.url),
                "try again. If the node has stopped, another broker may be using its port",
            ),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if has_user_token => {
                let hint = format!(
                    "the token's user needs the tag {} and permissions on the queue. In a QueueAccess, grant the tag \
                     management with `management: true`, and permissions with `declare`",
                    call.tags
                );
                call.error(error::ACCESS_REFUSED, why, &hint)
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                let hint = format!(
                    "use --url, --user and --password-file to log in as a user with the tag {}, and check its permissions with `rabbitmqctl list_user_permissions USER`",
                    call.tags
                );
                call.error(error::ACCESS_REFUSED, why, &hint)
            }
            StatusCode::NOT_FOUND => call.error(
                error::NOT_FOUND,
                why,
                "check the name, and that --url points to the management API",
            ),
            StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => {
                call.error(4, why, "a different object with this name exists, or another operation is running")
            }
            StatusCode::PAYLOAD_TOO_LARGE => call.error(
                1,
                why,
                "send less data. Base64 makes a message a third larger, so publish big ones with an AMQP client",
            ),
            StatusCode::BAD_REQUEST => {
                // The reason is about the request, so the node's address and the status would only distract.
                let reason = json["reason"].as_str().map_or(why, str::to_owned);
                call.error(1, reason, "fix the cause and try again")
            }
            // The node reports these two before it changes anything.
            _ if json["error"] == "blocked" || json["error"] == "busy" => {
                call.error(1, why, "check the node's logs")
            }
            _ if json["error"] == "timeout" => {
                call.unknown_outcome(error::TIMEOUT, why, "run `warren doctor`")
            }
            status if status.is_server_error() => call.unknown_outcome(1, why, "check the node's logs"),
            _ => call.error(1, why, "check that --url points to the management API"),
        }
    }
}

fn runtime(call: &Call<'_>) -> Result<Runtime, CommandError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| call.error(1, error, "check this process's resource limits"))
}

/// Returns whether a successful response plausibly came from the management API, rather than from a proxy's login page.
fn is_api_response(call: &Call<'_>, response: &Response<Bytes>) -> bool {
    if response.body().is_empty() {
        return call.method != Method::GET;
    }
    let content_type = response.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/json"))
}

/// Returns the `Authorization` header for basic authentication.
fn basic(user: &str, password: &str) -> String {
    let credentials = format!("{user}:{password}");
    format!("Basic {}", BASE64_STANDARD.encode(credentials))
}

/// Parses a URL. Errors never quote it, because it may contain a password.
fn parse_url(call: &Call<'_>, text: &str) -> Result<Uri, CommandError> {
    let url = text
        .parse::<Uri>()
        .map_err(|error| url_error(call, &format!("--url is invalid: {error}")))?;
    let has_credentials = url
        .authority()
        .is_some_and(|authority| authority.as_str().contains('@'));
    if has_credentials {
        let why = "--url contains a user name or a password";
        return Err(call.error(2, why, "use --user and --password-file"));
    }
    Ok(url)
}

fn url_error(call: &Call<'_>, why: &str) -> CommandError {
    call.error(2, why, "use a URL such as http://127.0.0.1:15672")
}
