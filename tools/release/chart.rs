//! The Helm chart with the images of the release, and the same as a plain manifest.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use warren_testkit::command::output_of;
use warren_testkit::machine::programs::Programs;
use warren_testkit::release::{VERSION, workspace};

/// The namespace and the release name in the install manifest, as in the documentation.
const NAME: &str = "warren";

/// Packages the chart. Its default images are those of the registry and path `images`.
pub(crate) fn package(images: &str, dist: &Path) -> Result<()> {
    let directory = tempfile::tempdir().context("create a directory for the chart")?;
    let mut copy = Command::new("cp");
    copy.arg("--recursive")
        .arg(workspace().join("charts/warren"))
        .arg(directory.path());
    output_of(&mut copy)?;
    let chart = directory.path().join("warren");
    // The README lists the defaults of values.yaml.
    for file in ["values.yaml", "README.md"] {
        let path = chart.join(file);
        let text = fs::read_to_string(&path).with_context(|| format!("read {file}"))?;
        let text = with_images(&text, images).with_context(|| file.to_owned())?;
        let text = with_runbook_url(&text, images);
        fs::write(&path, text).with_context(|| format!("write {file}"))?;
    }
    let helm = Programs::installed_clients()?.path("helm");
    let mut package = Command::new(helm);
    package
        .arg("package")
        .arg(chart)
        .arg("--destination")
        .arg(dist);
    output_of(&mut package).map(drop)
}

/// Renders the packaged chart with its default values, for `kubectl apply`.
///
/// Without a cluster to ask, the chart injects sidecars with its webhook, which works on every supported Kubernetes.
pub(crate) fn write_install_manifest(dist: &Path) -> Result<()> {
    let mut template = Command::new(Programs::installed_clients()?.path("helm"));
    template
        .args(["template", NAME, "--namespace", NAME])
        .arg(dist.join(format!("warren-{VERSION}.tgz")));
    let objects = output_of(&mut template)?;
    let namespace = format!("apiVersion: v1\nkind: Namespace\nmetadata:\n  name: {NAME}\n");
    let path = dist.join(format!("warren-install-{VERSION}.yaml"));
    fs::write(&path, namespace + &objects).with_context(|| format!("write {}", path.display()))
}

fn with_images(text: &str, images: &str) -> Result<String> {
    let mut text = text.to_owned();
    for part in crate::names::PARTS {
        let default = format!("warrenmq/{part}");
        ensure!(
            text.matches(&default).count() == 1,
            "the default image {default} is not there exactly once"
        );
        text = text.replace(&default, &format!("{images}/{part}"));
    }
    Ok(text)
}

/// Points `runbookUrl` at the runbooks in this release's tag. The site follows main, so it may
/// describe other alerts. Only images on ghcr.io tell us the repository.
fn with_runbook_url(text: &str, images: &str) -> String {
    let Some(repository) = images.strip_prefix("ghcr.io/") else {
        return text.to_owned();
    };
    let version = env!("CARGO_PKG_VERSION");
    let page = "docs/troubleshooting/alerts.md";
    let url = format!("https://github.com/{repository}/blob/v{version}/{page}");
    let mut text = text.to_owned();
    // What precedes the default in values.yaml and in the README's table.
    for key in ["runbookUrl: ", "`runbookUrl` | `"] {
        text = text.replace(&format!("{key}\"\""), &format!("{key}\"{url}\""));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{with_images, with_runbook_url};

    #[test]
    fn packaged_chart_links_to_the_runbooks_of_the_release() {
        for values in [
            include_str!("../../charts/warren/values.yaml"),
            include_str!("../../charts/warren/README.md"),
        ] {
            let text = with_runbook_url(values, "ghcr.io/example/mq");
            assert!(text.contains("\"https://github.com/example/mq/blob/v"));
            assert_eq!(with_runbook_url(values, "registry.example.com/mq"), values);
        }
    }

    #[test]
    fn packaged_chart_refers_to_the_images_of_the_release() {
        for values in [
            include_str!("../../charts/warren/values.yaml"),
            include_str!("../../charts/warren/README.md"),
        ] {
            let text = with_images(values, "registry.example.com/mq").unwrap();
            assert!(text.contains("registry.example.com/mq/broker"));
            assert!(text.contains("registry.example.com/mq/operator"));
            assert!(!text.contains("warrenmq/"));
        }
        assert!(with_images("repository: other/broker", "any").is_err());
    }
}
