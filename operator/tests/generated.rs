//! Checks that generated files are up to date.
//!
//! `WARREN_UPDATE=1 cargo test -p warren-operator` writes them.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod reference;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kube::CustomResourceExt;
use serde::Deserialize;
use serde_json::{Value, json};
use warren_crds::{MessageQueue, Migration, NamespaceQueue, QueueAccess, crds, crds_yaml, yaml_of};

fn root(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .join(path)
}

fn read(path: &str) -> String {
    fs::read_to_string(root(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

/// Compares a file with its expected content. With `WARREN_UPDATE` set, the file is written
/// instead.
fn check(path: &str, expected: &str) {
    if std::env::var_os("WARREN_UPDATE").is_some() {
        fs::write(root(path), expected).unwrap();
    }
    let found = fs::read_to_string(root(path)).unwrap_or_default();
    assert!(
        found == expected,
        "{path} is out of date: run WARREN_UPDATE=1 cargo test -p warren-operator"
    );
}

#[test]
fn the_printed_definition_is_checked_in() {
    for definition in crds() {
        let file = format!("crds/{}.yaml", definition.spec.names.plural);
        check(&file, &yaml_of(&[definition]).unwrap());
    }
}

#[test]
fn api_reference_is_checked_in() {
    for definition in crds() {
        let kind = definition.spec.names.kind.to_lowercase();
        let page = reference::page(&json!(definition));
        check(&format!("docs/reference/{kind}.md"), &page);
    }
}

#[test]
fn closed_standard_output_is_no_error() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut crds = Command::new(env!("CARGO_BIN_EXE_warren-operator"));
    let result = crds.arg("crds").stdout(writer).output().unwrap();
    assert!(
        result.status.success() && result.stderr.is_empty(),
        "{result:?}"
    );
}

#[test]
fn the_printed_definition_means_what_the_types_say() {
    let documents: Vec<Value> = serde_saphyr::from_multiple(&crds_yaml().unwrap()).unwrap();
    assert_eq!(json!(documents), json!(crds()));
}

/// The API server would add a default to stored objects, and GitOps tools would report a difference.
#[test]
fn specifications_other_than_the_message_queue_have_no_defaults() {
    for definition in &crds()[1..] {
        let fields = &schema_of(&json!(definition))["properties"];
        assert!(!fields["spec"].to_string().contains("\"default\":"));
        assert_eq!(fields["status"]["default"]["observedGeneration"], -1);
    }
}

#[test]
fn queues_have_the_same_settings_in_both_kinds() {
    let message_queue = schema_of(&json!(crds()[0]));
    let topology = &message_queue["properties"]["spec"]["properties"]["topology"];
    let entry = &topology["properties"]["queues"]["items"];
    let queue = &schema_of(&json!(crds()[1]))["properties"]["spec"];
    for field in [
        "type",
        "orderingKey",
        "fairnessKey",
        "limits",
        "arguments",
        "policy",
        "bindings",
        "deadLetters",
        "backoff",
    ] {
        assert!(entry["properties"][field].is_object(), "{field}");
        assert_eq!(entry["properties"][field], queue["properties"][field]);
    }
    for schema in [entry, queue] {
        let rules = schema["x-kubernetes-validations"].to_string();
        assert!(rules.contains("remove them from policy"), "{rules}");
    }
}

/// `kubectl delete all --all` would delete the kinds of the category `all`.
#[test]
fn each_kind_has_a_short_name_and_only_the_category_warren() {
    for definition in crds() {
        let names = definition.spec.names;
        assert_eq!(names.short_names.unwrap().len(), 1, "{}", names.kind);
        assert_eq!(names.categories.unwrap(), ["warren"], "{}", names.kind);
    }
}

#[test]
fn enums_are_in_camel_case_unless_others_define_their_values() {
    const OF_RABBITMQ: [&str; 5] = ["classic", "quorum", "stream", "queue", "exchange"];
    let mut schemas = vec![json!(crds())];
    while let Some(schema) = schemas.pop() {
        for value in schema["enum"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            let is_camel_case =
                !value.starts_with(char::is_lowercase) && !value.contains(['_', '-']);
            assert!(is_camel_case || OF_RABBITMQ.contains(&value), "{value}");
        }
        match schema {
            Value::Object(fields) => schemas.extend(fields.into_values()),
            Value::Array(items) => schemas.extend(items),
            _ => {}
        }
    }
}

fn schema_of(definition: &Value) -> Value {
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone()
}

#[test]
fn sample_names_every_field() {
    for definition in crds() {
        let file = match definition.spec.names.kind.as_str() {
            "MessageQueue" => "deploy/samples/messagequeue-all-fields.yaml",
            "Migration" => "deploy/samples/migration.yaml",
            _ => "deploy/samples/teams.yaml",
        };
        let sample = read(file);
        let is_in_name = |character: char| character.is_ascii_alphanumeric();
        let words: BTreeSet<&str> = sample.split(|character| !is_in_name(character)).collect();
        let schema = schema_of(&json!(definition));
        let mut fields = BTreeSet::new();
        add_fields(&schema["properties"]["spec"], &mut fields);
        let missing: Vec<&str> = fields
            .into_iter()
            .filter(|field| !words.contains(field))
            .collect();
        assert!(missing.is_empty(), "{file} lacks {missing:?}");
    }
}

/// Adds the names of all fields in `schema`, without those inside types of Kubernetes.
fn add_fields<'a>(schema: &'a Value, fields: &mut BTreeSet<&'a str>) {
    const KUBERNETES_TYPES: [&str; 6] = [
        "affinity",
        "allowedNamespaces",
        "namespaceSelector",
        "podSelector",
        "tolerations",
        "topologySpreadConstraints",
    ];
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        fields.insert(name);
        if !KUBERNETES_TYPES.contains(&name.as_str()) {
            add_fields(field, fields);
        }
    }
    let elements = ["items", "additionalProperties"].map(|name| schema.get(name));
    for element in elements.into_iter().flatten() {
        add_fields(element, fields);
    }
}

#[test]
fn kubectl_scale_finds_the_replicas() {
    let crd = serde_json::to_value(MessageQueue::crd()).unwrap();
    let scale =
        json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    assert_eq!(crd["spec"]["versions"][0]["subresources"]["scale"], scale);
}

#[test]
fn the_definition_fits_kubectls_annotation() {
    // `kubectl apply` stores the object in an annotation, and annotations hold 262,144 bytes.
    let size = serde_json::to_string(&MessageQueue::crd()).unwrap().len();
    assert!(size < 200_000, "{size} octets");
}

#[test]
fn the_chart_carries_the_same_definition() {
    let definition = crds_yaml().unwrap();
    assert!(
        !definition.contains("{{"),
        "the definition would be taken for a template"
    );
    check(
        "charts/warren/templates/crds.yaml",
        &format!("{{{{- if .Values.crds.enabled }}}}\n{definition}{{{{- end }}}}\n"),
    );
}

#[test]
fn the_chart_carries_the_same_dashboards() {
    let mut names: Vec<_> = fs::read_dir(root("deploy/grafana"))
        .unwrap()
        .map(|file| file.unwrap().file_name())
        .collect();
    names.sort();
    for name in names.iter().map(|name| name.to_str().unwrap()) {
        check(
            &format!("charts/warren/dashboards/{name}"),
            &read(&format!("deploy/grafana/{name}")),
        );
    }
    assert_eq!(
        fs::read_dir(root("charts/warren/dashboards"))
            .unwrap()
            .count(),
        names.len()
    );
}

/// An alert's `runbook_url` points at the heading with its name.
#[test]
fn alerts_and_runbooks_match() {
    let rules = read("deploy/prometheus/rules.yaml") + &read("charts/warren/alerts.yaml");
    let alerts: BTreeSet<&str> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .collect();
    let page = read("docs/troubleshooting/alerts.md");
    let runbooks: BTreeSet<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("### "))
        .collect();
    assert!(!alerts.is_empty());
    let unmatched: Vec<_> = alerts.symmetric_difference(&runbooks).collect();
    assert!(unmatched.is_empty(), "no alert or runbook: {unmatched:?}");
}

#[test]
fn every_field_is_documented() {
    for definition in crds() {
        let schema = schema_of(&json!(definition));
        for part in ["spec", "status"] {
            check_documented(&schema["properties"][part], part);
        }
    }
}

/// Checks that all fields of this API have a description. Types of Kubernetes lack some.
fn check_documented(schema: &Value, path: &str) {
    assert!(
        schema["description"].is_string(),
        "{path} has no description"
    );
    let own = ![
        "clients",
        "management",
        "metrics",
        "affinity",
        "tolerations",
        "topologySpreadConstraints",
        "conditions",
        "imagePullSecrets",
    ]
    .iter()
    .any(|foreign| path.ends_with(foreign));
    for (name, field) in schema["properties"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|_| own)
    {
        check_documented(field, &format!("{path}.{name}"));
    }
}

#[test]
fn chart_and_program_have_the_same_version() {
    let chart = yaml(&read("charts/warren/Chart.yaml"));
    assert_eq!(chart["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
}

/// Documentation, samples and comments name the images with a version.
#[test]
fn files_name_images_of_this_version() {
    let mut files = vec!["deploy/Dockerfile".to_owned(), "README.md".to_owned()];
    for directory in ["deploy/samples", "crds"] {
        let entries = fs::read_dir(root(directory)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        files.extend(names.map(|name| format!("{directory}/{name}")));
    }
    files.extend(pages("docs"));
    let mut versions = 0;
    for file in files.iter().filter(|file| root(file).is_file()) {
        let text = read(file);
        for image in ["/broker:", "/operator:", "charts/warren --version "] {
            for rest in text.split(image).skip(1) {
                let end = rest.find(|next: char| next != '.' && !next.is_ascii_digit());
                let version = &rest[..end.unwrap_or(rest.len())];
                if !version.is_empty() {
                    assert_eq!(version, env!("CARGO_PKG_VERSION"), "{file} after {image}");
                    versions += 1;
                }
            }
        }
    }
    assert!(versions > 10, "only {versions} places name a version");
}

#[test]
fn each_sample_ends_with_its_message_queue() {
    for file in fs::read_dir(root("deploy/samples")).unwrap() {
        let path = file.unwrap().path();
        let mut documents: Vec<Value> =
            serde_saphyr::from_multiple(&fs::read_to_string(&path).unwrap()).unwrap();
        let sample = documents.pop().unwrap();
        assert_eq!(sample["kind"], "MessageQueue", "{path:?}");
        for object in documents.iter().chain([&sample]) {
            check_resource(object, &path.display().to_string());
        }
    }
}

#[test]
fn manifests_in_the_docs_match_the_crds() {
    let mut resources = 0;
    for page in pages("docs") {
        let text = read(&page);
        // Odd parts are fenced blocks. A manifest may be part of a shell command.
        for block in text.split("```").skip(1).step_by(2) {
            let Some(start) = block.find("\napiVersion: ") else {
                continue;
            };
            let is_heredoc_end = |line: &&str| ["EOF", "YAML"].contains(line);
            let lines = block[start..].lines();
            let manifest: Vec<_> = lines.take_while(|it| !is_heredoc_end(it)).collect();
            let objects: Vec<Value> = serde_saphyr::from_multiple(&manifest.join("\n"))
                .unwrap_or_else(|error| panic!("{page}: {error}"));
            resources += objects
                .iter()
                .filter(|it| check_resource(it, &page))
                .count();
        }
    }
    assert!(resources > 20, "only {resources} resources were found");
}

/// Returns the Markdown files in a directory and its subdirectories.
fn pages(directory: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root(directory)).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        let path = format!("{directory}/{name}");
        if root(&path).is_dir() {
            found.extend(pages(&path));
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
    found
}

/// Checks that one of our resources has only known fields of the right types. Returns false for any other kind.
fn check_resource(object: &Value, file: &str) -> bool {
    let decoded = match object["kind"].as_str() {
        Some("MessageQueue") => MessageQueue::deserialize(object).map(|it| json!(it)),
        Some("Queue") => NamespaceQueue::deserialize(object).map(|it| json!(it)),
        Some("QueueAccess") => QueueAccess::deserialize(object).map(|it| json!(it)),
        Some("Migration") => Migration::deserialize(object).map(|it| json!(it)),
        _ => return false,
    };
    let decoded = decoded.unwrap_or_else(|error| panic!("{file}: {error}"));
    // The types would drop an unknown field.
    check_contained(object, &decoded, &format!("{file}: "));
    true
}

fn check_contained(part: &Value, whole: &Value, path: &str) {
    match part {
        Value::Object(fields) => {
            fields.iter().for_each(|(key, value)| {
                check_contained(value, &whole[key], &format!("{path}.{key}"))
            });
        }
        Value::Array(items) => {
            items
                .iter()
                .enumerate()
                .for_each(|(at, item)| check_contained(item, &whole[at], &format!("{path}[{at}]")));
        }
        _ => assert_eq!(part, whole, "{path}"),
    }
}

/// A value of the chart that a user sets.
struct ChartValue {
    path: String,
    default: Value,
    description: String,
}

/// All values in the order of `values.yaml`, with their descriptions. Fails if only the schema or
/// only the file has a value.
fn chart_values() -> Vec<ChartValue> {
    let schema: Value = serde_json::from_str(&read("charts/warren/values.schema.json")).unwrap();
    let mut values = Vec::new();
    collect(
        &yaml(&read("charts/warren/values.yaml")),
        &schema,
        "",
        &mut values,
    );
    values
}

fn collect(defaults: &Value, schema: &Value, path: &str, values: &mut Vec<ChartValue>) {
    let properties = schema["properties"].as_object().unwrap();
    assert_eq!(
        schema["additionalProperties"], false,
        "{path} takes any key"
    );
    for name in properties.keys().filter(|name| *name != "global") {
        assert!(
            defaults.get(name).is_some(),
            "{path}{name} is in the schema and not in values.yaml"
        );
    }
    for (name, default) in defaults.as_object().unwrap() {
        let path = format!("{path}{name}");
        let schema = &properties[name];
        if schema["properties"].is_object() {
            collect(default, schema, &format!("{path}."), values);
        } else {
            let description = schema["description"]
                .as_str()
                .unwrap_or_else(|| panic!("{path} has no description"));
            values.push(ChartValue {
                path,
                default: default.clone(),
                description: description.into(),
            });
        }
    }
}

#[test]
fn the_charts_readme_lists_its_values() {
    const MARK: &str =
        "<!-- This table is generated from values.schema.json and values.yaml. -->\n";
    let readme = read("charts/warren/README.md");
    let (text, _) = readme
        .split_once(MARK)
        .expect("README.md has the mark before its table");
    let mut table = String::from("\n| value | default | meaning |\n| --- | --- | --- |\n");
    for ChartValue {
        path,
        default,
        description,
    } in chart_values()
    {
        table.push_str(&format!("| `{path}` | `{default}` | {description} |\n"));
    }
    check("charts/warren/README.md", &format!("{text}{MARK}{table}"));
}
