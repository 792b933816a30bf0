//! The dependencies of a program as a CycloneDX 1.6 document, made from `cargo metadata`.
//!
//! cargo-cyclonedx would compile 180 crates for the same list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Value, json};
use warren_testkit::command::output_of;
use warren_testkit::release::{VERSION, workspace};

/// The part of the output of `cargo metadata` that the document needs.
#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    resolve: Resolve,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    version: String,
    license: Option<String>,
    /// `None` for packages of this workspace.
    source: Option<String>,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    pkg: String,
    dep_kinds: Vec<DependencyKind>,
}

#[derive(Deserialize)]
struct DependencyKind {
    /// `None` for a normal dependency, otherwise `build` or `dev`.
    kind: Option<String>,
}

/// Writes `warren-<part>-<version>.cdx.json`.
pub(crate) fn write(part: &str, dist: &Path) -> Result<()> {
    let mut cargo = Command::new("cargo");
    cargo
        .args(["metadata", "--format-version", "1", "--locked"])
        .args(["--filter-platform", "x86_64-unknown-linux-gnu"])
        .current_dir(workspace());
    let metadata: Metadata = serde_json::from_str(&output_of(&mut cargo)?)?;
    let document = document(&metadata, &format!("warren-{part}"))?;
    let path = dist.join(format!("warren-{part}-{VERSION}.cdx.json"));
    let text = serde_json::to_string_pretty(&document)?;
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))
}

fn document(metadata: &Metadata, program: &str) -> Result<Value> {
    let root = metadata
        .packages
        .iter()
        .find(|package| package.name == program && package.source.is_none())
        .with_context(|| format!("the workspace has no package {program}"))?;
    let linked = linked(&metadata.resolve, &root.id);
    let packages: BTreeMap<&str, &Package> = metadata
        .packages
        .iter()
        .map(|package| (package.id.as_str(), package))
        .collect();
    let is_other = |id: &&&str| **id != root.id;
    let components: Vec<Value> = linked
        .keys()
        .filter(is_other)
        .map(|id| component(packages[id], "library"))
        .collect();
    let dependencies: Vec<Value> = linked
        .iter()
        .map(|(id, direct)| {
            let direct: Vec<String> = direct.iter().map(|id| packages[id].reference()).collect();
            json!({"ref": packages[id].reference(), "dependsOn": direct})
        })
        .collect();
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": component(root, "application")},
        "components": components,
        "dependencies": dependencies,
    }))
}

/// Returns all packages that are linked into the program `root`, each with its direct dependencies.
fn linked<'a>(resolve: &'a Resolve, root: &'a str) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let nodes: BTreeMap<&str, &Node> = resolve
        .nodes
        .iter()
        .map(|node| (node.id.as_str(), node))
        .collect();
    let mut found = BTreeMap::new();
    let mut waiting = vec![root];
    while let Some(id) = waiting.pop() {
        if found.contains_key(id) {
            continue;
        }
        let direct: BTreeSet<&str> = nodes[id]
            .deps
            .iter()
            .filter(|dependency| dependency.dep_kinds.iter().any(|kind| kind.kind.is_none()))
            .map(|dependency| dependency.pkg.as_str())
            .collect();
        waiting.extend(&direct);
        found.insert(id, direct);
    }
    found
}

impl Package {
    /// Identifies the package in the document. The id of cargo would name a directory of this machine.
    fn reference(&self) -> String {
        format!("{}@{}", self.name, self.version)
    }
}

fn component(package: &Package, kind: &str) -> Value {
    let reference = package.reference();
    let mut component = json!({
        "type": kind,
        "bom-ref": reference,
        "name": package.name,
        "version": package.version,
    });
    if package.source.is_some() {
        component["purl"] = json!(format!("pkg:cargo/{reference}"));
    }
    if let Some(license) = &package.license {
        // Some old crates separate alternatives by a slash, which is no SPDX expression.
        let alternatives: Vec<&str> = license.split('/').map(str::trim).collect();
        component["licenses"] = json!([{"expression": alternatives.join(" OR ")}]);
    }
    component
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_linked_packages_are_listed() {
        let package = |name: &str, source: Option<&str>| {
            json!({
                "id": name, "name": name, "version": "1.0.0", "license": "MIT / Apache-2.0", "source": source,
            })
        };
        let dependency =
            |name: &str, kind: Option<&str>| json!({"pkg": name, "dep_kinds": [{"kind": kind}]});
        let program = [
            dependency("used", None),
            dependency("compiler", Some("build")),
            dependency("tester", Some("dev")),
        ];
        let registry = Some("registry");
        let metadata = json!({
            "packages": [
                package("warren-broker", None),
                package("used", registry),
                package("indirect", registry),
                package("compiler", registry),
                package("tester", registry),
            ],
            "resolve": {"nodes": [
                {"id": "warren-broker", "deps": program},
                {"id": "used", "deps": [dependency("indirect", None)]},
                {"id": "indirect", "deps": []},
            ]},
        });
        let metadata: Metadata = serde_json::from_value(metadata).unwrap();
        let document = document(&metadata, "warren-broker").unwrap();
        let names: Vec<_> = document["components"]
            .as_array()
            .unwrap()
            .iter()
            .map(|component| component["name"].as_str().unwrap())
            .collect();
        assert_eq!(names, ["indirect", "used"]);
        assert_eq!(
            document["components"][0]["purl"],
            "pkg:cargo/indirect@1.0.0"
        );
        let licenses = &document["components"][0]["licenses"];
        assert_eq!(licenses[0]["expression"], "MIT OR Apache-2.0");
        assert_eq!(
            document["dependencies"][2]["dependsOn"],
            json!(["used@1.0.0"])
        );
    }
}
