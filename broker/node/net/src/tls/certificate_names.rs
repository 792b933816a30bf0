//! Extracts the names from a client certificate and selects the one to use as the user name.

use std::fmt::{self, Write};
use std::sync::Arc;

use rustls::CommonState;
use rustls::pki_types::CertificateDer;
use tracing::warn;
use warren_config::CertificateLogin;
use x509_parser::asn1_rs::{Oid, ToDer, oid};
use x509_parser::prelude::{
    AttributeTypeAndValue, FromDer, GeneralName, X509Certificate, X509Error, X509Name,
};

use crate::limits::CERTIFICATE_USER_BYTES;

/// The names in a client's certificate, which TLS has verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateNames {
    /// The subject in the format of RFC 4514, most specific part first.
    pub(crate) subject: String,
    /// The issuer in the same format.
    pub(crate) issuer: String,
    /// The subject's common names. An entry is `None` if it is not valid UTF-8.
    common_names: Vec<Option<String>>,
    /// The subject alternative names that can serve as user names, in certificate order.
    alternative: Vec<AlternativeName>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AlternativeName {
    Uri(String),
    Dns(String),
    Email(String),
}

/// The reason why a client cannot log in with its certificate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("the client's certificate has no {0}, which tls.login_from selects as the user name")]
    Missing(CertificateLogin),
    #[error("the client's certificate has several common names; a login needs exactly one")]
    Ambiguous,
    #[error("the name in the client's certificate contains a control character")]
    ControlCharacter,
    #[error("the name in the client's certificate is longer than {CERTIFICATE_USER_BYTES} bytes")]
    TooLong,
}

impl CertificateNames {
    /// Returns the names in a connection's client certificate, if the client has sent one.
    pub fn of(connection: &CommonState) -> Option<Arc<Self>> {
        let certificate = connection.peer_certificates()?.first()?;
        let names = Self::read(certificate);
        names
            .inspect_err(
                |error| warn!(%error, "cannot parse the client's certificate, although TLS has verified it"),
            )
            .ok()
            .map(Arc::new)
    }

    /// Reads the names of a certificate.
    ///
    /// # Errors
    /// The certificate cannot be parsed.
    fn read(certificate: &CertificateDer<'_>) -> Result<Self, X509Error> {
        let (_, certificate) =
            X509Certificate::from_der(certificate).map_err(|error| match error {
                x509_parser::nom::Err::Error(error) | x509_parser::nom::Err::Failure(error) => {
                    error
                }
                x509_parser::nom::Err::Incomplete(_) => X509Error::InvalidCertificate,
            })?;
        let names = certificate
            .subject_alternative_name()?
            .map(|names| names.value.general_names.as_slice());
        let alternative = names
            .unwrap_or_default()
            .iter()
            .filter_map(AlternativeName::of)
            .collect();
        let common_names = certificate.subject().iter_common_name();
        Ok(Self {
            subject: distinguished_name(certificate.subject()),
            issuer: distinguished_name(certificate.issuer()),
            common_names: common_names
                .map(|name| name.as_str().ok().map(str::to_owned))
                .collect(),
            alternative,
        })
    }

    /// Returns the user name exactly as it appears in the certificate. If there are several alternative names of the requested
    /// type, uses the first, as RabbitMQ does.
    ///
    /// # Errors
    /// Fails if the name is missing or not a valid user name, or if there are several common names to choose from.
    pub fn user(&self, from: CertificateLogin) -> Result<&str, NameError> {
        let name = match from {
            CertificateLogin::SanUri => self.first(|name| matches!(name, AlternativeName::Uri(_))),
            CertificateLogin::SanDns => self.first(|name| matches!(name, AlternativeName::Dns(_))),
            CertificateLogin::SanEmail => {
                self.first(|name| matches!(name, AlternativeName::Email(_)))
            }
            CertificateLogin::CommonName if self.common_names.len() > 1 => {
                return Err(NameError::Ambiguous);
            }
            CertificateLogin::CommonName => self.common_names.first().and_then(Option::as_deref),
            CertificateLogin::DistinguishedName => Some(self.subject.as_str()),
        };
        let name = name
            .filter(|name| !name.is_empty())
            .ok_or(NameError::Missing(from))?;
        if name.contains(char::is_control) {
            return Err(NameError::ControlCharacter);
        }
        if name.len() > CERTIFICATE_USER_BYTES {
            return Err(NameError::TooLong);
        }
        Ok(name)
    }

    fn first(&self, is_it: impl Fn(&AlternativeName) -> bool) -> Option<&str> {
        self.alternative
            .iter()
            .find(|name| is_it(name))
            .map(|name| match name {
                AlternativeName::Uri(name)
                | AlternativeName::Dns(name)
                | AlternativeName::Email(name) => name.as_str(),
            })
    }
}

impl AlternativeName {
    fn of(name: &GeneralName<'_>) -> Option<Self> {
        match name {
            GeneralName::URI(name) => Some(Self::Uri((*name).to_owned())),
            GeneralName::DNSName(name) => Some(Self::Dns((*name).to_owned())),
            GeneralName::RFC822Name(name) => Some(Self::Email((*name).to_owned())),
            _ => None,
        }
    }
}

/// The attribute types that RabbitMQ 4.2 writes by name. Others are written by their OID.
static KINDS: [(Oid<'static>, &str); 16] = [
    (oid!(2.5.4.3), "CN"),
    (oid!(2.5.4.7), "L"),
    (oid!(2.5.4.8), "ST"),
    (oid!(2.5.4.10), "O"),
    (oid!(2.5.4.11), "OU"),
    (oid!(2.5.4.6), "C"),
    (oid!(2.5.4.4), "SN"),
    (oid!(2.5.4.5), "SERIALNUMBER"),
    (oid!(2.5.4.12), "TITLE"),
    (oid!(2.5.4.42), "GIVENNAME"),
    (oid!(2.5.4.43), "INITIALS"),
    (oid!(2.5.4.44), "GENERATIONQUALIFIER"),
    (oid!(2.5.4.65), "PSEUDONYM"),
    (oid!(1.2.840.113549.1.9.1), "EMAILADDRESS"),
    (oid!(0.9.2342.19200300.100.1.25), "DC"),
    (oid!(0.9.2342.19200300.100.1.1), "UID"),
];

/// Formats a name in RabbitMQ's variant of RFC 4514, so that it matches imported users. Special characters are escaped, so
/// distinct names never produce the same string.
fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut text = String::new();
    let parts: Vec<_> = name.iter_rdn().collect();
    for (index, part) in parts.iter().rev().enumerate() {
        for (number, attribute) in part.iter().enumerate() {
            text.push_str(if number > 0 {
                "+"
            } else if index > 0 {
                ","
            } else {
                ""
            });
            // Writing to a String cannot fail.
            let _ = write_attribute(attribute, &mut text);
        }
    }
    text
}

fn write_attribute(attribute: &AttributeTypeAndValue<'_>, text: &mut String) -> fmt::Result {
    let kind = KINDS.iter().find(|(oid, _)| oid == attribute.attr_type());
    match kind {
        Some((_, kind)) => write!(text, "{kind}=")?,
        None => write!(text, "{}=", attribute.attr_type().to_id_string())?,
    }
    if let Ok(value) = attribute.as_str() {
        return escape(value, text);
    }
    text.push('#');
    let value = attribute.attr_value().to_der_vec().unwrap_or_default();
    value.iter().try_for_each(|byte| write!(text, "{byte:02x}"))
}

fn escape(value: &str, text: &mut String) -> fmt::Result {
    let last = value.len().saturating_sub(1);
    for (index, byte) in value.bytes().enumerate() {
        if byte >= b'~' {
            write!(text, "\\{byte:02X}")?;
            continue;
        }
        let character = char::from(byte);
        let has_meaning = match character {
            '"' | '+' | ',' | ';' | '<' | '>' | '\\' => true,
            '#' => index == 0,
            ' ' => index == 0 || index == last,
            _ => false,
        };
        if has_meaning {
            text.push('\\');
        }
        text.push(character);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, SanType};

    fn read(change: impl FnOnce(&mut CertificateParams)) -> CertificateNames {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        CertificateNames::read(params.self_signed(&key).expect("a certificate").der())
            .expect("a valid certificate")
    }

    fn ia5(text: &str) -> rcgen::string::Ia5String {
        text.try_into().expect("ASCII")
    }

    #[test]
    fn first_alternative_name_of_each_kind_is_the_user_name() {
        let names = read(|params| {
            params.subject_alt_names = vec![
                SanType::DnsName(ia5("one.example")),
                SanType::URI(ia5("spiffe://cluster/ns/a/sa/b")),
                SanType::DnsName(ia5("two.example")),
                SanType::Rfc822Name(ia5("alice@example")),
                SanType::URI(ia5("spiffe://cluster/second")),
            ];
            params.distinguished_name.push(DnType::CountryName, "CH");
            params.distinguished_name.push(DnType::CommonName, "alice");
        });
        for (from, expected) in [
            (CertificateLogin::SanUri, "spiffe://cluster/ns/a/sa/b"),
            (CertificateLogin::SanDns, "one.example"),
            (CertificateLogin::SanEmail, "alice@example"),
            (CertificateLogin::CommonName, "alice"),
            (CertificateLogin::DistinguishedName, "CN=alice,C=CH"),
        ] {
            assert_eq!(names.user(from), Ok(expected));
        }
    }

    #[test]
    fn second_common_name_is_ambiguous_even_if_it_is_not_utf8() {
        let of = |second: &str| {
            let common_name = DnType::CustomDnType(vec![2, 5, 4, 3]);
            let names = read(|params| {
                params.distinguished_name.push(DnType::CommonName, "alice");
                params.distinguished_name.push(
                    common_name,
                    DnValue::BmpString(second.try_into().expect("UCS-2")),
                );
            });
            names.user(CertificateLogin::CommonName).map(str::to_owned)
        };
        assert_eq!(of("bob"), Err(NameError::Ambiguous));
        let alone = read(|params| {
            let unreadable = DnValue::BmpString("bob".try_into().expect("UCS-2"));
            params
                .distinguished_name
                .push(DnType::CommonName, unreadable);
        });
        assert_eq!(
            alone.user(CertificateLogin::CommonName),
            Err(NameError::Missing(CertificateLogin::CommonName)),
            "it is ambiguous"
        );
    }

    #[test]
    fn certificate_without_the_configured_name_is_refused() {
        let names = read(|params| params.distinguished_name.push(DnType::CommonName, ""));
        for from in [
            CertificateLogin::SanUri,
            CertificateLogin::SanDns,
            CertificateLogin::SanEmail,
            CertificateLogin::CommonName,
        ] {
            assert_eq!(names.user(from), Err(NameError::Missing(from)));
        }
        assert_eq!(
            read(|_| ()).user(CertificateLogin::DistinguishedName),
            Err(NameError::Missing(CertificateLogin::DistinguishedName))
        );
    }

    #[test]
    fn names_with_control_characters_or_more_than_255_bytes_are_refused() {
        let user = |name: String| {
            let names = read(|params| {
                params
                    .distinguished_name
                    .push(DnType::CommonName, DnValue::Utf8String(name))
            });
            names.user(CertificateLogin::CommonName).map(str::to_owned)
        };
        for hostile in [
            "alice\0.evil",
            "alice\nadmin",
            "alice\u{7f}",
            "alice\u{85}",
            "\u{1b}[2Jalice",
        ] {
            assert_eq!(
                user(hostile.to_owned()),
                Err(NameError::ControlCharacter),
                "{hostile:?}"
            );
        }
        assert_eq!(
            user("x".repeat(CERTIFICATE_USER_BYTES)),
            Ok("x".repeat(CERTIFICATE_USER_BYTES))
        );
        assert_eq!(
            user("x".repeat(CERTIFICATE_USER_BYTES + 1)),
            Err(NameError::TooLong)
        );
        assert_eq!(
            user("Ünï ✓".to_owned()),
            Ok("Ünï ✓".to_owned()),
            "other names are used unchanged"
        );
    }

    #[test]
    fn special_characters_in_values_are_escaped() {
        let dn = |common_name: &str| {
            read(|params| {
                params
                    .distinguished_name
                    .push(DnType::OrganizationName, "o");
                params
                    .distinguished_name
                    .push(DnType::CommonName, common_name);
            })
            .subject
        };
        for (common_name, expected) in [
            ("admin,O=x", r"CN=admin\,O=x,O=o"),
            (r#"a"b+c;d<e>f\g"#, r#"CN=a\"b\+c\;d\<e\>f\\g,O=o"#),
            (" #a ", r"CN=\ #a\ ,O=o"),
            ("Müller", r"CN=M\C3\BCller,O=o"),
            ("#a", r"CN=\#a,O=o"),
        ] {
            assert_eq!(dn(common_name), expected);
        }
    }

    #[test]
    fn unknown_attribute_types_are_written_by_oid() {
        let names = read(|params| {
            params.distinguished_name.push(
                DnType::CustomDnType(vec![1, 2, 3, 4]),
                DnValue::PrintableString("a".try_into().expect("printable")),
            );
        });
        assert_eq!(names.subject, "1.2.3.4=a");
    }

    #[test]
    fn email_address_has_the_name_that_rabbitmq_gives_it() {
        let names = read(|params| {
            let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
            params
                .distinguished_name
                .push(email, DnValue::Ia5String(ia5("a@example")));
        });
        assert_eq!(names.subject, "EMAILADDRESS=a@example");
    }
}
