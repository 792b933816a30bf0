//! The definitions file of a cluster.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::Result;
use serde_json::json;
use warren_testkit::{Cluster, request_as};

/// Writes definitions in which the user `app` has this password.
fn write_definitions(path: &Path, password: &str) -> Result<()> {
    let definitions = json!({"users": [
        {"name": "guest", "password": "guest", "tags": ["administrator"]},
        {"name": "app", "password": password, "tags": ["management"]},
    ]});
    Ok(fs::write(path, definitions.to_string())?)
}

/// Lets another node lead, and checks that `app` then has this password.
fn expect_password_after_leadership_transfer(cluster: &Cluster, password: &str) -> Result<()> {
    cluster.wait_until_complete()?;
    let last = cluster.leader()?;
    cluster.command(&["cluster", "transfer-leadership"])?;
    let leader = cluster.node(cluster.leader_after(last)?)?;
    cluster.wait_until_follows(last)?;
    let login = format!("app:{password}");
    let (status, _) = request_as(&login, leader.management, "GET", "/api/whoami", None)?;
    assert_eq!(status, 200, "{login}");
    Ok(())
}

fn reports_problem(cluster: &Cluster) -> Result<bool> {
    let problems = cluster
        .node(cluster.leader()?)?
        .api("/api/warren/problems")?;
    Ok(problems.to_string().contains("definitions_incomplete"))
}

#[test]
fn new_leader_loads_each_change_of_the_file_once() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let path = file.path();
    write_definitions(path, "first")?;
    let cluster = Cluster::start_with(3, &format!("definitions = {path:?}"), "")?;

    let user = json!({"password": "changed", "tags": ["management"]});
    cluster
        .node(cluster.leader()?)?
        .put("/api/users/app", &user)?;
    expect_password_after_leadership_transfer(&cluster, "changed")?;

    for password in ["second", "first"] {
        write_definitions(path, password)?;
        expect_password_after_leadership_transfer(&cluster, password)?;
    }
    Ok(())
}

#[test]
fn mistake_in_the_file_ends_no_running_node() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let path = file.path();
    write_definitions(path, "first")?;
    let mut cluster = Cluster::start_with(3, &format!("definitions = {path:?}"), "")?;
    let policy = json!({"name": "short", "pattern": "", "definition": {"max-lenght": 1}});
    fs::write(path, json!({"policies": [policy]}).to_string())?;

    expect_password_after_leadership_transfer(&cluster, "first")?;
    assert!(reports_problem(&cluster)?);
    cluster.wait_until_complete()?;

    let follower = cluster.followers()?[0];
    cluster.kill(follower)?;
    assert!(cluster.start_node(follower).is_err());
    Ok(())
}

#[test]
fn older_copy_of_the_file_is_not_loaded() -> Result<()> {
    // The link stands for the directories of two hosts.
    let directory = tempfile::tempdir()?;
    let link = directory.path().join("host");
    let outdated = tempfile::tempdir()?;
    write_definitions(&outdated.path().join("users.json"), "old")?;
    symlink(&outdated, &link)?;
    let config = format!("definitions = {:?}", link.join("users.json"));
    let cluster = Cluster::start_with(3, &config, "")?;
    let updated = tempfile::tempdir()?;
    write_definitions(&updated.path().join("users.json"), "new")?;

    for (host, is_outdated) in [(&updated, false), (&outdated, true)] {
        fs::remove_file(&link)?;
        symlink(host, &link)?;
        expect_password_after_leadership_transfer(&cluster, "new")?;
        assert_eq!(reports_problem(&cluster)?, is_outdated);
    }
    Ok(())
}
