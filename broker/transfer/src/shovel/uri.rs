//! Parses AMQP URIs, including RabbitMQ's query parameters.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use warren_amqp::limits::FRAME_MIN_SIZE;
use warren_amqp_client::{FRAME_MAX, Mechanism};
use warren_model::Secret;
use warren_net::http::query_pairs;

use super::tls::Tls;

/// Default heartbeat interval in seconds, as for RabbitMQ's shovels.
const HEARTBEAT: u16 = 10;

/// Default connect timeout, as for RabbitMQ's shovels.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A parsed AMQP URI.
#[derive(Debug, Clone)]
pub struct BrokerUri {
    /// The URI without credentials or query, safe to display.
    pub shown: String,
    /// The remote broker, or `None` for this one.
    pub server: Option<Server>,
    /// The percent-decoded virtual host. Defaults to `/`.
    pub vhost: String,
}

/// How to reach and authenticate with a remote broker.
#[derive(Debug, Clone)]
pub struct Server {
    /// Host name or IP address, without brackets.
    pub host: String,
    /// TCP port. Defaults to 5672, or 5671 with TLS.
    pub port: u16,
    /// TLS settings, for `amqps://` only.
    pub tls: Option<Tls>,
    /// SASL mechanism to authenticate with.
    pub mechanism: Mechanism,
    /// Maximum frame size in bytes.
    pub frame_max: u32,
    /// User name. Defaults to `guest`.
    pub user: String,
    /// Password for the PLAIN mechanism.
    pub password: Secret,
    /// Heartbeat interval in seconds, or 0 to disable heartbeats.
    pub heartbeat: u16,
    /// Time limit for the TCP, TLS and AMQP handshakes together.
    pub connect_timeout: Duration,
}

impl BrokerUri {
    /// Parses `amqp[s]://[user[:password]@][host[:port]][/vhost][?parameters]`.
    ///
    /// # Errors
    /// Fails if the URI is malformed or uses an unsupported parameter. The message never contains the password.
    pub fn parse(text: &str) -> Result<Self, String> {
        let form = || "expected amqp://user:password@host:port/vhost, or amqp:// for this broker";
        let (scheme, rest) = text.split_once("://").ok_or_else(form)?;
        let has_tls = match scheme {
            "amqp" => false,
            "amqps" => true,
            _ => {
                return Err(format!(
                    "the scheme '{scheme:.16}' is neither amqp nor amqps"
                ));
            }
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, place) = match authority.rsplit_once('@') {
            Some((login, place)) => (Some(login), place),
            None => (None, authority),
        };
        let unencoded =
            "the virtual host and the password must be percent-encoded, such as %2F for /";
        // An `@` suggests that the "path" is the tail of an unencoded password, so don't echo it.
        if path.contains(['/', '@']) {
            return Err(unencoded.into());
        }
        let vhost = decode(path).ok_or(unencoded)?;
        let vhost = if vhost.is_empty() {
            String::from("/")
        } else {
            vhost
        };
        let slash = if path.is_empty() { "" } else { "/" };
        let shown = format!("{scheme}://{place}{slash}{path}");
        let server = if place.is_empty() {
            None
        } else {
            let server = Server::new(place, login, has_tls)?;
            Some(server.with_parameters(&query_pairs(query))?)
        };
        Ok(Self {
            shown,
            server,
            vhost,
        })
    }
}

impl Server {
    fn new(place: &str, login: Option<&str>, has_tls: bool) -> Result<Self, String> {
        let (host, port) = match place.rsplit_once(':') {
            // The last colon belongs to an IPv6 address.
            Some((_, port)) if port.ends_with(']') => (place, None),
            Some((host, port)) => (host, Some(port)),
            None => (place, None),
        };
        let port = match port {
            None if has_tls => 5671,
            None => 5672,
            Some(port) => {
                let parsed = port.parse().ok().filter(|port| *port > 0);
                // Don't echo the port: it may be part of a password containing a slash.
                let reason =
                    "the port is not a number; percent-encode special characters in the password";
                parsed.ok_or_else(|| reason.to_owned())?
            }
        };
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let (user, password) = match login {
            Some(login) => login.split_once(':').unwrap_or((login, "")),
            None => ("guest", "guest"),
        };
        let unreadable = "user and password must be percent-encoded UTF-8";
        Ok(Self {
            tls: has_tls.then(|| Tls::new(&host)),
            host,
            port,
            mechanism: Mechanism::Plain,
            frame_max: FRAME_MAX,
            user: decode(user).ok_or(unreadable)?,
            password: Secret::from(decode(password).ok_or(unreadable)?.into_bytes()),
            heartbeat: HEARTBEAT,
            connect_timeout: CONNECT_TIMEOUT,
        })
    }

    fn with_parameters(mut self, parameters: &[(String, String)]) -> Result<Self, String> {
        for (name, value) in parameters {
            let invalid = || format!("the value '{value:.32}' of '{name}' is invalid");
            match name.as_str() {
                "heartbeat" => self.heartbeat = value.parse().map_err(|_| invalid())?,
                "connection_timeout" => {
                    let millis = value.parse().map_err(|_| invalid())?;
                    self.connect_timeout = Duration::from_millis(millis);
                }
                "frame_max" => {
                    self.frame_max = match value.parse().map_err(|_| invalid())? {
                        0 => FRAME_MAX,
                        bytes => u32::clamp(bytes, FRAME_MIN_SIZE, FRAME_MAX),
                    };
                }
                // Accepted but irrelevant: we use one channel and always verify certificates.
                "channel_max" | "depth" | "fail_if_no_peer_cert" => {}
                "auth_mechanism" => {
                    self.mechanism = match value.to_ascii_lowercase().as_str() {
                        "plain" => Mechanism::Plain,
                        "external" => Mechanism::External,
                        _ => return Err(invalid() + "; expected plain or external"),
                    };
                }
                _ => self.set_tls_parameter(name, value)?,
            }
        }
        let tls = self.tls.as_ref();
        let has_certificate = tls.map(Tls::has_certificate).transpose()? == Some(true);
        if self.mechanism == Mechanism::External && !has_certificate {
            return Err("auth_mechanism=external needs amqps:// and a certfile".to_owned());
        }
        Ok(self)
    }

    fn set_tls_parameter(&mut self, name: &str, value: &str) -> Result<(), String> {
        let mut tls = self.tls.clone().unwrap_or_else(|| Tls::new(&self.host));
        // Don't echo the value, which may be a key's passphrase.
        if !tls.set(name, value)? {
            return Err(format!(
                "the parameter '{name:.32}' is not supported; supported parameters are heartbeat, connection_timeout, frame_max, \
                 auth_mechanism, cacertfile, certfile, keyfile, verify, versions and server_name_indication"
            ));
        }
        let Some(current) = &mut self.tls else {
            return Err(format!("the parameter '{name}' needs amqps://"));
        };
        *current = tls;
        Ok(())
    }
}

fn decode(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_names_a_server_and_a_virtual_host() {
        let of = |text: &str| {
            let uri = BrokerUri::parse(text).expect("it is valid");
            let server = uri.server.map(|server| {
                let password = String::from_utf8_lossy(server.password.expose()).into_owned();
                (server.host, server.port, server.user, password)
            });
            (uri.vhost, server)
        };
        let server = |host: &str, port, user: &str, password: &str| {
            Some((host.into(), port, user.into(), password.into()))
        };
        for (text, vhost, expected) in [
            ("amqp://", "/", None),
            ("amqp:///v%2Fw", "v/w", None),
            ("amqp://old", "/", server("old", 5672, "guest", "guest")),
            ("amqps://old/", "/", server("old", 5671, "guest", "guest")),
            (
                "amqp://al%40a:p%3Aq@old:1234/%2F?heartbeat=5",
                "/",
                server("old", 1234, "al@a", "p:q"),
            ),
            ("amqp://a@[::1]/v", "v", server("::1", 5672, "a", "")),
            ("amqp://[::1]:9/v", "v", server("::1", 9, "guest", "guest")),
        ] {
            assert_eq!(of(text), (vhost.to_owned(), expected), "{text}");
        }
    }

    #[test]
    fn shown_uri_has_no_password() {
        let uri = BrokerUri::parse("amqp://user:canary@old:5672/v?heartbeat=1").expect("valid");
        assert_eq!(uri.shown, "amqp://old:5672/v");
        assert!(!format!("{uri:?}").contains("canary"));
    }

    #[test]
    fn invalid_uri_is_explained_without_its_password() {
        for (text, expected) in [
            ("old:5672", "expected amqp://"),
            ("amqp://a:123/canary@old", "must be percent-encoded"),
            ("http://old", "'http' is neither"),
            ("amqp://a:canary@old:none", "the port is not a number"),
            ("amqp://a:canary@old/a/b", "percent-encoded"),
            ("amqps://a:canary@old?verify=verify_none", "cacertfile"),
            ("amqp://a:canary@old?certfile=/x", "needs amqps://"),
            ("amqps://old?password=canary", "'password' is not supported"),
            ("amqps://old?keyfile=/x", "needs a certfile"),
            ("amqps://old?auth_mechanism=external", "and a certfile"),
            ("amqps://old?versions=tlsv1.1", "neither tlsv1.2"),
            (
                "amqp://a:canary@old?heartbeat=x",
                "'x' of 'heartbeat' is invalid",
            ),
        ] {
            let error = BrokerUri::parse(text).expect_err(text);
            assert!(
                error.contains(expected) && !error.contains("canary"),
                "{text}: {error}"
            );
        }
    }
}
