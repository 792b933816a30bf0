//! Exchanges that pick one binding by hash: `x-consistent-hash` and `x-modulus-hash`.
//!
//! The consistent-hash exchange uses weighted rendezvous hashing: each binding is scored from its
//! own hash and the message's, and the highest score wins. This spreads messages in proportion to
//! the weights. Adding a binding moves only the keys that it takes over, and removing one
//! redistributes only its own keys. The choice depends on nothing but the bindings, so it survives
//! a restart.

use alloc::sync::Arc;
use core::hash::{Hash, Hasher};

use rpds::RedBlackTreeMapSync;
use warren_amqp::{DecodeError, Value};
use warren_model::stable_hash::{hash_bytes, hash_value, name_hasher};

use super::arguments::lookup;
use super::binding::Binding;
use super::routes::Envelope;

/// Part of a message that a consistent-hash exchange hashes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HashInput {
    RoutingKey,
    /// A header (argument `hash-header`). All messages without this header have the same hash.
    Header(Arc<str>),
    MessageId,
    CorrelationId,
    Timestamp,
}

impl HashInput {
    /// Returns the input for the arguments of an exchange.
    pub(super) fn of(arguments: &[u8]) -> Self {
        if let Some(name) = lookup(arguments, "hash-header").and_then(|value| value.as_str()) {
            return Self::Header(Arc::from(name));
        }
        match lookup(arguments, "hash-property") {
            Some(Value::LongString(name)) => Self::property(name).unwrap_or(Self::RoutingKey),
            _ => Self::RoutingKey,
        }
    }

    /// Returns the input for a value of the argument `hash-property`.
    pub(super) fn property(name: &[u8]) -> Option<Self> {
        match name {
            b"message_id" => Some(Self::MessageId),
            b"correlation_id" => Some(Self::CorrelationId),
            b"timestamp" => Some(Self::Timestamp),
            _ => None,
        }
    }

    /// Returns true if messages with the same routing key can have different hashes.
    pub(super) fn is_in_the_message(&self) -> bool {
        *self != Self::RoutingKey
    }

    /// Returns the hash of a message.
    pub(super) fn hash(&self, message: &Envelope<'_>) -> u64 {
        let properties = message.properties;
        match self {
            Self::RoutingKey => hash_bytes(message.routing_key.as_bytes()),
            Self::Header(name) => message
                .headers
                .and_then(|headers| headers.get(name).ok().flatten())
                .map_or_else(|| hash_bytes(&[]), hash_value),
            Self::MessageId => hash_bytes(or_default(properties.message_id())),
            Self::CorrelationId => hash_bytes(or_default(properties.correlation_id())),
            Self::Timestamp => hash_bytes(&or_default(properties.timestamp()).to_le_bytes()),
        }
    }
}

fn or_default<T: Default>(property: Result<Option<T>, DecodeError>) -> T {
    property.ok().flatten().unwrap_or_default()
}

/// Bindings of a consistent-hash exchange.
#[derive(Debug, Clone)]
pub(super) struct WeightedBindings {
    hash_input: HashInput,
    bindings: RedBlackTreeMapSync<Arc<Binding>, Weight>,
}

/// Weight of a binding.
#[derive(Debug, Clone, Copy)]
struct Weight {
    /// Hash of the binding's identity.
    seed: u64,
    weight: f64,
}

impl WeightedBindings {
    pub(super) fn new(hash_input: HashInput) -> Self {
        Self {
            hash_input,
            bindings: RedBlackTreeMapSync::new_sync(),
        }
    }

    pub(super) fn hash_input(&self) -> &HashInput {
        &self.hash_input
    }

    pub(super) fn insert(&mut self, binding: Arc<Binding>) {
        let mut hasher = name_hasher();
        binding.target.hash_identity(&mut hasher);
        (&*binding.routing_key, &*binding.arguments).hash(&mut hasher);
        let weight = binding
            .routing_key
            .parse::<u32>()
            .unwrap_or(1)
            .max(1)
            .into();
        self.bindings.insert_mut(
            binding,
            Weight {
                seed: hasher.finish(),
                weight,
            },
        );
    }

    pub(super) fn remove(&mut self, binding: &Binding) {
        self.bindings.remove_mut(binding);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.bindings.keys()
    }

    /// Returns the highest-scoring binding, or `None` if there are no bindings.
    pub(super) fn pick(&self, message: &Envelope<'_>) -> Option<&Arc<Binding>> {
        let hash = self.hash_input.hash(message);
        self.bindings
            .iter()
            .map(|(binding, weight)| (binding, weight.score(hash)))
            .max_by(|(_, one), (_, other)| one.total_cmp(other))
            .map(|(binding, _)| binding)
    }
}

impl Weight {
    /// The binding's score for a message with this hash. The binding with the highest score gets the message.
    fn score(&self, hash: u64) -> f64 {
        // Uniform in the open interval (0, 1), in 2⁵³ steps.
        #[expect(clippy::cast_precision_loss, reason = "the number has 53 bits")]
        let uniform = ((mix(self.seed ^ hash) >> 11) as f64 + 0.5) / (1_u64 << 53) as f64;
        self.weight / -logarithm(uniform)
    }
}

/// SplitMix64's finalizer, which spreads each input bit across all output bits.
fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// Natural logarithm of a positive normal float, accurate to nine digits. `core` doesn't provide
/// `ln`.
fn logarithm(number: f64) -> f64 {
    const MANTISSA_BITS: u32 = 52;
    let bits = number.to_bits();
    let exponent = i32::from((bits >> MANTISSA_BITS) as u16) - 1_023;
    let mantissa = f64::from_bits(bits & ((1 << MANTISSA_BITS) - 1) | 1_023 << MANTISSA_BITS);
    // ln m = 2 artanh s with s = (m - 1) / (m + 1), at most 1/3.
    let s = (mantissa - 1.0) / (mantissa + 1.0);
    let square = s * s;
    let series = (0..9_u8).rev().fold(0.0, |sum, step| {
        sum * square + 1.0 / f64::from(2 * step + 1)
    });
    f64::from(exponent) * core::f64::consts::LN_2 + 2.0 * s * series
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logarithm_is_accurate_to_nine_digits() {
        for step in 1..100_000 {
            let number = f64::from(step) / 100_000.0;
            let ours = logarithm(number);
            let theirs = number.ln();
            assert!(
                (ours - theirs).abs() <= 1e-9 * theirs.abs().max(1.0),
                "{number}: {ours} is not {theirs}"
            );
        }
    }

    #[test]
    fn each_input_bit_changes_half_of_the_output_bits() {
        for bit in 0..64 {
            let changed = (0..1_000_u64)
                .map(|number| (mix(number) ^ mix(number ^ (1 << bit))).count_ones())
                .sum::<u32>();
            assert!((31_000..33_000).contains(&changed), "bit {bit}: {changed}");
        }
    }
}
