//! Writes log lines to standard error on a separate thread, so that a blocked reader does not block
//! the broker.

use std::io::{ErrorKind, Write};
use std::sync::LazyLock;
use std::time::Duration;

use prometheus::IntCounter;
use tracing::warn;

use crate::limits::LOG_QUEUE_BYTES;
use parking_lot::{Condvar, Mutex, MutexGuard};

/// The process-wide queue of log lines.
pub(super) static STDERR: LazyLock<LineQueue> = LazyLock::new(LineQueue::new);

/// Lines that wait to be written. Lines beyond [`LOG_QUEUE_BYTES`] are dropped and counted.
pub(super) struct LineQueue {
    waiting: Mutex<Waiting>,
    changed: Condvar,
    /// Number of dropped lines.
    pub(super) dropped: IntCounter,
}

#[derive(Default)]
struct Waiting {
    lines: String,
    /// True while the writer thread is writing lines that it has taken from the queue.
    is_writing: bool,
    /// Lines dropped since the last warning about them.
    dropped: u64,
}

impl LineQueue {
    fn new() -> Self {
        // Creating the counter cannot fail, because its name and help are valid.
        let dropped = IntCounter::new(
            "warren_log_lines_dropped_total",
            "Log lines dropped because standard error was blocked",
        );
        Self {
            waiting: Mutex::default(),
            changed: Condvar::new(),
            dropped: dropped.unwrap_or_else(|error| unreachable!("{error}")),
        }
    }

    /// Adds a line if the queue has space for it. Never blocks.
    pub(super) fn push(&self, line: &str) {
        let mut waiting = self.lock();
        if waiting.lines.len() + line.len() > LOG_QUEUE_BYTES {
            waiting.dropped += 1;
            self.dropped.inc();
            return;
        }
        waiting.lines.push_str(line);
        drop(waiting);
        self.changed.notify_all();
    }

    /// Writes queued lines and never returns. Lines that the stream does not accept are dropped.
    /// The stream may be closed, or another process may have made it non-blocking.
    pub(super) fn write_to(&self, mut stream: impl Write) -> ! {
        loop {
            let mut waiting = self.lock();
            self.changed
                .wait_while(&mut waiting, |waiting| waiting.lines.is_empty());
            waiting.is_writing = true;
            let lines = std::mem::take(&mut waiting.lines);
            let dropped = std::mem::take(&mut waiting.dropped);
            drop(waiting);
            let lost = write_lines(&mut stream, &lines);
            if lost > 0 {
                // Postpone the warning until a write succeeds, or it would be lost too.
                self.dropped.inc_by(lost);
                self.lock().dropped += dropped + lost;
            } else if dropped > 0 {
                warn!(
                    dropped,
                    "log lines were dropped because standard error was blocked"
                );
            }
            self.lock().is_writing = false;
            self.changed.notify_all();
        }
    }

    /// Waits until all lines are written, up to `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let is_busy = |waiting: &mut Waiting| waiting.is_writing || !waiting.lines.is_empty();
        self.changed
            .wait_while_for(&mut self.lock(), is_busy, limit);
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }
}

/// Writes `lines` and returns how many could not be written in full.
fn write_lines(stream: &mut impl Write, lines: &str) -> u64 {
    let mut rest = lines.as_bytes();
    while !rest.is_empty() {
        match stream.write(rest) {
            Ok(written @ 1..) => rest = &rest[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            _ => break,
        }
    }
    let _ = stream.flush();
    rest.iter().filter(|byte| **byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, mpsc};
    use std::{io, thread};

    use tracing_subscriber::Registry;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;
    use crate::logging::line::{LineLayer, Style};

    /// A stream that accepts a write when the test permits it, and sends the written text to the
    /// test.
    struct Pipe {
        opened: mpsc::Receiver<()>,
        written: mpsc::Sender<String>,
    }

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.opened.recv().map_err(io::Error::other)?;
            let text = String::from_utf8(bytes.to_vec()).map_err(io::Error::other)?;
            self.written.send(text).map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn blocked_reader_does_not_block_logging_and_dropped_lines_are_counted() {
        let (open, opened) = mpsc::channel();
        let (written, lines) = mpsc::channel();
        let queue = Arc::new(LineQueue::new());
        let of_thread = Arc::clone(&queue);
        let of_layer = Arc::clone(&queue);
        thread::spawn(move || {
            let layer = LineLayer::new(Style::Text, move |line: &str| of_layer.push(line));
            tracing::subscriber::with_default(Registry::default().with(layer), || {
                of_thread.write_to(Pipe { opened, written })
            })
        });
        queue.push("first\n");
        queue.flush(Duration::ZERO);
        while !queue.lock().is_writing {
            thread::yield_now();
        }
        // The reader is blocked. The queue accepts lines of 64 bytes up to its limit, and drops one
        // more.
        let line = format!("{:063}\n", 7);
        let room = LOG_QUEUE_BYTES / line.len();
        (0..=room).for_each(|_| queue.push(&line));
        assert_eq!(queue.dropped.get(), 1);
        open.send(()).expect("the thread runs");
        assert_eq!(lines.recv().expect("a line"), "first\n");
        open.send(()).expect("the thread runs");
        assert_eq!(lines.recv().expect("lines"), line.repeat(room));
        open.send(()).expect("the thread runs");
        let output = lines.recv().expect("a line");
        assert!(
            output.contains("standard error was blocked dropped=1") && output.lines().count() == 1,
            "{output}"
        );
        queue.flush(Duration::from_secs(60));
        assert!(queue.lock().lines.is_empty() && queue.dropped.get() == 1);
    }

    /// A stream that accepts five bytes and then none until the test opens it.
    struct Full {
        opened: Arc<AtomicBool>,
        room: usize,
        written: mpsc::Sender<String>,
    }

    impl Write for Full {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let room = if self.opened.load(Ordering::Acquire) {
                bytes.len()
            } else {
                self.room.min(bytes.len())
            };
            if room == 0 {
                return Err(ErrorKind::WouldBlock.into());
            }
            self.room -= room.min(self.room);
            let text = String::from_utf8(bytes[..room].to_vec()).map_err(io::Error::other)?;
            self.written.send(text).map_err(io::Error::other)?;
            Ok(room)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn dropped_lines_are_reported_after_the_next_successful_write() {
        let (written, lines) = mpsc::channel();
        let queue = Arc::new(LineQueue::new());
        let opened = Arc::new(AtomicBool::new(false));
        let of_thread = Arc::clone(&queue);
        let of_layer = Arc::clone(&queue);
        let stream = Full {
            opened: Arc::clone(&opened),
            room: 5,
            written,
        };
        queue.push("one\ntwo\nthree\n");
        thread::spawn(move || {
            let layer = LineLayer::new(Style::Text, move |line: &str| of_layer.push(line));
            tracing::subscriber::with_default(Registry::default().with(layer), || {
                of_thread.write_to(stream)
            })
        });
        assert_eq!(lines.recv().expect("a part"), "one\nt");
        queue.flush(Duration::from_secs(60));
        assert_eq!(queue.dropped.get(), 2);
        queue.push("four\n");
        queue.flush(Duration::from_secs(60));
        assert_eq!(
            queue.dropped.get(),
            3,
            "no warning while the stream is blocked"
        );
        opened.store(true, Ordering::Release);
        queue.push("five\n");
        assert_eq!(lines.recv().expect("a line"), "five\n");
        let output = lines.recv().expect("a line");
        assert!(
            output.contains("standard error was blocked dropped=3") && output.lines().count() == 1,
            "{output}"
        );
    }
}
