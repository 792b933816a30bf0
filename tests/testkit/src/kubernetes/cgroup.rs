//! Control groups (cgroups(7)) of the nodes, on machines with version 1, version 2 or both.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::machine::process::{HANG, wait_until};

/// Creates the group `name`, a relative path, in every hierarchy with controllers.
pub(super) fn create(name: &Path) -> Result<()> {
    for root in with_controllers(&mounts()?) {
        let mut group = root.clone();
        for part in name {
            enable_controllers(&group);
            let parent = group.clone();
            group.push(part);
            std::fs::create_dir_all(&group)
                .with_context(|| format!("create the control group {}", group.display()))?;
            copy_cpuset(&parent, &group)?;
            raise_share(&group)?;
        }
        enable_controllers(&group);
        check_controllers(&group)?;
    }
    Ok(())
}

/// Removes the group `name` and its children from every hierarchy. Their processes must have ended.
pub(super) fn remove(name: &Path) -> Result<()> {
    for root in hierarchies(&mounts()?) {
        let group = root.join(name);
        // The kernel removes a process from its group shortly after the process has ended.
        wait_until(HANG, || {
            remove_tree(&group);
            Ok(!group.exists())
        })
        .with_context(|| format!("the control group {} still has processes", group.display()))?;
    }
    Ok(())
}

fn mounts() -> Result<String> {
    std::fs::read_to_string("/proc/self/mounts").context("read /proc/self/mounts")
}

/// Mount points of hierarchies with controllers. Version 2 has none if version 1 is mounted too.
fn with_controllers(mounts: &str) -> Vec<PathBuf> {
    let all = hierarchies(mounts);
    let root = PathBuf::from("/sys/fs/cgroup");
    if all.contains(&root) {
        vec![root]
    } else {
        all.into_iter()
            .filter(|path| !path.ends_with("unified"))
            .collect()
    }
}

/// Mount points of both versions in a table of mounts (proc_mounts(5)).
fn hierarchies(mounts: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for mount in mounts.lines() {
        let fields: Vec<&str> = mount.split(' ').collect();
        if let [_, path, "cgroup" | "cgroup2", ..] = fields[..]
            && path.starts_with("/sys/fs/cgroup")
        {
            found.push(PathBuf::from(path));
        }
    }
    found
}

/// Version 2: enables all available controllers for the children of `group`. Ignores errors of the
/// kernel.
fn enable_controllers(group: &Path) {
    let controllers = std::fs::read_to_string(group.join("cgroup.controllers")).unwrap_or_default();
    for controller in controllers.split_whitespace() {
        let _refused = std::fs::write(
            group.join("cgroup.subtree_control"),
            format!("+{controller}"),
        );
    }
}

/// Version 2: checks that the kubelet can use the controllers that it requires.
///
/// A container that uses its own group as the root, with processes in it, cannot enable them.
fn check_controllers(group: &Path) -> Result<()> {
    if let Ok(offered) = std::fs::read_to_string(group.join("cgroup.subtree_control")) {
        let missing = missing_controllers(&offered);
        ensure!(
            missing.is_empty(),
            "the kernel does not let groups below {} use {}: enable them in /sys/fs/cgroup/cgroup.subtree_control; \
             in a container, first move its processes from / into a group of their own",
            group.display(),
            missing.join(", "),
        );
    }
    Ok(())
}

fn missing_controllers(offered: &str) -> Vec<&'static str> {
    let is_missing =
        |controller: &&str| !offered.split_whitespace().any(|other| other == *controller);
    ["cpu", "cpuset", "memory", "pids"]
        .into_iter()
        .filter(is_missing)
        .collect()
}

/// Version 1: copies the allowed CPUs and memory nodes, because a new group has none.
fn copy_cpuset(parent: &Path, group: &Path) -> Result<()> {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let from = parent.join(file);
        let to = group.join(file);
        let is_version_1 = from.exists() && !group.join("cgroup.controllers").exists();
        if is_version_1 && std::fs::read_to_string(&to).is_ok_and(|value| value.trim().is_empty()) {
            std::fs::copy(&from, &to).with_context(|| format!("set {}", to.display()))?;
        }
    }
    Ok(())
}

/// Gives a group ten times the usual share of the CPUs, in both versions. All pods would otherwise have to
/// share the part of a single process of this machine, such as one compiler.
fn raise_share(group: &Path) -> Result<()> {
    for (file, share) in [("cpu.shares", "10240"), ("cpu.weight", "1000")] {
        let file = group.join(file);
        if file.exists() {
            std::fs::write(&file, share).with_context(|| format!("set {}", file.display()))?;
        }
    }
    Ok(())
}

/// Removes control groups one by one, innermost first. Their files cannot be deleted.
fn remove_tree(group: &Path) {
    for entry in std::fs::read_dir(group).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        }
    }
    let _still_in_use = std::fs::remove_dir(group);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubelet_needs_four_controllers() {
        assert_eq!(
            missing_controllers("cpuset cpu io memory hugetlb pids\n"),
            Vec::<&str>::new()
        );
        assert_eq!(missing_controllers("memory pids\n"), ["cpu", "cpuset"]);
    }

    #[test]
    fn version_2_has_controllers_only_without_version_1() {
        let check = |mounts: &str, limiting: &[&str], all: &[&str]| {
            assert_eq!(
                with_controllers(mounts),
                limiting.iter().map(PathBuf::from).collect::<Vec<_>>()
            );
            assert_eq!(
                hierarchies(mounts),
                all.iter().map(PathBuf::from).collect::<Vec<_>>()
            );
        };
        let whole = "cgroup2 /sys/fs/cgroup cgroup2 rw 0 0\nproc /proc proc rw 0 0\n";
        check(whole, &["/sys/fs/cgroup"], &["/sys/fs/cgroup"]);
        let both = "tmpfs /sys/fs/cgroup tmpfs rw 0 0\ncgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0\n\
                    cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        check(
            both,
            &["/sys/fs/cgroup/cpu"],
            &["/sys/fs/cgroup/cpu", "/sys/fs/cgroup/unified"],
        );
        check("/dev/vda / ext4 rw 0 0\n", &[], &[]);
    }
}
