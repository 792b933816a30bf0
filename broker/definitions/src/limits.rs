//! Size limits for definitions documents.

/// Maximum size of a definitions document in bytes.
pub const DEFINITIONS_BYTES: u64 = 64 << 20;

/// Memory needed for an import, as a multiple of the document size.
pub const DEFINITIONS_MEMORY: u64 = 7;
