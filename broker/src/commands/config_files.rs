//! Checks the files that settings name, without starting a node.

use std::path::Path;
use std::time::SystemTime;

use warren_auth::check_secret_file;
use warren_config::{Config, InvalidSettings, TlsConfig};
use warren_net::tls;
use warren_platform::https_client::check_authorities;

/// Reads the files that settings name: certificates, keys, CAs, credentials and definitions. Adds those that cannot be read or
/// are invalid to `invalid`.
pub(super) fn check_files(config: &Config, invalid: &mut InvalidSettings) {
    let Config {
        definitions,
        tls,
        default_user,
        authentication,
        metrics,
        telemetry,
        ..
    } = config;
    if let Some(path) = definitions {
        check_definitions(path, invalid);
    }
    if let Some(tls) = tls {
        check_tls(tls, invalid);
    }
    if let Some(user) = default_user {
        secret("default_user.name_file", &user.name_file, invalid);
        secret("default_user.password_file", &user.password_file, invalid);
    }
    if let Some(path) = &metrics.token_file {
        secret("metrics.token_file", path, invalid);
    }
    if let Some(kubernetes) = &authentication.kubernetes {
        authorities(
            "authentication.kubernetes.ca",
            Some(&kubernetes.ca),
            invalid,
        );
        secret(
            "authentication.kubernetes.token_file",
            &kubernetes.token_file,
            invalid,
        );
    }
    for issuer in &authentication.issuers {
        authorities("authentication.issuers", issuer.ca.as_deref(), invalid);
    }
    if let Some(traces) = &telemetry.traces {
        authorities("telemetry.traces.ca", traces.ca.as_deref(), invalid);
    }
}

/// The node starts without most entries that it cannot apply. A check reports them all the same.
fn check_definitions(path: &Path, invalid: &mut InvalidSettings) {
    match warren_definitions::load(path) {
        Err(error) => invalid.add("definitions", error.to_string()),
        Ok(definitions) => {
            if let Err(error) = definitions.check_restrictions() {
                invalid.add("definitions", error.to_string());
            }
            for skipped in definitions
                .skipped
                .iter()
                .filter(|skipped| skipped.is_error)
            {
                invalid.add("definitions", skipped.to_string());
            }
        }
    }
}

fn check_tls(tls: &TlsConfig, invalid: &mut InvalidSettings) {
    for error in tls::check_files(tls, SystemTime::now()) {
        invalid.add(error.setting(), error.to_string());
    }
}

fn secret(key: &'static str, path: &Path, invalid: &mut InvalidSettings) {
    if let Err(error) = check_secret_file(path) {
        invalid.add(
            key,
            format!("{error}; specify an existing file that the broker can read"),
        );
    }
}

/// Checks a file with the CAs that the broker trusts as a client.
fn authorities(key: &'static str, path: Option<&Path>, invalid: &mut InvalidSettings) {
    if let Some(Err(error)) = path.map(check_authorities) {
        invalid.add(
            key,
            format!("{error}; specify a PEM file with CA certificates"),
        );
    }
}
