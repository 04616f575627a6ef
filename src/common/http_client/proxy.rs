//! Chooses the proxy for a URL from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`, or their lowercase forms.
//!
//! A loopback address is never sent to a proxy, because there it would mean the proxy's own machine.

use std::net::IpAddr;

use ureq::http::Uri;
use ureq::{Proxy, ProxyProtocol};

/// Returns the value of an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Skips variables that do not name an HTTP or HTTPS proxy: they are meant for other programs.
pub(super) fn select(uri: &Uri, is_https: bool, environment: Environment<'_>) -> Option<Proxy> {
    let values = |name: &str| {
        let both = [environment(&name.to_ascii_lowercase()), environment(name)];
        both.into_iter().flatten()
    };
    let host = uri.host()?.trim_matches(['[', ']']).trim_end_matches('.');
    let host = host.to_ascii_lowercase();
    let (variable, default_port) = match is_https {
        true => ("HTTPS_PROXY", 443),
        false => ("HTTP_PROXY", 80),
    };
    let port = uri.port_u16().unwrap_or(default_port);
    let is_exempt = values("NO_PROXY").any(|list| {
        let list = list.to_ascii_lowercase();
        let mut entries = list.split([',', ' ']).filter(|entry| !entry.is_empty());
        entries.any(|entry| exempts(entry, &host, port))
    });
    if is_exempt || is_loopback(&host) {
        return None;
    }
    values(variable)
        .chain(values("ALL_PROXY"))
        .filter_map(|value| Proxy::new(value.trim()).ok())
        .find(|proxy| matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https))
}

fn is_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

/// Whether one entry of `NO_PROXY` covers the host.
fn exempts(entry: &str, host: &str, port: u16) -> bool {
    let entry = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
    let entry = entry.trim_matches(['[', ']']);
    if let Some(is_inside) = network_contains(entry, host) {
        return is_inside;
    }
    if let Some(suffix) = entry.strip_prefix('*') {
        return host.ends_with(suffix);
    }
    if entry.ends_with(['*', '.']) {
        return format!("{host}.").starts_with(entry.trim_end_matches('*'));
    }
    let subdomain = host.strip_suffix(entry.trim_start_matches('.'));
    subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
}

/// `None` unless `entry` is an address or a CIDR block, and `host` is an address of the same family.
fn network_contains(entry: &str, host: &str) -> Option<bool> {
    let (network, prefix) = match entry.split_once('/') {
        Some((network, prefix)) => (network, prefix.parse().ok()?),
        None => (entry, u32::MAX),
    };
    let (equal_bits, bits) = match (network.parse().ok()?, host.parse().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => ((a.to_bits() ^ b.to_bits()).leading_zeros(), 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => ((a.to_bits() ^ b.to_bits()).leading_zeros(), 128),
        _ => return None,
    };
    Some(equal_bits >= prefix.min(bits))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `variables` are separated by semicolons. Returns the proxy's host, or an empty string.
    fn proxy_for(url: &str, variables: &str) -> String {
        let environment = |name: &str| {
            let mut pairs = variables.split(';').filter_map(|pair| pair.split_once('='));
            pairs.find_map(|(key, value)| (key == name).then(|| value.to_owned()))
        };
        let proxy = select(
            &url.parse().unwrap(),
            url.starts_with("https"),
            &environment,
        );
        proxy.map_or(String::new(), |proxy| proxy.host().to_owned())
    }

    #[test]
    fn each_scheme_has_its_own_variable() {
        for (url, variables, expected) in [
            ("https://idp.test", "", ""),
            ("https://idp.test", "HTTP_PROXY=a:1", ""),
            ("http://idp.test", "HTTPS_PROXY=a:1", ""),
            ("http://idp.test", "http_proxy=a:1", "a"),
            ("https://idp.test", "HTTPS_PROXY=http://a:1", "a"),
            ("https://idp.test", "HTTPS_PROXY=a:1;ALL_PROXY=b:1", "a"),
            ("https://idp.test", "HTTPS_PROXY=;ALL_PROXY=b:1", "b"),
            ("https://idp.test", "ALL_PROXY=socks5://b:1", ""),
            ("https://LocalHost:8443", "HTTPS_PROXY=a:1", ""),
            ("https://127.0.0.2", "ALL_PROXY=a:1", ""),
            ("http://[::1]:8080", "HTTP_PROXY=a:1", ""),
        ] {
            assert_eq!(proxy_for(url, variables), expected, "{url} {variables}");
        }
    }

    #[test]
    fn no_proxy_accepts_domains_ports_and_networks() {
        for (host, list, is_direct) in [
            ("idp.corp.test", "*", true),
            ("idp.corp.test", "", false),
            ("idp.corp.test", "other.test, CORP.test", true),
            ("idp.corp.test", ".corp.test", true),
            ("idp.corp.test", "*.corp.test", true),
            ("idp.corp.test", "orp.test", false),
            ("idp.corp.test", "idp.corp.test:443", true),
            ("idp.corp.test:8443", "idp.corp.test:443", false),
            ("192.0.2.7", "192.0.2.0/24", true),
            ("192.0.2.7", "192.0.2.128/25", false),
            ("192.0.2.7", "192.0.2.7", true),
            ("192.0.2.7", "192.0.2.70", false),
            ("192.0.2.7", "192.0.*", true),
            ("[2001:db8::7]", "2001:db8::/32", true),
            ("[2001:db8::7]", "192.0.2.0/24", false),
        ] {
            let variables = format!("HTTPS_PROXY=a:1;no_proxy={list}");
            let proxy = proxy_for(&format!("https://{host}"), &variables);
            assert_eq!(proxy.is_empty(), is_direct, "{host} {list}");
        }
    }
}
