//! Checks that resources written for an earlier release are still valid and still mean the same.
//!
//! `schema.txt` has one line for each field of the CRDs: its path, then its type and constraints as JSON. CEL rules are left out,
//! because no test can tell whether a new rule is stricter than the old one.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value, json};
use warren_client::credentials::Credentials;
use warren_crds::{MessageQueue, Migration, NamespaceQueue, QueueAccess, crds};
use warren_operator::message_queue::auth::default_user::DefaultUser;
use warren_operator::message_queue::auth::issuer_ca::ConfigMaps;
use warren_operator::message_queue::observe::{Observed, ObservedTls};
use warren_operator::message_queue::resources::Objects;
use warren_operator::message_queue::settings::Settings;
use warren_operator::message_queue::tls::{Certificates, PemPair};
use warren_operator::message_queue::validate::{Plan, validate};
use warren_operator::message_queue::watch::optional_apis::InstalledApis;
use warren_operator::scaling::JobRole;

use crate::{for_each_generation, remove_new_fields};

/// The schema keywords of each field, by a path such as `Queue/v1beta1.spec.bindings[].exchange`.
type Fields = BTreeMap<String, Map<String, Value>>;

#[test]
fn schema_is_compatible_with_old_ones() -> Result<()> {
    for_each_generation(check_schema)
}

#[test]
fn operator_accepts_old_manifests() -> Result<()> {
    for_each_generation(check_manifests)
}

#[test]
fn only_breaking_changes_are_reported() -> Result<()> {
    let old = r#"K {}
K.a {"type":"string","enum":["A","B"],"default":"A","maxLength":9,"minLength":2}"#;
    let breaks = |from: &str, to: &str| -> Result<bool> {
        Ok(!breaking_changes(&parse(old)?, &parse(&old.replace(from, to))?).is_empty())
    };
    for (from, to) in [
        ("K.a", "K.b"),
        ("string", "integer"),
        (r#","B""#, ""),
        (r#""default":"A""#, r#""default":"B""#),
        (":9", ":8"),
        (":2", ":3"),
        (":2", r#":2,"required":true"#),
        (":2", r#":2,"pattern":"a""#),
        ("K {}", "K {}\nK.b {\"required\":true}"),
    ] {
        assert!(breaks(from, to)?, "{from} to {to}");
    }
    for (from, to) in [
        (r#""B""#, r#""B","C""#),
        (":9", ":10"),
        (r#","minLength":2"#, ""),
        ("K {}", "K {}\nK.b {}\nK.b.c {\"required\":true}"),
    ] {
        assert!(!breaks(from, to)?, "{from} to {to}");
    }
    Ok(())
}

/// Writes `schema.txt`, and `manifests.yaml` from the samples that name every field.
pub(crate) fn write(generation: &Path) -> Result<()> {
    let mut schema = String::new();
    for (path, keywords) in current_fields() {
        schema += &format!("{path} {}\n", Value::Object(keywords));
    }
    fs::write(generation.join("schema.txt"), schema)?;
    let samples = [
        include_str!("../../deploy/samples/messagequeue-all-fields.yaml"),
        include_str!("../../deploy/samples/teams.yaml"),
        include_str!("../../deploy/samples/migration.yaml"),
    ];
    Ok(fs::write(
        generation.join("manifests.yaml"),
        samples.join("---\n"),
    )?)
}

pub(crate) fn check_schema(generation: &Path) -> Result<()> {
    let old = parse(&fs::read_to_string(generation.join("schema.txt"))?)?;
    let changes = breaking_changes(&old, &current_fields());
    ensure!(changes.is_empty(), "{}", changes.join("\n"));
    Ok(())
}

pub(crate) fn check_manifests(generation: &Path) -> Result<()> {
    for document in fs::read_to_string(generation.join("manifests.yaml"))?.split("\n---\n") {
        let manifest: Value = serde_saphyr::from_str(document)?;
        let name = format!("{} {}", manifest["kind"], manifest["metadata"]["name"]);
        check_manifest(manifest).context(name)?;
    }
    Ok(())
}

fn check_manifest(manifest: Value) -> Result<()> {
    match manifest["kind"].as_str() {
        Some("MessageQueue") => check_message_queue(serde_json::from_value(manifest)?)?,
        Some("Queue") => drop(serde_json::from_value::<NamespaceQueue>(manifest)?),
        Some("QueueAccess") => drop(serde_json::from_value::<QueueAccess>(manifest)?),
        Some("Migration") => drop(serde_json::from_value::<Migration>(manifest)?),
        _ => bail!("unknown kind"),
    }
    Ok(())
}

/// Validates a MessageQueue as the operator does before it creates any objects.
fn check_message_queue(mut queue: MessageQueue) -> Result<()> {
    queue.metadata.namespace = Some("default".into());
    queue.metadata.uid = Some("1".into());
    let credentials = Credentials {
        username: "operator".into(),
        password: "sesame".into(),
    };
    let certificates = Certificates {
        ca: PemPair::default(),
        leaf: PemPair::default(),
        leaf_not_after: 0,
        due_in: Duration::from_secs(60),
        overdue: None,
    };
    let observed = Observed {
        queue,
        objects: Objects::default(),
        volume_claim: None,
        default_user: DefaultUser {
            credentials,
            next: None,
            previous: None,
            rotated_for: None,
            metrics_token: None,
        },
        lacks_default_user: false,
        broker_names: Vec::new(),
        tls: ObservedTls::Managed(Box::new(certificates)),
        migrations: Vec::new(),
        issuer_config_maps: ConfigMaps::default(),
        apis: InstalledApis::default(),
        replication: None,
    };
    let settings = Settings {
        broker_image: "broker".into(),
        broker_image_pull_secrets: Vec::new(),
        cluster_domain: "cluster.local".into(),
        operator_namespace: None,
        operator_name: "operator".into(),
        has_assigned_ids: false,
        uses_ipv6: false,
        runbook_url: None,
        job_role: JobRole::default(),
    };
    Ok(validate(&Plan::new(&observed, &settings)?, &observed)?)
}

fn parse(text: &str) -> Result<Fields> {
    let mut fields = Fields::new();
    for line in text.lines() {
        let (path, keywords) = line.split_once(' ').context("a path and JSON")?;
        fields.insert(path.to_owned(), serde_json::from_str(keywords)?);
    }
    Ok(fields)
}

fn current_fields() -> Fields {
    let mut fields = Fields::new();
    for crd in crds() {
        for version in crd.spec.versions.iter().filter(|version| version.served) {
            let path = format!("{}/{}", crd.spec.names.kind, version.name);
            let schema = &json!(version.schema)["openAPIV3Schema"];
            add_fields(path, schema, false, &mut fields);
        }
    }
    fields
}

fn add_fields(path: String, schema: &Value, is_required: bool, fields: &mut Fields) {
    let mut keywords = schema.as_object().cloned().unwrap_or_default();
    for ignored in ["description", "title", "x-kubernetes-validations"] {
        keywords.remove(ignored);
    }
    let required = keywords.remove("required").unwrap_or_default();
    let properties = keywords.remove("properties").unwrap_or_default();
    for (name, field) in properties.as_object().into_iter().flatten() {
        let mut required = required.as_array().into_iter().flatten();
        let is_required = required.any(|it| it == name);
        add_fields(format!("{path}.{name}"), field, is_required, fields);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
        if let Some(element) = keywords.remove(keyword) {
            add_fields(format!("{path}{suffix}"), &element, false, fields);
        }
    }
    if is_required {
        keywords.insert("required".into(), true.into());
    }
    fields.insert(path, keywords);
}

/// Describes each change that could reject or reinterpret a resource that was valid under `old`.
fn breaking_changes(old: &Fields, new: &Fields) -> Vec<String> {
    let mut changes = Vec::new();
    for path in old.keys().filter(|path| !new.contains_key(*path)) {
        changes.push(format!("{path} was removed"));
    }
    for (path, after) in new {
        let Some(before) = old.get(path) else {
            let parent = path.rsplit_once('.').map_or("", |(parent, _)| parent);
            if old.contains_key(parent) && after.contains_key("required") {
                changes.push(format!("{path} is new and required"));
            }
            continue;
        };
        let added = after.keys().filter(|key| !before.contains_key(*key));
        for keyword in before.keys().chain(added) {
            let [from, to] = [before, after].map(|it| it.get(keyword).unwrap_or(&Value::Null));
            if !is_compatible(keyword, from, to) {
                changes.push(format!("{path}: {keyword} changed from {from} to {to}"));
            }
        }
    }
    changes
}

/// Returns whether a schema keyword may change like this. An absent keyword is `null`.
fn is_compatible(keyword: &str, from: &Value, to: &Value) -> bool {
    let bounds = from.as_f64().zip(to.as_f64());
    match keyword {
        "maximum" | "maxLength" | "maxItems" | "maxProperties" => {
            to.is_null() || bounds.is_some_and(|(from, to)| to >= from)
        }
        "minimum" | "minLength" | "minItems" | "minProperties" => {
            to.is_null() || bounds.is_some_and(|(from, to)| to <= from)
        }
        "enum" => match (from.as_array(), to.as_array()) {
            (Some(from), Some(to)) => from.iter().all(|value| to.contains(value)),
            _ => to.is_null(),
        },
        "required" | "pattern" => to.is_null() || to == from,
        "nullable" => from.is_null() || to == from,
        // An object's default also lists the defaults of its new fields.
        "default" => {
            let mut to = to.clone();
            remove_new_fields(&mut to, from);
            to == *from
        }
        _ => to == from,
    }
}
