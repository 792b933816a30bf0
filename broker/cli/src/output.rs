//! Output formats, human-readable numbers, and escaping of untrusted text.

use clap::{Args, ValueEnum};
use serde_json::Value;

/// The format of a command's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Plain text.
    Text,
    /// JSON.
    Json,
}

/// The flags that select text or JSON.
#[derive(Debug, Args)]
pub struct OutputFlags {
    /// Output format.
    #[arg(
        short,
        long,
        visible_alias = "format",
        value_enum,
        default_value = "text"
    )]
    output: Format,
    /// Print JSON; short for --output json.
    #[arg(long)]
    json: bool,
}

impl OutputFlags {
    /// Returns the selected format.
    pub fn format(&self) -> Format {
        if self.json { Format::Json } else { self.output }
    }
}

/// Formats indented JSON that is safe to print on a terminal.
pub(crate) fn pretty_json(value: &Value) -> String {
    escape_json(&format!("{value:#}\n"))
}

/// Formats one line of JSON that is safe to print on a terminal.
pub(crate) fn json_line(value: &Value) -> String {
    escape_json(&format!("{value}\n"))
}

/// Escapes the control characters that JSON allows in strings. The result parses to the same value.
fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        if character != '\n' && (character.is_control() || is_bidi_control(character)) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns the width of each column in characters. Very long cells overflow instead of widening it.
pub(crate) fn column_widths(rows: &[Vec<String>]) -> Vec<usize> {
    // A cell can hold an entire message. Without a cap, every row would be padded to that size, and `format!` panics at a width above 65,535.
    const MAXIMUM: usize = 1_000;
    let mut widths = vec![0; rows.first().map_or(0, Vec::len)];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().take(MAXIMUM).count());
        }
    }
    widths
}

/// Formats a count with a regular noun, such as `1 message` or `2 messages`.
pub(crate) fn plural(count: u64, noun: &str) -> String {
    if count == 1 {
        format!("1 {noun}")
    } else {
        format!("{count} {noun}s")
    }
}

/// Returns a number of bytes with a unit, such as `22.6 MiB`.
pub(crate) fn bytes(number: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let Some(last) = number
        .checked_ilog2()
        .map_or(0, |bits| bits / 10)
        .checked_sub(1)
    else {
        return format!("{number} B");
    };
    let tenths = (u128::from(number) * 10) >> (10 * (last + 1));
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[last as usize])
}

/// Returns a duration in its two largest units, such as `3d4h`.
pub(crate) fn duration(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m{}s", seconds % 60),
        (0, _, _) => format!("{hours}h{}m", minutes % 60),
        _ => format!("{days}d{}h", hours % 24),
    }
}

/// Returns a field. A dot in its name separates the names of nested fields.
pub(crate) fn field<'a>(item: &'a Value, column: &str) -> Option<&'a Value> {
    // The management API returns a nested field under its whole name if the request names it.
    if let Some(value) = item.get(column) {
        return Some(value);
    }
    let mut value = item;
    for name in column.split('.') {
        value = value.get(name)?;
    }
    Some(value)
}

/// Escapes untrusted text so that it cannot fake a line of output or control the terminal.
pub fn escape_control_characters(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || is_bidi_control(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns whether a character has Unicode's property `Bidi_Control`, with which it reorders the text around it.
fn is_bidi_control(character: char) -> bool {
    matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_contains_no_control_characters() {
        let value = json!(["\u{1b}\n\u{9b}\u{202e}ü"]);
        let line = json_line(&value);
        assert_eq!(line, "[\"\\u001b\\n\\u009b\\u202eü\"]\n");
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), value);
    }

    #[test]
    fn name_cannot_reverse_its_line() {
        assert_eq!(escape_control_characters("ü\u{202e}b"), "ü\\u{202e}b");
    }

    #[test]
    fn numbers_have_units() {
        let sizes = [0, 1_023, 1_024, 23_695_360, 15_165_706_800, u64::MAX].map(bytes);
        let expected = [
            "0 B", "1023 B", "1.0 KiB", "22.5 MiB", "14.1 GiB", "15.9 EiB",
        ];
        assert_eq!(sizes, expected);
        let durations = [0, 59, 280, 3_600, 273_600].map(duration);
        assert_eq!(durations, ["0s", "59s", "4m40s", "1h0m", "3d4h"]);
    }
}
