//! The demo's output. It is coloured only on a terminal, and not if `NO_COLOR` is set.

use std::io::{IsTerminal, stdout};

/// The SGR parameters of ECMA-48 that the demo uses.
#[derive(Clone, Copy)]
pub(crate) enum Style {
    Bold = 1,
    Green = 32,
    Yellow = 33,
    Cyan = 36,
}

pub(crate) fn paint(style: Style, text: &str) -> String {
    if stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none() {
        format!("\x1b[{}m{text}\x1b[0m", style as u8)
    } else {
        text.to_owned()
    }
}

/// Starts a chapter of the story.
pub(crate) fn heading(text: &str) {
    println!("\n{}", paint(Style::Bold, text));
}

/// Prints indented lines.
pub(crate) fn say(text: &str) {
    for line in text.lines() {
        println!("  {line}");
    }
}

/// Shows a command that the demo runs, as a user would type it.
pub(crate) fn command(text: &str) {
    say(&paint(Style::Cyan, &format!("$ {text}")));
}

/// Prints a result that the demo has verified.
pub(crate) fn success(text: &str) {
    say(&paint(Style::Green, &format!("✓ {text}")));
}

/// Returns a bar for `value` out of `max`, padded to `width` characters.
pub(crate) fn bar(style: Style, value: usize, max: usize, width: usize) -> String {
    let filled = "█".repeat((value * width).div_ceil(max));
    paint(style, &format!("{filled:<width$}"))
}
