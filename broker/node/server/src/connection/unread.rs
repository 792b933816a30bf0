//! Pages output to disk while a client isn't reading it.
//!
//! Many clients, such as pika, do not read during a job. Disconnecting them would lose their
//! automatically acknowledged messages, so their output waits on disk instead. Output flows to the
//! socket like this:
//!
//! ```text
//! socket ◀── one part, in memory ◀── pages, on disk ◀── new frames of the session
//! ```
//!
//! Queues get their delivery credit back when all output is sent, so the rest of a backlog stays in
//! its queue.

use std::collections::VecDeque;
use std::io;

use tracing::{error, warn};
use warren_engine::connections::UnreadOutput;
use warren_engine::connections::output_memory::allowed_unread_checks;
use warren_engine::paging::{OutputPage, PageOutError};
use warren_net::client_stream::ClientStream;
use warren_net::limits::UNREAD_INTERVAL;

use super::Connection;
use crate::limits::{BUSY_CONSUMER_TIMEOUT, KEPT_OUTPUT_BYTES};

/// Paged-out output, which must be sent before the session's newer frames.
#[derive(Debug, Default)]
pub(super) struct PagedOutput {
    /// The chunk currently being written to the socket.
    pub(super) part: Vec<u8>,
    pages: VecDeque<OutputPage>,
    /// Number of bytes in `pages` that have not been read.
    pub(super) on_disk: usize,
}

impl PagedOutput {
    /// Loads the next chunk once the current one has been sent. Returns false if no paged output is
    /// left.
    async fn refill(&mut self) -> io::Result<bool> {
        while self.part.is_empty() {
            let Some(page) = self.pages.front_mut() else {
                return Ok(false);
            };
            match page.next_part().await? {
                Some(part) => {
                    self.on_disk -= part.len();
                    self.part = part;
                }
                None => drop(self.pages.pop_front()),
            }
        }
        Ok(true)
    }

    /// Shrinks the current chunk to the first few of its `unsent` bytes. Writing those reveals when
    /// the client resumes reading.
    fn shrink_part(&mut self, unsent: usize) {
        let unsent = &self.part[self.part.len() - unsent..];
        let (kept, rest) = unsent.split_at(unsent.len().min(KEPT_OUTPUT_BYTES));
        let page = self
            .pages
            .front_mut()
            .expect("a page stays until its last part is sent");
        page.rewind(rest.len());
        self.on_disk += rest.len();
        self.part = kept.to_vec();
    }
}

/// Returns the buffer that the socket writes.
pub(super) fn next_output<'a>(
    paged: &'a mut Option<Box<PagedOutput>>,
    frames: &'a mut Vec<u8>,
) -> &'a mut Vec<u8> {
    match paged {
        Some(paged) => &mut paged.part,
        None => frames,
    }
}

impl<S: ClientStream> Connection<S> {
    /// Pages output out or back in as needed. Returns false if the connection must close.
    pub(super) async fn page_output(&mut self) -> bool {
        if let Some(unread) = self.unread.take()
            && !self.free_unread(unread).await
        {
            return false;
        }
        let Some(paged) = &mut self.paged else {
            return true;
        };
        match paged.refill().await {
            Ok(true) => {}
            Ok(false) => self.paged = None,
            Err(error) => {
                error!(%error, "closing the connection: cannot read its unsent messages from the disk");
                return false;
            }
        }
        self.record_unsent();
        true
    }

    /// Frees the memory held by unread output. Returns false if that requires closing the
    /// connection.
    async fn free_unread(&mut self, unread: UnreadOutput) -> bool {
        // The command may be stale if this task was waiting for a shard or the disk, so check
        // whether the client has read since.
        let alarms = *self.alarms.borrow();
        let checks = self.facts.meter.unread_checks();
        if checks <= 1 || self.unsent() == 0 || self.has_stale_output() {
            return true;
        }
        if let Some(event) = self.write_now() {
            return self.handle_socket_event(event);
        }
        let is_overdue = checks > allowed_unread_checks(alarms);
        if is_overdue && unread.exceeds_sockets && alarms.memory().is_some() {
            self.log_unread("too many clients are not reading, and the memory alarm is on");
            return false;
        }
        if self.consumes {
            self.page_error = self.page_out().await.err();
            match self.page_error {
                None => {
                    if !unread.exceeds_sockets && UNREAD_INTERVAL * checks < BUSY_CONSUMER_TIMEOUT {
                        self.socket.restart_deadline();
                    }
                    return true;
                }
                Some(PageOutError::DiskIsBehind) if !alarms.is_hard_stop() => return true,
                Some(_) => {}
            }
        }
        if is_overdue && unread.exceeds_bytes {
            self.log_unread("the client is not reading, and other clients need the memory");
            return false;
        }
        true
    }

    /// Logs the end of a connection with unsent output.
    pub(super) fn log_unread(&self, reason: &str) {
        warn!(
            unsent_bytes = self.unsent(),
            error = self.page_error.map(tracing::field::display),
            "closing the connection: {reason}"
        );
    }

    /// Pages out all but a few bytes of the unsent output.
    async fn page_out(&mut self) -> Result<(), PageOutError> {
        if let Some(paged) = &mut self.paged {
            paged.shrink_part(self.socket.unsent(&paged.part));
            self.socket.forget_written();
        }
        let len = self.unsent_frames();
        let frames = &mut self.output.frames;
        let unsent = &frames[frames.len() - len..];
        if len > KEPT_OUTPUT_BYTES {
            let paging = &self.server.paging;
            let page = paging.page_out_output(self.facts.vhost(), unsent).await?;
            let paged = self.paged.get_or_insert_default();
            paged.pages.push_back(page);
            paged.on_disk += len;
            *frames = Vec::new();
        } else {
            *frames = unsent.to_vec();
        }
        self.socket.forget_written();
        self.record_unsent();
        Ok(())
    }
}
