//! The names under which a release is published.

/// The parts of Warren. Each is a program and an image.
pub(crate) const PARTS: [&str; 2] = ["broker", "operator"];

/// Returns the GitHub repository of a release, which has the name of its images on ghcr.io.
pub(crate) fn repository(images: &str) -> &str {
    images
        .strip_prefix("ghcr.io/")
        .unwrap_or("OWNER/REPOSITORY")
}
