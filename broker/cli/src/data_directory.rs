//! Locates a node's data directory, which holds the address and token that local commands use.

use std::path::{Path, PathBuf};

use clap::Args;
use warren_config::{
    CONTAINER_DATA_DIR, Config, ConfigError, DATA_DIR_POINTER, FILE_VARIABLE, Settings, Sources,
};
use warren_contract::local_access::LocalAccess;

/// The flags `--config` and `--data-dir`.
#[derive(Debug, Args)]
pub struct DataDirectory {
    /// Configuration file (TOML) to read the data directory from.
    #[arg(long, value_name = "FILE", env = FILE_VARIABLE)]
    config: Option<PathBuf>,
    /// The node's data directory. Default: the configured one.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
}

impl DataDirectory {
    /// Uses the configured directory, for commands that don't have these flags.
    pub(crate) fn from_settings() -> Self {
        Self {
            config: std::env::var_os(FILE_VARIABLE).map(PathBuf::from),
            data_dir: None,
        }
    }

    /// Returns `--data-dir` if given, or else the configured directory.
    pub fn path(&self) -> Result<PathBuf, ConfigError> {
        if let Some(directory) = &self.data_dir {
            return Ok(directory.clone());
        }
        let sources = Sources {
            file: self.config.clone(),
            variables: std::env::vars_os().collect(),
            flags: Vec::new(),
        };
        Ok(Settings::load(&sources)?.config.data_dir)
    }

    /// Like [`Self::path`], but if the user selected no directory, also looks where a container's node would be. A command run
    /// with `docker exec` sees neither the arguments of `serve` nor the variables that an entrypoint script set.
    ///
    /// Returns `None` if nothing points to a data directory: the user selected none, and the default one does not exist.
    pub(crate) fn of_running_node(&self) -> Result<Option<PathBuf>, ConfigError> {
        let configured = self.path();
        let is_selected = self.data_dir.is_some()
            || self.config.is_some()
            || std::env::var_os("WARREN_DATA_DIR").is_some();
        if is_selected || configured.as_deref().is_ok_and(has_token) {
            return configured.map(Some);
        }
        if let Ok(path) = std::fs::read_to_string(DATA_DIR_POINTER) {
            return Ok(Some(path.into()));
        }
        let configured = configured?;
        // A directory without a token belongs to a stopped node. Don't fall back to a different broker.
        if configured != Config::default().data_dir || configured.exists() {
            return Ok(Some(configured));
        }
        if has_token(CONTAINER_DATA_DIR.as_ref()) {
            return Ok(Some(CONTAINER_DATA_DIR.into()));
        }
        Ok(None)
    }

    /// Returns the running node's address and token, or `None` if there is none that this user can read.
    pub(crate) fn local_access(&self) -> Result<Option<LocalAccess>, ConfigError> {
        let Some(directory) = self.of_running_node()? else {
            return Ok(None);
        };
        Ok(LocalAccess::read(&directory).ok())
    }
}

fn has_token(directory: &Path) -> bool {
    LocalAccess::read(directory).is_ok()
}
