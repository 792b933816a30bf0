//! Protection against DNS rebinding.
//!
//! A malicious site can point its host name at a broker's address, after which the browser lets its
//! pages send requests to the broker and read the responses. Such requests still carry the site's
//! name in the `Host` header.

use std::fs;
use std::net::IpAddr;
use std::sync::LazyLock;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};

use super::server::ClientAddress;

/// Domains that can't host public websites. `svc` appears in Kubernetes Service names.
const LOCAL_DOMAINS: [&str; 7] = [
    "localhost",
    "local",
    "internal",
    "svc",
    "lan",
    "home.arpa",
    "test",
];

/// The search domains of this host, and the Kubernetes namespace of this pod.
static SEARCH_DOMAINS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let settings = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    search_domains(&settings)
});

/// Returns whether the `Host` header is an IP address or a non-public name. A missing header is
/// accepted, because browsers always send one.
pub fn is_local(headers: &HeaderMap) -> bool {
    headers.get(HOST).is_none_or(|host| {
        let host = host.to_str().ok().and_then(|host| host.parse().ok());
        host.is_some_and(|host: Authority| is_local_name(host.host(), &SEARCH_DOMAINS))
    })
}

/// Refuses DNS rebinding requests from a browser on this host or behind `kubectl port-forward`. The
/// metrics port needs no login, and its responses contain queue names.
pub fn refuse_web_pages(router: Router) -> Router {
    router.layer(from_fn(async |request: Request, next: Next| -> Response {
        let client = request.extensions().get::<ConnectInfo<ClientAddress>>();
        let is_from_here = client.is_some_and(|client| client.0.address.ip().is_loopback());
        if is_from_here && !is_local(request.headers()) {
            let reason = "this port does not serve websites; use localhost or an IP address\n";
            return (StatusCode::FORBIDDEN, reason).into_response();
        }
        next.run(request).await
    }))
}

fn is_local_name(host: &str, search_domains: &[String]) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']');
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    let domains = search_domains.iter().map(String::as_str);
    let is_within = |domain: &str| {
        let parent = name.strip_suffix(domain);
        parent.is_some_and(|parent| parent.is_empty() || parent.ends_with('.'))
    };
    address.parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || LOCAL_DOMAINS.into_iter().chain(domains).any(is_within)
}

/// Returns the domains in the text of `resolv.conf`. In a pod, the first one is `<namespace>.svc.cluster.local`, and
/// other pods call a Service `<name>.<namespace>`.
fn search_domains(settings: &str) -> Vec<String> {
    let lines = settings.lines().map(str::split_whitespace);
    let domains = lines.filter_map(|mut words| {
        let is_search = matches!(words.next(), Some("search" | "domain"));
        is_search.then_some(words)
    });
    let mut domains: Vec<_> = domains.flatten().map(str::to_ascii_lowercase).collect();
    let namespace = domains
        .iter()
        .find_map(|domain| domain.split_once(".svc."))
        .map(|(namespace, _)| namespace.to_owned());
    domains.extend(namespace);
    domains.retain(|domain| !domain.is_empty() && domain != ".");
    domains
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_the_local_network_are_local() {
        let pod = "search shop.svc.cluster.local svc.cluster.local corp.example.com\nnameserver 10.0.0.1\n";
        let domains = search_domains(pod);
        for (host, expected) in [
            ("localhost:15672", true),
            ("127.0.0.1", true),
            ("[::1]:15672", true),
            ("broker:15672", true),
            ("host.docker.internal", true),
            ("broker.test", true),
            ("orders.shop:15672", true),
            ("orders.shop.svc", true),
            ("Orders.Shop.svc.cluster.local.", true),
            ("build1.corp.example.com", true),
            ("evil.example:15672", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example", false),
            ("evilcorp.example.com", false),
            ("localhost@evil.example", false),
            ("not a host", false),
            ("", false),
        ] {
            let host_name = host.parse::<Authority>();
            let is_local = host_name.is_ok_and(|name| is_local_name(name.host(), &domains));
            assert_eq!(is_local, expected, "{host}");
        }
    }
}
