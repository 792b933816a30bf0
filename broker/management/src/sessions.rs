//! Login sessions for the management UI, so that the browser never stores a password.
//!
//! A session token contains the login's `Authorization` header, encrypted with a key that never leaves this process, so
//! neither the browser nor the broker can recover the password alone. Every request re-authenticates those credentials,
//! which means that changing the password, deleting the user or letting an access token expire ends the session.
//!
//! A token is a 16-byte session ID followed by the AES-256-GCM ciphertext, Base64-encoded.
//!
//! A login code is the token of a short-lived session that ends on first use. `kubectl warren ui` puts one in the link it opens,
//! and the UI trades it for an ordinary session. Using the code destroys its key, so the copy in the browser's history is
//! worthless. Codes count towards the same limits as sessions.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_model::Secret;
use warren_platform::random::random;

use crate::limits::{
    LOGIN_CODE_TIME, SESSION_IDLE_TIME, SESSION_REQUEST_IDS, SESSION_TIME, SESSIONS,
    SESSIONS_OF_TENANT,
};

/// Credentials are padded with spaces to a multiple of this length, to hide the password length.
const PADDING: usize = 128;

/// The open sessions.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<HashMap<SessionId, Session>>);

/// A random session identifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SessionId([u8; 16]);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Session,
    LoginCode,
}

struct Session {
    kind: Kind,
    tenant: Arc<str>,
    key: LessSafeKey,
    opened: Instant,
    used: Instant,
    /// Recent request IDs, oldest first, for detecting replays.
    requests: VecDeque<u64>,
}

impl Sessions {
    /// Opens a session for an `Authorization` header value and returns its token.
    ///
    /// If a session limit is reached, evicts the least recently used session.
    pub(crate) fn open(&self, tenant: Arc<str>, authorization: &Secret, now: Instant) -> String {
        self.insert(Kind::Session, tenant, authorization, now)
    }

    /// Like [`Self::open`], but returns a login code for [`Self::redeem_code`].
    pub(super) fn issue_code(
        &self,
        tenant: Arc<str>,
        authorization: &Secret,
        now: Instant,
    ) -> String {
        self.insert(Kind::LoginCode, tenant, authorization, now)
    }

    fn insert(&self, kind: Kind, tenant: Arc<str>, authorization: &Secret, now: Instant) -> String {
        let id = SessionId(random().to_le_bytes());
        let key = random_key();
        let token = [&id.0[..], &encrypt(&key, authorization.expose())].concat();
        let mut sessions = self.0.lock();
        sessions.retain(|_, session| !session.is_expired(now));
        make_room(&mut sessions, SESSIONS_OF_TENANT, |it| it.tenant == tenant);
        make_room(&mut sessions, SESSIONS, |_| true);
        sessions.insert(
            id,
            Session {
                kind,
                tenant,
                key,
                opened: now,
                used: now,
                requests: VecDeque::new(),
            },
        );
        BASE64_URL_SAFE_NO_PAD.encode(token)
    }

    /// Returns a token's session and `Authorization` header, or `None` if the token is invalid or the session has ended.
    pub(crate) fn resume(&self, token: &[u8], now: Instant) -> Option<(SessionId, Secret)> {
        self.use_token(Kind::Session, token, now)
    }

    /// Consumes a login code and returns its `Authorization` header, or `None` if the code is invalid, expired or already used.
    pub(super) fn redeem_code(&self, code: &[u8], now: Instant) -> Option<Secret> {
        let (_, authorization) = self.use_token(Kind::LoginCode, code, now)?;
        Some(authorization)
    }

    fn use_token(&self, kind: Kind, token: &[u8], now: Instant) -> Option<(SessionId, Secret)> {
        let mut token = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        let (id, encrypted) = token.split_first_chunk_mut()?;
        let id = SessionId(*id);
        let mut sessions = self.0.lock();
        let session = sessions.get_mut(&id)?;
        if session.kind != kind || session.is_expired(now) {
            return None;
        }
        let padded = session
            .key
            .open_in_place(nonce(), Aad::empty(), encrypted)
            .ok()?;
        let authorization = Secret::from(padded.trim_ascii_end());
        // The buffer now holds plaintext credentials. Dropping it as a `Secret` wipes it.
        drop(Secret::from(token));
        match kind {
            Kind::Session => session.used = now,
            // Remove it under the same lock, so that only one of two concurrent requests succeeds.
            Kind::LoginCode => drop(sessions.remove(&id)),
        }
        Some((id, authorization))
    }

    /// Records a request ID. Returns false if it is a replay or the session has ended.
    pub(crate) fn record_request(&self, id: SessionId, request: u64) -> bool {
        let mut sessions = self.0.lock();
        let Some(Session { requests, .. }) = sessions.get_mut(&id) else {
            return false;
        };
        if requests.contains(&request) {
            return false;
        }
        if requests.len() == SESSION_REQUEST_IDS {
            requests.pop_front();
        }
        requests.push_back(request);
        true
    }

    /// Ends a session.
    pub(crate) fn close(&self, id: SessionId) {
        self.0.lock().remove(&id);
    }
}

impl Session {
    fn is_expired(&self, now: Instant) -> bool {
        match self.kind {
            Kind::Session => {
                now >= self.opened + SESSION_TIME || now >= self.used + SESSION_IDLE_TIME
            }
            Kind::LoginCode => now >= self.opened + LOGIN_CODE_TIME,
        }
    }
}

/// If at least `limit` sessions match `is_counted`, evicts the least recently used of them.
fn make_room(
    sessions: &mut HashMap<SessionId, Session>,
    limit: usize,
    is_counted: impl Fn(&Session) -> bool,
) {
    let counted = sessions.iter().filter(|(_, session)| is_counted(session));
    if counted.clone().count() >= limit
        && let Some((&id, _)) = counted.min_by_key(|(_, session)| session.used)
    {
        sessions.remove(&id);
    }
}

fn random_key() -> LessSafeKey {
    let bytes = [random().to_le_bytes(), random().to_le_bytes()];
    let key = UnboundKey::new(&AES_256_GCM, bytes.as_flattened());
    LessSafeKey::new(key.expect("an AES-256 key is 32 bytes"))
}

fn encrypt(key: &LessSafeKey, plain: &[u8]) -> Vec<u8> {
    let mut bytes = vec![b' '; plain.len().next_multiple_of(PADDING)];
    bytes[..plain.len()].copy_from_slice(plain);
    let tag = key
        .seal_in_place_separate_tag(nonce(), Aad::empty(), &mut bytes)
        .expect("an HTTP header is far below the length limit of AES-GCM");
    bytes.extend(tag.as_ref());
    bytes
}

/// A key encrypts only one message, so a constant nonce is safe.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const AUTHORIZATION: &[u8] = b"Basic canary";

    fn open(sessions: &Sessions, tenant: &str, now: Instant) -> Vec<u8> {
        sessions
            .open(tenant.into(), &AUTHORIZATION.into(), now)
            .into_bytes()
    }

    #[test]
    fn token_is_valid_only_unchanged_and_at_its_broker() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let token = open(&sessions, "a", now);
        let (_, authorization) = sessions.resume(&token, now).expect("a session");
        assert_eq!(authorization.expose(), AUTHORIZATION);
        assert!(Sessions::default().resume(&token, now).is_none());
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed[at] ^= 1;
            assert!(sessions.resume(&changed, now).is_none());
            assert!(sessions.resume(&token[..at], now).is_none());
        }
    }

    #[test]
    fn session_ends_when_it_is_idle_or_old() {
        let sessions = Sessions::default();
        let start = Instant::now();
        let idle = open(&sessions, "a", start);
        let busy = open(&sessions, "a", start);
        assert!(sessions.resume(&idle, start + SESSION_IDLE_TIME).is_none());
        let mut now = start;
        while now < start + SESSION_TIME {
            assert!(sessions.resume(&busy, now).is_some());
            now += SESSION_IDLE_TIME / 2;
        }
        assert!(sessions.resume(&busy, now).is_none());
    }

    fn issue_code(sessions: &Sessions, now: Instant) -> Vec<u8> {
        sessions
            .issue_code("a".into(), &AUTHORIZATION.into(), now)
            .into_bytes()
    }

    #[test]
    fn login_code_works_only_once() {
        let sessions = Sessions::default();
        let now = Instant::now();
        let code = issue_code(&sessions, now);
        let authorization = sessions.redeem_code(&code, now).expect("a valid code");
        assert_eq!(authorization.expose(), AUTHORIZATION);
        assert!(sessions.redeem_code(&code, now).is_none());
    }

    #[test]
    fn login_code_expires() {
        let sessions = Sessions::default();
        let start = Instant::now();
        let in_time = issue_code(&sessions, start);
        let late = issue_code(&sessions, start);
        assert!(
            sessions
                .redeem_code(&in_time, start + LOGIN_CODE_TIME / 2)
                .is_some()
        );
        assert!(
            sessions
                .redeem_code(&late, start + LOGIN_CODE_TIME)
                .is_none()
        );
    }

    #[test]
    fn login_codes_and_session_tokens_are_not_interchangeable() {
        let sessions = Sessions::default();
        let now = Instant::now();
        assert!(sessions.resume(&issue_code(&sessions, now), now).is_none());
        assert!(
            sessions
                .redeem_code(&open(&sessions, "a", now), now)
                .is_none()
        );
    }

    #[test]
    fn login_codes_count_towards_the_session_limit() {
        let sessions = Sessions::default();
        for _ in 0..2 * SESSIONS_OF_TENANT {
            issue_code(&sessions, Instant::now());
        }
        assert_eq!(sessions.0.lock().len(), SESSIONS_OF_TENANT);
    }

    #[test]
    fn many_logins_end_only_sessions_of_their_tenant() {
        let sessions = Sessions::default();
        let start = Instant::now();
        let other = open(&sessions, "other", start);
        let first = open(&sessions, "a", start);
        let now = start + Duration::from_secs(1);
        for _ in 0..SESSIONS {
            open(&sessions, "a", now);
        }
        assert!(sessions.resume(&other, now).is_some());
        assert!(sessions.resume(&first, now).is_none());
        assert_eq!(sessions.0.lock().len(), SESSIONS_OF_TENANT + 1);
    }
}
