//! The output of the demo.

use std::time::Instant;

use anyhow::{Context, Result};

/// Prints the title of a step, runs it, and prints its result and duration.
pub(crate) fn step<T>(title: &str, action: impl FnOnce() -> Result<(String, T)>) -> Result<T> {
    println!("\n{title}");
    let start = Instant::now();
    let (summary, value) = action().with_context(|| title.to_owned())?;
    for line in summary.lines() {
        println!("    {line}");
    }
    println!("    {:.1} s", start.elapsed().as_secs_f64());
    Ok(value)
}
