//! Hides the credentials in URLs, such as `https://user:secret@host` or `https://host?sig=secret`, wherever an option's value is shown or logged.

/// Splits a comma-separated list of URLs. A password may contain commas, so most commas are not separators.
fn urls(list: &str) -> impl Iterator<Item = &str> {
    let (mut urls, mut start) = (Vec::new(), 0);
    for (comma, _) in list.match_indices(',') {
        if let (Some(url), Some(rest)) = (list.get(start..comma), list.get(comma + 1..))
            && is_boundary(url, rest)
        {
            urls.push(url);
            start = comma + 1;
        }
    }
    urls.into_iter().chain(list.get(start..))
}

/// Whether the comma between `url` and `rest` separates two URLs. The options accept only `http` and `https` URLs in a list.
fn is_boundary(url: &str, rest: &str) -> bool {
    let Some(next) = scheme(rest).map(str::trim_start) else {
        return false;
    };
    // A file URL is not masked, so it must end at the comma instead of absorbing the next URL and its credentials.
    let first_word = url.split(':').next().unwrap_or("");
    let is_http = next.eq_ignore_ascii_case("http") || next.eq_ignore_ascii_case("https");
    first_word.ends_with("file") || is_http && !ends_in_password(url)
}

/// Whether the text after the host's colon is not a port, as in `http://user:secret`.
fn ends_in_password(url: &str) -> bool {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let address = address.rsplit(['@', ']']).next().unwrap_or("");
    let authority = address.split('/').next().unwrap_or("");
    let port = authority.split_once(':').map(|(_, port)| port.trim_end());
    port.is_some_and(|port| port.parse::<u16>().is_err())
}

fn scheme(url: &str) -> Option<&str> {
    let (scheme, _) = url.split_once("://")?;
    let is_word = scheme.trim_start().chars().all(|c| c.is_ascii_alphabetic());
    is_word.then_some(scheme)
}

/// Masks a URL or a list of URLs.
pub fn hide(list: &str) -> String {
    urls(list).map(hide_one).collect::<Vec<_>>().join(",")
}

/// Everything up to the last `@` is hidden, because a password may contain an unescaped `/` or `@`. So is the query.
fn hide_one(url: &str) -> String {
    if url.trim_start().starts_with("file:") {
        return url.to_owned();
    }
    let Some((head, rest)) = url.rsplit_once('@') else {
        return without_query(url);
    };
    let start = scheme(head).map_or_else(String::new, |scheme| format!("{scheme}://"));
    // If a `?` precedes the `@`, the rest may be a host or the end of a query.
    match head.contains('?') {
        true => format!("{start}[hidden]"),
        false => format!("{start}[hidden]@{}", without_query(rest)),
    }
}

fn without_query(url: &str) -> String {
    match url.split_once('?') {
        Some((address, _)) => format!("{address}?[hidden]"),
        None => url.to_owned(),
    }
}

/// The value of an option as users may see it. Options such as `ensemble.voters` contain an `@` that is not part of a URL.
pub fn hide_in_option(name: &str, value: &str) -> String {
    match name.ends_with(".url") || name.ends_with(".endpoint") {
        true => hide(value),
        false => value.to_owned(),
    }
}

/// The credentials of the URLs in arbitrary text, such as a command-line argument.
pub fn find(text: &str) -> impl Iterator<Item = &str> {
    urls(text).filter_map(|url| {
        let (before, rest) = url.split_once("://")?;
        let (credentials, _) = rest.rsplit_once('@')?;
        (!before.ends_with("file")).then_some(credentials)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_hidden() {
        for (url, expected) in [
            ("", ""),
            ("https://host:1/keys", "https://host:1/keys"),
            ("https://a:hunter2@host/keys", "https://[hidden]@host/keys"),
            ("https://a:hun/t@e,r2@host", "https://[hidden]@host"),
            (
                "https://host/keys?sig=hunter2",
                "https://host/keys?[hidden]",
            ),
            (
                "https://a:b@host?sig=hunter2",
                "https://[hidden]@host?[hidden]",
            ),
            ("https://host?by=a@b&sig=hunter2", "https://[hidden]"),
            ("htps://hunter2@host", "htps://[hidden]@host"),
            ("http://a:hunter2,x://y@host", "http://[hidden]@host"),
            ("http://a:12,file://y@host", "http://[hidden]@host"),
            ("http://a:hunter2,http://y@host", "http://[hidden]@host"),
            (
                "http://[::1]:1/a,HTTPS://a:b@c",
                "http://[::1]:1/a,HTTPS://[hidden]@c",
            ),
            ("file:/keys,ftp://a:b@c", "file:/keys,ftp://[hidden]@c"),
            ("a:hunter2@host", "[hidden]@host"),
            ("a:hunter://2@host", "[hidden]@host"),
            ("file:/run/dohle@1/keys", "file:/run/dohle@1/keys"),
            (
                "http://a:b@one,http://two, http://c:d@three",
                "http://[hidden]@one,http://two, http://[hidden]@three",
            ),
        ] {
            assert_eq!(hide(url), expected, "{url}");
        }
    }

    #[test]
    fn only_urls_are_masked() {
        let voters = "1@a:1,2@b:1";
        assert_eq!(hide_in_option("ensemble.voters", voters), voters);
        assert_eq!(hide_in_option("a.url", "a:b@c"), "[hidden]@c");
        assert_eq!(
            hide_in_option("a.endpoint", "http://c?d"),
            "http://c?[hidden]"
        );
        assert_eq!(find(voters).count(), 0);
        let found: Vec<&str> = find("a.url=http://a:b@one,http://c@two").collect();
        assert_eq!(found, ["a:b", "c"]);
    }
}
