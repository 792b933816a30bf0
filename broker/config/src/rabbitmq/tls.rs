//! Converts the TLS options of all listeners.
//!
//! RabbitMQ configures TLS per listener, while Warren has a single `[tls]` section, so the strictest options win.

use toml::Value;

use super::Entry;
use super::convert::Converter;
use crate::sections::{CipherSuite, ClientCertificates, TlsVersion};

/// The section with the TLS options for AMQP.
const AMQP: &str = "ssl_options";

/// Maximum number of intermediate certificates in a client's chain, as fixed by `webpki`.
const INTERMEDIATES_MAX: u32 = 6;

/// Converts `ssl_options`, and the options in the sections of the HTTPS listeners.
pub(super) fn convert(converter: &mut Converter<'_>, https: &[&'static str]) {
    let sections = [&[AMQP], https].concat();
    certificate(converter, &sections);
    cipher_suites(converter, &sections);
    if let Some((mode, entry)) = client_certificates(converter, AMQP) {
        converter.set_serialized("tls.client_certificates", mode, entry);
    }
    let modes = https
        .iter()
        .filter_map(|section| client_certificates(converter, section));
    if let Some((mode, entry)) = modes.max_by_key(|(mode, _)| *mode) {
        converter.set_serialized("tls.https_client_certificates", mode, entry);
    }
    authorities(converter, &sections);
}

/// Returns whether AMQP clients can present a certificate.
pub(super) fn verifies_amqp_clients(converter: &Converter<'_>) -> bool {
    verifies(converter, AMQP)
}

fn verifies(converter: &Converter<'_>, section: &str) -> bool {
    converter.value(&format!("{section}.verify")) == Some("verify_peer")
}

/// Converts the certificate and the key of the first listener that has them.
fn certificate(converter: &mut Converter<'_>, sections: &[&str]) {
    for (option, setting) in [("certfile", "tls.certificate"), ("keyfile", "tls.key")] {
        let entries = sections
            .iter()
            .filter_map(|section| converter.get(&format!("{section}.{option}")));
        let entries: Vec<_> = entries.collect();
        let Some(first) = entries.first() else {
            continue;
        };
        converter.set(setting, first.value.as_str(), first);
        if option == "certfile" {
            // Without `keyfile`, Erlang reads the key from this file.
            converter.set("tls.key", first.value.as_str(), first);
        }
        for entry in entries.iter().filter(|entry| entry.value == first.value) {
            converter.take(&entry.key);
        }
        // A certificate alone opens no port in RabbitMQ.
        if converter.section("listeners.ssl").is_empty() {
            converter.set("listeners.amqps", Vec::<String>::new(), first);
        }
    }
}

/// Converts `versions` and `ciphers` to the suites that all listeners accept.
fn cipher_suites(converter: &mut Converter<'_>, sections: &[&str]) {
    let mut suites = CipherSuite::ALL.to_vec();
    for section in sections {
        for option in ["versions", "ciphers"] {
            let entries = converter.take_section(&format!("{section}.{option}"));
            let Some(first) = entries.first() else {
                continue;
            };
            let before = suites.len();
            suites.retain(|suite| entries.iter().any(|entry| allows(&entry.value, *suite)));
            if suites.is_empty() && before > 0 {
                let text = "leaves no cipher suite that the broker supports and all listeners allow; allow tlsv1.2 \
                    with ECDHE-RSA-AES256-GCM-SHA384, or tlsv1.3 with TLS_AES_256_GCM_SHA384";
                converter.refuse(first, text);
            } else if suites.len() < before {
                converter.set_serialized("tls.cipher_suites", &suites, first);
            }
        }
    }
}

/// Returns whether `value` names `suite` or its TLS version.
fn allows(value: &str, suite: CipherSuite) -> bool {
    match value {
        "tlsv1.2" => suite.version() == TlsVersion::Tls12,
        "tlsv1.3" => suite.version() == TlsVersion::Tls13,
        name => Value::from(name).try_into() == Ok(suite),
    }
}

/// Returns a listener's client certificate requirement, or `None` if it doesn't request certificates.
fn client_certificates<'e>(
    converter: &mut Converter<'e>,
    section: &str,
) -> Option<(ClientCertificates, &'e Entry)> {
    let [verify, required, depth, revocation] =
        ["verify", "fail_if_no_peer_cert", "depth", "crl_check"]
            .map(|option| converter.take(&format!("{section}.{option}")));
    if !verifies(converter, section) {
        if let Some(entry) = required.filter(|entry| entry.value != "false") {
            let text = format!(
                "needs `{section}.verify = verify_peer`; add that line, or remove this one"
            );
            converter.refuse(entry, text);
        }
        let verify = verify?;
        if verify.value != "verify_none" {
            converter.refuse_value(verify, "verify_peer or verify_none");
        }
        // Leave the default unset. Setting it would create a `[tls]` section, which requires a certificate.
        return None;
    }
    if let Some(entry) = depth
        && !entry
            .value
            .parse()
            .is_ok_and(|depth: u32| depth >= INTERMEDIATES_MAX)
    {
        let text = format!(
            "is {:?}, but the broker accepts up to {INTERMEDIATES_MAX} intermediate certificates; \
             remove the key, and limit the path length in the certificates of your intermediate CAs",
            entry.value
        );
        converter.refuse(entry, text);
    }
    if let Some(entry) = revocation.filter(|entry| entry.value != "false") {
        let text = "the broker does not download revocation lists; remove the key, and point WARREN_TLS_CRL at a file \
            with the lists";
        converter.refuse(entry, text);
    }
    // Since Erlang 26, `verify_peer` alone requires a certificate.
    let mode = match required {
        Some(entry) if entry.value == "false" => ClientCertificates::Optional,
        _ => ClientCertificates::Required,
    };
    Some((mode, verify?))
}

/// Converts the trusted CAs. Differing files are rejected, because merging them would let one listener's clients
/// connect to another.
fn authorities(converter: &mut Converter<'_>, sections: &[&str]) {
    let mut trusted: Option<&Entry> = None;
    for section in sections {
        let file = converter.take(&format!("{section}.cacertfile"));
        let verify = converter.get(&format!("{section}.verify"));
        let Some(verify) = verify.filter(|entry| entry.value == "verify_peer") else {
            continue;
        };
        match (file, trusted) {
            (None, _) => {
                let text =
                    format!("needs a CA to verify client certificates; add {section}.cacertfile");
                converter.refuse(verify, text);
            }
            (Some(file), Some(first)) if file.value != first.value => {
                let text = format!(
                    "differs from {}, but the broker has one list of CAs for all listeners; use the same file",
                    first.key
                );
                converter.refuse(file, text);
            }
            (Some(_), _) => trusted = trusted.or(file),
        }
    }
    let first = sections
        .iter()
        .find_map(|section| converter.get(&format!("{section}.cacertfile")));
    if let Some(file) = trusted.or(first) {
        converter.set("tls.ca", file.value.as_str(), file);
        // RabbitMQ also builds its own chain from this file, so it may contain public intermediate CAs that must not
        // become trust anchors.
        converter.set("tls.require_root_ca", true, file);
    }
}
