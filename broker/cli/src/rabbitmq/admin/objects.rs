//! The objects of `rabbitmqadmin`, with their paths in the management API.

use hyper::Method;
use serde_json::{Value, json};

use super::arguments::Arguments;
use super::{body, path};

/// A kind of objects.
#[derive(Debug)]
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// The path of the list.
    pub(super) list: &'static str,
    /// The path of an object. Fields replace the names in braces.
    object: &'static str,
    /// The columns of a list.
    pub(super) columns: &'static [&'static str],
}

const fn kind(
    name: &'static str,
    list: &'static str,
    object: &'static str,
    columns: &'static [&'static str],
) -> Kind {
    Kind {
        name,
        list,
        object,
        columns,
    }
}

const POLICY: &[&str] = &[
    "vhost",
    "name",
    "pattern",
    "apply-to",
    "definition",
    "priority",
];

const KINDS: &[Kind] = &[
    kind(
        "queue",
        "/api/queues",
        "/api/queues/{vhost}/{name}",
        &["name", "messages"],
    ),
    kind(
        "exchange",
        "/api/exchanges",
        "/api/exchanges/{vhost}/{name}",
        &["name", "type"],
    ),
    kind(
        "binding",
        "/api/bindings",
        "",
        &["source", "destination", "routing_key"],
    ),
    kind(
        "vhost",
        "/api/vhosts",
        "/api/vhosts/{name}",
        &["name", "messages"],
    ),
    kind("user", "/api/users", "/api/users/{name}", &["name", "tags"]),
    kind(
        "permission",
        "/api/permissions",
        "/api/permissions/{vhost}/{user}",
        &["vhost", "user", "configure", "write", "read"],
    ),
    kind(
        "topic_permission",
        "/api/topic-permissions",
        "/api/topic-permissions/{vhost}/{user}",
        &["vhost", "user", "exchange", "write", "read"],
    ),
    kind(
        "policy",
        "/api/policies",
        "/api/policies/{vhost}/{name}",
        POLICY,
    ),
    kind(
        "operator_policy",
        "/api/operator-policies",
        "/api/operator-policies/{vhost}/{name}",
        POLICY,
    ),
    kind(
        "parameter",
        "/api/parameters",
        "/api/parameters/{component}/{vhost}/{name}",
        &["vhost", "component", "name", "value"],
    ),
    kind(
        "vhost_limit",
        "/api/vhost-limits",
        "/api/vhost-limits/{vhost}/{name}",
        &["vhost", "value"],
    ),
    kind(
        "connection",
        "/api/connections",
        "/api/connections/{name}",
        &["name", "user", "channels"],
    ),
    kind("channel", "/api/channels", "", &["name", "user"]),
    kind(
        "consumer",
        "/api/consumers",
        "",
        &["queue.name", "consumer_tag", "ack_required"],
    ),
    kind("node", "/api/nodes", "", &["name", "type", "mem_used"]),
];

/// Returns a field, or an error that names it.
pub(super) fn field<'a>(arguments: &'a Arguments, name: &str) -> Result<&'a str, String> {
    let value = arguments.fields.get(name);
    value
        .map(String::as_str)
        .ok_or_else(|| format!("mandatory argument '{name}' required"))
}

impl Kind {
    /// Finds a kind by its name, also in the plural.
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        let name = name.replace('-', "_").replace("policies", "policy");
        let singular = name.strip_suffix('s').unwrap_or(&name);
        KINDS.iter().find(|kind| kind.name == singular)
    }

    /// Returns whether the list of a single virtual host has a path of its own.
    pub(super) fn has_vhost(&self) -> bool {
        self.object.contains("{vhost}") || self.name == "binding"
    }

    /// Returns the path of the object in the arguments.
    pub(super) fn path(&self, arguments: &Arguments) -> Result<String, String> {
        if self.name == "binding" {
            let key = arguments
                .fields
                .get("properties_key")
                .or_else(|| arguments.fields.get("routing_key"))
                .filter(|key| !key.is_empty())
                .map_or("~", String::as_str);
            return Ok(format!("{}/{}", bindings(arguments)?, path("{}", &[key])));
        }
        let segments = self.object.split('/').map(|segment| {
            let name = segment
                .strip_prefix('{')
                .and_then(|name| name.strip_suffix('}'));
            match name {
                None => Ok(segment.to_owned()),
                Some("vhost") => Ok(path("{}", &[vhost(arguments)])),
                Some(name) => Ok(path("{}", &[field(arguments, name)?])),
            }
        });
        let segments: Result<Vec<_>, String> = segments.collect();
        let path = segments?.join("/");
        if path.is_empty() {
            return Err(format!("a {} cannot be declared or deleted", self.name));
        }
        Ok(path)
    }

    /// Returns the request that declares the object in the arguments.
    pub(super) fn declaration(
        &self,
        arguments: &Arguments,
    ) -> Result<(Method, String, Value), String> {
        let mut body = body(arguments);
        if self.name == "binding" {
            body.entry("routing_key").or_insert_with(|| "".into());
            return Ok((Method::POST, bindings(arguments)?, body.into()));
        }
        if matches!(self.name, "queue" | "exchange") {
            body.entry("durable").or_insert(json!(true));
        }
        match self.name {
            "queue" => {
                let kind = body.remove("queue_type").or_else(|| body.remove("type"));
                let queue = body.entry("arguments").or_insert_with(|| json!({}));
                let Value::Object(queue) = queue else {
                    return Err(format!(
                        "arguments is {queue}, but must be a JSON object such as {{\"x-max-length\":10}}"
                    ));
                };
                queue.extend(kind.map(|kind| ("x-queue-type".to_owned(), kind)));
            }
            "exchange" => drop(field(arguments, "type")?),
            "user" => drop(body.entry("tags").or_insert_with(|| "".into())),
            "policy" | "operator_policy" => {
                let target = body.remove("apply_to").unwrap_or_else(|| "all".into());
                body.insert("apply-to".to_owned(), target);
            }
            _ => {}
        }
        Ok((Method::PUT, self.path(arguments)?, body.into()))
    }
}

fn vhost(arguments: &Arguments) -> &str {
    let field = arguments.fields.get("vhost").map(String::as_str);
    field.or_else(|| arguments.option("vhost")).unwrap_or("/")
}

/// Returns the path of all bindings between the source and the destination in the arguments.
fn bindings(arguments: &Arguments) -> Result<String, String> {
    let destination_type = arguments.fields.get("destination_type").map(String::as_str);
    let letter = if destination_type == Some("exchange") {
        "e"
    } else {
        "q"
    };
    let [source, destination] = [
        field(arguments, "source")?,
        field(arguments, "destination")?,
    ];
    Ok(path(
        "/api/bindings/{}/e/{}/{}/{}",
        &[vhost(arguments), source, letter, destination],
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declaration(line: &str) -> Result<(Method, String, Value), String> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let arguments = Arguments::parse(&words)?;
        Kind::find(&arguments.words[1])
            .expect("known")
            .declaration(&arguments)
    }

    #[test]
    fn declarations_are_requests_to_the_management_api() {
        for (line, path, body) in [
            (
                r#"declare queue name=a/b durable=true arguments={"x-max-length":5}"#,
                "/api/queues/%2F/a%2Fb",
                json!({"name": "a/b", "durable": true, "arguments": {"x-max-length": 5}}),
            ),
            (
                "-V shop declare queue --name orders --type quorum",
                "/api/queues/shop/orders",
                json!({"name": "orders", "durable": true, "arguments": {"x-queue-type": "quorum"}}),
            ),
            (
                "declare binding source=a destination=b",
                "/api/bindings/%2F/e/a/q/b",
                json!({"source": "a", "destination": "b", "routing_key": ""}),
            ),
            (
                "declare permission vhost=shop user=app configure=.* write=.* read=.*",
                "/api/permissions/shop/app",
                json!({"vhost": "shop", "user": "app", "configure": ".*", "write": ".*", "read": ".*"}),
            ),
            (
                r#"declare policy name=p pattern=.* definition={"max-length":5} apply-to=queues"#,
                "/api/policies/%2F/p",
                json!({"name": "p", "pattern": ".*", "definition": {"max-length": 5}, "apply-to": "queues"}),
            ),
        ] {
            let (_, declared_path, declared_body) = declaration(line).expect(line);
            assert_eq!(
                (declared_path.as_str(), declared_body),
                (path, body),
                "{line}"
            );
        }
    }

    #[test]
    fn arguments_of_a_queue_are_a_json_object() {
        let error = declaration("declare queue name=a type=quorum arguments=5").unwrap_err();
        assert!(error.contains("arguments is 5, but must be"), "{error}");
    }

    #[test]
    fn missing_argument_is_named() {
        let error = declaration("declare queue durable=true").unwrap_err();
        assert_eq!(error, "mandatory argument 'name' required");
        assert!(
            declaration("declare exchange name=a")
                .unwrap_err()
                .contains("'type'")
        );
    }
}
