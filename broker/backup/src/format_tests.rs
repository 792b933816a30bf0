//! The exact JSON that a backup and a restore store. Other releases read it, so a field may be added with a default, but never
//! renamed or removed.

use serde::Serialize;
use serde::de::DeserializeOwned;
use warren_contract::names::{BACKUP_DIVERGED, BACKUP_LOSS, DEMOTED, RESTORED, SHOVELS_STOPPED};

use crate::heartbeat::Beat;
use crate::manifest::Manifest;
use crate::parameters::Restored;
use crate::restore::State;

/// Removes the line breaks and indentation of a literal.
fn compact(json: &str) -> String {
    json.split_whitespace().collect()
}

#[track_caller]
fn assert_round_trips<T: Serialize + DeserializeOwned>(json: &str) {
    let value: T = serde_json::from_str(json).unwrap();
    assert_eq!(serde_json::to_string(&value).unwrap(), compact(json));
}

#[test]
fn manifest_format_is_stable() {
    let json = compact(
        r#"{"format":1,"release":"0.1.0","cluster":"ab","process":11,"number":5,"base":5,"origin":2,"follows_gap":true,
           "follows_restart":true,"follows_loss":true,"loss":"l","recent_loss":{"noticed":12,"demotion":"d"},"copied":13,"demotion":"d",
           "start":{"time":1,"segment":7,"offset":8232,"term":9,"index":990},
           "earlier":[{"time":2,"segment":7,"offset":8232,"term":9,"index":990}],
           "end":{"time":3,"segment":7,"offset":8232,"term":9,"index":990},"digest":14,
           "appended":{"7":{"len":65536,"parts":[
           {"object":"5-a","offset":8192,"len":40,"crc32c":15,"lz4":true,"lz4_len":30,"has_corrupt_records":true}]}},
           "contents":{"checkpoint":{"id":[3,980],"file":{"len":185,"parts":[
           {"object":"5-b","offset":0,"len":185,"crc32c":16,"lz4":false}]}},"segments":{"6":{"len":65536,"parts":[]}}}}"#,
    );
    let stored = format!("{json}\n4144615381\n");
    let manifest = Manifest::decode(5, stored.as_bytes()).unwrap();
    assert_eq!(String::from_utf8(manifest.encode()).unwrap(), stored);
}

#[test]
fn heartbeat_format_is_stable() {
    assert_round_trips::<Beat>(
        r#"{"id":1,"time":2,"period_seconds":3,"written":{"index":4,"time":5},"committed":{"index":6,"time":7}}"#,
    );
}

/// A standby keeps this on its volume across an upgrade.
#[test]
fn download_state_format_is_stable() {
    assert_round_trips::<State>(
        r#"{"cluster":"ab","origin":2,"moment":{"time":3,"segment":7,"offset":8232,"term":9,"index":990},"number":5,
           "process":11,"digest":14,"recent_loss":{"noticed":12,"demotion":null},"has_corrupt_records":true,
           "checkpoint":"checkpoint","used":{"wal-00000007":8232}}"#,
    );
}

/// These are global parameters in the message log.
#[test]
fn parameter_format_is_stable() {
    for takeover in ["restore", "switchover", "failover", "automatic"] {
        let json = r#"{"cluster":"ab","original":"cd","source":"s3://b","time":"2027-01-01T00:00:00Z",
            "settings":{"source":"s3://b","time":1,"standby":true,"demotion":"d"},"takeover":"TAKEOVER","corruption":"c",
            "missing_until":"2027-01-01T00:00:01Z","predecessor":{"cluster":"ef","index":9}}"#;
        assert_round_trips::<Restored>(&json.replace("TAKEOVER", takeover));
    }
    assert_eq!(
        [
            RESTORED,
            DEMOTED,
            BACKUP_DIVERGED,
            BACKUP_LOSS,
            SHOVELS_STOPPED
        ]
        .join(" "),
        "warren_restored warren_demoted warren_backup_diverged warren_backup_loss warren_shovels_stopped"
    );
}
