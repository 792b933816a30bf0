//! The lowest configuration layer: defaults for running on a host or in a container.

use std::ffi::{OsStr, OsString};
use std::path::Path;

/// The environment variable that selects the defaults: `host`, `container` or `rabbitmq-image`.
///
/// The container images set it. It isn't a setting itself, because the settings depend on it.
pub const DEFAULTS_VARIABLE: &str = "WARREN_DEFAULTS";

/// A set of default values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Defaults {
    /// Listen on loopback addresses, and keep data in the working directory.
    #[default]
    Host,
    /// Listen on all addresses, keep data in the image's volume, and accept `guest` from other hosts. The last is
    /// needed because clients of a published port all appear to come from the container's gateway.
    Container,
    /// Like [`Self::Container`], but for the `deploy/alpine` image, whose volume is at the same path as RabbitMQ's.
    RabbitmqImage,
}

/// The volume of the container image.
pub const CONTAINER_DATA_DIR: &str = "/var/lib/warren";

/// File in which the broker records its data directory for local commands, which can't see the variables that an
/// entrypoint script has set.
pub const DATA_DIR_POINTER: &str = "/var/lib/warren/data-dir";

/// The data directory in the volume of RabbitMQ's image.
const RABBITMQ_DATA_DIR: &str = "/var/lib/rabbitmq/warren";

/// The parent of RabbitMQ's per-node data directories.
const MNESIA: &str = "/var/lib/rabbitmq/mnesia/";

/// Volume paths used with RabbitMQ's image, each with the directory that Warren uses there, next to RabbitMQ's data.
const RABBITMQ_VOLUMES: [(&str, &str); 2] = [
    (
        "/var/lib/rabbitmq/mnesia",
        "/var/lib/rabbitmq/mnesia/warren",
    ),
    ("/var/lib/rabbitmq", RABBITMQ_DATA_DIR),
];

/// The [`Defaults::Container`] values, other than `data_dir`, that differ from [`crate::Config::default`].
const CONTAINER_VALUES: [(&str, &str); 4] = [
    ("listeners.amqp", "[::]:5672"),
    ("listeners.metrics", "[::]:15692"),
    ("listeners.management", "[::]:15672"),
    ("authentication.loopback_users", ""),
];

/// The default for `listeners.amqps` in a container with a `[tls]` section.
pub(crate) const CONTAINER_AMQPS: &str = "[::]:5671";

impl Defaults {
    /// Reads [`DEFAULTS_VARIABLE`]. The error lists the valid values.
    pub(crate) fn of_environment(variables: &[(OsString, OsString)]) -> Result<Self, String> {
        let value = variables
            .iter()
            .find(|(name, _)| name == DEFAULTS_VARIABLE)
            .map(|(_, value)| value.as_os_str());
        match value.map(OsStr::to_str) {
            None | Some(Some("host")) => Ok(Self::Host),
            Some(Some("container")) => Ok(Self::Container),
            Some(Some("rabbitmq-image")) => Ok(Self::RabbitmqImage),
            Some(_) => Err("must be host, container or rabbitmq-image".to_owned()),
        }
    }

    /// Returns the keys and values that differ from the built-in defaults.
    pub(crate) fn values(self) -> Vec<(&'static str, String)> {
        let own_data_dir = match self {
            Self::Host => return Vec::new(),
            Self::Container => CONTAINER_DATA_DIR,
            Self::RabbitmqImage => RABBITMQ_DATA_DIR,
        };
        let mut values = CONTAINER_VALUES
            .map(|(key, value)| (key, value.to_owned()))
            .to_vec();
        values.push(("data_dir", container_data_dir(&mounts(), own_data_dir)));
        values
    }
}

/// Returns every possible default data directory of a container.
pub fn container_data_dirs() -> impl Iterator<Item = &'static str> {
    let of_rabbitmq = RABBITMQ_VOLUMES.iter().map(|(_, data_dir)| *data_dir);
    of_rabbitmq.chain([CONTAINER_DATA_DIR])
}

/// Returns whether a container uses a volume at `path` for its data by default.
pub(crate) fn is_rabbitmq_volume(path: &str) -> bool {
    RABBITMQ_VOLUMES
        .iter()
        .any(|(volume, _)| Path::new(volume) == Path::new(path))
}

/// Returns the mounts of this process, in the format of `/proc/self/mountinfo` (man 5 proc).
pub(crate) fn mounts() -> String {
    std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default()
}

/// Returns whether [`mounts`] has a volume at this path.
pub(crate) fn is_mounted(mounts: &str, path: &str) -> bool {
    paths_in(mounts).any(|mounted| mounted == path)
}

/// Returns this process's mount points.
pub fn mount_points() -> Vec<String> {
    paths_in(&mounts()).map(str::to_owned).collect()
}

fn paths_in(mounts: &str) -> impl Iterator<Item = &str> {
    mounts.lines().filter_map(|line| line.split(' ').nth(4))
}

/// Picks the data directory for a container with these mounts. Falls back to `own` if there is no RabbitMQ volume.
fn container_data_dir(mounts: &str, own: &str) -> String {
    let links = links_in(MNESIA);
    let mut volumes = paths_in(mounts).chain(links.iter().map(String::as_str));
    if let Some(node) = volumes.find(|path| is_node_directory(path)) {
        return format!("{node}/warren");
    }
    // Symlinks count, because scripts link these paths to volumes elsewhere. So does an existing data directory, so
    // that it stays in use if the user switches to mounting its parent.
    let volume = RABBITMQ_VOLUMES.iter().find(|(path, data_dir)| {
        is_mounted(mounts, path) || Path::new(path).is_symlink() || Path::new(data_dir).is_dir()
    });
    volume.map_or(own, |(_, data_dir)| data_dir).to_owned()
}

/// Returns the sorted paths of the symbolic links in a directory.
fn links_in(directory: &str) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut links: Vec<String> = entries
        .map(|entry| entry.path())
        .filter(|path| path.is_symlink())
        .map(|path| path.display().to_string())
        .collect();
    links.sort();
    links
}

/// Returns whether `path` is a RabbitMQ node's default data directory, named like `rabbit@host`.
fn is_node_directory(path: &str) -> bool {
    path.strip_prefix(MNESIA)
        .is_some_and(|name| is_node_name(name) && !name.contains('/'))
}

/// Returns whether a directory is named after a RabbitMQ node. Excludes the sibling directory where RabbitMQ unpacks
/// plugins, which some users mount as a temporary volume.
pub fn is_node_name(name: &str) -> bool {
    name.contains('@') && !name.ends_with("-plugins-expand")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_in_the_volume_of_rabbitmqs_image() {
        let mount = |path| format!("651 640 254:0 /volumes/v/_data {path} rw - ext4 /dev/vda rw\n");
        for (volume, expected) in [
            ("/var/lib/warren", "/var/lib/warren"),
            ("/var/lib/rabbitmq", "/var/lib/rabbitmq/warren"),
            (
                "/var/lib/rabbitmq/mnesia",
                "/var/lib/rabbitmq/mnesia/warren",
            ),
            (
                "/var/lib/rabbitmq/mnesia/rabbit@a",
                "/var/lib/rabbitmq/mnesia/rabbit@a/warren",
            ),
            (
                "/var/lib/rabbitmq/mnesia/rabbit@a-plugins-expand",
                "/var/lib/warren",
            ),
            ("/etc/rabbitmq", "/var/lib/warren"),
        ] {
            let mounts = mount("/") + &mount("/var/lib/warren") + &mount(volume);
            assert_eq!(
                container_data_dir(&mounts, CONTAINER_DATA_DIR),
                expected,
                "{volume}"
            );
        }
    }
}
