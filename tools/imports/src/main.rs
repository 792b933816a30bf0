//! `imports`: checks that all imports of the workspace run in one direction. It reads the sources and compiles nothing.
//!
//! Each library or binary with several top-level modules lists them in its documentation, as this one does below.
//! These rules apply:
//!
//! - Each top-level module appears once in the table, and imports only from the rows below its own.
//! - Files of one top-level module may import each other.
//! - A path through a re-export of the crate root imports the module that the item comes from.
//! - No module imports an item that the crate root defines, because the root is above all rows.
//! - Code under `#[cfg(test)]` and links in documentation are exempt.
//!
//! Cargo rejects only circles between crates, so [`walls`] also limits the dependencies of each crate.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `order`, `walls` | the rules for modules, and for crates |
//! | `table`, `root`, `paths` | readers of a crate: its table, the names in its root, and the paths that leave a module |
//! | `syntax`, `workspace` | helpers for syntax trees; the packages that cargo reports |

mod order;
mod paths;
mod root;
mod syntax;
mod table;
mod walls;
mod workspace;

use std::process::ExitCode;

use anyhow::{Context, Result};

use workspace::Workspace;

fn main() -> Result<ExitCode> {
    let workspace = Workspace::read()?;
    // Messages then show paths relative to the root of the checkout.
    std::env::set_current_dir(&workspace.root).context("enter the workspace")?;

    let mut violations = walls::check(walls::WALLS, &workspace.packages);
    violations.extend(walls::check_completeness(walls::WALLS, &workspace.packages));
    let mut crates = 0;
    for package in &workspace.packages {
        for root_file in &package.crate_roots {
            violations.extend(order::check(root_file)?);
            crates += 1;
        }
    }

    for violation in &violations {
        eprintln!("{violation}");
    }
    eprintln!(
        "imports of {crates} crates: {} violations",
        violations.len()
    );
    if violations.is_empty() {
        Ok(ExitCode::SUCCESS)
    } else {
        Ok(ExitCode::FAILURE)
    }
}
