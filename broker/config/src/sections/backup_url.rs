//! Parses backup URLs.

use std::path::Path;

/// A parsed backup URL.
#[derive(Debug, PartialEq, Eq)]
pub enum BackupUrl<'a> {
    /// A local directory.
    Directory(&'a Path),
    /// A location in an object store.
    Bucket {
        /// The protocol of the store.
        provider: Provider,
        /// The name of the bucket or container.
        name: &'a str,
        /// The path within the bucket, possibly empty.
        prefix: &'a str,
    },
}

/// The protocol of an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3, or a compatible server.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

impl<'a> BackupUrl<'a> {
    /// Parses a backup URL.
    ///
    /// # Errors
    /// `url` is not a valid backup URL. The error lists the accepted forms.
    pub fn parse(url: &'a str) -> Result<Self, &'static str> {
        const EXPECTED: &str =
            "must be s3://bucket/path, gs://bucket/path, az://container/path or file:///path";
        let (scheme, rest) = url.split_once("://").ok_or(EXPECTED)?;
        let provider = match scheme {
            "file" if rest.starts_with('/') => return Ok(Self::Directory(Path::new(rest))),
            "s3" => Provider::S3,
            "gs" => Provider::Google,
            "az" => Provider::Azure,
            _ => return Err(EXPECTED),
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_name) || !is_object_path(prefix) {
            return Err(EXPECTED);
        }
        Ok(Self::Bucket {
            provider,
            name,
            prefix,
        })
    }
}

/// Returns whether `path` is valid in an object store. Leading and trailing slashes are allowed.
fn is_object_path(path: &str) -> bool {
    let path = path.strip_prefix('/').unwrap_or(path);
    if path.is_empty() {
        return true;
    }
    let path = path.strip_suffix('/').unwrap_or(path);
    path.split('/').all(|segment| {
        !matches!(segment, "" | "." | "..") && !segment.bytes().any(|byte| byte.is_ascii_control())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_need_a_known_scheme_and_no_login() {
        for url in ["s3://a", "gs://a/b/c/", "az://a/b", "file:///a"] {
            assert_eq!(BackupUrl::parse(url).err(), None, "{url}");
        }
        for url in [
            "/a",
            "s3://",
            "s3://u:p@a/b",
            "s3://a/../b",
            "file://a",
            "https://a",
        ] {
            assert!(BackupUrl::parse(url).is_err(), "{url}");
        }
    }
}
