//! The names in the root of a crate, and where each comes from.

use std::collections::{BTreeMap, BTreeSet};

use syn::{Item, ItemMod};

use crate::syntax::{GLOB, UsedPath, flatten, is_test_only};

/// The names that paths of the form `crate::name` can reach.
#[derive(Default)]
pub(crate) struct Root<'a> {
    /// The top-level modules, except those of tests.
    pub(crate) modules: Vec<&'a ItemMod>,
    /// The macros that the root defines. Modules use them without a path.
    pub(crate) macros: BTreeSet<String>,
    /// Other items that the root defines.
    items: BTreeSet<String>,
    /// The names that `use` binds, each with the first segments of its paths. A type and a function may share a name.
    uses: BTreeMap<String, BTreeSet<String>>,
    /// The first segment and the line of each glob.
    globs: Vec<(String, usize)>,
    /// The names that `extern crate` binds.
    crates: BTreeSet<String>,
}

/// The place that defines a name of the root.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A top-level module, or a module inside it.
    Module(String),
    /// The root itself.
    Root,
    /// Another crate.
    External,
}

impl<'a> Root<'a> {
    pub(crate) fn of(file: &'a syn::File) -> Self {
        let mut root = Self::default();
        for item in &file.items {
            match item {
                Item::Mod(module) if !is_test_only(&module.attrs) => root.modules.push(module),
                Item::Use(declaration) if !is_test_only(&declaration.attrs) => {
                    for path in flatten(&declaration.tree) {
                        root.add_use(path);
                    }
                }
                Item::ExternCrate(declaration) if declaration.ident != "self" => {
                    let name = match &declaration.rename {
                        Some((_, name)) => name,
                        None => &declaration.ident,
                    };
                    root.crates.insert(name.to_string());
                }
                Item::Macro(definition) => {
                    root.macros
                        .extend(definition.ident.iter().map(ToString::to_string));
                }
                _ => root.items.extend(defined_name(item)),
            }
        }
        root
    }

    fn add_use(&mut self, path: UsedPath) {
        let mut segments = path.segments.into_iter();
        let Some(first) = segments.find(|segment| segment != "crate" && segment != "self") else {
            return;
        };
        if path.name == GLOB {
            self.globs.push((first, path.line));
        } else {
            self.uses.entry(path.name).or_default().insert(first);
        }
    }

    /// Returns whether the crate has this top-level module.
    pub(crate) fn has_module(&self, name: &str) -> bool {
        self.modules.iter().any(|module| module.ident == name)
    }

    /// Returns the origins of `crate::name`.
    pub(crate) fn origins(&self, name: &str) -> Vec<Origin> {
        let origins = self.follow(name, &mut BTreeSet::new());
        if !origins.is_empty() {
            return origins;
        }
        // The root has no visible declaration of the name. It comes from a glob, or else from a macro in the root.
        if self.globs.is_empty() {
            vec![Origin::Root]
        } else {
            vec![Origin::External]
        }
    }

    /// Follows `use` declarations to the definitions of `name`. Returns nothing if the root does not declare it.
    fn follow<'b>(&'b self, name: &'b str, seen: &mut BTreeSet<&'b str>) -> Vec<Origin> {
        if self.has_module(name) {
            return vec![Origin::Module(name.to_owned())];
        }
        if self.items.contains(name) {
            return vec![Origin::Root];
        }
        if self.crates.contains(name) {
            return vec![Origin::External];
        }
        let mut origins = Vec::new();
        // `use anyhow::anyhow` refers to its own name.
        if seen.insert(name) {
            for first in self.uses.get(name).into_iter().flatten() {
                let further = self.follow(first, seen);
                if further.is_empty() {
                    origins.push(Origin::External);
                }
                origins.extend(further);
            }
        }
        origins
    }

    /// Returns the lines that make names of a module visible in the root without listing them.
    pub(crate) fn lines_that_hide_origins(&self) -> Vec<usize> {
        let mut lines = Vec::new();
        for (first, line) in &self.globs {
            let origins = self.follow(first, &mut BTreeSet::new());
            if origins.iter().any(|origin| *origin != Origin::External) {
                lines.push(*line);
            }
        }
        for attribute in self.modules.iter().flat_map(|module| &module.attrs) {
            if attribute.path().is_ident("macro_use") {
                lines.push(attribute.pound_token.span.start().line);
            }
        }
        lines
    }
}

fn defined_name(item: &Item) -> Option<String> {
    let name = match item {
        Item::Const(item) => &item.ident,
        Item::Enum(item) => &item.ident,
        Item::Fn(item) => &item.sig.ident,
        Item::Static(item) => &item.ident,
        Item::Struct(item) => &item.ident,
        Item::Trait(item) => &item.ident,
        Item::Type(item) => &item.ident,
        Item::Union(item) => &item.ident,
        _ => return None,
    };
    Some(name.to_string())
}
