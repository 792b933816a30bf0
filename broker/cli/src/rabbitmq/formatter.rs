//! The output formats of RabbitMQ's listings.

use clap::ValueEnum;
use serde_json::{Map, Value};

use crate::output::{column_widths, escape_control_characters};

/// The value of `--formatter`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Formatter {
    /// Tab-separated columns.
    #[default]
    Table,
    /// A table with borders.
    #[value(name = "pretty_table")]
    PrettyTable,
    /// A JSON array with an object for each row.
    Json,
    /// Comma-separated values.
    Csv,
}

impl Formatter {
    /// Returns whether the format is machine-readable, in which case the banner is omitted.
    pub(super) fn is_for_programs(self) -> bool {
        matches!(self, Self::Json | Self::Csv)
    }
}

/// Column names and rows of JSON values.
#[derive(Debug)]
pub(super) struct Table<'a> {
    pub(super) columns: Vec<&'a str>,
    pub(super) rows: Vec<Vec<Value>>,
}

impl Table<'_> {
    /// Returns the table as text. JSON ignores `has_header`. As in RabbitMQ, an empty table has no header.
    pub(super) fn format(&self, formatter: Formatter, has_header: bool) -> String {
        let has_header = has_header && !self.rows.is_empty();
        match formatter {
            Formatter::Table => self.lines(has_header, "\t", plain),
            Formatter::Csv => self.lines(has_header, ",", quoted),
            Formatter::PrettyTable => self.with_borders(has_header),
            Formatter::Json => self.objects(),
        }
    }

    fn lines(&self, has_header: bool, separator: &str, cell: fn(&Value) -> String) -> String {
        self.cells(has_header, cell)
            .iter()
            .map(|row| row.join(separator) + "\n")
            .collect()
    }

    /// Renders every cell as text, starting with the header row.
    fn cells(&self, has_header: bool, cell: fn(&Value) -> String) -> Vec<Vec<String>> {
        let header = has_header.then(|| {
            let names = self.columns.iter();
            names.map(|name| cell(&Value::from(*name))).collect()
        });
        let rows = self.rows.iter().map(|row| row.iter().map(cell).collect());
        header.into_iter().chain(rows).collect()
    }

    fn with_borders(&self, has_header: bool) -> String {
        if self.rows.is_empty() {
            return String::new();
        }
        let rows = self.cells(has_header, plain);
        let widths = column_widths(&rows);
        let lines = rows.iter().map(|row| {
            let cells: Vec<_> = row
                .iter()
                .zip(&widths)
                .map(|(cell, width)| format!(" {cell:<width$} "))
                .collect();
            format!("│{}│\n", cells.join("│"))
        });
        let lines: Vec<_> = lines.collect();
        let [top, middle, bottom] =
            [["┌", "┬", "┐"], ["├", "┼", "┤"], ["└", "┴", "┘"]].map(|ends| border(&widths, ends));
        top + &lines.join(&middle) + &bottom
    }

    /// Returns an array with a line for each row, as RabbitMQ prints it.
    fn objects(&self) -> String {
        let objects = self.rows.iter().map(|row| {
            let names = self.columns.iter().map(|name| (*name).to_owned());
            let object: Map<_, _> = names.zip(row.iter().cloned()).collect();
            Value::Object(object).to_string() + "\n"
        });
        format!("[\n{}]\n", objects.collect::<Vec<_>>().join(","))
    }
}

fn border(widths: &[usize], [left, between, right]: [&str; 3]) -> String {
    let lines: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
    format!("{left}{}{right}\n", lines.join(between))
}

/// Returns a value as RabbitMQ prints it in a table. Arguments look like `[{"x-max-length",5}]`, and lists like
/// `[administrator]`. Control characters are escaped, because clients choose many of the names.
pub(super) fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => escape_control_characters(text),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(plain).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(fields) => {
            let fields = fields.iter();
            let pairs: Vec<_> = fields
                .map(|(name, value)| format!("{{{},{value}}}", Value::from(name.as_str())))
                .collect();
            format!("[{}]", pairs.join(","))
        }
    }
}

/// Formats a CSV field. Numbers are not quoted.
fn quoted(value: &Value) -> String {
    match value {
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        value => format!("\"{}\"", plain(value).replace('"', "\"\"")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn format(formatter: Formatter, has_header: bool) -> String {
        let rows = [
            vec![json!("orders"), json!(3), json!({"x-max-length": 5})],
            vec![json!("a\tb"), Value::Null, json!(["one", "two"])],
        ];
        let table = Table {
            columns: vec!["name", "messages", "arguments"],
            rows: rows.into(),
        };
        table.format(formatter, has_header)
    }

    #[test]
    fn table_has_tabs_and_an_optional_header() {
        let rows = "orders\t3\t[{\"x-max-length\",5}]\na\\tb\t\t[one, two]\n";
        assert_eq!(format(Formatter::Table, false), rows);
        let header = "name\tmessages\targuments\n";
        assert_eq!(format(Formatter::Table, true), format!("{header}{rows}"));
    }

    #[test]
    fn json_has_an_object_for_each_row() {
        let text = format(Formatter::Json, false);
        let expected = json!([
            {"name": "orders", "messages": 3, "arguments": {"x-max-length": 5}},
            {"name": "a\tb", "messages": null, "arguments": ["one", "two"]},
        ]);
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), expected);
        assert!(
            text.starts_with("[\n{") && text.ends_with("}\n]\n"),
            "{text}"
        );
        let empty = Table {
            columns: vec!["name"],
            rows: Vec::new(),
        };
        assert_eq!(empty.format(Formatter::Json, true), "[\n]\n");
        assert_eq!(empty.format(Formatter::Table, true), "");
    }

    #[test]
    fn csv_quotes_texts() {
        let text = format(Formatter::Csv, true);
        let first =
            "\"name\",\"messages\",\"arguments\"\n\"orders\",3,\"[{\"\"x-max-length\"\",5}]\"\n";
        assert!(text.starts_with(first), "{text}");
    }

    #[test]
    fn pretty_table_has_borders() {
        let table = Table {
            columns: vec!["name"],
            rows: vec![vec![json!("orders")]],
        };
        let expected = "┌────────┐\n│ name   │\n├────────┤\n│ orders │\n└────────┘\n";
        assert_eq!(table.format(Formatter::PrettyTable, true), expected);
    }
}
