//! The files and variables of RabbitMQ's container image.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Entry, InvalidSettings, Origin, conf, erlang};

/// A configuration file.
pub(super) struct File {
    pub(super) path: Arc<PathBuf>,
    pub(super) text: String,
}

impl File {
    pub(super) fn origin(&self, line: usize) -> Origin {
        let path = Arc::clone(&self.path);
        Origin::File { path, line }
    }
}

/// Variables that contain one setting.
const VARIABLES: [(&str, &str); 8] = [
    ("RABBITMQ_LOGS", "log.file"),
    ("RABBITMQ_MNESIA_BASE", "mnesia_base"),
    ("RABBITMQ_MNESIA_DIR", "mnesia_base"),
    ("RABBITMQ_NODE_PORT", "listeners.tcp.default"),
    (
        "RABBITMQ_VM_MEMORY_HIGH_WATERMARK",
        "vm_memory_high_watermark",
    ),
    ("RABBITMQ_ERLANG_COOKIE", "erlang_cookie"),
    ("RABBITMQ_NODENAME", "nodename"),
    ("RABBITMQ_USE_LONGNAME", "nodename.long"),
];

/// Variables with the name of a configuration file.
const VARIABLES_OF_PATHS: [&str; 5] = [
    "RABBITMQ_CONFIG_FILE",
    "RABBITMQ_ADVANCED_CONFIG_FILE",
    "RABBITMQ_ENABLED_PLUGINS_FILE",
    "RABBITMQ_DEFAULT_USER_FILE",
    "RABBITMQ_DEFAULT_PASS_FILE",
];

/// Variables with the name of a file that contains one setting, such as a secret of Docker.
const VARIABLES_OF_FILES: [(&str, &str); 2] = [
    ("RABBITMQ_DEFAULT_USER_FILE", "default_user"),
    ("RABBITMQ_DEFAULT_PASS_FILE", "default_pass"),
];

/// The variable with arguments of the Erlang runtime, which can contain settings.
pub(super) const ARGUMENTS: &str = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS";

/// Returns all settings. A later one replaces an earlier one with the same key.
pub(super) fn entries(
    variables: &[(OsString, OsString)],
    invalid: &mut InvalidSettings,
) -> Vec<Entry> {
    let mut files = Files { variables, invalid };
    let mut entries = files.of_variables();
    for path in files.configuration_files() {
        let Some(file) = files.read(&path) else {
            continue;
        };
        entries.extend(match path.extension().and_then(|end| end.to_str()) {
            Some("config") => erlang::parse(&file, files.invalid),
            _ => conf::parse(&file, variables, files.invalid),
        });
    }
    let plugins = files.path(
        "RABBITMQ_ENABLED_PLUGINS_FILE",
        "/etc/rabbitmq/enabled_plugins",
    );
    if let Some(file) = files.read(&plugins) {
        entries.extend(erlang::parse_plugins(&file, files.invalid));
    }
    if let Some(arguments) = files.variable(ARGUMENTS) {
        entries.extend(erlang::parse_arguments(arguments, ARGUMENTS));
    }
    entries
}

struct Files<'f> {
    variables: &'f [(OsString, OsString)],
    invalid: &'f mut InvalidSettings,
}

impl<'f> Files<'f> {
    fn variable(&self, name: &str) -> Option<&'f str> {
        let variable = self.variables.iter().find(|(other, _)| other == name);
        let value = variable.and_then(|(_, value)| value.to_str());
        // Kubernetes sets `RABBITMQ_NODE_PORT` to such a URL for a Service named `rabbitmq-node`.
        value.filter(|value| !value.is_empty() && !value.starts_with("tcp://"))
    }

    fn path(&self, variable: &str, default: &str) -> PathBuf {
        self.variable(variable).unwrap_or(default).into()
    }

    /// Returns the settings of environment variables.
    fn of_variables(&mut self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (name, key) in VARIABLES {
            entries.extend(self.variable(name).map(|value| Entry {
                key: key.to_owned(),
                value: value.to_owned(),
                origin: Origin::Variable(name.to_owned()),
            }));
        }
        for (name, key) in VARIABLES_OF_FILES {
            let path = self.variable(name).map(PathBuf::from);
            entries.extend(path.and_then(|path| self.read(&path)).map(|file| Entry {
                key: key.to_owned(),
                value: file.text.trim_end().to_owned(),
                origin: Origin::Variable(name.to_owned()),
            }));
        }
        let named = VARIABLES_OF_PATHS.iter();
        let named = named.filter_map(|name| Some((*name, self.variable(name)?)));
        entries.extend(
            named
                .filter(|(_, path)| !candidates(path.as_ref()).iter().any(|path| path.exists()))
                .map(|(name, path)| Entry {
                    key: format!("missing_file.{name}"),
                    value: path.to_owned(),
                    origin: Origin::Variable(name.to_owned()),
                }),
        );
        entries
    }

    /// Returns the paths of existing files in the order in which RabbitMQ reads them.
    fn configuration_files(&self) -> Vec<PathBuf> {
        let main = self.path("RABBITMQ_CONFIG_FILE", "/etc/rabbitmq/rabbitmq");
        let mut paths = candidates(&main).to_vec();
        paths.extend(files_of(
            &self.path("RABBITMQ_CONFIG_FILES", "/etc/rabbitmq/conf.d"),
        ));
        paths.push(self.path(
            "RABBITMQ_ADVANCED_CONFIG_FILE",
            "/etc/rabbitmq/advanced.config",
        ));
        paths.retain(|path| path.is_file());
        paths
    }

    /// Returns the content of a file, or `None` if it does not exist.
    fn read(&mut self, path: &Path) -> Option<File> {
        match fs::read_to_string(path) {
            Ok(text) => Some(File {
                path: Arc::new(path.to_owned()),
                text,
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                let text = format!("cannot be read: {error}; run `chmod a+r` on the file");
                let name = path.display().to_string();
                self.invalid.add_at(Origin::Default, name, text);
                None
            }
        }
    }
}

/// Returns the files that a path can mean, because the name can lack its ending.
fn candidates(path: &Path) -> [PathBuf; 3] {
    ["", ".conf", ".config"].map(|ending| {
        let mut path = path.as_os_str().to_owned();
        path.push(ending);
        path.into()
    })
}

/// Returns the files `*.conf` of a directory in the order of their names.
fn files_of(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == "conf"));
    paths.sort();
    paths
}
