//! Finds the paths in a top-level module that go through the crate root.
//!
//! Only these paths can reach another top-level module. A bare path such as `queue::Queue` starts with another crate,
//! with an item of its own module, or with a name that a `use` has imported, and that `use` is found.

use std::mem;
use std::path::{Path, PathBuf};

use anyhow::{Error, Result};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, ItemMod, ItemUse, Macro, Meta, UseTree, Visibility};

use crate::syntax::{GLOB, flatten, is_test_only, parse, text_of};

/// A place that refers to the crate root.
#[derive(Debug)]
pub(crate) struct Reference {
    pub(crate) file: PathBuf,
    pub(crate) line: usize,
    pub(crate) target: Target,
}

/// The part of the crate root that a [`Reference`] uses.
#[derive(Debug)]
pub(crate) enum Target {
    /// One name, as in `crate::name::Item`.
    Name(String),
    /// All names, as in `use crate::*` and `use crate as root`.
    Everything,
    /// A macro that is called without a path. The root may define it.
    BareMacro(String),
}

/// Returns the references of a top-level module that `root_file` declares, and of all modules inside it.
///
/// # Errors
/// A file of the module is missing or has a syntax error.
pub(crate) fn references(root_file: &Path, module: &ItemMod) -> Result<Vec<Reference>> {
    let mut finder = Finder {
        place: Place {
            file: root_file.to_owned(),
            directory: root_file.with_file_name(""),
            depth: 0,
        },
        references: Vec::new(),
        error: None,
    };
    finder.visit_item_mod(module);
    match finder.error {
        Some(error) => Err(error),
        None => Ok(finder.references),
    }
}

struct Finder {
    place: Place,
    references: Vec<Reference>,
    /// The methods of [`Visit`] cannot return an error.
    error: Option<Error>,
}

/// The module that the [`Finder`] is in.
struct Place {
    file: PathBuf,
    /// The directory with the files of its submodules.
    directory: PathBuf,
    /// The number of `super` that lead to the crate root.
    depth: usize,
}

impl Place {
    /// Returns the place of a submodule.
    fn of_submodule(&self, module: &ItemMod) -> Self {
        let name = module.ident.to_string();
        let mut directory = self.directory.join(name.trim_start_matches("r#"));
        let explicit_path = module.attrs.iter().find_map(|it| text_of(it, "path"));
        let file = if module.content.is_some() {
            self.file.clone()
        } else if let Some(path) = explicit_path {
            let file = self.file.with_file_name(path);
            directory = file.with_file_name("");
            file
        } else if directory.join("mod.rs").exists() {
            directory.join("mod.rs")
        } else {
            directory.with_extension("rs")
        };
        Self {
            file,
            directory,
            depth: self.depth + 1,
        }
    }

    /// Returns the segments after the crate root, or `None` if the path stays in its module or is of another crate.
    fn after_root<'a>(&self, segments: &'a [String]) -> Option<&'a [String]> {
        let relative = match segments.first()?.as_str() {
            "crate" => return Some(&segments[1..]),
            "self" => &segments[1..],
            _ => segments,
        };
        let steps_up = relative.iter().take_while(|name| *name == "super").count();
        if steps_up < self.depth {
            return None;
        }
        Some(&relative[steps_up..])
    }
}

impl Finder {
    fn add(&mut self, line: usize, target: Target) {
        self.references.push(Reference {
            file: self.place.file.clone(),
            line,
            target,
        });
    }

    fn add_path(&mut self, line: usize, segments: &[String]) {
        match self.place.after_root(segments) {
            None => {}
            Some([name, ..]) if name != GLOB => self.add(line, Target::Name(name.clone())),
            Some(_) => self.add(line, Target::Everything),
        }
    }

    /// Finds paths in the arguments of a macro or an attribute, which syn does not parse.
    fn scan(&mut self, tokens: TokenStream, is_attribute: bool) {
        let tokens = Vec::from_iter(tokens);
        let mut rest = tokens.as_slice();
        while let Some(first) = rest.first() {
            let length = path_length(rest);
            match first {
                TokenTree::Group(group) => self.scan(group.stream(), is_attribute),
                // serde and schemars take paths as strings.
                TokenTree::Literal(literal) if is_attribute => {
                    let text = literal.to_string();
                    let segments =
                        Vec::from_iter(text.trim_matches('"').split("::").map(str::to_owned));
                    if segments.len() > 1 {
                        self.add_path(literal.span().start().line, &segments);
                    }
                }
                // A single `crate` or `super` is a visibility.
                TokenTree::Ident(_) if length > 1 => {
                    let path = TokenStream::from_iter(rest[..length].iter().cloned());
                    self.scan_path(path);
                }
                _ => {}
            }
            rest = &rest[length..];
        }
    }

    fn scan_path(&mut self, path: TokenStream) {
        // The grammar of `use` covers plain paths, too.
        if let Ok(tree) = syn::parse2::<UseTree>(path) {
            for used in flatten(&tree) {
                self.add_path(used.line, &used.segments);
            }
        }
    }
}

/// Returns the number of tokens in the path at the start of `tokens`, or 1 if they start with something else.
fn path_length(tokens: &[TokenTree]) -> usize {
    let is_colon = |token: &TokenTree| matches!(token, TokenTree::Punct(it) if it.as_char() == ':');
    let is_segment = |token: &TokenTree| match token {
        TokenTree::Ident(_) => true,
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        TokenTree::Punct(punctuation) => punctuation.as_char() == '*',
        TokenTree::Literal(_) => false,
    };
    let mut length = 1;
    while let [TokenTree::Ident(_), first, second, next, ..] = &tokens[length - 1..]
        && is_colon(first)
        && is_colon(second)
        && is_segment(next)
    {
        length += 3;
    }
    length
}

/// Defines methods of [`Visit`] that skip a node under `#[cfg(test)]`. syn has no trait for nodes with attributes.
macro_rules! skip_test_code {
    ($($method:ident: $node:ident),* $(,)?) => {$(
        fn $method(&mut self, node: &syn::$node) {
            if !is_test_only(&node.attrs) {
                visit::$method(self, node);
            }
        }
    )*};
}

impl Visit<'_> for Finder {
    fn visit_item_mod(&mut self, module: &ItemMod) {
        if is_test_only(&module.attrs) {
            return;
        }
        let inner = self.place.of_submodule(module);
        let outer = mem::replace(&mut self.place, inner);
        if let Some((_, items)) = &module.content {
            for item in items {
                self.visit_item(item);
            }
        } else {
            match parse(&self.place.file) {
                Ok(file) => self.visit_file(&file),
                Err(error) => self.error = Some(error),
            }
        }
        self.place = outer;
    }

    fn visit_item_use(&mut self, declaration: &ItemUse) {
        if is_test_only(&declaration.attrs) {
            return;
        }
        for used in flatten(&declaration.tree) {
            self.add_path(used.line, &used.segments);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        let segments = Vec::from_iter(path.segments.iter().map(|it| it.ident.to_string()));
        if let Some(first) = path.segments.first() {
            self.add_path(first.ident.span().start().line, &segments);
        }
        // Generic arguments contain further paths.
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &Macro) {
        if let Some(name) = call.path.get_ident() {
            self.add(
                name.span().start().line,
                Target::BareMacro(name.to_string()),
            );
        }
        self.visit_path(&call.path);
        self.scan(call.tokens.clone(), false);
    }

    fn visit_attribute(&mut self, attribute: &Attribute) {
        if let Meta::List(list) = &attribute.meta {
            self.scan(list.tokens.clone(), true);
        }
    }

    /// `pub(crate)` and `pub(super)` import nothing.
    fn visit_visibility(&mut self, _: &Visibility) {}

    skip_test_code! {
        visit_file: File,
        visit_item_const: ItemConst,
        visit_item_enum: ItemEnum,
        visit_item_fn: ItemFn,
        visit_item_impl: ItemImpl,
        visit_item_macro: ItemMacro,
        visit_item_static: ItemStatic,
        visit_item_struct: ItemStruct,
        visit_item_trait: ItemTrait,
        visit_item_type: ItemType,
        visit_impl_item_const: ImplItemConst,
        visit_impl_item_fn: ImplItemFn,
        visit_trait_item_fn: TraitItemFn,
        visit_field: Field,
        visit_field_value: FieldValue,
        visit_variant: Variant,
        visit_arm: Arm,
        visit_local: Local,
        visit_stmt_macro: StmtMacro,
        visit_expr_block: ExprBlock,
        visit_expr_call: ExprCall,
        visit_expr_if: ExprIf,
        visit_expr_method_call: ExprMethodCall,
    }
}
