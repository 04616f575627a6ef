//! Recognizes requests that a browser sends on behalf of another site. The browser attaches the credentials of its user to them.

use std::net::IpAddr;

use axum::http::{HeaderMap, header};
use dohle_controller::MetadataImage;

use crate::external_url::ExternalUrls;

/// Whether a browser sends this request for a page of another site, including one whose name resolves to this node.
pub(crate) fn is_cross_site(
    headers: &HeaderMap,
    image: Option<&MetadataImage>,
    urls: &ExternalUrls,
) -> bool {
    let host = headers.get(header::HOST);
    let host = host.and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_known = is_own_name(host, image) || urls.has_host(host);
    headers.contains_key(header::ORIGIN) && !(is_same_origin(headers) && is_known)
}

/// Whether the request comes from a page of this server. A browser names the origin of the page; other programs name none.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let own = text("host").unwrap_or_default();
    let origin = text("origin").map(|origin| {
        let (_, host) = origin.split_once("://").unwrap_or_default();
        host.eq_ignore_ascii_case(own)
    });
    let site = text("sec-fetch-site").map(|site| site == "same-origin");
    origin.unwrap_or(true) && site.unwrap_or(true)
}

/// Whether `host` can be a name of this node. Otherwise another site may have pointed its name here (DNS rebinding).
pub fn is_own_name(host: &str, image: Option<&MetadataImage>) -> bool {
    let name = host_name(host);
    let is_advertised = || {
        let brokers = image.into_iter().flat_map(MetadataImage::brokers);
        let mut endpoints = brokers.flat_map(|broker| broker.endpoints.iter());
        endpoints.any(|endpoint| endpoint.host.eq_ignore_ascii_case(name))
    };
    name.parse::<IpAddr>().is_ok() || !name.contains('.') || is_advertised()
}

/// The name or address in a `Host` header.
pub(crate) fn host_name(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_matches(['[', ']']).trim_end_matches('.')
}
