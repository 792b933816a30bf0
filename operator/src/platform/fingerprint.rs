//! Short hashes that show whether a value changed since it was stored.

use aws_lc_rs::digest::{Context, SHA256};

/// First 64 bits of the SHA-256 of `parts`, as 16 hexadecimal digits. All releases return the same
/// value for the same parts.
pub(crate) fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(part.as_bytes());
        // No UTF-8 text contains this byte, so ["ab", "c"] and ["a", "bc"] have different hashes.
        context.update(&[0xff]);
    }
    context.finish().as_ref()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_is_stable_across_releases() {
        assert_eq!(fingerprint(["abc"]), "8e3b08dc1236880b");
    }

    #[test]
    fn the_split_into_parts_counts() {
        assert_ne!(fingerprint(["ab", "c"]), fingerprint(["a", "bc"]));
    }
}
