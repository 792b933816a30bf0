//! Identifies the pod or address behind a connection, for counting and draining consumers.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The pod or the address that connections come from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientId {
    /// An address in its canonical form. Several pods can share it behind a proxy or NAT.
    Address(IpAddr),
    /// The pod that a verified token names.
    Pod(PodUid),
}

/// UID of a Kubernetes pod.
///
/// It comes from a verified token, never from the client's properties. Otherwise a client could
/// impersonate another pod, causing it to be removed while it still holds messages, or never.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodUid(Arc<str>);

impl PodUid {
    /// Parses a UID such as `0f8e4c9e-5d0b-4a1b-9d3e-2f1a6b7c8d9e`.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 36 {
            return None;
        }
        for (index, byte) in text.bytes().enumerate() {
            let is_valid = match index {
                8 | 13 | 18 | 23 => byte == b'-',
                _ => byte.is_ascii_hexdigit(),
            };
            if !is_valid {
                return None;
            }
        }
        Some(Self(text.to_ascii_lowercase().into()))
    }
}

impl ClientId {
    /// Parses an IP address or the UID of a pod.
    pub fn parse(text: &str) -> Option<Self> {
        match text.parse::<IpAddr>() {
            Ok(address) => Some(Self::Address(address.to_canonical())),
            Err(_) => PodUid::parse(text).map(Self::Pod),
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Pod(PodUid(uid)) => uid.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_addresses_and_pods() {
        let uid = "0f8e4c9e-5d0b-4a1b-9d3e-2f1a6b7c8d9e";
        for (text, canonical) in [
            ("10.0.0.7", "10.0.0.7"),
            ("::ffff:10.0.0.7", "10.0.0.7"),
            (uid, uid),
            (&uid.to_ascii_uppercase(), uid),
        ] {
            let client = ClientId::parse(text).expect(text);
            assert_eq!(client.to_string(), canonical);
        }
        for text in [
            "",
            "here",
            &uid[1..],
            &uid.replace('-', "0"),
            &"é".repeat(18),
        ] {
            assert_eq!(ClientId::parse(text), None, "{text}");
        }
    }
}
