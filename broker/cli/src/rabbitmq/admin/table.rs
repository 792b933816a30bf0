//! Table output. Scripts parse it, so borders and cells match version 1 exactly.

use serde_json::Value;

use super::options::{Format, Options};
use crate::error::CommandError;
use crate::output::{column_widths, escape_control_characters, field};
use crate::stdout;

/// Prints columns of JSON objects, or every field if the output format is JSON.
pub(super) fn print_rows(
    options: &Options,
    objects: &Value,
    columns: &[&str],
) -> Result<(), CommandError> {
    let mut rows: Vec<Vec<String>> = vec![columns.iter().map(|name| (*name).to_owned()).collect()];
    for object in objects.as_array().into_iter().flatten() {
        rows.push(columns.iter().map(|column| cell(object, column)).collect());
    }
    let is_bare = options.quiet || options.non_interactive;
    let text = match options.format() {
        Format::RawJson => format!("{objects}\n"),
        Format::PrettyJson => format!("{objects:#}\n"),
        Format::Table if rows.len() == 1 && !is_bare => "No items\n".to_owned(),
        _ if rows.len() == 1 => String::new(),
        Format::Table => with_borders(&rows),
        Format::Tsv if is_bare => with_tabs(&rows[1..]),
        Format::Tsv => with_tabs(&rows),
        Format::Bash => {
            let column = columns.iter().position(|name| *name == "name").unwrap_or(0);
            let names: Vec<_> = rows[1..].iter().map(|row| row[column].as_str()).collect();
            names.join(" ") + "\n"
        }
    };
    stdout::print(text.as_bytes())
}

fn cell(object: &Value, column: &str) -> String {
    let text = field(object, column).map(text_of).unwrap_or_default();
    // The output may be the only copy of a message, so only escape control characters for a terminal.
    if column == "payload" && !stdout::is_terminal() {
        return text;
    }
    escape_control_characters(&text)
}

fn text_of(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::Bool(true) => "True".to_owned(),
        Value::Bool(false) => "False".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(" "),
        Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

fn with_tabs(rows: &[Vec<String>]) -> String {
    rows.iter().map(|row| row.join("\t") + "\n").collect()
}

/// The first row is the header.
fn with_borders(rows: &[Vec<String>]) -> String {
    let widths = column_widths(rows);
    let dashes: Vec<_> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
    let border = format!("+{}+\n", dashes.join("+"));
    let mut text = border.clone();
    for (index, row) in rows.iter().enumerate() {
        for (cell, width) in row.iter().zip(&widths) {
            text += &format!("| {cell:<width$} ");
        }
        text += "|\n";
        if index == 0 {
            text += &border;
        }
    }
    text + &border
}
