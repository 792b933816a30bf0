//! Log lines on standard error, as text or JSON.

mod line;
mod stderr;

use std::io::{self, IsTerminal};
use std::time::Duration;
use std::{panic, process, thread};

use prometheus::IntCounter;
use serde::{Deserialize, Serialize};
use tracing::error;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry};

use line::{LineLayer, Style};
use stderr::STDERR;

/// How long to wait for queued log lines to be written at exit.
const LAST_LINES: Duration = Duration::from_secs(1);

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The error for an invalid log filter.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?}: use a level (off, error, warn, info, debug or trace) or directives such as warn,warren=debug"
)]
pub struct UnknownFilter(String);

/// Parses a log filter. A directive selects targets by prefix, so `warren=debug` covers all crates of the binary.
///
/// A single word has to be a level. `EnvFilter` would also accept it as a
/// module name, and a misspelt level would then disable all other logs.
///
/// # Errors
/// The filter is invalid.
pub fn filter(text: &str) -> Result<EnvFilter, UnknownFilter> {
    let is_word = text
        .chars()
        .all(|character| character.is_ascii_alphabetic());
    if is_word && text.parse::<LevelFilter>().is_err() {
        return Err(UnknownFilter(text.to_owned()));
    }
    // The library's error does not name the invalid part.
    EnvFilter::try_new(text).map_err(|_| UnknownFilter(text.to_owned()))
}

/// The reason why logging cannot start.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// The filter is invalid.
    #[error(transparent)]
    Filter(#[from] UnknownFilter),
    /// The logging thread could not be spawned.
    #[error("cannot start the logging thread: {0}")]
    Thread(#[from] io::Error),
}

/// Flushes queued log lines when dropped.
#[derive(Debug)]
#[must_use]
pub struct LoggingGuard(());

impl Drop for LoggingGuard {
    fn drop(&mut self) {
        flush();
    }
}

/// Writes `text` through the log queue, without a timestamp or level. Never blocks.
pub fn print(text: &str) {
    STDERR.push(&format!("{text}\n"));
}

/// Waits until all log lines are written, up to one second.
pub fn flush() {
    STDERR.flush(LAST_LINES);
}

/// Flushes queued log lines and aborts the process.
pub fn abort() -> ! {
    flush();
    process::abort()
}

/// Returns the counter of dropped log lines.
pub fn dropped_lines() -> IntCounter {
    STDERR.dropped.clone()
}

/// Starts logging to standard error, including panics.
///
/// # Errors
/// The filter is invalid, or the thread cannot be started.
pub fn init(directives: &str, format: LogFormat) -> Result<LoggingGuard, LoggingError> {
    let style = match format {
        LogFormat::Json => Style::Json,
        LogFormat::Text if io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none() => {
            Style::Colours
        }
        LogFormat::Text => Style::Text,
    };
    let filter = filter(directives)?;
    thread::Builder::new()
        .name("stderr".to_owned())
        .spawn(|| STDERR.write_to(io::stderr()))?;
    Registry::default()
        .with(filter)
        .with(LineLayer::new(style, |line: &str| STDERR.push(line)))
        .init();
    panic::set_hook(Box::new(|panic| {
        let location = panic.location().map(ToString::to_string);
        let message = panic.payload_as_str().unwrap_or("no message");
        error!(location, error = message, "panic");
    }));
    Ok(LoggingGuard(()))
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};

    use super::*;

    #[test]
    fn directive_for_the_broker_applies_to_all_its_crates() {
        let filter = filter("warn,warren=debug,warren_engine::shard=error").expect("valid");
        tracing::subscriber::with_default(Registry::default().with(filter), || {
            assert!(enabled!(target: "warren::commands::serve", Level::DEBUG));
            assert!(enabled!(target: "warren_cluster", Level::DEBUG));
            assert!(enabled!(target: "warren_sidecar::relay", Level::DEBUG));
            assert!(!enabled!(target: "warren_engine::shard", Level::WARN));
            assert!(!enabled!(target: "hyper_util::client", Level::INFO));
        });
    }

    #[test]
    fn misspelt_level_is_refused_and_directives_are_accepted() {
        assert!(filter("inof").is_err());
        for text in ["info", "OFF", "warn,warren=debug", "warren=trace"] {
            assert!(filter(text).is_ok(), "{text}");
        }
    }
}
