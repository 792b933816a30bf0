//! Output that refreshes until the user stops it, for `top` and `--watch`.
//!
//! The main thread fetches and draws. Two helper threads wait for a key or a signal, and end the process themselves, so that
//! quitting works even while a request hangs.

use std::io::{self, IsTerminal, Read};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, sleep};
use std::time::Duration;

use clap::Args;
use console::{Term, style, truncate_str};
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};
use tokio::signal::unix::{SignalKind, signal};

use crate::error::CommandError;
use crate::output::escape_control_characters;
use crate::{stderr, stdout};

/// Switches to the alternate screen and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
const CURSOR_HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K";
const CTRL_C: u8 = 3;

/// The terminal's settings from before [`Screen::enter`]. Holding the lock keeps other threads from drawing or restoring.
static KEYBOARD: Mutex<Option<Termios>> = Mutex::new(None);

/// The flag `--interval`.
#[derive(Debug, Args)]
pub(crate) struct Refresh {
    /// Seconds between refreshes.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    interval: u64,
}

/// Returns whether standard output is a terminal that can be redrawn.
pub(crate) fn has_screen() -> bool {
    stdout::is_terminal() && !console::is_dumb()
}

/// Returns the number of lines that a view can fill. The last line of the screen is the status line.
pub(crate) fn height() -> usize {
    usize::from(Term::stdout().size().0).saturating_sub(1)
}

impl Refresh {
    /// Shows the text from `view` on the whole screen. While the broker is unavailable, the last text stays, with the error.
    pub(crate) fn redraw(
        &self,
        view: impl Fn() -> Result<String, CommandError>,
    ) -> Result<(), CommandError> {
        // The first request may prompt for a password or fail, which belongs on the normal screen.
        let mut text = view()?;
        let screen = Screen::enter()
            .map_err(|error| CommandError::of_stream("cannot set up the terminal", &error))?;
        let mut failure = None;
        loop {
            screen.draw(&text, &self.status(&text, failure.as_ref()))?;
            sleep(Duration::from_secs(self.interval));
            match view() {
                Ok(next) => (text, failure) = (next, None),
                Err(error) if error.is_transient() => failure = Some(error),
                Err(error) => return Err(error),
            }
        }
    }

    /// Prints the text from `view` again and again, until the reader closes the pipe.
    pub(crate) fn repeat(
        &self,
        view: impl Fn() -> Result<String, CommandError>,
    ) -> Result<(), CommandError> {
        let mut text = view()?;
        while stdout::try_print(text.as_bytes())? {
            sleep(Duration::from_secs(self.interval));
            text = match view() {
                Ok(next) => format!("\n{next}"),
                Err(error) if error.is_transient() => {
                    stderr::print_line(&retry_notice(&error));
                    String::new()
                }
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    fn status(&self, text: &str, failure: Option<&CommandError>) -> String {
        if let Some(error) = failure {
            return style(retry_notice(error)).red().to_string();
        }
        let mut status = format!("Refreshing every {}s. Press q to quit.", self.interval);
        if let hidden @ 1.. = text.lines().count().saturating_sub(height()) {
            status += &format!(" {hidden} more below.");
        }
        style(status).dim().to_string()
    }
}

/// Describes an error that the command is going to retry, on one line.
pub(crate) fn retry_notice(error: &CommandError) -> String {
    format!("retrying: {}", escape_control_characters(error.reason()))
}

/// The terminal in full-screen mode. Dropping it restores the terminal, and so does quitting with a key or a signal.
struct Screen;

impl Screen {
    fn enter() -> io::Result<Self> {
        let mut saved = KEYBOARD.lock().unwrap_or_else(PoisonError::into_inner);
        quit_on_signal()?;
        // Standard input may have been a pipe with the password. Ctrl-C still arrives as a signal then.
        if io::stdin().is_terminal() {
            let original = tcgetattr(io::stdin())?;
            let mut raw = original.clone();
            // Without ISIG, Ctrl-Z can't suspend the process and leave the shell on our screen.
            raw.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
            raw.special_codes[SpecialCodeIndex::VMIN] = 1;
            tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
            *saved = Some(original);
            thread::spawn(quit_on_key);
        }
        // A failure shows up again when drawing.
        let _ = stdout::print(ENTER.as_bytes());
        Ok(Self)
    }

    /// Overwrites every line in a single write, which doesn't flicker as clearing the screen would.
    fn draw(&self, text: &str, status: &str) -> Result<(), CommandError> {
        let width = usize::from(Term::stdout().size().1);
        let mut lines = text.lines();
        let mut frame = CURSOR_HOME.to_owned();
        for _ in 0..height() {
            let line = truncate_str(lines.next().unwrap_or_default(), width, "…");
            frame += &format!("{CLEAR_LINE}{line}\r\n");
        }
        frame += &format!("{CLEAR_LINE}{}", truncate_str(status, width, "…"));
        let _drawing = KEYBOARD.lock();
        stdout::print(frame.as_bytes())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let saved = KEYBOARD.lock().unwrap_or_else(PoisonError::into_inner);
        restore(saved.as_ref());
    }
}

/// Ignores errors, which mean that the terminal is gone.
fn restore(keyboard: Option<&Termios>) {
    if let Some(original) = keyboard {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, original);
    }
    let _ = stdout::print(LEAVE.as_bytes());
}

fn quit() -> ! {
    let saved = KEYBOARD.lock().unwrap_or_else(PoisonError::into_inner);
    restore(saved.as_ref());
    std::process::exit(0)
}

fn quit_on_key() {
    for key in io::stdin().lock().bytes() {
        if matches!(key, Ok(b'q' | CTRL_C) | Err(_)) {
            break;
        }
    }
    quit()
}

/// Installs the signal handlers before it returns.
fn quit_on_signal() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    drop(context);
    thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        quit()
    });
    Ok(())
}
