//! Progress bars for long commands. They are drawn on standard error, and only if that is a terminal.

use std::fmt::Write;
use std::time::Duration;

use indicatif::{HumanDuration, ProgressBar, ProgressState, ProgressStyle};

use crate::stderr;

const SPINNER: &str = "{spinner} {msg} ({elapsed})";
const BAR: &str = "{spinner} {msg} {wide_bar:.cyan} {human_pos}/{human_len} {time_left}";

/// A spinner that turns into a bar once the amount of work is known. Dropping it erases it.
#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Shows a spinner with a label such as "moving".
    pub fn start(label: &'static str) -> Self {
        let bar = ProgressBar::no_length()
            .with_style(style(SPINNER))
            .with_message(label);
        if !bar.is_hidden() {
            bar.enable_steady_tick(Duration::from_millis(100));
        }
        Self(bar)
    }

    pub(crate) fn set(&self, done: u64, total: u64) {
        if self.0.length().is_none() {
            self.0
                .set_style(style(BAR).with_key("time_left", time_left));
        }
        self.0.set_length(total);
        self.0.set_position(done.min(total));
    }

    /// For work that only reports what is left. The largest amount so far counts as the total.
    pub(crate) fn set_remaining(&self, remaining: u64) {
        let total = self.0.length().unwrap_or_default().max(remaining);
        if total > 0 {
            self.set(total - remaining, total);
        }
    }

    /// Prints a line to standard error without garbling the bar.
    pub(crate) fn print_line(&self, text: &str) {
        self.0.suspend(|| stderr::print_line(text));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// Writes the estimated time left, once there is a rate to base it on.
fn time_left(state: &ProgressState, output: &mut dyn Write) {
    if state.per_sec() > 0.0 {
        write!(output, "({:#} left)", HumanDuration(state.eta())).ok();
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is a valid constant")
}
