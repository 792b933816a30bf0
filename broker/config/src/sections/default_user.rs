//! `[default_user]`: the built-in administrator.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Files with the built-in administrator's credentials, typically a mounted Kubernetes Secret. They are re-read on
/// every login, so you can rotate the password without a restart.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DefaultUserConfig {
    /// File with the user name.
    pub name_file: PathBuf,
    /// File with the password.
    pub password_file: PathBuf,
    /// File with the upcoming password, which is already accepted during a rotation. The file doesn't have to exist.
    /// Default: none.
    #[serde(default)]
    pub next_password_file: Option<PathBuf>,
    /// File with the previous password, which is still accepted during a rotation. The file doesn't have to exist.
    /// Default: none.
    #[serde(default)]
    pub previous_password_file: Option<PathBuf>,
    /// File with the Unix time in seconds at which the previous password expires. If the file is missing, that password
    /// never expires; if its content is invalid, the password counts as expired. Default: none.
    #[serde(default)]
    pub previous_password_until_file: Option<PathBuf>,
}
