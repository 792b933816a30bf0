//! An OAuth 2.0 identity provider: an HTTPS server that publishes its keys and signs tokens.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use percent_encoding::percent_decode_str;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, PKCS_RSA_SHA256, SanType, SigningKey};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::machine::process::HANG;

/// Audience (`aud`) of tokens for the broker.
pub const AUDIENCE: &str = "rabbitmq";

/// A running provider. Dropping the value stops it.
#[derive(Debug)]
pub struct IdentityProvider {
    /// Issuer (`iss`) of its tokens.
    pub issuer: String,
    /// CA of its server certificate, in PEM.
    pub authority: String,
    directory: TempDir,
    address: SocketAddr,
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    issuer: String,
    /// HTTP status and body of the answer to requests for the keys.
    keys: Mutex<(u16, Vec<u8>)>,
    /// Number of requests for the keys.
    key_requests: AtomicUsize,
    login: Mutex<Login>,
    stopping: AtomicBool,
    tls: Arc<ServerConfig>,
}

/// The login of a browser (RFC 6749 section 4.1, RFC 7636).
#[derive(Debug, Default)]
struct Login {
    /// The token that the browser gets.
    token: String,
    /// The `code_challenge` of the browser.
    challenge: String,
    /// The parameter `iss` of the answer (RFC 9207).
    named_issuer: Option<String>,
}

/// A key that signs tokens.
#[derive(Debug)]
pub struct Key {
    id: String,
    pair: KeyPair,
}

impl IdentityProvider {
    /// Starts a provider that publishes `keys`.
    ///
    /// # Errors
    /// The provider cannot listen or write its files.
    pub fn start(keys: &[&Key]) -> Result<Self> {
        Self::start_at(Ipv4Addr::LOCALHOST.into(), keys)
    }

    /// [`Self::start`] at another address of this machine.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_at(host: IpAddr, keys: &[&Key]) -> Result<Self> {
        let listener = TcpListener::bind((host, 0)).context("listen")?;
        let address = listener.local_addr()?;
        let mut params = CertificateParams::default();
        params.subject_alt_names.push(SanType::IpAddress(host));
        let pair = KeyPair::generate()?;
        let certificate = params.self_signed(&pair)?;
        let directory = TempDir::new()?;
        std::fs::write(directory.path().join("ca.crt"), certificate.pem())?;
        let issuer = format!("https://{address}/realm");
        let state = Arc::new(State {
            issuer: issuer.clone(),
            keys: Mutex::default(),
            key_requests: AtomicUsize::new(0),
            login: Mutex::default(),
            stopping: AtomicBool::new(false),
            tls: tls(certificate.der().clone(), &pair)?,
        });
        let provider = Self {
            issuer,
            authority: certificate.pem(),
            directory,
            address,
            state: state.clone(),
        };
        provider.publish(keys);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if state.stopping.load(Ordering::SeqCst) {
                    return;
                }
                let state = state.clone();
                // A client may drop its connection at any time.
                thread::spawn(move || state.serve(stream).ok());
            }
        });
        Ok(provider)
    }

    /// Publishes `keys` from now on.
    pub fn publish(&self, keys: &[&Key]) {
        let keys: Vec<_> = keys.iter().map(|key| key.public()).collect();
        self.answer(200, json!({ "keys": keys }).to_string().into_bytes());
    }

    /// Answers requests for the keys with `status` and `body` from now on.
    pub fn answer(&self, status: u16, body: Vec<u8>) {
        *self.state.keys() = (status, body);
    }

    /// Answers no request for the keys until the returned value is dropped.
    pub fn hold_keys(&self) -> impl Drop + use<'_> {
        self.state.keys()
    }

    /// Gives this token to the next browser that logs in. The provider asks no question.
    pub fn set_token(&self, token: String) {
        self.state.login().token = token;
    }

    /// Sets the parameter `iss` in the answers to logins. By default, they have none.
    pub fn name_issuer(&self, issuer: Option<String>) {
        self.state.login().named_issuer = issuer;
    }

    /// Number of requests for the keys.
    pub fn key_requests(&self) -> usize {
        self.state.key_requests.load(Ordering::SeqCst)
    }

    /// The section of the broker's configuration that trusts this provider.
    pub fn section(&self) -> String {
        let ca = self.directory.path().join("ca.crt");
        format!(
            "[[authentication.issuers]]\nissuer = '{}'\naudience = '{AUDIENCE}'\nca = '{}'\n",
            self.issuer,
            ca.display()
        )
    }

    /// Claims of a token for alice with these scopes, valid for `lifetime`.
    pub fn claims(&self, lifetime: Duration, scope: &str) -> Value {
        let expires = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            + lifetime;
        json!({"iss": self.issuer, "aud": AUDIENCE, "sub": "alice", "scope": scope, "exp": expires.as_secs_f64()})
    }
}

impl Drop for IdentityProvider {
    fn drop(&mut self) {
        self.state.stopping.store(true, Ordering::SeqCst);
        // The server may have stopped already.
        TcpStream::connect(self.address).ok();
    }
}

fn tls(certificate: CertificateDer<'static>, key: &KeyPair) -> Result<Arc<ServerConfig>> {
    let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(
        builder
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)?,
    ))
}

impl State {
    fn keys(&self) -> MutexGuard<'_, (u16, Vec<u8>)> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn login(&self) -> MutexGuard<'_, Login> {
        self.login.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a login, and returns the address to which the browser goes back.
    fn authorize(&self, query: &str) -> Option<String> {
        let target = percent_decode_str(parameter(query, "redirect_uri")?).decode_utf8_lossy();
        self.login().challenge = parameter(query, "code_challenge")?.to_owned();
        let state = parameter(query, "state")?;
        let mut answer = format!("{target}?code=once&state={state}");
        if let Some(issuer) = &self.login().named_issuer {
            answer += &format!("&iss={issuer}");
        }
        Some(answer)
    }

    /// Exchanges the code for the token.
    fn token(&self, form: &str) -> (u16, Vec<u8>) {
        let login = self.login();
        let verifier = parameter(form, "code_verifier").unwrap_or_default();
        if parameter(form, "code") != Some("once")
            || base64(&Sha256::digest(verifier)) != login.challenge
        {
            return (400, br#"{"error": "invalid_grant"}"#.to_vec());
        }
        let answer = json!({"access_token": login.token, "token_type": "Bearer"});
        (200, answer.to_string().into_bytes())
    }

    /// Answers one request.
    fn serve(&self, stream: TcpStream) -> Result<()> {
        stream.set_read_timeout(Some(HANG))?;
        let mut stream = StreamOwned::new(ServerConnection::new(self.tls.clone())?, stream);
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut octet = [0];
            stream.read_exact(&mut octet)?;
            head.push(octet[0]);
        }
        let head = String::from_utf8(head)?;
        let target = head.split(' ').nth(1).unwrap_or_default();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut location = "https://localhost/keys".to_owned();
        let (status, body) = match path {
            "/realm/.well-known/openid-configuration" => {
                let issuer = &self.issuer;
                let discovery = json!({
                    "issuer": issuer,
                    "jwks_uri": format!("{issuer}/keys"),
                    "authorization_endpoint": format!("{issuer}/authorize"),
                    "token_endpoint": format!("{issuer}/token"),
                });
                (200, discovery.to_string().into_bytes())
            }
            "/realm/authorize" => {
                location = self.authorize(query).context("a parameter is missing")?;
                (302, Vec::new())
            }
            "/realm/token" => {
                let len = head
                    .lines()
                    .find_map(|line| {
                        line.to_lowercase()
                            .strip_prefix("content-length: ")?
                            .parse()
                            .ok()
                    })
                    .context("the request has a length")?;
                let mut form = vec![0; len];
                stream.read_exact(&mut form)?;
                self.token(&String::from_utf8(form)?)
            }
            "/realm/keys" => {
                self.key_requests.fetch_add(1, Ordering::SeqCst);
                self.keys().clone()
            }
            _ => (404, Vec::new()),
        };
        let location = if status == 302 {
            format!("Location: {location}\r\n")
        } else {
            String::new()
        };
        let head = format!(
            "HTTP/1.1 {status} answer\r\n{location}Access-Control-Allow-Origin: *\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), &body].concat())?;
        stream.conn.send_close_notify();
        stream.flush()?;
        Ok(())
    }
}

impl Key {
    /// Creates an EdDSA key with this `kid`.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn ed25519(id: &str) -> Result<Self> {
        Ok(Self {
            id: id.to_owned(),
            pair: KeyPair::generate_for(&PKCS_ED25519)?,
        })
    }

    /// Creates an RS256 key with this `kid`.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn rsa(id: &str) -> Result<Self> {
        Ok(Self {
            id: id.to_owned(),
            pair: KeyPair::generate_for(&PKCS_RSA_SHA256)?,
        })
    }

    fn is_rsa(&self) -> bool {
        self.pair.algorithm() == &PKCS_RSA_SHA256
    }

    fn public(&self) -> Value {
        let bytes = self.pair.public_key_raw();
        if !self.is_rsa() {
            return json!({"kty": "OKP", "crv": "Ed25519", "kid": self.id, "x": base64(bytes)});
        }
        // An RSA public key is a sequence of two integers (RFC 8017 A.1.1). It takes 270 bytes for
        // a modulus of 2048 bits and the exponent 65537.
        let modulus = &bytes[9..9 + 256];
        let exponent = &bytes[bytes.len() - 3..];
        json!({"kty": "RSA", "use": "sig", "kid": self.id, "n": base64(modulus), "e": base64(exponent)})
    }

    /// Signs a token with these claims.
    ///
    /// # Errors
    /// The key cannot sign.
    pub fn token(&self, claims: &Value) -> Result<String> {
        let algorithm = if self.is_rsa() { "RS256" } else { "EdDSA" };
        self.token_with(
            &json!({"alg": algorithm, "kid": self.id, "typ": "JWT"}),
            claims,
        )
    }

    /// Signs a token with this header.
    ///
    /// # Errors
    /// The key cannot sign.
    pub fn token_with(&self, head: &Value, claims: &Value) -> Result<String> {
        let signed = format!(
            "{}.{}",
            base64(head.to_string().as_bytes()),
            base64(claims.to_string().as_bytes())
        );
        let signature = base64(&self.pair.sign(signed.as_bytes())?);
        Ok(format!("{signed}.{signature}"))
    }
}

/// Returns a parameter of a query or form, as it was sent.
fn parameter<'q>(query: &'q str, name: &str) -> Option<&'q str> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

fn base64(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}
