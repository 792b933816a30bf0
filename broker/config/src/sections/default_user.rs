//! `[default_user]`: the node's own user.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Files with the name and the passwords of the node's own user, such as a mounted Kubernetes Secret. The
/// broker reads them at each login.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DefaultUserConfig {
    /// File with the user's name.
    pub name_file: PathBuf,
    /// File with the password.
    pub password_file: PathBuf,
    /// File with the next password, which is already valid. The file may be missing. Default: none.
    #[serde(default)]
    pub next_password_file: Option<PathBuf>,
    /// File with the previous password, which is still valid. The file may be missing. Default: none.
    #[serde(default)]
    pub previous_password_file: Option<PathBuf>,
    /// File with the end of the previous password, in seconds since the Unix epoch. With an invalid number,
    /// the password has expired. Without the file, it does not expire. Default: none.
    #[serde(default)]
    pub previous_password_until_file: Option<PathBuf>,
}
