//! The packages of the workspace, from `cargo metadata`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The workspace that contains the current directory.
#[derive(Debug)]
pub(crate) struct Workspace {
    pub(crate) root: PathBuf,
    pub(crate) packages: Vec<Package>,
}

/// A member of the workspace.
#[derive(Debug)]
pub(crate) struct Package {
    pub(crate) name: String,
    /// The root files of its library and its binaries, relative to the workspace.
    pub(crate) crate_roots: Vec<PathBuf>,
    /// The members that a build of the package needs directly. Dependencies of its tests are not included.
    pub(crate) dependencies: Vec<String>,
}

impl Workspace {
    /// Asks cargo for the members. Downloads nothing.
    pub(crate) fn read() -> Result<Self> {
        let output = Command::new("cargo")
            .args(["metadata", "--no-deps", "--format-version", "1"])
            .stderr(Stdio::inherit())
            .output()
            .context("start cargo")?;
        ensure!(output.status.success(), "`cargo metadata` failed");
        let metadata = serde_json::from_slice(&output.stdout)
            .context("parse the output of `cargo metadata`")?;
        Self::from_metadata(&metadata).context("read the output of `cargo metadata`")
    }

    fn from_metadata(metadata: &Value) -> Result<Self> {
        let root = PathBuf::from(text(metadata, "workspace_root")?);
        let mut packages = Vec::new();
        for package in list(metadata, "packages")? {
            packages.push(Package::from_metadata(package, &root)?);
        }
        Ok(Self { root, packages })
    }
}

impl Package {
    fn from_metadata(package: &Value, root: &Path) -> Result<Self> {
        const WITHOUT_TABLE: [&str; 4] = ["test", "bench", "example", "custom-build"];
        let mut crate_roots = Vec::new();
        for target in list(package, "targets")? {
            if !WITHOUT_TABLE.iter().any(|kind| target["kind"][0] == *kind) {
                let file = Path::new(text(target, "src_path")?);
                crate_roots.push(file.strip_prefix(root).unwrap_or(file).to_owned());
            }
        }
        let mut dependencies = Vec::new();
        for dependency in list(package, "dependencies")? {
            if dependency["path"].is_string() && dependency["kind"] != "dev" {
                dependencies.push(text(dependency, "name")?.to_owned());
            }
        }
        Ok(Self {
            name: text(package, "name")?.to_owned(),
            crate_roots,
            dependencies,
        })
    }
}

fn text<'a>(object: &'a Value, field: &str) -> Result<&'a str> {
    object[field]
        .as_str()
        .with_context(|| format!("{field} is not a string"))
}

fn list<'a>(object: &'a Value, field: &str) -> Result<&'a Vec<Value>> {
    object[field]
        .as_array()
        .with_context(|| format!("{field} is not a list"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn package_has_its_libraries_binaries_and_the_members_that_they_need() {
        let metadata = json!({"workspace_root": "/w", "packages": [{
            "name": "a",
            "targets": [
                {"kind": ["lib"], "src_path": "/w/a/src/lib.rs"},
                {"kind": ["bin"], "src_path": "/w/a/src/main.rs"},
                {"kind": ["test"], "src_path": "/w/a/tests/a.rs"},
                {"kind": ["custom-build"], "src_path": "/w/a/build.rs"},
            ],
            "dependencies": [
                {"name": "member", "kind": null, "path": "/w/member"},
                {"name": "for-build", "kind": "build", "path": "/w/for-build"},
                {"name": "for-tests", "kind": "dev", "path": "/w/for-tests"},
                {"name": "tokio", "kind": null},
            ],
        }]});
        let package = &Workspace::from_metadata(&metadata).unwrap().packages[0];
        assert_eq!(
            package.crate_roots,
            ["a/src/lib.rs", "a/src/main.rs"].map(PathBuf::from)
        );
        assert_eq!(package.dependencies, ["member", "for-build"]);
    }
}
