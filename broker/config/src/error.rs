//! Configuration errors.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use crate::origin::Origin;

/// An error in the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file cannot be read.
    #[error("cannot read the configuration file {path}")]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The configuration file is not valid TOML.
    #[error("the configuration file {path} is not valid TOML")]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The cause, with line and column.
        source: Box<toml::de::Error>,
    },
    /// Settings are unknown, invalid or contradictory.
    #[error("{0}")]
    Invalid(InvalidSettings),
}

/// A list of invalid settings, each with a reason.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct InvalidSettings(Vec<InvalidSetting>);

/// An invalid setting.
#[derive(Debug, PartialEq, Eq)]
struct InvalidSetting {
    /// The origin of the value.
    origin: Origin,
    /// The key with its section, such as `log.segment_bytes`.
    key: String,
    /// The rest of a sentence that starts with the key, such as `is 1; must be a multiple of 4096`.
    text: String,
}

impl InvalidSettings {
    /// Adds an invalid setting. `key` includes the section.
    pub fn add(&mut self, key: &'static str, text: impl Into<String>) {
        self.add_at(Origin::Default, key, text);
    }

    /// Adds an invalid setting with its origin.
    pub(crate) fn add_at(
        &mut self,
        origin: Origin,
        key: impl Into<String>,
        text: impl Into<String>,
    ) {
        self.0.push(InvalidSetting {
            origin,
            key: key.into(),
            text: text.into(),
        });
    }

    /// Adds the settings of another list.
    pub(crate) fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Returns the number of invalid settings.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether all settings are valid.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fills in where each setting came from, if known.
    pub(crate) fn locate(&mut self, origins: &BTreeMap<String, Origin>) {
        for setting in &mut self.0 {
            if setting.origin == Origin::Default
                && let Some(origin) = origins.get(&setting.key)
            {
                setting.origin = origin.clone();
            }
        }
    }

    /// Returns an error if a setting is invalid.
    pub(crate) fn into_result(self) -> Result<(), ConfigError> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(ConfigError::Invalid(self))
        }
    }
}

impl InvalidSettings {
    /// Returns a line for each invalid setting: `warren.toml:12: log.segment_bytes: is 1; must be …`.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .map(|InvalidSetting { origin, key, text }| match origin {
                Origin::Default => format!("{key}: {text}"),
                // An unknown variable has no key, so don't print its name twice.
                Origin::Variable(name) if name == key => format!("{key}: {text}"),
                origin => format!("{origin}: {key}: {text}"),
            })
    }
}

impl fmt::Display for InvalidSettings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.lines().collect::<Vec<_>>().join("\n"))
    }
}
