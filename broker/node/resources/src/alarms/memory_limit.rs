//! Determines the process's memory limit: the lowest of its cgroup limits (v1 or v2) and its
//! configured limit. If there is none, it picks a default that leaves memory for the rest of the
//! machine.
//!
//! `/proc/self/cgroup` names the process's cgroup, and `/proc/self/mountinfo` gives the hierarchy's
//! mount point and root. A container usually sees its own cgroup as the root. A host process may be
//! nested several levels deep, with a limit at any level.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use warren_config::{MemoryConfig, MemoryWatermark};

/// cgroup v1 reports "no limit" as a huge number (the counter's maximum, rounded down to a page),
/// so anything from this value up means unlimited.
const NO_LIMIT_V1: u64 = 1 << 62;

/// Default limit for a pod that has no memory limit, unless its memory request is higher.
const POD_BYTES: u64 = 1 << 30;

/// Environment variable that Kubernetes sets in every container.
const POD_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";

/// Environment variable holding the container's memory request in bytes. The operator sets it
/// through the downward API.
const REQUEST_VARIABLE: &str = "POD_MEMORY_REQUEST";

/// The memory settings. They are global because the limit is needed in many places, some of them
/// before the node exists.
static CONFIG: OnceLock<MemoryConfig> = OnceLock::new();

/// A memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemoryLimit {
    pub(super) bytes: u64,
    /// Where the limit came from, for logging.
    pub(super) origin: &'static str,
}

/// The amounts of memory from which the limit is chosen, in bytes.
#[derive(Debug, Clone, Copy)]
struct Environment {
    host: u64,
    group: Option<u64>,
    /// The pod's memory request (0 if unknown), or `None` outside a pod.
    pod_request: Option<u64>,
}

/// Applies `[memory]` to all later results of [`process_memory_limit`]. Only the first call has an effect.
pub fn configure_memory_limit(config: &MemoryConfig) {
    CONFIG.get_or_init(|| config.clone());
}

/// Returns the memory limit of this process in bytes.
///
/// # Errors
/// `/proc` does not contain the memory of the host.
pub fn process_memory_limit() -> std::io::Result<u64> {
    Ok(find_memory_limit()?.bytes)
}

/// Like [`process_memory_limit`], with the origin of the limit.
pub(super) fn find_memory_limit() -> std::io::Result<MemoryLimit> {
    let root = Path::new("/");
    let request = env::var(REQUEST_VARIABLE)
        .ok()
        .and_then(|bytes| bytes.parse().ok())
        .unwrap_or(0);
    let environment = Environment {
        host: host_memory(root)?,
        group: group_limit(root),
        pod_request: env::var_os(POD_VARIABLE).is_some().then_some(request),
    };
    Ok(environment.limit(&CONFIG.get().cloned().unwrap_or_default()))
}

impl MemoryLimit {
    fn new(bytes: u64, origin: &'static str) -> Self {
        Self { bytes, origin }
    }
}

impl Environment {
    fn limit(self, config: &MemoryConfig) -> MemoryLimit {
        let available = match self.group {
            Some(bytes) if bytes < self.host => {
                MemoryLimit::new(bytes, "the limit of the container or cgroup")
            }
            _ => MemoryLimit::new(self.host, "the memory of the machine"),
        };
        let wanted = match (config.limit_bytes, self.group) {
            (Some(bytes), _) => MemoryLimit::new(bytes, "memory.limit_bytes"),
            (None, Some(_)) => available,
            (None, None) => self.default_limit(config.high_watermark),
        };
        if wanted.bytes < available.bytes {
            wanted
        } else {
            available
        }
    }

    /// Returns the limit to assume when none is set.
    fn default_limit(self, watermark: MemoryWatermark) -> MemoryLimit {
        let default = match self.pod_request {
            Some(bytes) if bytes > POD_BYTES => {
                MemoryLimit::new(bytes, "the memory request of the pod")
            }
            Some(_) => MemoryLimit::new(POD_BYTES, "the default for a pod without a memory limit"),
            None => MemoryLimit::new(self.host / 2, "half of the memory of the machine"),
        };
        let MemoryWatermark::Bytes(watermark) = watermark else {
            return default;
        };
        // Choose the limit so that the watermark is at its default of 60% of it.
        let needed = (watermark / 3).saturating_mul(5);
        if needed > default.bytes {
            return MemoryLimit::new(needed, "memory.high_watermark divided by 0.6");
        }
        default
    }
}

fn host_memory(root: &Path) -> std::io::Result<u64> {
    let text = std::fs::read_to_string(root.join("proc/meminfo"))?;
    let kibibytes = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let number =
        kibibytes.and_then(|text| text.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    number
        .map(|kibibytes| kibibytes.saturating_mul(1_024))
        .ok_or_else(|| {
            let reason = "no MemTotal in /proc/meminfo";
            std::io::Error::new(std::io::ErrorKind::InvalidData, reason)
        })
}

/// Returns the smallest limit of the visible groups, or `None` if there is no limit.
fn group_limit(root: &Path) -> Option<u64> {
    Some(limiting_group(root)?.limit)
}

/// A control group with a memory limit.
#[derive(Debug)]
struct LimitingGroup {
    version: Version,
    directory: PathBuf,
    limit: u64,
}

/// Returns the visible group with the smallest limit.
fn limiting_group(root: &Path) -> Option<LimitingGroup> {
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let mounts = std::fs::read_to_string(root.join("proc/self/mountinfo")).ok()?;
    hierarchies(&groups, &mounts)
        .iter()
        .filter_map(|hierarchy| hierarchy.limiting_group(root))
        .min_by_key(|group| group.limit)
}

/// Reads the memory of socket buffers that a control group counts towards its limit.
#[derive(Debug)]
pub struct SocketCounter {
    /// The group's `memory.stat`.
    statistics: PathBuf,
}

impl SocketCounter {
    /// Returns `None` unless socket buffers count towards the process's limit. cgroup v1 accounts
    /// for them separately.
    pub fn find() -> Option<Self> {
        Self::below(Path::new("/"))
    }

    fn below(root: &Path) -> Option<Self> {
        let group = limiting_group(root)?;
        let statistics = group.directory.join("memory.stat");
        (group.version == Version::Two).then_some(Self { statistics })
    }

    /// Returns the bytes of all sockets in the group.
    ///
    /// # Errors
    /// The statistics of the group cannot be read.
    pub fn bytes(&self) -> std::io::Result<u64> {
        let text = std::fs::read_to_string(&self.statistics)?;
        let bytes = text.lines().find_map(|line| line.strip_prefix("sock "));
        bytes.and_then(|bytes| bytes.parse().ok()).ok_or_else(|| {
            let reason = format!("no sock in {}", self.statistics.display());
            std::io::Error::new(std::io::ErrorKind::InvalidData, reason)
        })
    }
}

/// A control group hierarchy that may limit memory.
#[derive(Debug, PartialEq, Eq)]
struct Hierarchy {
    version: Version,
    mounted_at: PathBuf,
    /// The process's group, relative to the mount.
    group: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

impl Hierarchy {
    /// Returns the cgroup with the lowest limit, searching from the process's own up to the mount
    /// point.
    fn limiting_group(&self, root: &Path) -> Option<LimitingGroup> {
        let mounted_at = root.join(
            self.mounted_at
                .strip_prefix("/")
                .unwrap_or(&self.mounted_at),
        );
        let groups = self.group.ancestors().map(|group| mounted_at.join(group));
        let limited = groups.filter_map(|directory| {
            Some(LimitingGroup {
                version: self.version,
                limit: self.limit_of(&directory)?,
                directory,
            })
        });
        limited.min_by_key(|group| group.limit)
    }

    fn limit_of(&self, directory: &Path) -> Option<u64> {
        match self.version {
            Version::One => read_number(&directory.join("memory.limit_in_bytes"))
                .filter(|limit| *limit < NO_LIMIT_V1),
            // `max` means no limit and does not parse as a number. `memory.high` counts as well,
            // because the kernel slows the process down above it.
            Version::Two => ["memory.max", "memory.high"]
                .map(|file| read_number(&directory.join(file)))
                .into_iter()
                .flatten()
                .min(),
        }
    }
}

/// Returns the hierarchies of `/proc/self/cgroup` that limit memory, with their mounts from
/// `/proc/self/mountinfo`.
fn hierarchies(groups: &str, mounts: &str) -> Vec<Hierarchy> {
    groups
        .lines()
        .filter_map(|line| hierarchy(line, mounts))
        .collect()
}

/// A mounted hierarchy that limits memory, from a line of `/proc/self/mountinfo`.
struct Mount<'m> {
    version: Version,
    /// The group at the root of the mount.
    root: &'m Path,
    at: &'m Path,
}

impl<'m> Mount<'m> {
    /// Parses a line. Its fields according to proc_pid_mountinfo(5) are id, parent, device, root,
    /// mount point, options, optional fields, `-`, type, source and super options.
    fn read(line: &'m str) -> Option<Self> {
        let (before, behind) = line.split_once(" - ")?;
        let mut before = before.split(' ').skip(3);
        let root = Path::new(before.next()?);
        let at = Path::new(before.next()?);
        let mut behind = behind.split(' ');
        let version = match (behind.next()?, behind.nth(1)?) {
            ("cgroup2", _) => Version::Two,
            ("cgroup", options) if options.split(',').any(|option| option == "memory") => {
                Version::One
            }
            _ => return None,
        };
        Some(Self { version, root, at })
    }

    fn hierarchy(&self, group: &Path) -> Hierarchy {
        // In a container, the path may be that of the host. The root of the mount is then the
        // container's own group.
        let group = group
            .strip_prefix(self.root)
            .unwrap_or_else(|_| Path::new(""));
        Hierarchy {
            version: self.version,
            mounted_at: self.at.to_path_buf(),
            group: group.to_path_buf(),
        }
    }
}

fn read_number(file: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    text.trim().parse().ok()
}

/// Returns the hierarchy of a line `number:controllers:group`, if it limits memory.
fn hierarchy(line: &str, mounts: &str) -> Option<Hierarchy> {
    let mut fields = line.splitn(3, ':').skip(1);
    let controllers = fields.next()?;
    let group = fields.next()?;
    let version = if controllers.is_empty() {
        Version::Two
    } else if controllers.split(',').any(|name| name == "memory") {
        Version::One
    } else {
        return None;
    };
    let mount = mounts
        .lines()
        .find_map(|line| Mount::read(line).filter(|mount| mount.version == version))?;
    Some(mount.hierarchy(Path::new(group)))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const V1: &str = "35 31 0:32 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory";
    const V2: &str =
        "30 23 0:27 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate";

    /// Creates the files of a machine with 1 GiB.
    fn machine(groups: &str, mounts: &[&str], files: &[(&str, &str)]) -> TempDir {
        let root = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
            std::fs::write(path, text).expect("written");
        };
        write(
            "proc/meminfo",
            "MemTotal:        1048576 kB\nMemFree:          1 kB\n",
        );
        write("proc/self/cgroup", groups);
        write("proc/self/mountinfo", &mounts.join("\n"));
        files
            .iter()
            .for_each(|(path, text)| write(&format!("sys/fs/cgroup/{path}"), text));
        root
    }

    fn limit(groups: &str, mounts: &[&str], files: &[(&str, &str)]) -> u64 {
        let root = machine(groups, mounts, files);
        let environment = Environment {
            host: host_memory(root.path()).expect("it has memory"),
            group: group_limit(root.path()),
            pod_request: None,
        };
        environment.limit(&MemoryConfig::default()).bytes
    }

    #[test]
    fn sockets_count_in_the_limiting_group_of_version_2() {
        let sockets = |groups, mount, files: &[_]| {
            let root = machine(groups, &[mount], files);
            SocketCounter::below(root.path()).map(|counter| counter.bytes().expect("readable"))
        };
        let files = [
            ("pod/memory.max", "1000"),
            ("pod/memory.stat", "anon 1\nsock 300\nsock_throttled 2\n"),
            ("pod/broker/memory.max", "max"),
            ("pod/broker/memory.stat", "sock 200\n"),
        ];
        assert_eq!(sockets("0::/pod/broker", V2, &files), Some(300));
        assert_eq!(sockets("0::/pod/broker", V2, &files[1..]), None);
        let files = [("memory/memory.limit_in_bytes", "1000")];
        assert_eq!(sockets("4:memory:/", V1, &files), None);
    }

    #[test]
    fn process_without_a_limit_does_not_take_the_whole_machine() {
        const GIB: u64 = 1 << 30;
        let usual = MemoryWatermark::default();
        for (group, pod_request, limit_bytes, high_watermark, expected) in [
            (None, None, None, usual, 32 * GIB),
            (None, Some(0), None, usual, GIB),
            (None, Some(4 * GIB), None, usual, 4 * GIB),
            (
                None,
                Some(0),
                None,
                MemoryWatermark::Bytes(3 * GIB),
                5 * GIB,
            ),
            (None, Some(0), Some(8 * GIB), usual, 8 * GIB),
            (None, None, Some(99 * GIB), usual, 64 * GIB),
            (Some(2 * GIB), Some(0), None, usual, 2 * GIB),
            (Some(2 * GIB), None, Some(8 * GIB), usual, 2 * GIB),
            (Some(2 * GIB), None, Some(GIB), usual, GIB),
        ] {
            let environment = Environment {
                host: 64 * GIB,
                group,
                pod_request,
            };
            let config = MemoryConfig {
                high_watermark,
                limit_bytes,
            };
            assert_eq!(
                environment.limit(&config).bytes,
                expected,
                "{environment:?} {config:?}"
            );
        }
    }

    #[test]
    fn limit_is_half_of_the_machine_without_control_groups() {
        assert_eq!(limit("", &[], &[]), 1 << 29);
        assert_eq!(limit("0::/\n", &[V2], &[]), 1 << 29);
        assert_eq!(
            limit("0::/a\n", &[V2], &[("a/memory.max", "max\n")]),
            1 << 29
        );
        let none = [("memory/a/memory.limit_in_bytes", "9223372036854771712\n")];
        assert_eq!(limit("4:memory:/a\n0::/\n", &[V1], &none), 1 << 29);
        assert_eq!(
            limit("0::/a\n", &[V2], &[("a/memory.max", "99999999999\n")]),
            1 << 30
        );
    }

    #[test]
    fn smallest_limit_of_nested_groups_applies() {
        let files = [
            ("a/memory.max", "3000\n"),
            ("a/b/memory.max", "4000\n"),
            ("a/b/c/memory.max", "max\n"),
        ];
        assert_eq!(limit("0::/a/b/c\n", &[V2], &files), 3_000);
        assert_eq!(limit("0::/a/b\n", &[V2], &files[1..]), 4_000);
        let files = [
            ("memory/a/memory.limit_in_bytes", "3000\n"),
            ("memory/a/b/memory.limit_in_bytes", "4000\n"),
        ];
        assert_eq!(
            limit("9:name=systemd:/\n4:cpu,memory:/a/b\n", &[V1], &files),
            3_000
        );
    }

    #[test]
    fn memory_high_is_a_limit_too() {
        let files = [("a/memory.max", "4000\n"), ("a/memory.high", "3500\n")];
        assert_eq!(limit("0::/a\n", &[V2], &files), 3_500);
    }

    #[test]
    fn container_group_at_the_root_of_the_mount_is_found() {
        // First with a cgroup namespace and then without one, where the path is that of the host.
        let mount = "35 31 0:32 / /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory";
        let files = [("memory/memory.limit_in_bytes", "5000\n")];
        assert_eq!(limit("4:memory:/\n", &[mount], &files), 5_000);
        let mount =
            "35 31 0:32 /kubepods/pod1/c1 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory";
        assert_eq!(
            limit("4:memory:/kubepods/pod1/c1\n", &[mount], &files),
            5_000
        );
        assert_eq!(limit("4:memory:/elsewhere\n", &[mount], &files), 5_000);
    }

    #[test]
    fn both_versions_are_read_from_their_own_mounts() {
        let unified = "41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";
        let files = [
            ("memory/a/memory.limit_in_bytes", "7000\n"),
            ("unified/b/memory.max", "6000\n"),
        ];
        assert_eq!(limit("4:memory:/a\n0::/b\n", &[V1, unified], &files), 6_000);
    }

    #[test]
    fn limit_of_this_machine_is_found() {
        let limit = process_memory_limit().expect("Linux");
        assert!((16 << 20..1 << 50).contains(&limit), "{limit}");
    }
}
