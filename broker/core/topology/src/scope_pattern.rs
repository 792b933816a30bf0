//! Patterns in the scopes of a token, as in RabbitMQ's OAuth 2 plugin.

use alloc::borrow::Cow;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use crate::limits::NAME_BYTES;

/// A pattern for a virtual host, a name or a routing key.
///
/// | syntax | matches |
/// | --- | --- |
/// | `*` | any text |
/// | `%2F` | the byte with this hexadecimal value |
/// | `+` | a space |
/// | `{vhost}` | the name of the virtual host of the access |
/// | `{sub}` | the value of the claim `sub`, or the text `sub` if the token has no such string |
///
/// RabbitMQ replaces variables before it parses a scope. Here their values are never parsed, because
/// the holder of a token may have chosen them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScopePattern {
    /// The text before each asterisk.
    leading: Vec<Literal>,
    /// The text after the last asterisk.
    last: Literal,
}

/// Text without wildcards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Literal {
    bytes: Vec<u8>,
    /// Ascending offsets in `bytes` at which to insert the virtual host's name.
    vhost_positions: Vec<usize>,
}

impl ScopePattern {
    /// Returns whether a pattern without variables is valid and matches `text`.
    pub fn is_match(pattern: &str, text: &str) -> bool {
        let mut parsed = Self::default();
        parsed.push_syntax(pattern).is_some() && parsed.matches(text, "")
    }

    /// Parses slash-separated patterns. Returns `None` if any is invalid.
    pub(super) fn read_all<'c>(
        mut text: &str,
        claim: impl Fn(&str) -> Option<&'c str>,
    ) -> Option<Vec<Self>> {
        let mut patterns = vec![Self::default()];
        loop {
            let (syntax, rest) = text.split_at(text.find(['/', '{']).unwrap_or(text.len()));
            let pattern = patterns.last_mut()?;
            pattern.push_syntax(syntax)?;
            if let Some(rest) = rest.strip_prefix('{') {
                let (variable, rest) = rest.split_once('}')?;
                pattern.push_variable(variable, &claim)?;
                text = rest;
            } else if let Some(rest) = rest.strip_prefix('/') {
                patterns.push(Self::default());
                text = rest;
            } else {
                return Some(patterns);
            }
        }
    }

    /// Appends text that contains no variables. Returns `None` if a `%` isn't followed by two hex
    /// digits.
    fn push_syntax(&mut self, text: &str) -> Option<()> {
        let mut bytes = text.bytes();
        while let Some(byte) = bytes.next() {
            match byte {
                b'*' => self.leading.push(mem::take(&mut self.last)),
                b'+' => self.last.bytes.push(b' '),
                b'%' => {
                    let high = hex_digit(bytes.next()?)?;
                    let low = hex_digit(bytes.next()?)?;
                    self.last.bytes.push(high << 4 | low);
                }
                _ => self.last.bytes.push(byte),
            }
        }
        Some(())
    }

    /// Appends the value of a variable. Returns `None` if its name is invalid or its value too long.
    fn push_variable<'c>(
        &mut self,
        variable: &str,
        claim: impl Fn(&str) -> Option<&'c str>,
    ) -> Option<()> {
        if variable.contains(['{', '.', '*']) {
            return None;
        }
        if variable == "vhost" {
            self.last.vhost_positions.push(self.last.bytes.len());
            return Some(());
        }
        let value = claim(variable).unwrap_or(variable);
        // No name can be longer than this, and repeating a variable must not inflate the token's
        // memory use.
        let leading: usize = self.leading.iter().map(|literal| literal.bytes.len()).sum();
        if leading + self.last.bytes.len() + value.len() > NAME_BYTES {
            return None;
        }
        self.last.bytes.extend_from_slice(value.as_bytes());
        Some(())
    }

    /// Returns whether `text` matches: it must start with the first literal, end with the last, and
    /// contain the others in order.
    pub(super) fn matches(&self, text: &str, vhost: &str) -> bool {
        let last = self.last.in_vhost(vhost);
        let Some((first, middle)) = self.leading.split_first() else {
            return text.as_bytes() == &*last;
        };
        let Some(text) = text.as_bytes().strip_prefix(&*first.in_vhost(vhost)) else {
            return false;
        };
        let Some(mut text) = text.strip_suffix(&*last) else {
            return false;
        };
        for literal in middle {
            let piece = literal.in_vhost(vhost);
            if piece.is_empty() {
                continue;
            }
            let Some(at) = text
                .windows(piece.len())
                .position(|window| window == &*piece)
            else {
                return false;
            };
            text = &text[at + piece.len()..];
        }
        true
    }
}

impl Literal {
    /// Returns the literal with the virtual host's name substituted.
    fn in_vhost(&self, vhost: &str) -> Cow<'_, [u8]> {
        if self.vhost_positions.is_empty() {
            return Cow::Borrowed(&self.bytes);
        }
        let mut text = Vec::new();
        let mut copied = 0;
        for &position in &self.vhost_positions {
            text.extend_from_slice(&self.bytes[copied..position]);
            text.extend_from_slice(vhost.as_bytes());
            copied = position;
        }
        text.extend_from_slice(&self.bytes[copied..]);
        Cow::Owned(text)
    }
}

fn hex_digit(byte: u8) -> Option<u8> {
    char::from(byte)
        .to_digit(16)
        .and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(name: &str) -> Option<&'static str> {
        match name {
            "sub" => Some("bob"),
            "custom:shop/team" => Some("red"),
            "vhost" => Some("a claim"),
            _ => None,
        }
    }

    #[test]
    fn asterisk_is_the_only_wildcard_of_scopes() {
        for (pattern, matching, others) in [
            ("*", &["", "a", "a/b*"][..], &[][..]),
            ("", &[""], &["a"]),
            ("a", &["a"], &["", "A", "aa", "ab", "ba"]),
            ("a*", &["a", "ab", "a*"], &["", "ba"]),
            ("*a", &["a", "ba", "aba"], &["", "ab"]),
            ("a*a", &["aa", "aba", "aaa"], &["a", "ab"]),
            ("a*b*c", &["abc", "a-b-c", "abcbc"], &["ac", "acb", "abcd"]),
            ("**", &["", "a"], &[]),
            ("a.*", &["a.", "a.b"], &["ab", "a"]),
            ("%2F", &["/"], &["%2F", ""]),
            ("t%2A", &["t*"], &["t", "tx", "t**"]),
            ("a+b", &["a b"], &["a+b", "aab"]),
            ("a%2Bb", &["a+b"], &["a b"]),
            ("%c3%a4*", &["ä", "äx"], &["a"]),
        ] {
            for text in matching {
                assert!(ScopePattern::is_match(pattern, text), "{pattern} {text}");
            }
            for text in others {
                assert!(!ScopePattern::is_match(pattern, text), "{pattern} {text}");
            }
        }
    }

    #[test]
    fn variable_stands_for_a_claim_or_the_virtual_host() {
        for (text, matching, other) in [
            ("{sub}.*", "bob.in", "eve.in"),
            ("*-{sub}-*", "a-bob-b", "a-sub-b"),
            ("{vhost}{sub}.{vhost}", "shopbob.shop", "shopbob."),
            ("*{vhost}*", "workshops", "a claim"),
            ("{custom:shop/team}", "red", "team"),
            ("{missing}*", "missing.in", "other.in"),
            ("%7Bsub}", "{sub}", "bob"),
        ] {
            let patterns = ScopePattern::read_all(text, claim).expect("a pattern");
            assert_eq!(patterns.len(), 1, "{text}");
            assert!(patterns[0].matches(matching, "shop"), "{text}");
            assert!(!patterns[0].matches(other, "shop"), "{text}");
        }
    }

    #[test]
    fn variables_cannot_make_a_pattern_longer_than_a_name() {
        let read = |count| ScopePattern::read_all(&"{sub}*".repeat(count), claim);
        assert!(read(NAME_BYTES / 3).is_some() && read(NAME_BYTES / 3 + 1).is_none());
    }
}
