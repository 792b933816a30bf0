//! A publisher (`publish.py`) that loses its connection, because its broker is replaced.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::applications::client::{Client, Program};

/// A program that publishes persistent messages to the queue `orders` and waits for each confirm. `arguments`: the
/// prefix of the messages, and the number of confirms before [`Interruption::observe`] makes its change, and after it.
pub fn publisher<'a>(name: &'a str, arguments: &'a [&'a str]) -> Program<'a> {
    Program {
        name,
        source: include_str!("publish.py"),
        arguments,
    }
}

/// Effects of a change on a [`publisher`].
#[derive(Debug)]
pub struct Interruption {
    /// The program's output: `confirmed` or `unknown`, and the name of each message.
    pub lines: Vec<String>,
    /// Longest time without a confirm since the change.
    pub longest_wait: Duration,
}

impl Interruption {
    /// Makes a change that disconnects the publisher, and waits until it has connected again.
    ///
    /// # Errors
    /// The change or the publisher fails.
    pub fn observe(publisher: Client<'_>, change: impl FnOnce() -> Result<()>) -> Result<Self> {
        let mut lines = Vec::new();
        let mut longest_wait = Duration::ZERO;
        loop {
            let line = publisher.next_line()?;
            let line = line.context("the publisher ended before the change")?;
            if line == "halfway" {
                break;
            }
            lines.push(line);
        }
        let mut last = Instant::now();
        change()?;
        while let Some(line) = publisher.next_line()? {
            if line.starts_with("confirmed ") {
                longest_wait = longest_wait.max(last.elapsed());
                last = Instant::now();
            }
            lines.push(line);
        }
        publisher.finish()?;
        Ok(Self {
            lines,
            longest_wait,
        })
    }

    /// Returns the names of the confirmed messages.
    pub fn confirmed(&self) -> impl Iterator<Item = &str> {
        let lines = self.lines.iter();
        lines.filter_map(|line| line.strip_prefix("confirmed "))
    }
}
