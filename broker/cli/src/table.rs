//! Tables of JSON objects, for people to read.

use console::{measure_text_width, style};
use serde_json::Value;
use warren_platform::wall_clock::date_time;

use crate::output::{bytes, duration, escape_control_characters, field};

/// A wider cell overflows its column. A cell can hold an entire message, and every row would be padded to that size.
const MAXIMUM_WIDTH: usize = 1_000;

/// A column of a table, or a labelled line of `describe`.
#[derive(Debug, Clone, Copy)]
pub struct Column<'a> {
    /// The heading, which tables print in capitals.
    pub(crate) name: &'a str,
    /// The field to show. A dot separates the names of nested fields.
    pub(crate) field: &'a str,
    format: CellFormat,
}

/// How a column shows its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CellFormat {
    Plain,
    /// Events per second. The API omits a rate until the first event, so a missing one is zero.
    Rate,
    Bytes,
    /// A duration in seconds.
    Seconds,
    /// A time in Unix seconds.
    Time,
    /// A state or severity, coloured if it needs attention.
    Status,
    /// An object as `name=value` pairs, or a list, separated by commas.
    List,
}

impl<'a> Column<'a> {
    /// A column that is named after its field.
    pub const fn new(field: &'a str) -> Self {
        Self::named(field, field)
    }

    pub(crate) const fn named(name: &'a str, field: &'a str) -> Self {
        Self {
            name,
            field,
            format: CellFormat::Plain,
        }
    }

    pub(crate) const fn shown_as(self, format: CellFormat) -> Self {
        Self { format, ..self }
    }

    /// Returns the text of an item's cell, or `None` if it is empty. Clients choose many names, so control characters are
    /// escaped: they could forge a row or change the terminal.
    pub(crate) fn cell(&self, item: &Value) -> Option<String> {
        let value = field(item, self.field).unwrap_or(&Value::Null);
        let text = match self.format {
            CellFormat::Plain | CellFormat::Status => plain(value),
            CellFormat::Rate => format!("{:.1}", value.as_f64().unwrap_or_default()),
            CellFormat::Bytes => bytes(value.as_u64()?),
            CellFormat::Seconds => duration(value.as_u64()?),
            CellFormat::Time => {
                date_time(value.as_u64()?.saturating_mul(1_000)).replace(".000", "") + "Z"
            }
            CellFormat::List => list(value),
        };
        if text.is_empty() {
            return None;
        }
        let text = escape_control_characters(&text);
        if self.format == CellFormat::Status {
            return Some(coloured_status(&text));
        }
        Some(text)
    }
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        _ => value.to_string(),
    }
}

fn list(value: &Value) -> String {
    let parts: Vec<_> = match value {
        Value::Array(items) => items.iter().map(plain).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| format!("{name}={}", plain(value)))
            .collect(),
        _ => vec![plain(value)],
    };
    parts.join(",")
}

/// Colours a state or a severity by its urgency, if standard output is a terminal that wants colours.
pub(crate) fn coloured_status(status: &str) -> String {
    let text = style(status);
    let text = match status {
        "running" | "fine" => text.green(),
        "notice" => text.cyan(),
        "warning" | "paused" | "blocking" | "flow" => text.yellow(),
        "critical" | "blocked" | "failed" | "quarantined" => text.red(),
        _ => text,
    };
    text.to_string()
}

/// Returns a table with a header and a row for each JSON object.
pub fn table(columns: &[Column<'_>], items: &[Value]) -> String {
    let heading = |column: &Column<'_>| style(column.name.to_uppercase()).bold().to_string();
    let mut rows: Vec<Vec<String>> = vec![columns.iter().map(heading).collect()];
    for item in items {
        let cell = |column: &Column<'_>| column.cell(item).unwrap_or_else(|| "-".to_owned());
        rows.push(columns.iter().map(cell).collect());
    }
    align(&rows)
}

/// Returns a line with a label and a value for each of `columns` that isn't empty.
pub(crate) fn details(columns: &[Column<'_>], item: &Value) -> String {
    let mut rows = Vec::new();
    for column in columns {
        if let Some(value) = column.cell(item) {
            rows.push(vec![format!("{}:", column.name), value]);
        }
    }
    align(&rows)
}

fn align(rows: &[Vec<String>]) -> String {
    let mut widths = vec![0; rows.first().map_or(0, Vec::len)];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = measure_text_width(cell).clamp(*width, MAXIMUM_WIDTH);
        }
    }
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (width, cell) in widths.iter().zip(row) {
            line += cell;
            line += &" ".repeat(width.saturating_sub(measure_text_width(cell)) + 2);
        }
        text += line.trim_end();
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use console::strip_ansi_codes;
    use serde_json::json;

    use super::*;

    #[test]
    fn table_aligns_columns_and_escapes_control_characters() {
        let items = [
            json!({"name": "注文", "messages": 12, "owner": {"name": "app"}}),
            json!({"name": "a\nb\u{1b}[2J", "messages": null, "owner": {"name": ["\u{9b}"]}}),
        ];
        let columns = ["name", "messages", "owner.name"].map(Column::new);
        let expected = "NAME           MESSAGES  OWNER.NAME\n\
                        注文           12        app\n\
                        a\\nb\\u{1b}[2J  -         [\"\\u{9b}\"]\n";
        assert_eq!(strip_ansi_codes(&table(&columns, &items)), expected);
    }

    #[test]
    fn empty_table_has_a_header() {
        let text = table(&[Column::named("ready", "messages_ready")], &[]);
        assert_eq!(strip_ansi_codes(&text), "READY\n");
    }

    #[test]
    fn cells_are_formatted_for_people() {
        for (format, value, expected) in [
            (CellFormat::Rate, json!(null), "0.0"),
            (CellFormat::Rate, json!(12.34), "12.3"),
            (CellFormat::Time, json!(951_782_400), "2000-02-29T00:00:00Z"),
            (CellFormat::List, json!({"a": 1, "b": "x"}), "a=1,b=x"),
        ] {
            let cell = Column::new("x").shown_as(format).cell(&json!({"x": value}));
            assert_eq!(cell.as_deref(), Some(expected));
        }
    }
}
