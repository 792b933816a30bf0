//! TLS for AMQP and HTTP: server certificates, client certificate verification, and certificate-based user names.
//!
//! The server supports TLS 1.2 and 1.3 with ephemeral keys and authenticated ciphers. There is no compression, no renegotiation
//! and no way to disable a check. `reload` picks up changed files without a restart.

mod certificate_names;
mod error;
mod material;
mod reload;
mod stream;
#[cfg(test)]
mod tests;
mod trust;
mod validity;
mod version_1;

pub use certificate_names::CertificateNames;
pub use material::{certified_key, check_files};
pub use reload::{ReloadableTls, TlsReloader};
pub use stream::LimitedTls;
