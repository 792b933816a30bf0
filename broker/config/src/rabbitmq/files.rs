//! Reads the configuration files of RabbitMQ's container image, in the same order as RabbitMQ.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::variables::Variables;
use super::{Entry, InvalidSettings, Origin, conf, erlang};
use crate::defaults::is_mounted;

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

const DIRECTORY: &str = "/etc/rabbitmq";
const FRAGMENTS: &str = "/etc/rabbitmq/conf.d";

/// Variables with the name of a configuration file.
const VARIABLES_OF_PATHS: [&str; 3] = [
    "RABBITMQ_CONFIG_FILE",
    "RABBITMQ_ADVANCED_CONFIG_FILE",
    "RABBITMQ_ENABLED_PLUGINS_FILE",
];

/// Variables that name a file holding a single value, such as a Docker secret.
const VARIABLES_OF_SECRETS: [(&str, &str); 2] = [
    ("RABBITMQ_DEFAULT_USER_FILE", "default_user"),
    ("RABBITMQ_DEFAULT_PASS_FILE", "default_pass"),
];

/// Variables with Erlang runtime arguments, which can contain settings.
pub(super) const ARGUMENTS: [&str; 3] = [
    "RABBITMQ_SERVER_ERL_ARGS",
    "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
    "RABBITMQ_SERVER_START_ARGS",
];

/// Returns all entries in order. For a repeated key, the last one wins.
pub(super) fn entries(
    environment: &[(OsString, OsString)],
    mounts: &str,
    invalid: &mut InvalidSettings,
) -> Vec<Entry> {
    let mut files = Files {
        environment,
        variables: Variables::new(environment, invalid),
        mounts,
        entries: Vec::new(),
        invalid,
    };
    let path = files.path("RABBITMQ_CONF_ENV_FILE", "/etc/rabbitmq/rabbitmq-env.conf");
    if let Some(file) = files.read(&path) {
        files.variables.add_file(&file, files.invalid);
    }
    files.entries.extend(files.variables.defaults());
    files.add_missing_files();
    files.add_configuration();
    files.add_plugins();
    for name in ARGUMENTS {
        if let Some(arguments) = files.variables.get(name) {
            erlang::parse_arguments(arguments, name, &mut files.entries);
        }
    }
    files.add_secrets();
    files.entries.extend(files.variables.overrides());
    files.add_default_loopback_users();
    files.entries
}

struct Files<'f> {
    environment: &'f [(OsString, OsString)],
    variables: Variables,
    /// The content of `/proc/self/mountinfo`.
    mounts: &'f str,
    entries: Vec<Entry>,
    invalid: &'f mut InvalidSettings,
}

impl Files<'_> {
    fn path(&self, variable: &str, default: &str) -> PathBuf {
        self.variables.get(variable).unwrap_or(default).into()
    }

    fn add_missing_files(&mut self) {
        // If a bind-mounted file doesn't exist on the host, Docker mounts an empty directory in its place.
        let names = ["rabbitmq.conf", "rabbitmq.config", "advanced.config"];
        let mut paths = names.map(|name| Path::new(DIRECTORY).join(name)).to_vec();
        let fragments = fs::read_dir(FRAGMENTS).into_iter().flatten().flatten();
        paths.extend(
            fragments
                .map(|file| file.path())
                .filter(|path| path.extension().is_some_and(|end| end == "conf")),
        );
        for path in paths {
            if path.is_dir() {
                let key = format!(
                    "missing_file.{}",
                    path.file_name().unwrap_or_default().display()
                );
                let origin = Origin::MissingFile(Arc::new(path));
                self.entries.push(Entry::new(&key, "", origin));
            }
        }
        for name in VARIABLES_OF_PATHS {
            if let Some(path) = self.variables.get(name)
                && existing_file(path.as_ref()).is_none()
            {
                let key = format!("missing_file.{name}");
                self.entries.push(Entry::of_variable(name, &key, path));
            }
        }
    }

    /// Reads the `key = value` files, followed by one file of Erlang terms.
    fn add_configuration(&mut self) {
        let main = existing_file(&self.path("RABBITMQ_CONFIG_FILE", "/etc/rabbitmq/rabbitmq"));
        let advanced = self.path(
            "RABBITMQ_ADVANCED_CONFIG_FILE",
            "/etc/rabbitmq/advanced.config",
        );
        // A main file in the old format takes the place of `advanced.config`.
        let (main, terms) = match main {
            Some(path) if path.extension().is_some_and(|end| end == "config") => (None, path),
            main => (main, advanced),
        };
        for path in main.into_iter().chain(self.fragments()) {
            if let Some(file) = self.read(&path) {
                let entries = conf::parse(&file, self.environment, self.invalid);
                self.entries.extend(entries);
            }
        }
        if may_be_file(&terms)
            && let Some(file) = self.read(&terms)
        {
            erlang::parse(&file, &mut self.entries, self.invalid);
        }
    }

    /// Returns the files in `conf.d`, sorted by name.
    fn fragments(&mut self) -> Vec<PathBuf> {
        let pattern = self.path("RABBITMQ_CONFIG_FILES", "/etc/rabbitmq/conf.d/*.conf");
        matching_files(&pattern).unwrap_or_else(|error| {
            let text = format!(
                "cannot be listed: {error}; name a readable directory, or a pattern such as {FRAGMENTS}/*.conf"
            );
            let name = pattern.display().to_string();
            self.invalid.add_at(Origin::Default, name, text);
            Vec::new()
        })
    }

    /// Adds `plugins.NAME` for each enabled plugin, and `plugins` if the configuration overrides the image's plugin
    /// list.
    fn add_plugins(&mut self) {
        const LIST: &str = "RABBITMQ_ENABLED_PLUGINS";
        const FILE: &str = "RABBITMQ_ENABLED_PLUGINS_FILE";
        if let Some(list) = self.variables.get(LIST) {
            if list != "ALL" {
                self.entries.push(Entry::of_variable(LIST, "plugins", ""));
                for name in list.split(',').filter(|name| !name.is_empty()) {
                    let key = format!("plugins.{name}");
                    self.entries.push(Entry::of_variable(LIST, &key, "true"));
                }
            }
            return;
        }
        let path = self.path(FILE, "/etc/rabbitmq/enabled_plugins");
        if let Some(file) = self.read(&path) {
            erlang::parse_plugins(&file, &mut self.entries, self.invalid);
        } else if self.variables.get(FILE).is_some() || is_mounted(self.mounts, DIRECTORY) {
            // Without the file, RabbitMQ enables no plugin.
            let origin = Origin::MissingFile(Arc::new(path));
            self.entries.push(Entry::new("plugins", "", origin));
        }
    }

    fn add_secrets(&mut self) {
        for (name, key) in VARIABLES_OF_SECRETS {
            let Some(path) = self.variables.get(name) else {
                continue;
            };
            match fs::read_to_string(path) {
                Ok(text) => self
                    .entries
                    .push(Entry::of_variable(name, key, text.trim_end())),
                Err(error) => {
                    let text = format!(
                        "{path} cannot be read: {error}; mount the file, or remove the variable"
                    );
                    self.invalid
                        .add_at(Origin::Variable(name.to_owned()), name, text);
                }
            }
        }
    }

    /// Restricts `guest` to localhost, which is RabbitMQ's default outside its container image.
    fn add_default_loopback_users(&mut self) {
        let mut entries = self.entries.iter();
        if !entries.any(|entry| entry.is_in("loopback_users")) && !self.has_image_defaults() {
            let entry = Entry::new("loopback_users.guest", "true", Origin::Default);
            self.entries.push(entry);
        }
    }

    /// Returns whether to allow remote `guest` logins in the image that has no `conf.d`. RabbitMQ's image and Warren's
    /// Alpine image allow them through a file in that directory.
    fn has_image_defaults(&self) -> bool {
        // A main file elsewhere may come from an installation that didn't use the image.
        let main = self.path("RABBITMQ_CONFIG_FILE", DIRECTORY);
        let fragments = self.path("RABBITMQ_CONFIG_FILES", FRAGMENTS);
        // Only the Alpine image sets this variable.
        self.variables.get("RABBITMQ_HOME").is_none()
            && main.starts_with(DIRECTORY)
            && fragments == Path::new(FRAGMENTS)
            && !is_mounted(self.mounts, DIRECTORY)
            && !is_mounted(self.mounts, FRAGMENTS)
            && !Path::new(FRAGMENTS).exists()
    }

    /// Returns the content of a file, or `None` if it does not exist.
    fn read(&mut self, path: &Path) -> Option<File> {
        match fs::read(path) {
            Ok(bytes) => Some(File {
                path: Arc::new(path.to_owned()),
                text: decode(&bytes),
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                let text = format!(
                    "cannot be read: {error}; make it readable by the broker's user, which is 999 in the Alpine image \
                     and 65532 in the default image"
                );
                let name = path.display().to_string();
                self.invalid.add_at(Origin::Default, name, text);
                None
            }
        }
    }
}

/// Decodes a file as UTF-8, falling back to Latin-1. Strips a byte order mark, which would hide the first key.
fn decode(bytes: &[u8]) -> String {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    }
}

/// Resolves a path that may omit its extension. Like RabbitMQ, prefers the old `.config` format.
fn existing_file(path: &Path) -> Option<PathBuf> {
    let candidates = ["", ".config", ".conf"].map(|ending| {
        let mut path = path.as_os_str().to_owned();
        path.push(ending);
        PathBuf::from(path)
    });
    candidates.into_iter().find(|path| may_be_file(path))
}

/// Like `is_file`, but also true if permission is denied, so that reading the file reports the error.
fn may_be_file(path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(metadata) => metadata.is_file(),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

/// Returns the sorted files in a directory, or those matching a path with at most one `*` in its last component.
fn matching_files(pattern: &Path) -> io::Result<Vec<PathBuf>> {
    let pattern = if pattern.is_dir() {
        pattern.join("*")
    } else {
        pattern.to_owned()
    };
    let pattern = pattern.to_string_lossy();
    let (directory, name) = pattern.rsplit_once('/').unwrap_or((".", &pattern));
    if pattern.contains(['?', '[', '{']) || directory.contains('*') || name.matches('*').count() > 1
    {
        return Err(io::Error::other("the pattern is not supported"));
    }
    let Some((start, end)) = name.split_once('*') else {
        return Ok(vec![PathBuf::from(&*pattern)]);
    };
    let files = match fs::read_dir(format!("{directory}/")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        files => files?,
    };
    let mut paths = Vec::new();
    for file in files {
        let file = file?;
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with(start) && name.ends_with(end) && may_be_file(&file.path()) {
            paths.push(file.path());
        }
    }
    paths.sort();
    Ok(paths)
}
