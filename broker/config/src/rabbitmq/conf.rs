//! Parses `rabbitmq.conf`: `key = value` lines, with comments starting at `#`.

use std::ffi::OsString;

use super::files::File;
use super::{Entry, InvalidSettings};

/// Reads all settings of a file.
pub(super) fn parse(
    file: &File,
    variables: &[(OsString, OsString)],
    invalid: &mut InvalidSettings,
) -> Vec<Entry> {
    let mut entries = Vec::new();
    if has_escaped_line_ends(&file.text) {
        let text = "separates the settings in this file instead of a real line break; write the file with printf \
            instead of echo";
        invalid.add_at(file.origin(1), r"\n", text);
        return entries;
    }
    for (index, line) in file.text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let origin = file.origin(index + 1);
        let setting = line.split_once('=').map(|(key, value)| (key.trim(), value));
        let Some((key, value)) = setting.filter(|(key, _)| is_key(key)) else {
            let text = if line.starts_with("include ") {
                "is not supported; copy the settings of that file here, or put it into /etc/rabbitmq/conf.d"
            } else {
                "is not a setting; write it as `listeners.tcp.default = 5672`"
            };
            invalid.add_at(origin, line, text);
            continue;
        };
        match expand(unquote(value), variables) {
            Ok(value) if value.is_empty() => invalid.add_at(origin, key, "is missing a value"),
            Ok(value) => entries.push(Entry {
                // A backslash escapes a dot inside a name, as in `loopback_users.first\.last`.
                key: key.replace(r"\.", "."),
                value,
                origin,
            }),
            Err(text) => invalid.add_at(origin, key, text),
        }
    }
    entries
}

/// Returns whether a script wrote all settings on one line, separated by a literal `\n`. `echo` expands `\n` in
/// RabbitMQ's Debian image but not in BusyBox, and if that line starts with a comment, every setting would be silently
/// lost.
fn has_escaped_line_ends(text: &str) -> bool {
    let is_setting = |part: &str| {
        part.split_once('=')
            .is_some_and(|(key, _)| is_key(key.trim()))
    };
    text.lines().count() == 1 && text.split(r"\n").skip(1).any(is_setting)
}

/// Returns whether `text` looks like a key. Strict, so that an invisible character can't turn an access restriction
/// into an ignored unknown key.
fn is_key(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && !text.contains(char::is_whitespace)
}

/// Strips a trailing comment, or the quotes around a value, which may then contain `#`.
fn unquote(value: &str) -> &str {
    let value = value.trim();
    let quoted = value
        .strip_prefix('\'')
        .and_then(|rest| rest.split_once('\''));
    quoted.map_or_else(
        || value.split('#').next().unwrap_or_default().trim_end(),
        |(quoted, _)| quoted,
    )
}

/// Expands `$(NAME)` references to environment variables.
fn expand(value: &str, variables: &[(OsString, OsString)]) -> Result<String, String> {
    let mut expanded = String::new();
    let mut rest = value;
    while let Some((before, (name, after))) = rest
        .split_once("$(")
        .and_then(|(before, rest)| Some((before, rest.split_once(')')?)))
    {
        let variable = variables.iter().find(|(other, _)| *other == *name);
        let text = variable
            .and_then(|(_, value)| value.to_str())
            .ok_or_else(|| {
                format!("refers to the environment variable {name}, which is not set")
            })?;
        expanded = expanded + before + text;
        rest = after;
    }
    Ok(expanded + rest)
}
