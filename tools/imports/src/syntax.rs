//! Helpers for the syntax trees of syn.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use syn::punctuated::Punctuated;
use syn::{Attribute, Expr, Lit, Meta, Token, UseTree};

/// The name that [`flatten`] uses for a glob.
pub(crate) const GLOB: &str = "*";

/// Reads and parses a file of Rust.
pub(crate) fn parse(file: &Path) -> Result<syn::File> {
    let source =
        std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    syn::parse_file(&source)
        .map_err(|error| anyhow!("{}:{}: {error}", file.display(), error.span().start().line))
}

/// Returns whether the attributes exclude their item from all builds except tests.
pub(crate) fn is_test_only(attributes: &[Attribute]) -> bool {
    attributes
        .iter()
        .any(|attribute| attribute.path().is_ident("cfg") && has_test_condition(&attribute.meta))
}

/// Returns whether an argument of `cfg(…)` or `all(…)` is true only in tests.
fn has_test_condition(list: &Meta) -> bool {
    let Meta::List(list) = list else {
        return false;
    };
    let Ok(conditions) = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)
    else {
        return false;
    };
    conditions.iter().any(|condition| {
        let name = condition.path();
        name.is_ident("test") || (name.is_ident("all") && has_test_condition(condition))
    })
}

/// Returns the text of an attribute of the form `#[name = "text"]`.
pub(crate) fn text_of(attribute: &Attribute, name: &str) -> Option<String> {
    if let Meta::NameValue(pair) = &attribute.meta
        && pair.path.is_ident(name)
        && let Expr::Lit(value) = &pair.value
        && let Lit::Str(text) = &value.lit
    {
        return Some(text.value());
    }
    None
}

/// One path of a `use` declaration.
#[derive(Debug)]
pub(crate) struct UsedPath {
    pub(crate) segments: Vec<String>,
    /// The name that the declaration binds, or [`GLOB`].
    pub(crate) name: String,
    pub(crate) line: usize,
}

/// Returns all paths of a `use` tree. `a::{self, b as c}` has the paths `a` and `a::b`, with the names `a` and `c`.
pub(crate) fn flatten(tree: &UseTree) -> Vec<UsedPath> {
    let (last, name, span) = match tree {
        UseTree::Group(group) => return group.items.iter().flat_map(flatten).collect(),
        UseTree::Path(parent) => {
            return with_parent(&parent.ident.to_string(), flatten(&parent.tree));
        }
        UseTree::Name(leaf) => (
            leaf.ident.to_string(),
            leaf.ident.to_string(),
            leaf.ident.span(),
        ),
        UseTree::Rename(leaf) => (
            leaf.ident.to_string(),
            leaf.rename.to_string(),
            leaf.ident.span(),
        ),
        UseTree::Glob(glob) => (GLOB.to_owned(), GLOB.to_owned(), glob.star_token.span),
    };
    vec![UsedPath {
        segments: vec![last],
        name,
        line: span.start().line,
    }]
}

fn with_parent(parent: &str, mut paths: Vec<UsedPath>) -> Vec<UsedPath> {
    for path in &mut paths {
        if path.segments == ["self"] {
            path.segments.clear();
        }
        if path.name == "self" {
            path.name = parent.to_owned();
        }
        path.segments.insert(0, parent.to_owned());
    }
    paths
}
