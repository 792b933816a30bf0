//! A MessageQueue with three replicas that gets the next release of the broker, and then the earlier one again, while
//! clients publish.

use std::time::Instant;

use anyhow::Result;
use serde_json::json;
use warren_testkit::applications::client::Client;
use warren_testkit::applications::workers::{found, reader};
use warren_testkit::installation::KUBERNETES_HANG;
use warren_testkit::installation::earlier_release::broker_image;
use warren_testkit::installation::replicas::Replicas;
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::process::wait_until;
use warren_testkit::release::{Release, VERSION};

use crate::ledger::Ledger;
use crate::orders::{NAMESPACE, manifest};
use crate::replicas::{BINDING, NAME, publish_during};

/// The commit before the last change of a format on disk or between brokers.
const EARLIER: &str = "12c4a75";

/// Checks that each confirmed message survives both changes.
pub(crate) fn check(kubernetes: &Kubernetes, release: &Release) -> Result<()> {
    kubernetes.load_image(&broker_image(EARLIER)?)?;
    let earlier = format!("earlier/broker:{VERSION}");
    let replicas = Replicas {
        kubernetes,
        namespace: NAMESPACE,
        queue: NAME,
    };
    let spec = json!({"replicas": 3, "image": earlier, "storage": {"size": "1Gi"}});
    kubernetes.apply(&manifest(NAME, spec))?;
    replicas.wait_for(3)?;
    let mut ledger = Ledger::default();
    for (name, image) in [("upgrade", &release.broker.name), ("rollback", &earlier)] {
        let begin = Instant::now();
        publish_during(name, kubernetes, &mut ledger, || {
            replicas.patch(&json!({"image": image}))
        })?;
        wait_until(KUBERNETES_HANG, || {
            let images = replicas.images()?;
            Ok(images.len() == 3 && images.iter().all(|found| found == image))
        })?;
        replicas.wait_for(3)?;
        eprintln!(
            "{name}: all pods have the image {image} after {:.0?}",
            begin.elapsed()
        );
    }
    let reader = reader(&["orders", "keep"]);
    ledger.check(&found(Client::in_pod(
        kubernetes, NAMESPACE, BINDING, reader,
    )?)?)
}
