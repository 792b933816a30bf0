//! The `warren-volume` binary, which creates the broker's data directory in a container's volume of another user.
//!
//! Docker creates a missing directory of the host for root, and a volume of RabbitMQ belongs to user 999. The broker runs as neither.
//! The container image gives this binary the capabilities `CAP_CHOWN` and `CAP_DAC_OVERRIDE`, and the broker runs it if it cannot
//! create the directory. With `allowPrivilegeEscalation: false` or `no-new-privileges`, the kernel ignores the capabilities.

use std::env;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::ExitCode;

use rustix::fs::{CWD, Dir, Mode, OFlags, ResolveFlags, fchown, mkdirat, openat, openat2};
use rustix::io::Errno;
use rustix::process::{getgid, getuid};
use warren_config::container_data_dirs;

fn main() -> ExitCode {
    let directory = env::args_os().nth(1).unwrap_or_default();
    // The broker may be under the control of an attacker, so the binary changes no other directory.
    let known = container_data_dirs().find(|known| *known == directory);
    match known.map(|directory| create(directory.as_ref())) {
        Some(Ok(())) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Creates the directory, or takes an empty one over, for the user that runs this binary.
///
/// That user may own the directory above, and replace parts of the path by links at any moment. So the binary follows no links,
/// and changes the owner of the directory that it has opened.
fn create(directory: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (directory.parent(), directory.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let parent = openat2(CWD, parent, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?;
    match mkdirat(&parent, name, Mode::from_raw_mode(0o750)) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let directory = openat(&parent, name, flags, Mode::empty())?;
    for entry in Dir::read_from(&directory)? {
        if !matches!(entry?.file_name().to_bytes(), b"." | b"..") {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
    }
    Ok(fchown(&directory, Some(getuid()), Some(getgid()))?)
}
