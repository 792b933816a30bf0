//! An image with Python and pika, for clients that run in a pod.

use std::path::{Path, PathBuf};

use anyhow::Result;
use warren_images::{Configuration, Image};

use super::debian::{remove_if_there, unpack_packages};
use super::docker;
use crate::cache::{Lock, cache_directory};
use crate::command::is_installed;

/// Name of the image. Its entrypoint is `python3`, which can `import pika`. The image has no shell.
pub const NAME: &str = "warrenmq/pika:test";

/// Archive in the cache. Increase its number with each change of the recipe below.
const ARCHIVE: &str = "pika-1.tar";

/// Returns the archive in the cache. If it is missing, builds it in about a minute.
///
/// The build uses Debian packages if root has apt-get, else Docker.
///
/// # Errors
/// The packages cannot be fetched or unpacked, or Docker cannot build the image.
pub fn archive() -> Result<PathBuf> {
    let directory = cache_directory()?.join("pika");
    let archive = directory.join(ARCHIVE);
    let _lock = Lock::of(&directory.join("lock"), "another run makes the pika image")?;
    if !archive.is_file() {
        eprintln!("  Building the image {NAME}.");
        if is_installed("apt-get") && rustix::process::geteuid().is_root() {
            from_debian_packages(&directory, &archive)?;
        } else {
            docker::build(DOCKERFILE, &directory, NAME, &archive)?;
        }
    }
    Ok(archive)
}

/// Recipe for Docker.
const DOCKERFILE: &str = "\
FROM python:3.15-slim
RUN pip install --no-cache-dir pika==1.5.2
ENV PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 PYTHONWARNINGS=ignore:BlockingConnection
USER 65532:65532
ENTRYPOINT [\"python3\"]
";

fn from_debian_packages(directory: &Path, archive: &Path) -> Result<()> {
    let root = directory.join("root");
    unpack_packages(&["python3-pika"], &root)?;
    let configuration = Configuration {
        entrypoint: vec!["/usr/bin/python3".to_owned()],
        env: vec![
            "PATH=/usr/bin".to_owned(),
            "PYTHONUNBUFFERED=1".to_owned(),
            "PYTHONDONTWRITEBYTECODE=1".to_owned(),
        ],
        ..Configuration::default()
    };
    Image::of_tree(NAME, &root, configuration)?.write(archive)?;
    remove_if_there(&root)
}
