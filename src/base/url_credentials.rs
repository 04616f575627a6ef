//! Hides the credentials in URLs, such as `https://user:secret@host`, wherever an option's value is shown or logged.

/// Splits a comma-separated list of URLs. A comma starts a new URL only if a scheme follows, because a password may contain commas.
fn urls(list: &str) -> impl Iterator<Item = &str> {
    let commas = list.match_indices(',').map(|(comma, _)| comma);
    let starts_url = |comma: &usize| list.get(comma + 1..).and_then(scheme).is_some();
    let ends: Vec<usize> = commas.filter(starts_url).chain([list.len()]).collect();
    let mut start = 0;
    ends.into_iter().filter_map(move |end| {
        let url = list.get(start..end);
        start = end + 1;
        url
    })
}

fn scheme(url: &str) -> Option<&str> {
    let (scheme, _) = url.split_once("://")?;
    let is_word = scheme.trim_start().chars().all(|c| c.is_ascii_alphabetic());
    is_word.then_some(scheme)
}

/// Masks a URL or a list of URLs. Everything up to the last `@` is hidden, because a password may contain an unescaped `/` or `@`.
pub fn hide(list: &str) -> String {
    let hide_one = |url: &str| match url.rsplit_once('@') {
        Some((head, rest)) if !url.trim_start().starts_with("file:") => match scheme(head) {
            Some(scheme) => format!("{scheme}://[hidden]@{rest}"),
            None => format!("[hidden]@{rest}"),
        },
        _ => url.to_owned(),
    };
    urls(list).map(hide_one).collect::<Vec<_>>().join(",")
}

/// The value of an option as users may see it. Options such as `ensemble.voters` contain an `@` that is not part of a URL.
pub fn hide_in_option(name: &str, value: &str) -> String {
    match name.ends_with(".url") {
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
            ("htps://hunter2@host", "htps://[hidden]@host"),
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
        assert_eq!(find(voters).count(), 0);
        let found: Vec<&str> = find("a.url=http://a:b@one,http://c@two").collect();
        assert_eq!(found, ["a:b", "c"]);
    }
}
