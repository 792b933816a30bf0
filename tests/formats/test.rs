//! Checks that this version still reads what earlier releases wrote.
//!
//! Each subdirectory is a *generation* of fixtures, named after the release that wrote it. Never edit or regenerate one: if a
//! test fails here, the change would also break somebody's upgrade.
//!
//! | File | Contents |
//! | --- | --- |
//! | `single.tar.gz`, `node-*.tar.gz` | the data directory of a killed broker, and the volumes of a killed three-node cluster |
//! | `members.txt` | the ids of those nodes |
//! | `backup.tar.gz` | the single broker's `file://` backup |
//! | `contents.json` | the definitions and messages in each of the above, as the release itself read them back |
//! | `manifests.yaml`, `schema.txt` | resources of all four kinds, and the fields of their CRDs |
//!
//! To add a generation, check out the release and run `WARREN_FIXTURES=<release> cargo test --test formats writer`.
//!
//! Old data can't reveal a change to what this version *writes*, which would break a rollback. `records` covers part of that, and
//! the tests named `*_format_is_stable` or `*_has_the_documented_format`, next to each encoder, cover the rest.

mod contents;
mod crds;
mod records;
mod writer;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use flate2::read::GzDecoder;
use serde_json::Value;
use warren_testkit::fixtures::{bystander, is_served};
use warren_testkit::{Broker, Cluster, DataDirectory};

#[test]
fn broker_opens_an_old_data_directory() -> Result<()> {
    for_each_generation(check_single)
}

#[test]
fn cluster_starts_on_old_volumes() -> Result<()> {
    for_each_generation(check_cluster)
}

#[test]
fn old_backup_verifies_and_restores() -> Result<()> {
    for_each_generation(check_backup)
}

fn check_single(generation: &Path) -> Result<()> {
    let directory = unpack(generation, "single")?;
    let broker = Broker::start(&directory)?;
    contents::check(&broker, generation)?;
    is_served(&mut bystander(&broker)?)
}

fn check_cluster(generation: &Path) -> Result<()> {
    let volumes = (0..3).map(|node| unpack(generation, &format!("node-{node}")));
    let mut cluster = Cluster::start_on(volumes.collect::<Result<_>>()?, "", "")?;
    // A node that had discarded its volume would still join, but under a new id.
    let first = cluster.leader()?;
    let members = cluster.node(first)?.api("/api/warren/members")?;
    let ids = fs::read_to_string(generation.join("members.txt"))?;
    ensure!(member_ids(&members) == ids, "new members: {members}");
    cluster.kill(first)?;
    let leader = cluster.node(cluster.leader_after(first)?)?;
    contents::check(leader, generation)?;
    is_served(&mut bystander(leader)?)
}

fn check_backup(generation: &Path) -> Result<()> {
    let backup = unpack(generation, "backup")?;
    let url = format!("file://{}", backup.path().display());
    let run = |arguments: &[&str]| -> Result<()> {
        let output = Broker::command(arguments)?.output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    run(&["backup", "verify", &url])?;
    let directory = DataDirectory::new()?;
    let data_dir = format!("--data-dir={}", directory.path().display());
    run(&["backup", "restore", &url, &data_dir])?;
    let broker = Broker::start(&directory)?;
    contents::check(&broker, generation)?;
    is_served(&mut bystander(&broker)?)
}

/// Returns the node ids in the response to `GET /api/warren/members`, sorted, one per line.
fn member_ids(members: &Value) -> String {
    let members = members.as_array().into_iter().flatten();
    let mut ids: Vec<_> = members.map(|it| format!("{}\n", it["node"])).collect();
    ids.sort();
    ids.concat()
}

/// Returns the directory that holds the generations.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("formats")
}

fn for_each_generation(check: impl Fn(&Path) -> Result<()>) -> Result<()> {
    let mut count = 0;
    for entry in fs::read_dir(root())? {
        let path = entry?.path();
        if path.is_dir() {
            check(&path).with_context(|| format!("fixtures in {}", path.display()))?;
            count += 1;
        }
    }
    ensure!(count > 0, "there are no fixtures");
    Ok(())
}

/// Extracts one of a generation's archives into a temporary directory.
fn unpack(generation: &Path, name: &str) -> Result<DataDirectory> {
    let directory = DataDirectory::new()?;
    let file = File::open(generation.join(format!("{name}.tar.gz")))?;
    tar::Archive::new(GzDecoder::new(file)).unpack(directory.path())?;
    Ok(directory)
}

/// Removes the object keys that `old` lacks from `new`, at any depth. Later versions may add fields.
fn remove_new_fields(new: &mut Value, old: &Value) {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            new.retain(|key, _| old.contains_key(key));
            for (key, value) in new {
                remove_new_fields(value, &old[key]);
            }
        }
        (Value::Array(new), Value::Array(old)) => {
            for (new, old) in new.iter_mut().zip(old) {
                remove_new_fields(new, old);
            }
        }
        _ => {}
    }
}
