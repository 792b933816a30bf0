//! Small crates with planted violations.

use std::fs;

use super::check;

const TABLE: &str = "\
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | [`high`] | code that uses `low` |
//! | `middle`, [`peer`](mod@peer) | code |
//! | `low` | code |
";

const ITEMS: &str = "\
mod high;
mod low;
mod middle;
mod peer;
pub use high::{High, inner::{self, Deep as Renamed}};
pub use self::low::Low;
pub use crate::inner::Twice;
pub use anyhow::{Result, anyhow};
pub use other_crate::*;
extern crate alloc;
const LIMIT: usize = 1;
macro_rules! of_root { () => {} }
";

const UPWARD: &str = "`middle` imports `high`, which is in a higher row";

/// Checks a crate with four empty modules, after `files` have replaced or extended it.
fn try_check(files: &[(&str, &str)]) -> anyhow::Result<Vec<String>> {
    let directory = tempfile::tempdir()?;
    let root = format!("{TABLE}{ITEMS}");
    let defaults = [
        ("lib.rs", root.as_str()),
        ("high.rs", ""),
        ("middle/mod.rs", ""),
        ("peer.rs", ""),
        ("low.rs", ""),
    ];
    for (name, source) in defaults.iter().chain(files) {
        let path = directory.path().join(name);
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(path, source)?;
    }
    let prefix = format!("{}/", directory.path().display());
    let violations = check(&directory.path().join("lib.rs"))?;
    Ok(violations
        .iter()
        .map(|it| it.replace(&prefix, ""))
        .collect())
}

#[track_caller]
fn assert_passes(files: &[(&str, &str)]) {
    assert_eq!(try_check(files).unwrap(), [""; 0], "{files:?}");
}

#[track_caller]
fn assert_fails(files: &[(&str, &str)], expected: &str) {
    let found = try_check(files).unwrap();
    assert!(
        matches!(&found[..], [only] if only.contains(expected)),
        "{files:?}: {found:?}"
    );
}

fn middle(source: &str) -> [(&str, &str); 1] {
    [("middle/mod.rs", source)]
}

#[test]
fn message_has_file_line_both_modules_and_remedy() {
    assert_eq!(
        try_check(&middle("\nuse crate::{\n low::A,\n high::{B, C},\n};")).unwrap(),
        [
            "middle/mod.rs:4: `middle` imports `high`, which is in a higher row of the table in lib.rs. \
          Move the item to a lower row, pass it as an argument, or reorder the rows."
        ]
    );
}

#[test]
fn imports_from_lower_rows_own_module_and_other_crates_pass() {
    for source in [
        "use crate::low::*;",
        "use super::low::{self, A};",
        "use crate::{Low, Result, anyhow, alloc, FromGlob};",
        "use crate::middle::A;",
        "use high::A; fn f() { ::high::f(); self::high::f() }",
        "mod inner { use super::*; use super::high; }",
        "pub(crate) struct A(pub(super) u8); m! { pub(crate) struct B(pub(super) u8); }",
        "impl A { fn f(&self) { self.0; m!(self, \"crate::high\") } }",
    ] {
        assert_passes(&middle(source));
    }
}

#[test]
fn upward_path_fails_in_every_position() {
    for source in [
        "use crate::high;",
        "pub use crate::high::*;",
        "use crate::{low, high::{self as other}};",
        "use {std::fs, crate::high::A};",
        "fn f() { use crate::high::A; }",
        "fn f() { crate::high::f() }",
        "fn f(_: Vec<Option<crate::high::A>>) {}",
        "fn f() { let crate::high::A { .. } = g(); }",
        "fn f() { <u8 as crate::high::T>::f() }",
        "impl crate::high::T for A {}",
        "fn f() { crate::high::m!() }",
        "fn f() { println!(\"{}\", g([crate::high::f::<u8>()])) }",
        "fn f() { m!(A { a: crate::high::B }) }",
        "m! { use crate::{low, high::A}; }",
        "macro_rules! m { () => { $crate::high::f() } }",
        "struct A { #[arg(value_parser = crate::high::f)] a: u8 }",
        "struct A { #[serde(with = \"crate::high\")] a: u8 }",
    ] {
        assert_fails(&middle(source), UPWARD);
    }
}

#[test]
fn chain_of_super_fails_if_it_leaves_the_module() {
    for source in [
        "use super::high;",
        "use self::super::high;",
        "mod a { fn f() { super::super::high::f() } }",
        "mod a { use super::{super::high}; }",
        "mod a { m!(super::super::high::A); }",
    ] {
        assert_fails(&middle(source), UPWARD);
    }
}

#[test]
fn files_of_submodules_are_read() {
    for (declaration, file, steps) in [
        ("mod a;", "middle/a.rs", 2),
        ("mod a;", "middle/a/mod.rs", 2),
        ("mod a { mod b; }", "middle/a/b.rs", 3),
        ("#[path = \"other.rs\"] mod a;", "middle/other.rs", 2),
    ] {
        let source = format!("use {}high;", "super::".repeat(steps));
        assert_fails(
            &[("middle/mod.rs", declaration), (file, &source)],
            &format!("{file}:1: {UPWARD}"),
        );
    }
}

#[test]
fn import_from_the_same_row_fails() {
    assert_fails(
        &middle("use crate::peer::A;"),
        "`middle` imports `peer`, which is in the same row",
    );
}

#[test]
fn re_export_of_the_root_counts_as_its_module() {
    for name in ["High", "inner::A", "Renamed", "Twice"] {
        assert_fails(&middle(&format!("use crate::{name};")), UPWARD);
    }
}

#[test]
fn item_of_the_root_is_above_all_rows() {
    assert_fails(
        &[("high.rs", "use crate::LIMIT;")],
        "`high` imports `LIMIT` from the crate root",
    );
    assert_fails(
        &middle("of_root!();"),
        "imports `of_root` from the crate root",
    );
}

#[test]
fn import_of_the_whole_root_fails() {
    for source in [
        "use crate::*;",
        "use super::*;",
        "use crate as root;",
        "use crate::{self as root};",
    ] {
        assert_fails(&middle(source), "`middle` imports the whole crate root");
    }
}

#[test]
fn root_that_hides_the_origin_of_names_fails() {
    for root in [
        format!("{TABLE}{ITEMS}pub use high::*;"),
        format!("{TABLE}#[macro_use] {ITEMS}"),
    ] {
        assert_fails(&[("lib.rs", &root)], "hides which module");
    }
}

#[test]
fn test_code_and_documentation_are_exempt() {
    for source in [
        "#[cfg(test)] use crate::high;",
        "#[cfg(test)] mod file_that_is_not_read;",
        "#[cfg(all(unix, test))] fn f(_: crate::high::A) {}",
        "#![cfg(test)] use crate::high;",
        "impl A { #[cfg(test)] fn f(_: crate::high::A) {} }",
        "fn f() { #[cfg(test)] crate::high::f(); }",
        "/// See [`crate::high`].\nstruct A;",
    ] {
        assert_passes(&middle(source));
    }
    assert_passes(&[("lib.rs", &format!("{TABLE}{ITEMS}#[cfg(test)] mod tests;"))]);
}

#[test]
fn code_that_also_exists_outside_tests_is_checked() {
    for condition in ["not(test)", "any(test, unix)", "all(unix, not(test))"] {
        assert_fails(
            &middle(&format!("#[cfg({condition})] use crate::high;")),
            UPWARD,
        );
    }
}

#[test]
fn table_must_name_each_module_once() {
    for (row, item, expected) in [
        ("", "mod new {}", "lib.rs:20: `new` is missing in the table"),
        (
            "//! | `old` | |\n",
            "",
            "lib.rs:8: the table names `old`, which is no",
        ),
        (
            "//! | `low` | |\n",
            "",
            "lib.rs:8: the table names `low` twice",
        ),
    ] {
        assert_fails(
            &[("lib.rs", &format!("{TABLE}{row}{ITEMS}{item}"))],
            expected,
        );
    }
}

#[test]
fn crate_needs_a_table_if_it_has_several_modules() {
    assert_passes(&[("lib.rs", "mod low; #[cfg(test)] mod tests;")]);
    assert_fails(&[("lib.rs", "mod low; mod high;")], "has no table");
}

#[test]
fn unreadable_module_is_an_error() {
    assert!(try_check(&middle("mod missing;")).is_err());
    assert!(try_check(&middle("fn (")).is_err());
}
