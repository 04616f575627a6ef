//! Puts the path of `http.external.url` in front of the links and redirects of every response, so that templates need not know it.
//!
//! Templates escape the quotes in users' text, so the sequence `="/` occurs only at the start of an attribute's value.

use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};

use crate::state::ConsoleState;

const URL_ATTRIBUTES: [&str; 7] = [
    " href",
    " src",
    " action",
    " formaction",
    " data-live",
    " data-findings",
    " data-tail",
];

pub(crate) async fn apply(State(state): State<ConsoleState>, response: Response) -> Response {
    let base = state.access.external_urls.base_path();
    if base.is_empty() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    for (name, lead) in [(header::LOCATION, ""), (header::REFRESH, "0; url=")] {
        let path = parts
            .headers
            .get(&name)
            .and_then(|value| value.to_str().ok()?.strip_prefix(lead)?.strip_prefix('/'));
        if let Some(value) =
            path.and_then(|path| HeaderValue::from_str(&format!("{lead}{base}/{path}")).ok())
        {
            parts.headers.insert(name, value);
        }
    }
    if !parts
        .headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"))
    {
        return Response::from_parts(parts, body);
    }
    // A page is already in memory as a whole.
    let Ok(page) = to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(
        parts,
        Body::from(prefix_links(&String::from_utf8_lossy(&page), base)),
    )
}

fn prefix_links(page: &str, base: &str) -> String {
    let mut pieces = page.split("=\"/");
    let mut prefixed = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let is_url = URL_ATTRIBUTES.iter().any(|name| prefixed.ends_with(name));
        prefixed.extend(["=\"", if is_url { base } else { "" }, "/", piece]);
    }
    prefixed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_change_and_text_does_not() {
        let text = "/a href=\"/b href=";
        let page =
            |href: &str| maud::html! { a href=(href) { (text) } input value=(text); }.into_string();
        assert_eq!(prefix_links(&page("/console"), "/k"), page("/k/console"));
    }
}
