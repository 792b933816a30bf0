//! Compares the imports of a crate with its table of modules.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;

use crate::paths::{Target, references};
use crate::root::{Origin, Root};
use crate::syntax::parse;
use crate::table::{self, Entry};

/// Returns a message for each violation in the crate that has this root file.
///
/// # Errors
/// A file of the crate is missing or has a syntax error.
pub(crate) fn check(root_file: &Path) -> Result<Vec<String>> {
    let syntax = parse(root_file)?;
    let mut check = Check {
        root_file,
        root: Root::of(&syntax),
        rows: BTreeMap::new(),
        violations: Vec::new(),
    };
    if let Some(entries) = table::read(&syntax.attrs) {
        check.compare_modules(entries);
        check.compare_imports()?;
    } else if check.root.modules.len() > 1 {
        check.report(
            root_file,
            1,
            "the crate has several modules, but its documentation has no table under `# Modules`. \
             Add one like that in tools/imports/src/main.rs.",
        );
    }
    Ok(check.violations)
}

struct Check<'a> {
    root_file: &'a Path,
    root: Root<'a>,
    /// The row of each module in the table. The top row has the number 0.
    rows: BTreeMap<String, usize>,
    violations: Vec<String>,
}

impl Check<'_> {
    /// Checks that the table names each module once, and fills [`Self::rows`].
    fn compare_modules(&mut self, entries: Vec<Entry>) {
        for Entry { module, row, line } in entries {
            if !self.root.has_module(&module) {
                let problem =
                    format!("the table names `{module}`, which is no top-level module. Remove it.");
                self.report(self.root_file, line, &problem);
            } else if self.rows.insert(module.clone(), row).is_some() {
                let problem = format!("the table names `{module}` twice. Remove one of them.");
                self.report(self.root_file, line, &problem);
            }
        }
        for module in self.root.modules.clone() {
            let name = module.ident.to_string();
            if !self.rows.contains_key(&name) {
                let problem = format!(
                    "`{name}` is missing in the table under `# Modules`. Add it above the modules that it imports."
                );
                self.report(self.root_file, module.ident.span().start().line, &problem);
            }
        }
    }

    fn compare_imports(&mut self) -> Result<()> {
        for line in self.root.lines_that_hide_origins() {
            self.report(
                self.root_file,
                line,
                "a glob or `macro_use` in the crate root hides which module a name comes from. Import each name.",
            );
        }
        for module in self.root.modules.clone() {
            let importer = module.ident.to_string();
            for reference in references(self.root_file, module)? {
                if let Some(problem) = self.judge(&importer, &reference.target) {
                    self.report(&reference.file, reference.line, &problem);
                }
            }
        }
        Ok(())
    }

    /// Returns the problem and its remedy, if the module `importer` must not use `target`.
    fn judge(&self, importer: &str, target: &Target) -> Option<String> {
        let (name, origins) = match target {
            Target::Name(name) => (name, self.root.origins(name)),
            Target::BareMacro(name) if self.root.macros.contains(name) => {
                (name, vec![Origin::Root])
            }
            Target::BareMacro(_) => return None,
            Target::Everything => {
                return Some(format!(
                    "`{importer}` imports the whole crate root, which is above all modules. Import each name from its module."
                ));
            }
        };
        origins.iter().find_map(|origin| match origin {
            Origin::External => None,
            Origin::Module(imported) => self.compare_rows(importer, imported),
            Origin::Root => Some(format!(
                "`{importer}` imports `{name}` from the crate root, which is above all modules. \
                 Move `{name}` to `{importer}` or to a module in a lower row."
            )),
        })
    }

    fn compare_rows(&self, importer: &str, imported: &str) -> Option<String> {
        // A module without a row has its own message.
        let own_row = self.rows.get(importer)?;
        let other_row = self.rows.get(imported)?;
        if importer == imported || other_row > own_row {
            return None;
        }
        let position = if other_row == own_row {
            "the same"
        } else {
            "a higher"
        };
        Some(format!(
            "`{importer}` imports `{imported}`, which is in {position} row of the table in {}. \
             Move the item to a lower row, pass it as an argument, or reorder the rows.",
            self.root_file.display()
        ))
    }

    fn report(&mut self, file: &Path, line: usize, problem: &str) {
        let violation = format!("{}:{line}: {problem}", file.display());
        // One `use` often has several names of one module.
        if self.violations.last() != Some(&violation) {
            self.violations.push(violation);
        }
    }
}
