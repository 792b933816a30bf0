//! The management UI: static files embedded in the binary and served at the root of the management port.
//!
//! `index.html` links to all other files under `page/VERSION/`, so browsers can cache them until the UI changes.

mod login;

use std::future::ready;
use std::io::Write;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use axum::extract::Path;
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG,
    IF_NONE_MATCH, REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};

use crate::handles::ApiHandles;
use login::{issuers_json, origins};

/// The Content Security Policy: same-origin resources and requests only, and no framing. This blocks script injection
/// through queue names and the like. Keep `connect-src` last, because token issuer origins are appended to it.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; \
     form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'; \
     connect-src 'self'";

/// Lets browsers cache a file for a year without revalidating it.
const IMMUTABLE: &str = "max-age=31536000, immutable";

/// Embeds files as `(name, contents)` pairs.
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        [$(($name, include_str!(concat!("files/", $name)))),*]
    };
}

/// The UI's entry point.
const INDEX: &str = "index.html";

const FILES: &[(&str, &str)] = &files![
    "index.html",
    "style.css",
    "icon.svg",
    "vendor/uplot/LICENSE",
    "vendor/uplot/uPlot.esm.js",
    "vendor/uplot/uPlot.min.css",
    "api.js",
    "arguments.js",
    "chart.js",
    "dead_letter_route.js",
    "declared.js",
    "dialog.js",
    "elements.js",
    "fields.js",
    "format.js",
    "json.js",
    "layout.js",
    "login.js",
    "main.js",
    "navigation.js",
    "oauth.js",
    "views/alarms.js",
    "views/backup.js",
    "views/bindings.js",
    "views/channels.js",
    "views/clients.js",
    "views/connections.js",
    "views/dead_letters.js",
    "views/definitions.js",
    "views/exchanges.js",
    "views/limits.js",
    "views/message.js",
    "views/message_actions.js",
    "views/message_list.js",
    "views/messages.js",
    "views/migration.js",
    "views/nodes.js",
    "views/overview.js",
    "views/permissions.js",
    "views/policies.js",
    "views/problems.js",
    "views/publish.js",
    "views/queue.js",
    "views/queue_actions.js",
    "views/queue_badges.js",
    "views/queues.js",
    "views/scaling.js",
    "views/shovels.js",
    "views/users.js",
    "views/vhosts.js",
];

/// The UI's files, ready to serve.
struct Page {
    /// A digest of all files.
    version: String,
    files: Vec<PageFile>,
}

/// One file, ready to serve.
struct PageFile {
    name: &'static str,
    content_type: &'static str,
    plain: Bytes,
    /// The gzipped contents.
    compressed: Bytes,
}

static PAGE: LazyLock<Page> = LazyLock::new(Page::new);

/// Returns the UI's router. The files contain no secrets, so they are served without authentication.
pub(crate) fn router(handles: &Arc<ApiHandles>) -> Router {
    let node = Arc::clone(handles);
    let issuers = move || {
        let issuers = issuers_json(&node.authentication.issuers()).to_string();
        ready(([(CONTENT_TYPE, "application/json")], issuers))
    };
    let node = Arc::clone(handles);
    let index = move |headers: HeaderMap| {
        let issuers = origins(&node.authentication.issuers());
        ready(PAGE.respond(&PAGE.version, INDEX, &headers, &issuers))
    };
    let file = |Path((version, name)): Path<(String, String)>, headers: HeaderMap| {
        ready(PAGE.respond(&version, &name, &headers, &[]))
    };
    Router::new()
        .route("/page/issuers", get(issuers))
        .route("/", get(index))
        .route("/page/{version}/{*name}", get(file))
}

impl Page {
    fn new() -> Self {
        let mut digest = Sha256::new();
        FILES.iter().for_each(|(.., plain)| digest.update(plain));
        let digest = digest.finalize();
        let version = digest[..8]
            .iter()
            .fold(String::new(), |text, octet| format!("{text}{octet:02x}"));
        let files = FILES.iter().map(|file| PageFile::new(*file, &version));
        Self {
            files: files.collect(),
            version,
        }
    }

    /// Serves a file. `issuers` lists the additional origins that the page may connect to.
    fn respond(
        &self,
        version: &str,
        name: &str,
        headers: &HeaderMap,
        issuers: &[String],
    ) -> Response {
        let Some(file) = self.files.iter().find(|file| file.name == name) else {
            return StatusCode::NOT_FOUND.into_response();
        };
        let common = self.headers(file, version, issuers);
        if has_value(headers, &IF_NONE_MATCH, &self.version) {
            (StatusCode::NOT_MODIFIED, common).into_response()
        } else if has_value(headers, &ACCEPT_ENCODING, "gzip") {
            let encoding = [(CONTENT_ENCODING, "gzip")];
            (common, encoding, Body::from(file.compressed.clone())).into_response()
        } else {
            (common, Body::from(file.plain.clone())).into_response()
        }
    }

    fn headers(
        &self,
        file: &PageFile,
        version: &str,
        issuers: &[String],
    ) -> [(HeaderName, HeaderValue); 7] {
        // During an upgrade, a browser may request another version's file. Don't let it cache ours under that URL.
        let is_final = version == self.version && file.name != INDEX;
        let caching = if is_final { IMMUTABLE } else { "no-cache" };
        let etag = format!("\"{}\"", self.version);
        let policy = HeaderValue::try_from(format!("{CONTENT_POLICY} {}", issuers.join(" ")));
        // If an issuer's URL isn't a valid header value, serve the UI anyway. Only OAuth login breaks.
        let policy = policy.unwrap_or(HeaderValue::from_static(CONTENT_POLICY));
        [
            (
                ETAG,
                HeaderValue::try_from(etag).expect("hexadecimal digits are valid"),
            ),
            (CACHE_CONTROL, HeaderValue::from_static(caching)),
            (VARY, HeaderValue::from_static("accept-encoding")),
            (CONTENT_SECURITY_POLICY, policy),
            (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
            (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
            (CONTENT_TYPE, HeaderValue::from_static(file.content_type)),
        ]
    }
}

impl PageFile {
    fn new((name, text): (&'static str, &'static str), version: &str) -> Self {
        let plain = if name == INDEX {
            Bytes::from(with_links(text, version))
        } else {
            Bytes::from(text)
        };
        let content_type = match name.rsplit_once('.') {
            Some((_, "html")) => "text/html; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            Some((_, "svg")) => "image/svg+xml",
            Some((_, "js")) => "text/javascript; charset=utf-8",
            _ => "text/plain; charset=utf-8",
        };
        Self {
            name,
            content_type,
            compressed: compress(&plain).into(),
            plain,
        }
    }
}

/// Adds a preload link for each module to `index.html`, and inserts the version into all links.
fn with_links(index: &str, version: &str) -> String {
    let links: Vec<_> = FILES
        .iter()
        .filter(|(name, _)| name.ends_with(".js"))
        .map(|(name, _)| format!(r#"<link rel="modulepreload" href="page/{name}">"#))
        .collect();
    index
        .replace("<!-- modules -->", &links.join("\n    "))
        .replace("=\"page/", &format!("=\"page/{version}/"))
}

/// Returns whether a header contains this text.
fn has_value(headers: &HeaderMap, header: &HeaderName, value: &str) -> bool {
    let Some(found) = headers.get(header) else {
        return false;
    };
    found.to_str().is_ok_and(|text| text.contains(value))
}

fn compress(plain: &[u8]) -> Vec<u8> {
    const MEMORY: &str = "a write to memory cannot fail";
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(plain).expect(MEMORY);
    encoder.finish().expect(MEMORY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_page_is_smaller_than_150_kb() {
        let bytes: usize = PAGE.files.iter().map(|file| file.compressed.len()).sum();
        assert!(bytes < 150_000, "{bytes} bytes");
    }

    /// Without preload links, the browser discovers each module only after fetching the one that imports it.
    #[test]
    fn first_file_names_all_others() {
        let index = std::str::from_utf8(&PAGE.files[0].plain).expect("a text");
        for file in PAGE.files[1..]
            .iter()
            .filter(|it| !it.name.ends_with("LICENSE"))
        {
            let link = format!("=\"page/{}/{}\"", PAGE.version, file.name);
            assert!(index.contains(&link), "{link}");
        }
    }

    #[test]
    fn browser_with_the_current_file_gets_no_body() {
        let mut headers = HeaderMap::new();
        let first = PAGE.respond(&PAGE.version, INDEX, &headers, &[]);
        assert_eq!(first.status(), StatusCode::OK);
        headers.insert(IF_NONE_MATCH, first.headers()[ETAG].clone());
        let second = PAGE.respond(&PAGE.version, INDEX, &headers, &[]);
        assert_eq!(second.status(), StatusCode::NOT_MODIFIED);
    }

    #[test]
    fn only_files_of_this_version_are_kept() {
        for (version, name, expected) in [
            (&*PAGE.version, "main.js", IMMUTABLE),
            ("other", "main.js", "no-cache"),
            (&PAGE.version, INDEX, "no-cache"),
        ] {
            let response = PAGE.respond(version, name, &HeaderMap::new(), &[]);
            assert_eq!(
                response.headers()[CACHE_CONTROL],
                expected,
                "{version}/{name}"
            );
        }
    }
}
