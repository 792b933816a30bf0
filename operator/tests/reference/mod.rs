//! Renders a CustomResourceDefinition as a Markdown page of `docs/reference`.

use serde_json::Value;

/// Returns the page for a CustomResourceDefinition: one section for each object of its schema.
pub(crate) fn page(definition: &Value) -> String {
    let names = &definition["spec"]["names"];
    let version = &definition["spec"]["versions"][0];
    let schema = &version["schema"]["openAPIV3Schema"];

    let mut resource_names = vec![code(&names["plural"])];
    resource_names.extend(elements(&names["shortNames"]).iter().map(code));

    let mut blocks = vec![
        format!("# {}", text(&names["kind"])),
        "<!-- `make crds` generates this page from the types in operator/api. Do not edit. -->"
            .to_owned(),
        prose(text(&schema["description"])),
        format!(
            "- API version: `{}/{}`\n- Scope: {}\n- Names for `kubectl`: {}",
            text(&definition["spec"]["group"]),
            text(&version["name"]),
            text(&definition["spec"]["scope"]),
            resource_names.join(", "),
        ),
    ];
    add_fields(schema, "", &mut blocks);
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n") + "\n"
}

/// Adds the table of an object's fields, its validation rules, and the sections of nested objects.
fn add_fields(object: &Value, path: &str, blocks: &mut Vec<String>) {
    let mut rows = vec![
        "| field and type | description |".to_owned(),
        "| --- | --- |".to_owned(),
    ];
    let mut sections = Vec::new();
    for (name, field) in object["properties"].as_object().unwrap() {
        let field_path = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        let is_required = elements(&object["required"]).contains(&Value::from(name.as_str()));
        rows.push(row(name, field, &field_path, is_required));
        add_section(field, &field_path, &field["description"], &mut sections);
    }
    blocks.push(rows.join("\n"));

    let rules = rules(object);
    if !rules.is_empty() {
        blocks.push(format!("Validation rules:\n\n- {}", rules.join("\n- ")));
    }
    blocks.extend(sections);
}

/// Adds the section of the object that a field holds, directly or in a list or map.
fn add_section(schema: &Value, path: &str, description: &Value, blocks: &mut Vec<String>) {
    if has_section(schema, path) {
        // Deeper objects stay on the third level, because their headings have the whole path.
        let level = if path.contains('.') { "###" } else { "##" };
        blocks.push(format!("{level} `{path}`"));
        blocks.push(prose(text(description)));
        if let Some(default) = schema.get("default") {
            blocks.push(format!("Default: {}", code(default)));
        }
        add_fields(schema, path, blocks);
    } else if let Some(element) = element_of(schema) {
        let description = element.get("description").unwrap_or(description);
        add_section(element, &format!("{path}[]"), description, blocks);
    }
}

fn has_section(schema: &Value, path: &str) -> bool {
    schema["properties"].is_object() && kubernetes_type(path).is_none()
}

/// Returns the schema of a list's items or of a map's values.
fn element_of(schema: &Value) -> Option<&Value> {
    let element = schema
        .get("items")
        .or_else(|| schema.get("additionalProperties"))?;
    // `additionalProperties` can also be a boolean.
    element.is_object().then_some(element)
}

fn row(name: &str, field: &Value, path: &str, is_required: bool) -> String {
    let mut description = prose(text(&field["description"]));
    if is_required {
        description = format!("**Required.** {description}");
    }
    let mut lines = vec![description];
    lines.extend(constraints(field, path));
    // A `|` ends a table cell, even inside a code span.
    let cell = lines.join("<br>").replace('|', "\\|");
    format!("| `{name}`<br>{} | {cell} |", type_name(field, path))
}

fn type_name(schema: &Value, path: &str) -> String {
    if let Some(link) = kubernetes_type(path) {
        return link.to_owned();
    }
    if has_section(schema, path) {
        let anchor = path.replace(['.', '[', ']'], "").to_lowercase();
        return format!("[object](#{anchor})");
    }
    if let Some(element) = element_of(schema) {
        let element_type = type_name(element, &format!("{path}[]"));
        return match text(&schema["type"]) {
            "array" => format!("list of {element_type}"),
            _ => format!("map of {element_type}"),
        };
    }
    if schema["x-kubernetes-int-or-string"] == true {
        return "integer or string".to_owned();
    }
    if schema["format"] == "date-time" {
        return "string (RFC 3339)".to_owned();
    }
    schema["type"].as_str().unwrap_or("any").to_owned()
}

/// Returns a link to the documentation of the Kubernetes type at `path`, if the type is one.
fn kubernetes_type(path: &str) -> Option<&'static str> {
    let link = match path {
        "spec.affinity" => {
            "[Affinity](https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/#affinity-and-anti-affinity)"
        }
        "spec.allowedNamespaces" => {
            "[LabelSelector](https://kubernetes.io/docs/concepts/overview/working-with-objects/labels/#resources-that-support-set-based-requirements)"
        }
        "spec.imagePullSecrets[]" => {
            "[LocalObjectReference](https://kubernetes.io/docs/concepts/containers/images/#specifying-imagepullsecrets-on-a-pod)"
        }
        "spec.networkPolicy.clients[]"
        | "spec.networkPolicy.management[]"
        | "spec.networkPolicy.metrics[]" => {
            "[NetworkPolicyPeer](https://kubernetes.io/docs/concepts/services-networking/network-policies/#behavior-of-to-and-from-selectors)"
        }
        "spec.tolerations[]" => {
            "[Toleration](https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/)"
        }
        "spec.topologySpreadConstraints[]" => {
            "[TopologySpreadConstraint](https://kubernetes.io/docs/concepts/scheduling-eviction/topology-spread-constraints/)"
        }
        "status.conditions[]" => {
            "[Condition](https://pkg.go.dev/k8s.io/apimachinery/pkg/apis/meta/v1#Condition)"
        }
        _ => return None,
    };
    Some(link)
}

/// Returns the default and the constraints of a field, one on each line.
fn constraints(schema: &Value, path: &str) -> Vec<String> {
    const RANGES: [(&str, &str, &str); 4] = [
        ("Range", "minimum", "maximum"),
        ("Length", "minLength", "maxLength"),
        ("Items", "minItems", "maxItems"),
        ("Entries", "minProperties", "maxProperties"),
    ];
    let mut lines = Vec::new();
    if has_section(schema, path) {
        // The object's own section has its default and its rules.
        return lines;
    }
    if let Some(default) = schema.get("default") {
        lines.push(format!("*Default:* {}", code(default)));
    }
    if let Some(values) = schema.get("enum") {
        lines.push(format!("*Allowed values:* {}", code_list(values)));
    }
    for (label, minimum, maximum) in RANGES {
        match (schema[minimum].as_f64(), schema[maximum].as_f64()) {
            (Some(low), Some(high)) => lines.push(format!("*{label}:* {low} to {high}")),
            (Some(low), None) => lines.push(format!("*{label}:* at least {low}")),
            (None, Some(high)) => lines.push(format!("*{label}:* at most {high}")),
            (None, None) => {}
        }
    }
    if let Some(pattern) = schema.get("pattern") {
        lines.push(format!("*Pattern:* {}", code(pattern)));
    }
    if let Some(keys) = schema.get("x-kubernetes-list-map-keys") {
        lines.push(format!("*Unique by:* {}", code_list(keys)));
    }
    for rule in rules(schema) {
        lines.push(format!("*Validation:* {rule}"));
    }
    if let Some(element) = element_of(schema) {
        for line in constraints(element, &format!("{path}[]")) {
            lines.push(line.replacen(":*", " (each item):*", 1));
        }
    }
    lines
}

/// Returns the message of each validation rule, or its CEL expression if it has no message.
fn rules(schema: &Value) -> Vec<String> {
    elements(&schema["x-kubernetes-validations"])
        .iter()
        .map(|rule| match rule["message"].as_str() {
            Some(message) => prose(message),
            None => code(&rule["rule"]),
        })
        .collect()
}

/// Joins the lines of a description, and escapes Markdown and HTML outside of code spans.
fn prose(description: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in description.replace('\n', " ").chars() {
        if character == '`' {
            is_code = !is_code;
        }
        if !is_code && matches!(character, '\\' | '*' | '<' | '[') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Formats a value as a code span: a string without quotes, any other value as JSON.
fn code(value: &Value) -> String {
    match value.as_str() {
        Some(string) if !string.is_empty() => format!("`{string}`"),
        _ => format!("`{value}`"),
    }
}

/// Formats a list as code spans, without the `null` that the `enum` of an optional field contains.
fn code_list(list: &Value) -> String {
    let spans: Vec<String> = elements(list)
        .iter()
        .filter(|value| !value.is_null())
        .map(code)
        .collect();
    spans.join(", ")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn elements(list: &Value) -> &[Value] {
    match list {
        Value::Array(elements) => elements,
        _ => &[],
    }
}
