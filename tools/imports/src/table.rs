//! The table under the heading `# Modules` in the documentation of a crate.

use syn::Attribute;

use crate::syntax::text_of;

/// A module that the table names.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) module: String,
    /// The top row has the number 0.
    pub(crate) row: usize,
    pub(crate) line: usize,
}

/// Returns the modules in the table, from the attributes of a crate root. Returns `None` without a table.
pub(crate) fn read(attributes: &[Attribute]) -> Option<Vec<Entry>> {
    let mut documentation = Vec::new();
    for attribute in attributes {
        if let Some(text) = text_of(attribute, "doc") {
            let line = attribute.pound_token.span.start().line;
            documentation.push((line, text.trim().to_owned()));
        }
    }
    let mut table = documentation
        .iter()
        .skip_while(|(_, text)| text != "# Modules")
        .skip(1)
        .take_while(|(_, text)| !text.starts_with("# "))
        .skip_while(|(_, text)| !text.starts_with('|'))
        .take_while(|(_, text)| text.starts_with('|'));
    let _header = table.next()?;
    let _separator = table.next()?;

    let mut entries = Vec::new();
    for (row, (line, text)) in table.enumerate() {
        let first_cell = text.split('|').nth(1).unwrap_or_default();
        // Every second piece is between backticks.
        for module in first_cell.split('`').skip(1).step_by(2) {
            entries.push(Entry {
                module: module.to_owned(),
                row,
                line: *line,
            });
        }
    }
    Some(entries)
}
