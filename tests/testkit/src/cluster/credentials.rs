//! The files by which the nodes of a test authenticate each other.

use std::{env, fs};

use anyhow::Result;
use tempfile::TempDir;

/// A certificate that all nodes on 127.0.0.1 share. It is its own CA.
#[derive(Debug)]
pub(super) struct NodeCertificate(TempDir);

impl NodeCertificate {
    pub(super) fn new() -> Result<Self> {
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let directory = TempDir::new()?;
        fs::write(directory.path().join("tls.crt"), pair.cert.pem())?;
        let key = pair.signing_key.serialize_pem();
        fs::write(directory.path().join("tls.key"), key)?;
        Ok(Self(directory))
    }

    /// Returns the lines for the section `[cluster]`.
    pub(super) fn settings(&self) -> String {
        let certificate = self.0.path().join("tls.crt");
        let key = self.0.path().join("tls.key");
        format!("certificate = {certificate:?}\nkey = {key:?}\nca = {certificate:?}")
    }
}

/// Returns the line for the section `[cluster]` that keeps the secret out of the developer's home directory. It is empty if the
/// other lines, `keys`, name credentials.
pub(super) fn secret_setting(keys: &str) -> String {
    if keys.contains("certificate") || keys.contains("secret_file") {
        return String::new();
    }
    let test = env::current_exe().expect("a running test has a binary");
    format!("secret_file = {:?}", test.with_file_name("cluster-secret"))
}
