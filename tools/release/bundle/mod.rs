//! The bundle with which the Operator Lifecycle Manager (OLM) installs the operator. It contains the objects of the packaged chart.

mod service_version;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use warren_images::{Architecture, Configuration, Image, Layer};
use warren_testkit::command::output_of;
use warren_testkit::machine::programs::Programs;
use warren_testkit::release::VERSION;

/// Name of the package in a catalog, and of the operator's Deployment and ServiceAccount.
const NAME: &str = "warren";

/// Stands for the namespace of the operator, which a user chooses later. Kubernetes replaces it in environment variables.
const NAMESPACE: &str = "$(WARREN_NAMESPACE)";

/// Values of the chart. OLM cannot install admission policies. It creates the ServiceAccount, and the Roles in all namespaces
/// that the operator watches.
const VALUES: [&str; 6] = [
    "admissionPolicies.enabled=false",
    "sidecar.enabled=false",
    "rbac.tokenReviews=always",
    "serviceAccount.create=false",
    "serviceAccount.name=warren",
    "watchNamespaces={$(WARREN_NAMESPACE)}",
];

/// Writes `image-bundle-<version>.tar` for the images in `images`, after a check by the validators of the Operator Framework.
pub(crate) fn write(images: &str, dist: &Path) -> Result<()> {
    let temporary = tempfile::tempdir().context("create a directory for the bundle")?;
    // The validator skips hidden directories.
    let directory = temporary.path().join("bundle");
    let mut layer = Layer::default();
    for (path, text) in files(&rendered_chart(dist)?, images)? {
        let file = directory.join(&path);
        fs::create_dir_all(file.parent().context("a file is in a directory")?)?;
        fs::write(&file, &text).with_context(|| format!("write {}", file.display()))?;
        layer.file(&path, 0o644, text.into_bytes());
    }
    let validator = Programs::bundle_validator()?.path("bundle-validator");
    output_of(Command::new(validator).arg(directory)).context("the OLM bundle is invalid")?;
    let image = Image {
        name: format!("{images}/bundle:{VERSION}"),
        // The image contains no program, so nodes of any architecture can use it.
        architecture: Architecture::Amd64,
        configuration: Configuration {
            labels: annotations(),
            ..Configuration::default()
        },
        layer,
    };
    let archive = dist.join(format!("image-bundle-{VERSION}.tar"));
    image.write(&archive).map(drop)
}

fn rendered_chart(dist: &Path) -> Result<String> {
    let mut helm = Command::new(Programs::installed_clients()?.path("helm"));
    helm.args(["template", NAME])
        .arg(dist.join(format!("{NAME}-{VERSION}.tgz")))
        // The schema allows only valid names of namespaces.
        .args(["--skip-schema-validation", "--namespace", NAMESPACE]);
    for value in VALUES {
        helm.args(["--set", value]);
    }
    output_of(&mut helm)
}

/// Returns the files of the bundle by their paths.
fn files(chart: &str, images: &str) -> Result<BTreeMap<String, String>> {
    // OLM replaces Helm.
    let lines = chart
        .lines()
        .filter(|line| !line.contains(" helm.sh/chart: ") && !line.ends_with("managed-by: Helm"));
    let objects: Vec<Value> = serde_saphyr::from_multiple(&lines.collect::<Vec<_>>().join("\n"))?;
    let roles = operator_roles(&objects);
    let version = service_version::of(&objects, &roles, images)?;
    let mut files = BTreeMap::new();
    for mut object in objects.into_iter().chain([version]) {
        let kind = text(&object["kind"]).to_lowercase();
        let name = text(&object["metadata"]["name"]).to_owned();
        if is_manifest(&kind, roles.contains(&name))? {
            if let Some(metadata) = object["metadata"].as_object_mut() {
                metadata.remove("namespace");
            }
            let path = format!("manifests/{name}.{kind}.yaml");
            files.insert(path, serde_saphyr::to_string(&object)?);
        }
    }
    let annotations = serde_saphyr::to_string(&json!({"annotations": annotations()}))?;
    files.insert("metadata/annotations.yaml".to_owned(), annotations);
    Ok(files)
}

/// Returns the names of the roles that the chart binds to the operator's ServiceAccount. Their bindings have the same names.
fn operator_roles(objects: &[Value]) -> BTreeSet<String> {
    objects
        .iter()
        .filter(|binding| binding["subjects"].is_array())
        .map(|binding| text(&binding["roleRef"]["name"]).to_owned())
        .collect()
}

/// Returns whether an object of the chart is a manifest of the bundle, and not a part of the ClusterServiceVersion.
fn is_manifest(kind: &str, is_operator_role: bool) -> Result<bool> {
    match kind {
        "deployment" | "role" | "rolebinding" => Ok(false),
        "clusterrole" | "clusterrolebinding" => Ok(!is_operator_role),
        "clusterserviceversion"
        | "customresourcedefinition"
        | "poddisruptionbudget"
        | "service" => Ok(true),
        _ => bail!("the chart has a {kind}: check whether OLM supports this kind in a bundle"),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The annotations of the bundle, which are also labels of its image.
fn annotations() -> BTreeMap<String, String> {
    [
        ("mediatype.v1", "registry+v1"),
        ("manifests.v1", "manifests/"),
        ("metadata.v1", "metadata/"),
        ("package.v1", NAME),
        ("channels.v1", "candidate"),
        ("channel.default.v1", "candidate"),
    ]
    .map(|(name, value)| {
        let name = format!("operators.operatorframework.io.bundle.{name}");
        (name, value.to_owned())
    })
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHART: &str = r#"
kind: Deployment
metadata:
  name: warren
  labels:
    app: warren
    helm.sh/chart: warren-0.1.0
spec:
  template:
    spec:
      containers:
        - env:
            - name: WARREN_NAMESPACE
              value: $(WARREN_NAMESPACE)
            - name: WARREN_WATCH_NAMESPACES
              value: $(WARREN_NAMESPACE)
---
kind: ClusterRole
metadata: {name: warren-operator}
rules: [{verbs: [bind]}]
---
kind: ClusterRoleBinding
metadata: {name: warren-operator}
roleRef: {name: warren-operator}
subjects: [{name: warren}]
---
kind: Service
metadata: {name: warren-metrics, namespace: $(WARREN_NAMESPACE)}
"#;

    fn bundle() -> BTreeMap<String, Value> {
        let files = files(CHART, "ghcr.io/rabbits/warren").expect("valid objects");
        let parse = |text: String| serde_saphyr::from_str(&text).expect("valid YAML");
        let files = files.into_iter();
        files.map(|(path, text)| (path, parse(text))).collect()
    }

    #[test]
    fn operator_gets_its_namespaces_and_permissions_from_olm() {
        let name = format!("manifests/warren.v{VERSION}.clusterserviceversion.yaml");
        let version = &bundle()[&name]["spec"]["install"]["spec"];
        let rules = &version["clusterPermissions"][0]["rules"];
        assert_eq!(rules, &json!([{"verbs": ["bind"]}]));
        let deployment = &version["deployments"][0];
        assert_eq!(deployment["label"], json!({"app": "warren"}));
        let variables = &deployment["spec"]["template"]["spec"]["containers"][0]["env"];
        let fields = [0, 1].map(|at| &variables[at]["valueFrom"]["fieldRef"]["fieldPath"]);
        let expected = [
            "metadata.namespace",
            "metadata.annotations['olm.targetNamespaces']",
        ];
        assert_eq!(fields, expected);
    }

    #[test]
    fn other_objects_are_manifests_without_a_namespace() {
        let bundle = bundle();
        let service = &bundle["manifests/warren-metrics.service.yaml"]["metadata"];
        assert_eq!(service, &json!({"name": "warren-metrics"}));
        assert_eq!(bundle.len(), 3, "{:?}", bundle.keys());
    }

    #[test]
    fn unsupported_kind_of_object_is_an_error() {
        let chart = CHART.replace("kind: Service", "kind: ValidatingAdmissionPolicy");
        assert!(files(&chart, "any").is_err());
    }
}
