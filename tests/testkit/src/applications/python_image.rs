//! Images of small Python applications, such as those in the tutorials, built without Docker.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use warren_images::{Configuration, Image};

use super::client::python;
use super::debian::unpack_packages;
use crate::command::output_of;

/// Writes an image called `name` to `archive`. It contains Python, the pip `requirement`, and
/// the files of `source` in `/app`, from where Python can import them.
///
/// # Errors
/// This machine doesn't run Debian, or a package cannot be installed.
pub fn write(name: &str, requirement: &str, source: &Path, archive: &Path) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let root = directory.path().join("root");
    unpack_packages(&["python3", "tzdata", "coreutils"], &root)?;
    let app = root.join("app");
    output_of(Command::new("cp").arg("-R").arg(source).arg(&app))?;
    output_of(Command::new("chmod").arg("a+rx").arg(&app))?;
    output_of(
        Command::new(python()?)
            .args(["-m", "pip", "install", "--quiet", requirement, "--target"])
            .arg(&app),
    )?;
    let configuration = Configuration {
        env: vec!["PATH=/usr/bin".to_owned(), "PYTHONPATH=/app".to_owned()],
        ..Configuration::default()
    };
    Image::of_tree(name, &root, configuration)?.write(archive)?;
    Ok(())
}
