//! Size limits and timeouts for definitions files, and what happens when each is reached.

/// Size of a definitions file in bytes. With a larger one, the node does not start.
pub const DEFINITIONS_BYTES: u64 = 64 << 20;

/// Memory that an import of definitions needs, as a multiple of the document's size.
pub const DEFINITIONS_MEMORY: u64 = 7;
