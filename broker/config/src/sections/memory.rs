//! `[memory]`: the memory limit, and the threshold of the memory alarm.

use std::fmt;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::InvalidSettings;

/// Maximum watermark in thousandths of the memory limit, leaving headroom below the hard stop.
pub const WATERMARK_MAX: u64 = 800;

/// The memory limit, and the threshold of the memory alarm.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct MemoryConfig {
    /// Memory use at which publishers are blocked until consumers catch up: a fraction of the memory limit, or a number
    /// of bytes. Default: 0.6.
    pub high_watermark: MemoryWatermark,
    /// Memory limit in bytes. A lower container limit takes precedence. Minimum: 67108864 (64 MiB). Default: the
    /// container's limit. Without one, 1 GiB or the memory request in a pod, and half of the machine's memory
    /// elsewhere.
    pub limit_bytes: Option<u64>,
}

/// Minimum of [`MemoryConfig::limit_bytes`].
const LIMIT_BYTES_MIN: u64 = 64 << 20;

impl MemoryConfig {
    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        if let Some(bytes) = self.limit_bytes
            && bytes < LIMIT_BYTES_MIN
        {
            let text = format!("is {bytes}; must be at least {LIMIT_BYTES_MIN}");
            invalid.add("memory.limit_bytes", text);
        }
    }
}

/// A fraction of the memory limit, or a number of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryWatermark {
    /// Thousandths of the limit, from 1 to 800. The hard stop is at 850.
    Thousandths(u16),
    /// Bytes, at least 16 MiB.
    Bytes(u64),
}

/// Minimum of [`MemoryWatermark::Bytes`], which is more than an idle node needs.
const MIN_BYTES: u64 = 16 << 20;

impl MemoryWatermark {
    /// Returns the watermark in bytes for a memory limit, capped at [`WATERMARK_MAX`] thousandths of it.
    pub fn bytes(self, limit: u64) -> u64 {
        match self {
            Self::Thousandths(parts) => limit / 1_000 * u64::from(parts),
            Self::Bytes(bytes) => bytes.min(limit / 1_000 * WATERMARK_MAX),
        }
    }
}

impl Default for MemoryWatermark {
    fn default() -> Self {
        Self::Thousandths(600)
    }
}

impl Serialize for MemoryWatermark {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Thousandths(parts) => serializer.serialize_f64(f64::from(*parts) / 1_000.0),
            Self::Bytes(bytes) => serializer.serialize_u64(*bytes),
        }
    }
}

impl<'de> Deserialize<'de> for MemoryWatermark {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FractionOrBytes)
    }
}

struct FractionOrBytes;

impl Visitor<'_> for FractionOrBytes {
    type Value = MemoryWatermark;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a fraction of memory from 0.001 to 0.8, or at least 16777216 bytes")
    }

    fn visit_f64<E: Error>(self, part: f64) -> Result<MemoryWatermark, E> {
        let thousandths = (part * 1_000.0).round();
        if (1.0..=WATERMARK_MAX as f64).contains(&thousandths) {
            // The cast is exact for a whole number from 1 to 800.
            return Ok(MemoryWatermark::Thousandths(thousandths as u16));
        }
        Err(E::invalid_value(Unexpected::Float(part), &self))
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<MemoryWatermark, E> {
        let bytes =
            u64::try_from(bytes).map_err(|_| E::invalid_value(Unexpected::Signed(bytes), &self))?;
        self.visit_u64(bytes)
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<MemoryWatermark, E> {
        if bytes < MIN_BYTES {
            return Err(E::invalid_value(Unexpected::Unsigned(bytes), &self));
        }
        Ok(MemoryWatermark::Bytes(bytes))
    }
}
