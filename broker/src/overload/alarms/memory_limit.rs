//! Reads the memory limit of this process: the smallest limit of its control groups (version 1 or
//! 2), or the host's memory.
//!
//! `/proc/self/cgroup` contains the process's group. `/proc/self/mountinfo` contains the mount
//! point of the hierarchy and the group at its root. A container usually sees its own group as the
//! root. A process of the host may be several groups below the root, and each of them may have a
//! limit.

use std::path::{Path, PathBuf};

/// The value for "no limit" in version 1 is the maximum of the counter, rounded down to a page.
const NO_LIMIT_V1: u64 = 1 << 62;

/// Returns the memory limit of this process in bytes.
///
/// # Errors
/// `/proc` does not contain the memory of the host.
pub fn process_memory_limit() -> std::io::Result<u64> {
    memory_limit(Path::new("/"))
}

/// Returns the smallest limit in bytes. `root`: `/`, except in tests.
///
/// # Errors
/// `/proc` does not contain the memory of the host.
pub(super) fn memory_limit(root: &Path) -> std::io::Result<u64> {
    let host = host_memory(root)?;
    Ok(group_limit(root).map_or(host, |limit| limit.min(host)))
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
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let mounts = std::fs::read_to_string(root.join("proc/self/mountinfo")).ok()?;
    hierarchies(&groups, &mounts)
        .iter()
        .filter_map(|hierarchy| hierarchy.limit(root))
        .min()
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
    /// Returns the smallest limit from the process's group up to the mount.
    fn limit(&self, root: &Path) -> Option<u64> {
        let mounted_at = root.join(
            self.mounted_at
                .strip_prefix("/")
                .unwrap_or(&self.mounted_at),
        );
        let groups = self.group.ancestors().map(|group| mounted_at.join(group));
        groups.filter_map(|folder| self.limit_of(&folder)).min()
    }

    fn limit_of(&self, folder: &Path) -> Option<u64> {
        match self.version {
            Version::One => read_number(&folder.join("memory.limit_in_bytes"))
                .filter(|limit| *limit < NO_LIMIT_V1),
            // `max` means no limit and does not parse as a number. `memory.high` counts as well,
            // because the kernel slows the process down above it.
            Version::Two => ["memory.max", "memory.high"]
                .map(|file| read_number(&folder.join(file)))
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
        let (root, at) = (Path::new(before.next()?), Path::new(before.next()?));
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
    let (controllers, group) = (fields.next()?, fields.next()?);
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
        memory_limit(machine(groups, mounts, files).path()).expect("a limit")
    }

    #[test]
    fn limit_is_the_memory_of_the_host_without_control_groups() {
        assert_eq!(limit("", &[], &[]), 1 << 30);
        assert_eq!(limit("0::/\n", &[V2], &[]), 1 << 30);
        assert_eq!(
            limit("0::/a\n", &[V2], &[("a/memory.max", "max\n")]),
            1 << 30
        );
        let none = [("memory/a/memory.limit_in_bytes", "9223372036854771712\n")];
        assert_eq!(limit("4:memory:/a\n0::/\n", &[V1], &none), 1 << 30);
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
        let limit = memory_limit(Path::new("/")).expect("Linux");
        assert!((16 << 20..1 << 50).contains(&limit), "{limit}");
    }
}
