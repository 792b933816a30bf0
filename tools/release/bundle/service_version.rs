//! The ClusterServiceVersion: the operator's Deployment and permissions, and its page in a catalog.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use warren_testkit::release::{VERSION, workspace};

use super::{NAME, NAMESPACE, text};
use crate::names::repository;

const ICON: &[u8] = include_bytes!("../../../broker/admin/src/management/ui/files/icon.svg");

/// Returns the ClusterServiceVersion for the objects of the chart. `roles`: names of the operator's roles.
pub(super) fn of(objects: &[Value], roles: &BTreeSet<String>, images: &str) -> Result<Value> {
    let chart: Value = serde_saphyr::from_str(&read("charts/warren/Chart.yaml")?)?;
    let mut version = json!({
        "apiVersion": "operators.coreos.com/v1alpha1",
        "kind": "ClusterServiceVersion",
        "metadata": metadata(&chart, images)?,
        "spec": catalog_page(&chart, repository(images))?,
    });
    let modes = [
        "OwnNamespace",
        "SingleNamespace",
        "MultiNamespace",
        "AllNamespaces",
    ];
    version["spec"]["installModes"] = modes
        .map(|mode| json!({"type": mode, "supported": true}))
        .into_iter()
        .collect();
    version["spec"]["customresourcedefinitions"] = json!({"owned": owned_definitions(objects)});
    version["spec"]["install"] = json!({
        "strategy": "deployment",
        "spec": {
            "deployments": deployments(objects),
            "permissions": permissions(objects, roles, "Role"),
            "clusterPermissions": permissions(objects, roles, "ClusterRole"),
        },
    });
    Ok(version)
}

fn metadata(chart: &Value, images: &str) -> Result<Value> {
    Ok(json!({
        "name": format!("{NAME}.v{VERSION}"),
        "labels": {
            "operatorframework.io/arch.amd64": "supported",
            "operatorframework.io/arch.arm64": "supported",
        },
        "annotations": {
            "alm-examples": serde_json::to_string_pretty(&samples()?)?,
            "capabilities": "Seamless Upgrades",
            "categories": "Streaming & Messaging",
            "containerImage": format!("{images}/operator:{VERSION}"),
            "description": chart["description"],
            "repository": format!("https://github.com/{}", repository(images)),
        },
    }))
}

/// Returns the fields of the specification that a catalog shows.
fn catalog_page(chart: &Value, repository: &str) -> Result<Value> {
    let url = format!("https://github.com/{repository}");
    let owner = repository.split('/').next().unwrap_or_default();
    let kubernetes = text(&chart["kubeVersion"]).trim_start_matches(">=");
    Ok(json!({
        "displayName": "Warren",
        "description": description(&url)?,
        "version": VERSION,
        "minKubeVersion": kubernetes.trim_end_matches("-0"),
        "maturity": "alpha",
        "keywords": chart["keywords"],
        "provider": {"name": owner, "url": url},
        "maintainers": [{"name": owner, "email": format!("{owner}@users.noreply.github.com")}],
        "links": [{"name": "Documentation", "url": format!("{url}/tree/v{VERSION}/docs")}],
        "icon": [{"mediatype": "image/svg+xml", "base64data": BASE64_STANDARD.encode(ICON)}],
    }))
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(workspace().join(path)).with_context(|| format!("read {path}"))
}

/// Returns the introduction of the README, and a link to the differences from the chart.
fn description(url: &str) -> Result<String> {
    let readme = read("README.md")?;
    let introduction = readme
        .split("\n\n")
        .nth(1)
        .context("README.md has no introduction")?;
    Ok(format!(
        "{introduction}\n\nThis package lacks the chart's admission policies. \
         [Install them separately]({url}/blob/v{VERSION}/docs/releases.md#operator-lifecycle-manager)."
    ))
}

/// Returns the objects of all kinds in `deploy/samples`. The shortest file comes first, because consoles suggest it.
fn samples() -> Result<Vec<Value>> {
    let mut texts = Vec::new();
    for file in fs::read_dir(workspace().join("deploy/samples")).context("list the samples")? {
        texts.push(fs::read_to_string(file?.path()).context("read a sample")?);
    }
    texts.sort_by_key(String::len);
    let mut samples = Vec::new();
    for sample in texts {
        let objects: Vec<Value> = serde_saphyr::from_multiple(&sample)?;
        samples.extend(
            objects
                .into_iter()
                .filter(|object| text(&object["apiVersion"]).starts_with("warrenmq.dev/")),
        );
    }
    Ok(samples)
}

fn of_kind<'a>(objects: &'a [Value], kind: &str) -> impl Iterator<Item = &'a Value> {
    objects.iter().filter(move |object| object["kind"] == kind)
}

fn owned_definitions(objects: &[Value]) -> Vec<Value> {
    let definitions = of_kind(objects, "CustomResourceDefinition");
    let versions = definitions.flat_map(|definition| {
        let versions = definition["spec"]["versions"]
            .as_array()
            .into_iter()
            .flatten();
        versions.map(move |version| {
            json!({
                "name": definition["metadata"]["name"],
                "kind": definition["spec"]["names"]["kind"],
                "displayName": definition["spec"]["names"]["kind"],
                "version": version["name"],
                "description": version["schema"]["openAPIV3Schema"]["description"],
            })
        })
    });
    versions.collect()
}

/// Returns the Deployments. Their environment variables get the namespaces from the pod.
fn deployments(objects: &[Value]) -> Vec<Value> {
    let deployment = |object: &Value| {
        let mut spec = object["spec"].clone();
        let variables = &mut spec["template"]["spec"]["containers"][0]["env"];
        for variable in variables.as_array_mut().into_iter().flatten() {
            if variable["value"] == NAMESPACE {
                let field = match text(&variable["name"]) {
                    "WARREN_WATCH_NAMESPACES" => "metadata.annotations['olm.targetNamespaces']",
                    _ => "metadata.namespace",
                };
                let source = json!({"fieldRef": {"fieldPath": field}});
                *variable = json!({"name": variable["name"], "valueFrom": source});
            }
        }
        json!({"name": object["metadata"]["name"], "label": object["metadata"]["labels"], "spec": spec})
    };
    of_kind(objects, "Deployment").map(deployment).collect()
}

/// Returns the rules of the operator's roles of one kind.
fn permissions(objects: &[Value], roles: &BTreeSet<String>, kind: &str) -> Value {
    let rules: Vec<&Value> = of_kind(objects, kind)
        .filter(|role| roles.contains(text(&role["metadata"]["name"])))
        .flat_map(|role| role["rules"].as_array().into_iter().flatten())
        .collect();
    json!([{"serviceAccountName": NAME, "rules": rules}])
}
