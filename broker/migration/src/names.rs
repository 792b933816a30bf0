//! Formats the names of objects for warnings and errors.

use std::fmt::Display;

/// How many objects a message names before it just counts the rest.
const LISTED: usize = 10;

/// Returns `'name' in 'vhost'`.
pub(crate) fn label(vhost: &str, name: &str) -> String {
    format!("'{name}' in '{vhost}'")
}

/// Lists the first names in quotes, and counts the others.
pub(crate) fn names(all: impl IntoIterator<Item = impl Display>) -> String {
    list(all.into_iter().map(|name| format!("'{name}'")))
}

/// Lists the first items, and counts the others.
pub(crate) fn list(all: impl IntoIterator<Item = String>) -> String {
    let mut all = all.into_iter();
    let first: Vec<_> = all.by_ref().take(LISTED).collect();
    match all.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
