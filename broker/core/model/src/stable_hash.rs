//! Hashes that are stable across nodes and versions.

use core::hash::{BuildHasher, BuildHasherDefault, Hasher};

use warren_amqp::Value;

/// SipHash with a fixed key. The key doesn't need to be random, because producing collisions in
/// bulk is too expensive for an attacker.
#[expect(
    deprecated,
    reason = "the standard library's other hashers are not in core"
)]
pub type NameHash = BuildHasherDefault<core::hash::SipHasher>;

/// Creates a hasher whose output is stable across nodes and versions.
pub fn name_hasher() -> impl Hasher {
    NameHash::default().build_hasher()
}

/// Hashes a field value. The result is stable across nodes and versions.
pub fn hash_value(value: Value<'_>) -> u64 {
    match value {
        Value::LongString(bytes) | Value::Binary(bytes) => hash_bytes(bytes),
        Value::Timestamp(seconds) => hash_bytes(&seconds.to_le_bytes()),
        Value::Bool(value) => hash_bytes(&[value.into()]),
        Value::F32(float) => hash_bytes(&f64::from(float).to_le_bytes()),
        Value::F64(float) => hash_bytes(&float.to_le_bytes()),
        Value::Table(table) => hash_bytes(table.as_bytes()),
        other => hash_bytes(&other.as_integer().unwrap_or_default().to_le_bytes()),
    }
}

/// Like [`hash_value`], for a name.
pub fn hash_name(name: &str) -> u64 {
    hash_bytes(name.as_bytes())
}

/// Hashes raw bytes with [`NameHash`]. The result is stable across nodes and versions.
pub fn hash_bytes(bytes: &[u8]) -> u64 {
    let mut hasher = name_hasher();
    hasher.write(bytes);
    hasher.finish()
}
