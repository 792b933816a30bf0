//! Backup URLs and object store credentials.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use axum::http::Uri;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};
use warren_config::{BackupConfig, BackupUrl, Provider, RestoreConfig};
use warren_platform::https_client::Authorities;

use crate::http::Connector;

/// The files allowed in a credentials directory. This is an allowlist because other `object_store` settings name local
/// files, which the owner of a Secret could otherwise have sent to a server of their choice.
const SETTINGS: [&str; 22] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL",
    "AWS_ALLOW_HTTP",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_CHECKSUM_ALGORITHM",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "GOOGLE_BASE_URL",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_STORAGE_ENDPOINT",
    "AZURE_ALLOW_HTTP",
    "AZURE_CLIENT_ID",
    "AZURE_CLIENT_SECRET",
    "AZURE_TENANT_ID",
];

/// The settings that name a server.
const ENDPOINTS: [&str; 3] = [
    "AWS_ENDPOINT_URL",
    "GOOGLE_BASE_URL",
    "AZURE_STORAGE_ENDPOINT",
];

/// Settings that become part of a host name, where a dot or slash could redirect requests to another server.
const HOST_LABELS: [&str; 3] = [
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AZURE_STORAGE_ACCOUNT_NAME",
];

/// Sets of settings that override the pod's or node's identity, each with its Azure `credential_type`.
const KEYS: [(&[&str], Option<&str>); 5] = [
    (&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"], None),
    (&["GOOGLE_SERVICE_ACCOUNT_KEY"], None),
    (&["AZURE_STORAGE_ACCOUNT_KEY"], Some("access_key")),
    (
        &["AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET", "AZURE_TENANT_ID"],
        Some("client_secret"),
    ),
    (&["AZURE_STORAGE_SAS_TOKEN"], Some("sas_token")),
];

/// Encryption keys, each with the `AWS_SERVER_SIDE_ENCRYPTION` value that it requires.
const ENCRYPTION_KEYS: [(&str, &str); 2] = [
    ("AWS_SSE_KMS_KEY_ID", "aws:kms"),
    ("AWS_SSE_CUSTOMER_KEY_BASE64", "sse-c"),
];

/// The contents of a credentials directory, by file name.
type Settings = BTreeMap<&'static str, String>;

/// The file in a credentials directory that holds the store's CA certificates.
const CA_FILE: &str = "ca.crt";

/// Where a backup is stored, and how to authenticate there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// `s3://bucket/path`, `gs://bucket/path`, `az://container/path` or `file:///path`.
    pub url: String,
    /// Directory with one file per store setting, such as `AWS_ACCESS_KEY_ID`. The files override environment variables
    /// of the same name.
    pub credentials: Option<PathBuf>,
}

impl Location {
    /// Returns the destination of a backup.
    pub(crate) fn of_backup(config: &BackupConfig) -> Self {
        Self {
            url: config.destination.clone(),
            credentials: config.credentials.clone(),
        }
    }

    /// Returns the source of a restore.
    pub(crate) fn of_restore(config: &RestoreConfig) -> Self {
        Self {
            url: config.source.clone(),
            credentials: config.credentials.clone(),
        }
    }

    /// Creates the directory of a `file://` URL.
    pub(crate) fn create(&self) -> anyhow::Result<()> {
        if let Ok(BackupUrl::Directory(directory)) = BackupUrl::parse(&self.url) {
            let mut builder = DirBuilder::new();
            let created = builder.recursive(true).mode(0o700).create(directory);
            created
                .with_context(|| format!("cannot create the directory {}", directory.display()))?;
        }
        Ok(())
    }

    /// Loads the credentials and builds a client, without contacting the store.
    pub(crate) fn open(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        match BackupUrl::parse(&self.url).map_err(|reason| anyhow!("the URL {reason}"))? {
            BackupUrl::Directory(directory) => {
                self.check_no_settings()?;
                let store = LocalFileSystem::new_with_prefix(directory).with_context(|| {
                    format!("cannot open the directory {}", directory.display())
                })?;
                Ok(Arc::new(store.with_fsync(true)))
            }
            BackupUrl::Bucket {
                provider,
                name,
                prefix,
            } => {
                let store = self.open_bucket(provider, name)?;
                Ok(Arc::new(PrefixStore::new(
                    store,
                    object_store::path::Path::parse(prefix)?,
                )))
            }
        }
    }

    fn open_bucket(&self, provider: Provider, name: &str) -> anyhow::Result<Box<dyn ObjectStore>> {
        let connector = Connector::new(&self.authorities())?;
        // Give up early: callers report the failure and retry on their own.
        let retry = RetryConfig {
            max_retries: 5,
            retry_timeout: Duration::from_secs(10),
            ..RetryConfig::default()
        };
        Ok(match provider {
            Provider::S3 => {
                let mut builder = AmazonS3Builder::from_env().with_bucket_name(name);
                let settings = self.settings("AWS_")?;
                for (key, value) in &settings {
                    builder = builder.with_config(key.to_lowercase().parse()?, value);
                }
                check_encryption(&builder, &settings)?;
                // Amazon S3 Object Lock rejects uploads without a checksum, while some compatible servers reject
                // uploads with one.
                if builder
                    .get_config_value(&AmazonS3ConfigKey::Endpoint)
                    .is_none()
                {
                    builder = builder.with_checksum_algorithm(Checksum::SHA256);
                }
                let builder = builder.with_http_connector(connector);
                Box::new(builder.with_retry(retry).build()?)
            }
            Provider::Google => {
                let mut builder = GoogleCloudStorageBuilder::from_env().with_bucket_name(name);
                for (key, value) in self.settings("GOOGLE_")? {
                    builder = builder.with_config(key.to_lowercase().parse()?, value);
                }
                let builder = builder.with_http_connector(connector);
                Box::new(builder.with_retry(retry).build()?)
            }
            Provider::Azure => {
                let mut builder = MicrosoftAzureBuilder::from_env().with_container_name(name);
                let settings = self.settings("AZURE_")?;
                // Otherwise the workload identity of the pod would take precedence over some keys.
                if let Some((_, Some(kind))) = find_key(&settings) {
                    builder = builder.with_config(AzureConfigKey::CredentialType, kind);
                }
                for (key, value) in settings {
                    builder = builder.with_config(key.to_lowercase().parse()?, value);
                }
                let builder = builder.with_http_connector(connector);
                Box::new(builder.with_retry(retry).build()?)
            }
        })
    }

    /// Rejects store settings for a `file://` URL, where even an encryption key would be silently ignored.
    fn check_no_settings(&self) -> anyhow::Result<()> {
        let Some(directory) = &self.credentials else {
            return Ok(());
        };
        for name in SETTINGS {
            ensure!(
                !directory.join(name).exists(),
                "{name} in the credentials has no effect for a file:// URL. Remove it"
            );
        }
        Ok(())
    }

    fn authorities(&self) -> Authorities {
        let file = self
            .credentials
            .as_ref()
            .map(|directory| directory.join(CA_FILE));
        file.filter(|file| file.exists())
            .map_or(Authorities::System, Authorities::File)
    }

    /// Reads and checks the files whose names begin with `prefix`.
    fn settings(&self, prefix: &str) -> anyhow::Result<Settings> {
        let Some(directory) = &self.credentials else {
            return Ok(Settings::new());
        };
        let unreadable = |path: &Path| format!("cannot read the credentials in {}", path.display());
        for entry in fs::read_dir(directory).with_context(|| unreadable(directory))? {
            let name = entry.with_context(|| unreadable(directory))?.file_name();
            check_name(&name.to_string_lossy(), prefix)?;
        }
        let mut settings = Settings::new();
        for name in SETTINGS.into_iter().filter(|name| name.starts_with(prefix)) {
            let file = directory.join(name);
            match fs::read_to_string(&file) {
                Ok(value) => {
                    check_setting(name, value.trim())?;
                    settings.insert(name, value.trim().to_owned());
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error).with_context(|| unreadable(&file)),
            }
        }
        if let Some(endpoint) = ENDPOINTS.iter().find(|name| settings.contains_key(**name)) {
            let keys: Vec<_> = KEYS
                .iter()
                .map(|(names, _)| names.join(" with "))
                .filter(|names| names.starts_with(prefix))
                .collect();
            ensure!(
                find_key(&settings).is_some(),
                "the credentials have {endpoint} but no key, so that server would receive the pod's or node's \
                 identity token. Add {}",
                keys.join(", or ")
            );
        }
        Ok(settings)
    }
}

/// Rejects a file that would be ignored. Dot files are allowed because Secret volumes contain them.
fn check_name(name: &str, prefix: &str) -> anyhow::Result<()> {
    let known: Vec<_> = SETTINGS
        .into_iter()
        .filter(|name| name.starts_with(prefix))
        .collect();
    ensure!(
        name.starts_with('.') || name == CA_FILE || known.contains(&name),
        "the entry {name} in the credentials is unknown to this kind of store. Remove it, or use one of {}, {CA_FILE}",
        known.join(", ")
    );
    Ok(())
}

/// Rejects an encryption key that would go unused, leaving the backup unencrypted.
fn check_encryption(builder: &AmazonS3Builder, settings: &Settings) -> anyhow::Result<()> {
    let mode = builder.get_config_value(&"aws_server_side_encryption".parse()?);
    for (key, needed) in ENCRYPTION_KEYS {
        let is_set = settings.contains_key(key) || std::env::var_os(key).is_some();
        ensure!(
            !is_set || mode.as_ref().is_some_and(|mode| mode.starts_with(needed)),
            "{key} in the credentials has no effect, so the backup would not be encrypted with it. Set \
             AWS_SERVER_SIDE_ENCRYPTION to {needed}"
        );
    }
    Ok(())
}

/// Returns the first entry of [`KEYS`] whose settings are all present.
fn find_key(settings: &Settings) -> Option<(&'static [&'static str], Option<&'static str>)> {
    let mut keys = KEYS.into_iter();
    keys.find(|(names, _)| names.iter().all(|name| settings.contains_key(name)))
}

/// Checks that a value is safe to put in a request. The error leaves out the value, which may be a secret.
fn check_setting(name: &str, value: &str) -> anyhow::Result<()> {
    if ENDPOINTS.contains(&name) {
        let is_url = value.parse::<Uri>().is_ok_and(|uri| {
            let has_host = uri.host().is_some_and(|host| !host.is_empty());
            matches!(uri.scheme_str(), Some("http" | "https")) && has_host && uri.query().is_none()
        });
        ensure!(
            is_url,
            "{name} in the credentials must be a URL such as https://store.example.com:9000"
        );
    } else if HOST_LABELS.contains(&name) {
        let is_label = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        ensure!(
            value.bytes().all(is_label),
            "{name} in the credentials may contain only letters, digits, '-' and '_'"
        );
    } else if name != "GOOGLE_SERVICE_ACCOUNT_KEY" {
        ensure!(
            !value.contains(char::is_control),
            "{name} in the credentials contains a line break or another control character. Remove it"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use object_store::gcp::GoogleConfigKey;

    use super::*;

    #[test]
    fn object_store_knows_all_settings() {
        for name in SETTINGS.map(str::to_lowercase) {
            let is_known = match name.split('_').next() {
                Some("aws") => name.parse::<AmazonS3ConfigKey>().is_ok(),
                Some("google") => name.parse::<GoogleConfigKey>().is_ok(),
                _ => name.parse::<AzureConfigKey>().is_ok(),
            };
            assert!(is_known, "{name}");
        }
    }

    /// Returns the error of a store with these credentials, or an empty text.
    fn refusal(url: &str, settings: &[(&str, &str)]) -> String {
        let directory = tempfile::tempdir().unwrap();
        for (name, value) in settings {
            fs::write(directory.path().join(name), value).unwrap();
        }
        let location = Location {
            url: url.to_owned(),
            credentials: Some(directory.path().to_owned()),
        };
        let error = location.open().err();
        error.map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn setting_that_is_invalid_in_a_request_is_refused() {
        for (url, name, value) in [
            ("s3://a", "AWS_ENDPOINT_URL", "store:9000"),
            ("s3://a", "AWS_ENDPOINT_URL", "https://a b"),
            ("s3://a", "AWS_REGION", "eu central"),
            ("s3://a", "AWS_REGION", "example.com/"),
            ("s3://a", "AWS_ACCESS_KEY_ID", "a\nb"),
            ("gs://a", "GOOGLE_BASE_URL", "example.com"),
            ("az://a", "AZURE_STORAGE_ACCOUNT_NAME", "example.com/"),
        ] {
            let error = refusal(url, &[(name, value)]);
            assert!(
                error.starts_with(&format!("{name} in the")),
                "{value}: {error}"
            );
        }
    }

    #[test]
    fn setting_without_an_effect_is_refused() {
        for name in ["AWS_ENDPOINT", "ACCESS_KEY_ID"] {
            let error = refusal("s3://a", &[(name, "a")]);
            assert!(error.contains("is unknown"), "{error}");
        }
        for (key, mode) in ENCRYPTION_KEYS {
            let value = "YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXphYmNkZWY=";
            let error = refusal("s3://a", &[(key, value)]);
            assert!(error.ends_with(mode), "{error}");
            for url in ["gs://a", "az://a", "file:///a"] {
                let error = refusal(url, &[(key, value)]);
                assert!(error.contains(key), "{url}: {error}");
            }
            let settings = [
                (key, value),
                ("AWS_SERVER_SIDE_ENCRYPTION", mode),
                ("..data", ""),
            ];
            assert_eq!(refusal("s3://a", &settings), "");
        }
    }

    #[test]
    fn endpoint_needs_a_key() {
        let server = "https://example.com:9000\n";
        for (url, settings) in [
            (
                "s3://a",
                vec![("AWS_ENDPOINT_URL", server), ("AWS_ACCESS_KEY_ID", "a")],
            ),
            ("gs://a", vec![("GOOGLE_BASE_URL", server)]),
            (
                "az://a",
                vec![("AZURE_STORAGE_ENDPOINT", server), ("AZURE_CLIENT_ID", "a")],
            ),
        ] {
            let error = refusal(url, &settings);
            assert!(error.contains("but no key"), "{url}: {error}");
        }
        let keys = KEYS
            .iter()
            .filter(|(names, _)| !names[0].starts_with("GOOGLE_"));
        for (names, azure) in keys {
            let mut settings = ENDPOINTS.map(|name| (name, server)).to_vec();
            settings.push(("AZURE_STORAGE_ACCOUNT_NAME", "a"));
            settings.extend(names.iter().map(|name| (*name, "YWI=")));
            settings.retain(|(name, _)| name.starts_with(azure.map_or("AWS_", |_| "AZURE_")));
            let url = azure.map_or("s3://a", |_| "az://a");
            assert_eq!(refusal(url, &settings), "", "{names:?}");
        }
    }
}
