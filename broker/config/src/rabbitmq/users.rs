//! Converts the definitions path, and the default user that RabbitMQ creates only if there are no definitions.

use super::Entry;
use super::convert::{Converter, boolean};
use super::unsupported::ignored;
use crate::sections::default_variables::GUEST;
use crate::sections::{DefaultCredentials, FirstUser, StoredUser};

/// Keys that hold the path to the definitions.
const DEFINITIONS: [&str; 3] = [
    "load_definitions",
    "management.load_definitions",
    "definitions.local.path",
];

/// The keys that describe the default user.
const USER: [&str; 4] = [
    "default_user",
    "default_pass",
    "default_user_tags",
    "default_permissions",
];

/// Converts the definitions and `default_vhost`, and returns the first user.
pub(super) fn convert(converter: &mut Converter<'_>) -> FirstUser {
    let vhost = converter.take("default_vhost");
    converter.converted.default_vhost = vhost.map(|entry| entry.value.clone());
    let of_other_image = [
        converter
            .take("other_image.password")
            .filter(|entry| entry.value != GUEST),
        converter
            .take("other_image.definitions")
            .filter(|entry| entry.is_enabled()),
    ];
    if let Some(definitions) = definitions(converter) {
        let reason = format!(
            "with {}, RabbitMQ creates no default user; add the user to the definitions, or set WARREN_DEFAULT_USER and \
             WARREN_DEFAULT_PASS",
            definitions.key
        );
        for entry in USER.map(|key| converter.take_section(key)).concat() {
            converter.note(ignored(entry, &reason));
        }
        return FirstUser::Absent;
    }
    if let Some(entry) = of_other_image.into_iter().flatten().next()
        && converter.get("default_pass").is_none()
        && converter
            .value("default_user")
            .is_none_or(|name| name == GUEST)
    {
        let reason = "it belongs to Bitnami's image, where it disables the `guest` password, so the broker creates no \
            default user; set RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS, or load_definitions";
        converter.note(ignored(entry, reason));
        for key in USER {
            converter.take_section(key);
        }
        return FirstUser::Absent;
    }
    let named_by = USER.iter().flat_map(|key| converter.section(key)).next();
    if named_by.is_none() && vhost.is_none() {
        return FirstUser::BuiltIn;
    }
    FirstUser::Stored(StoredUser {
        credentials: credentials(converter),
        tags: tags(converter),
        permissions: permissions(converter),
        named_by: named_by.map(|entry| entry.name().to_owned()),
    })
}

/// Converts the definitions path. Returns an entry that makes RabbitMQ load definitions, if any.
fn definitions<'e>(converter: &mut Converter<'e>) -> Option<&'e Entry> {
    let mut paths = Vec::new();
    for key in DEFINITIONS {
        paths.extend(converter.take(key).filter(|entry| entry.value != "none"));
    }
    let Some(first) = paths.first().copied() else {
        // Ignoring the URL isn't safe: its definitions could change a password or revoke a permission.
        if let Some(url) = converter.take("definitions.https.url") {
            converter.refuse(url, "the broker does not download definitions; mount the file and set load_definitions to it");
        }
        // Any key in this section makes RabbitMQ skip the default user.
        let mut others = converter.section("definitions").into_iter();
        return others.find(|entry| entry.value != "none");
    };
    converter.set("definitions", first.value.as_str(), first);
    // Ignoring a second source isn't safe: it could change a password or revoke a permission.
    let url = converter.take("definitions.https.url");
    for other in paths.into_iter().chain(url) {
        if other.value != first.value {
            let text = format!(
                "points to different definitions than {}, but the broker loads one path; put all files in one \
                 directory and keep one key",
                first.key
            );
            converter.refuse(other, text);
        }
    }
    Some(first)
}

fn credentials(converter: &mut Converter<'_>) -> DefaultCredentials {
    let name = converter.take("default_user");
    let password = converter.take("default_pass");
    for entry in name.into_iter().chain(password) {
        // An empty value must have come from a file, since empty variables count as unset.
        if entry.value.is_empty() {
            converter.refuse(
                entry,
                "must not be empty; set a value or remove the variable",
            );
        } else if entry.value.starts_with("encrypted:") {
            let text = "is encrypted, and the broker cannot decrypt it; use RABBITMQ_DEFAULT_PASS_FILE or a plain value";
            converter.refuse(entry, text);
        }
    }
    if let (Some(name), None) = (name, password)
        && name.value != GUEST
    {
        let key = name
            .name()
            .replace("_USER", "_PASS")
            .replace("_user", "_pass");
        converter.refuse(name, format!("needs a password in {key}"));
    }
    let [name, password] = [name, password].map(|entry| entry.map_or(GUEST, |entry| &entry.value));
    DefaultCredentials::new(name, password, "default_user")
}

fn tags(converter: &mut Converter<'_>) -> Vec<String> {
    let entries = converter.take_section("default_user_tags");
    if entries.is_empty() {
        return vec!["administrator".to_owned()];
    }
    let mut tags = Vec::new();
    for entry in entries {
        if let Some(tag) = entry.key.strip_prefix("default_user_tags.")
            && converter.parse(entry, boolean) == Some(true)
        {
            tags.push(tag.to_owned());
        }
    }
    tags
}

/// Returns the patterns for configure, write and read.
fn permissions(converter: &mut Converter<'_>) -> [String; 3] {
    let [configure, write, read] = ["configure", "write", "read"]
        .map(|name| converter.take(&format!("default_permissions.{name}")));
    // In Erlang terms, the three patterns are a list.
    let listed = [1, 2, 3].map(|index| converter.take(&format!("default_permissions.{index}")));
    let entries = match listed {
        [None, None, None] => [configure, write, read],
        listed => listed,
    };
    let [_, write_pattern, read_pattern] = entries.map(|entry| entry.map(|entry| &entry.value));
    if let Some(entry) = entries.into_iter().flatten().next()
        && entries.contains(&None)
    {
        let text = "needs all of configure, write and read; add the missing patterns";
        converter.refuse(entry, text);
    } else if let Some(entry) = read
        && write_pattern != read_pattern
    {
        let text = "differs from default_permissions.write, and RabbitMQ 4 swaps these two patterns; use one pattern \
            for both, or create the user with definitions";
        converter.refuse(entry, text);
    }
    entries.map(|entry| entry.map_or(".*", |entry| &entry.value).to_owned())
}
