//! The flags that name a node's data directory.

use std::path::PathBuf;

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
    /// True if `data_dir` comes from the settings, and not from its flag.
    #[arg(skip)]
    is_from_settings: bool,
}

impl DataDirectory {
    /// Returns the directory in the settings, for commands without these flags.
    pub(crate) fn from_settings() -> Self {
        let mut directory = Self {
            config: std::env::var_os(FILE_VARIABLE).map(PathBuf::from),
            data_dir: None,
            is_from_settings: true,
        };
        // Another node on the default port must not answer for the node in a directory that the settings name.
        let is_named = |path: &PathBuf| *path != Config::default().data_dir;
        directory.data_dir = directory.path().ok().filter(is_named);
        directory
    }

    /// Returns the directory if the user has selected one. No other node may then answer a command.
    pub(crate) fn named(&self) -> Option<PathBuf> {
        if self.data_dir.is_none() && !self.has_own_settings() {
            return None;
        }
        self.path().ok()
    }

    /// Returns whether a file or a variable of this command selects the directory.
    fn has_own_settings(&self) -> bool {
        self.config.is_some() || std::env::var_os("WARREN_DATA_DIR").is_some()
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

    /// Like [`Self::path`], but follows [`DATA_DIR_POINTER`] if the settings lead to no node. They can differ from those at its start.
    fn of_running_node(&self) -> Result<PathBuf, ConfigError> {
        let configured = self.path();
        let is_named =
            (self.data_dir.is_some() && !self.is_from_settings) || self.has_own_settings();
        if is_named
            || configured
                .as_ref()
                .is_ok_and(|path| LocalAccess::read(path).is_ok())
        {
            return configured;
        }
        match std::fs::read_to_string(DATA_DIR_POINTER) {
            Ok(path) => Ok(path.into()),
            Err(_) => configured,
        }
    }

    /// Returns the token for the node that runs in the directory. `None`: this user cannot read a token there.
    ///
    /// Without a [named](Self::named) directory, this also looks in the data directory of the container image. Pods get their settings by
    /// an argument of `serve`, which `kubectl exec` does not repeat.
    pub(crate) fn local_access(&self) -> Result<Option<LocalAccess>, ConfigError> {
        let configured = LocalAccess::read(&self.of_running_node()?).ok();
        if configured.is_some() || self.named().is_some() {
            return Ok(configured);
        }
        Ok(LocalAccess::read(CONTAINER_DATA_DIR.as_ref()).ok())
    }
}
