//! The flags that name a node's data directory.

use std::path::{Path, PathBuf};

use clap::Args;
use warren_config::{
    CONTAINER_DATA_DIR, Config, ConfigError, DATA_DIR_POINTER, FILE_VARIABLE, Settings, Sources,
};
use warren_contract::local_access::LocalAccess;

/// The flags `--config` and `--data-dir`.
#[derive(Debug, Args)]
pub struct DataDirectory {
    /// TOML file with settings, for the data directory.
    #[arg(long, value_name = "FILE", env = FILE_VARIABLE)]
    config: Option<PathBuf>,
    /// Data directory of the node. Default: the directory in the settings.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
}

impl DataDirectory {
    /// Returns the directory in the settings, for commands without these flags.
    pub(crate) fn from_settings() -> Self {
        Self {
            config: std::env::var_os(FILE_VARIABLE).map(PathBuf::from),
            data_dir: None,
        }
    }

    /// Returns the directory of `--data-dir` or of the settings.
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

    /// Like [`Self::path`], but also finds the node of a container if the user has selected no directory. A command there
    /// does not know the arguments of `serve` or the variables of a start script.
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
        // If the directory exists, its node is stopped, and no other one may answer for it.
        if configured != Config::default().data_dir || configured.exists() {
            return Ok(Some(configured));
        }
        if has_token(CONTAINER_DATA_DIR.as_ref()) {
            return Ok(Some(CONTAINER_DATA_DIR.into()));
        }
        Ok(None)
    }

    /// Returns the token for the node that runs in the directory. `None`: this user cannot read a token there.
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
