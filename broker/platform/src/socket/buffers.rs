//! Read and write buffers that each thread lends to its connections, so that idle connections need
//! none.

use std::cell::{Cell, RefCell};

use crate::limits::{INCOMPLETE_FRAME_BYTES, KEPT_BUFFER_BYTES, READ_BYTES};

/// Room for the longest incomplete frame plus one read.
const SCRATCH_BYTES: usize = READ_BYTES + INCOMPLETE_FRAME_BYTES;

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Lends this thread's read buffer, which has room for [`READ_BYTES`] after the longest incomplete
/// frame. Its contents are valid until the next `.await`.
pub fn with_read_buffer<R>(work: impl FnOnce(&mut [u8]) -> R) -> R {
    SCRATCH.with_borrow_mut(|scratch| {
        scratch.resize(SCRATCH_BYTES, 0);
        work(scratch)
    })
}

/// Borrows this thread's spare write buffer, which is empty. Give it back with
/// [`return_write_buffer`].
pub fn write_buffer() -> Vec<u8> {
    SPARE.take()
}

/// Keeps a buffer for the next [`write_buffer`] of this thread, unless it is too large.
pub fn return_write_buffer(mut buffer: Vec<u8>) {
    if buffer.capacity() <= KEPT_BUFFER_BYTES {
        buffer.clear();
        SPARE.set(buffer);
    }
}
