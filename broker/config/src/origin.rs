//! Tracks where each value came from, for error messages and `config show --origin`.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// The layer that a value came from, in order of increasing precedence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    #[default]
    Default,
    /// The defaults for containers, see [`crate::DEFAULTS_VARIABLE`].
    ContainerDefaults,
    /// The configuration file.
    File {
        /// The path of the file.
        path: Arc<PathBuf>,
        /// The line of the key, starting at 1.
        line: usize,
    },
    /// The value follows from this file not existing.
    MissingFile(Arc<PathBuf>),
    /// The environment variable of this name.
    Variable(String),
    /// The flag of this name, such as `--data-dir` or `--set`.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    /// Formats the origin, for example as `warren.toml:12`, `WARREN_DATA_DIR`, `--data-dir` or `default`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => formatter.write_str("default"),
            Self::ContainerDefaults => formatter.write_str("container defaults"),
            Self::File { path, line } => write!(formatter, "{}:{line}", path.display()),
            Self::MissingFile(path) => write!(formatter, "{} (missing)", path.display()),
            Self::Variable(name) => formatter.write_str(name),
            Self::Flag(name) => formatter.write_str(name),
        }
    }
}
