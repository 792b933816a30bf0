//! The check that a container keeps its data in the volume that its user has meant for it.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustix::fs::{FsWord, statfs};
use tracing::warn;
use warren_cli::error::CommandError;
use warren_config::{
    CONTAINER_DATA_DIR, DATA_DIR_POINTER, Defaults, Settings, is_node_name, mount_points,
};

/// The volume of RabbitMQ's image.
const RABBITMQ_VOLUME: &str = "/var/lib/rabbitmq";

/// The deepest level of a data directory in that volume. Further down, RabbitMQ has a directory for each queue.
const VOLUME_DEPTH: u8 = 6;

/// The paths at which users of Bitnami's image mount their data.
const BITNAMI_VOLUMES: [&str; 3] = ["/bitnami", "/bitnami/rabbitmq", "/bitnami/rabbitmq/mnesia"];

/// The types of tmpfs and overlayfs (man 2 statfs).
const TEMPORARY_FILE_SYSTEMS: [FsWord; 2] = [0x0102_1994, 0x794c_7630];

/// Refuses a start that would leave a data volume or earlier messages unused. An explicit `data_dir` is always accepted.
pub(super) fn prepare(settings: &Settings) -> Result<(), CommandError> {
    let data_dir = &settings.config.data_dir;
    report_rabbitmq_data(data_dir);
    if settings.defaults != Defaults::Host && !settings.has_own_data_dir {
        check_mounts(data_dir, settings.defaults)?;
        for volume in [RABBITMQ_VOLUME, CONTAINER_DATA_DIR] {
            check_other_data(volume.as_ref(), data_dir)?;
        }
    }
    if settings.defaults != Defaults::Host {
        report_temporary_storage(data_dir);
    }
    if settings.defaults == Defaults::RabbitmqImage {
        write_pointer(data_dir);
    }
    Ok(())
}

/// With an unused volume, the messages would be in the anonymous one of the image, and the next container would lack them.
fn check_mounts(data_dir: &Path, defaults: Defaults) -> Result<(), CommandError> {
    for path in mount_points() {
        if is_for_data(&path, defaults) && !data_dir.starts_with(&path) {
            let subdirectory = if path == CONTAINER_DATA_DIR {
                ""
            } else {
                "/warren"
            };
            return Err(refusal(
                format!(
                    "the volume at {path} would stay unused, because the data directory is {}",
                    data_dir.display()
                ),
                &format!("set WARREN_DATA_DIR={path}{subdirectory}"),
            ));
        }
    }
    Ok(())
}

/// Returns whether RabbitMQ or another image would keep data in a volume at this path.
fn is_for_data(path: &str, defaults: Defaults) -> bool {
    if path == CONTAINER_DATA_DIR {
        // The other image has its anonymous volume here.
        return defaults == Defaults::RabbitmqImage;
    }
    let (parent, name) = path.rsplit_once('/').unwrap_or_default();
    let is_of_node =
        is_node_name(name) && (name.starts_with("rabbit@") || parent.starts_with(RABBITMQ_VOLUME));
    (is_of_node && Path::new(path).is_dir()) || BITNAMI_VOLUMES.contains(&path)
}

/// Refuses to start empty beside earlier data, as after a change of the mounts or variables.
fn check_other_data(volume: &Path, data_dir: &Path) -> Result<(), CommandError> {
    let Some(other) = find_other_data(volume, data_dir, VOLUME_DEPTH) else {
        return Ok(());
    };
    if !has_data(data_dir) {
        return Err(refusal(
            format!(
                "the data directory {} is new, but Warren has data in {}",
                data_dir.display(),
                other.display()
            ),
            // Either directory can be in the anonymous volume of the image, which the next container lacks.
            "set WARREN_DATA_DIR to a directory in your own volume, because data outside it is lost with the container. If \
             you choose a different directory than before, move the existing files there first",
        ));
    }
    warn!(
        unused = %other.display(),
        used = %data_dir.display(),
        "the container has another Warren data directory. To serve its messages instead, set WARREN_DATA_DIR to it"
    );
    Ok(())
}

/// Searches `directory` and `depth` levels below it.
fn find_other_data(directory: &Path, data_dir: &Path, depth: u8) -> Option<PathBuf> {
    if directory != data_dir && has_data(directory) {
        return Some(directory.to_owned());
    }
    if depth == 0 {
        return None;
    }
    directory
        .read_dir()
        .ok()?
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .find_map(|entry| {
            let path = entry.path();
            if path != data_dir && is_data_of_another_user(&path) {
                return Some(path);
            }
            find_other_data(&path, data_dir, depth - 1)
        })
}

/// Returns whether a directory has the name of a data directory, and hides its content. The two images have different users.
fn is_data_of_another_user(directory: &Path) -> bool {
    directory.ends_with("warren")
        && directory
            .read_dir()
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// Writes [`DATA_DIR_POINTER`]. That fails in a read-only container, where commands then depend on their settings.
fn write_pointer(data_dir: &Path) {
    // The file of an earlier start can belong to another user.
    let _ = fs::remove_file(DATA_DIR_POINTER);
    let _ = fs::write(DATA_DIR_POINTER, data_dir.as_os_str().as_encoded_bytes());
}

fn has_data(directory: &Path) -> bool {
    directory.join("log").is_dir() && directory.join("members").exists()
}

fn refusal(reason: String, hint: &str) -> CommandError {
    CommandError::new("the node cannot start", 2, reason, hint)
}

/// Warns if the data directory is in memory or in the writable layer of the container.
fn report_temporary_storage(data_dir: &Path) {
    // The broker creates the directory later.
    let file_system = data_dir.ancestors().find_map(|path| statfs(path).ok());
    if file_system.is_some_and(|found| TEMPORARY_FILE_SYSTEMS.contains(&found.f_type)) {
        warn!(
            directory = %data_dir.display(),
            "the data directory is not in a persistent volume, so messages and definitions will be lost when this container \
             is removed"
        );
    }
}

/// Explains why the messages of a RabbitMQ that used the same volume are missing.
fn report_rabbitmq_data(data_dir: &Path) {
    let volume = data_dir.parent().and_then(|parent| parent.read_dir().ok());
    let is_of_rabbitmq = |name: &str| name == "mnesia" || name.starts_with("rabbit@");
    let mut directories = volume.into_iter().flatten().flatten().filter(|entry| {
        entry.file_name().to_str().is_some_and(is_of_rabbitmq) && entry.path().is_dir()
    });
    if let Some(data) = directories.next() {
        warn!(
            directory = %data.path().display(),
            "the volume contains a RabbitMQ data directory. Warren does not read or change it, so RabbitMQ's messages, \
             definitions and users are not available. To migrate them, see docs/guides/migrate-from-rabbitmq.md"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_data_directory_beside_earlier_data_is_refused() -> anyhow::Result<()> {
        let volume = tempfile::tempdir()?;
        let data_dir = volume.path().join("warren");
        check_other_data(volume.path(), &data_dir)?;
        for (used, is_accepted) in [("data/mnesia/rabbit@a/warren", false), ("warren", true)] {
            let used = volume.path().join(used);
            fs::create_dir_all(used.join("log"))?;
            fs::write(used.join("members"), "")?;
            assert_eq!(
                check_other_data(volume.path(), &data_dir).is_ok(),
                is_accepted
            );
        }
        Ok(())
    }
}
