//! Responses for logging in to the management UI.

use serde::{Deserialize, Serialize};

/// `POST` returns a [`LoginCode`].
pub const CODE_PATH: &str = "/api/warren/session/code";

/// A new session.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Session {
    /// Send it as `Authorization: Session <token>`.
    pub token: String,
}

/// A one-time code that opens a session.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LoginCode {
    /// Send it as `Authorization: Code <code>` within two minutes.
    pub code: String,
}
