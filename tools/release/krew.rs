//! The manifest with which krew installs the plugin `kubectl warren`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use warren_images::Architecture;
use warren_testkit::command::output_of;
use warren_testkit::release::VERSION;

use crate::names::{ARCHITECTURES, tarball};

/// Writes `warren-krew-<version>.yaml`, which names the packed programs in `dist` with their checksums.
pub(crate) fn write(repository: &str, dist: &Path) -> Result<()> {
    let mut manifest = header(repository);
    for os in ["linux", "darwin"] {
        for architecture in ARCHITECTURES {
            let archive = tarball(os, architecture);
            if dist.join(&archive).exists() {
                let sum = output_of(Command::new("sha256sum").arg(&archive).current_dir(dist))?;
                let sum = sum.split(' ').next().unwrap_or_default();
                manifest.push_str(&platform(repository, os, architecture, sum));
            }
        }
    }
    let path = dist.join(format!("warren-krew-{VERSION}.yaml"));
    fs::write(&path, manifest).with_context(|| format!("write {}", path.display()))
}

fn header(repository: &str) -> String {
    format!(
        "apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: warren
spec:
  version: v{VERSION}
  homepage: https://github.com/{repository}
  shortDescription: Show and repair Warren message queues
  description: |
    Lists queues, reads and moves messages, explains backlogs and the number of
    consumers, and opens the management UI of a MessageQueue. It needs no password.
  platforms:
"
    )
}

fn platform(repository: &str, os: &str, architecture: Architecture, sum: &str) -> String {
    let archive = tarball(os, architecture);
    format!(
        "  - selector:
      matchLabels: {{os: {os}, arch: {}}}
    uri: https://github.com/{repository}/releases/download/v{VERSION}/{archive}
    sha256: {sum}
    bin: warren
",
        architecture.name()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_names_the_packed_programs() {
        let dist = tempfile::tempdir().expect("created");
        let archive = format!("warren-{VERSION}-darwin-arm64.tar.gz");
        fs::write(dist.path().join(&archive), "").expect("written");
        write("rabbits/warren", dist.path()).expect("written");
        let path = dist.path().join(format!("warren-krew-{VERSION}.yaml"));
        let manifest = fs::read_to_string(path).expect("it exists");
        let uri = format!("github.com/rabbits/warren/releases/download/v{VERSION}/{archive}\n");
        // The checksum of an empty file.
        let sum = "sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert!(
            manifest.contains(&uri) && manifest.contains(sum),
            "{manifest}"
        );
        assert!(manifest.contains("{os: darwin, arch: arm64}"), "{manifest}");
        assert!(!manifest.contains("arch: amd64"), "its archive is missing");
    }
}
