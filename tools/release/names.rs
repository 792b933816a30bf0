//! The names under which a release is published.

use warren_images::Architecture;
use warren_testkit::release::VERSION;

/// The architectures of every image and binary.
pub(crate) const ARCHITECTURES: [Architecture; 2] = [Architecture::Amd64, Architecture::Arm64];

/// The parts of Warren. Each is a program and an image.
pub(crate) const PARTS: [&str; 2] = ["broker", "operator"];

/// Returns the file name of the tarball with the binaries. `os` is `linux` or `darwin`.
pub(crate) fn tarball(os: &str, architecture: Architecture) -> String {
    format!("warren-{VERSION}-{os}-{}.tar.gz", architecture.name())
}

/// Returns the GitHub repository of a release, which has the name of its images on ghcr.io.
pub(crate) fn repository(images: &str) -> &str {
    images
        .strip_prefix("ghcr.io/")
        .unwrap_or("OWNER/REPOSITORY")
}
