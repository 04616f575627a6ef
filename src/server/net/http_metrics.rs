//! `/metrics`. A user who logs in gets only the series of the topics and groups that the user may describe.
//!
//! The text can take an eighth of the memory budget. It is therefore rendered for one scrape at a time, and shared with the scrapes that were waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use tokio::sync::Mutex;

use crate::http::HttpState;
use crate::http_caller::Caller;
use crate::http_responses::{HeldBodies, HeldBody};
use dohle_base::memory::budget;
use dohle_host::task::spawn_blocking;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

struct Renderer {
    unsent: HeldBodies,
    /// The last unfiltered text, and when its rendering began.
    latest: Option<(Instant, Weak<HeldBody>)>,
}

pub(crate) fn route() -> MethodRouter<HttpState> {
    let renderer = Arc::new(Mutex::new(Renderer {
        unsent: HeldBodies::new(budget()),
        latest: None,
    }));
    get(move |State(state): State<HttpState>, parts: Parts| scrape(state, parts, renderer))
}

async fn scrape(state: HttpState, parts: Parts, renderer: Arc<Mutex<Renderer>>) -> Response {
    let arrived = Instant::now();
    // There is no caller if the metrics are public, or with `http.metrics.token`.
    let caller = parts.extensions.get::<Caller>().cloned();
    let restricted = caller.filter(|caller| !caller.may_describe_all());
    let (head, _) = [(header::CONTENT_TYPE, CONTENT_TYPE)]
        .into_response()
        .into_parts();
    let mut renderer = renderer.lock_owned().await;
    if let Some((began, body)) = &renderer.latest
        && *began > arrived
        && restricted.is_none()
        && let Some(body) = body.upgrade()
    {
        return body.respond(head);
    }
    renderer.unsent.wait_for_room().await;
    // The thread owns the lock, because it continues if the client disconnects.
    let render = move || {
        let began = Instant::now();
        let mut text = state.metrics.render();
        if let Some(caller) = &restricted {
            text = filter(&text, |label, value| may_see(caller, label, value));
        }
        text.shrink_to_fit();
        let body = renderer.unsent.hold(text.into());
        if restricted.is_none() {
            renderer.latest = Some((began, Arc::downgrade(&body)));
        }
        body
    };
    // Walking all partitions must not block a thread that serves clients.
    match spawn_blocking(render).await {
        Ok(body) => body.respond(head),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

fn may_see(caller: &Caller, label: &str, value: &str) -> bool {
    match label {
        "topic" => caller.may_describe_topic(value),
        "group" => caller.may_describe_group(value),
        // Metrics that clients push (KIP-714) can name any topic or group in their attributes. A holder's name can be a pattern of them.
        "attributes" | "name" => false,
        // A client id often contains the name of a group. Quota metrics also have the label `user`.
        "client_id" | "user" => false,
        _ => true,
    }
}

/// Keeps the comments, and the series for which `is_visible` accepts every label. It is called once per distinct label and value.
fn filter(text: &str, is_visible: impl Fn(&str, &str) -> bool) -> String {
    let mut decisions = BTreeMap::new();
    let mut kept = String::new();
    for line in text.split_inclusive('\n') {
        let keep = labels(line).into_iter().all(|label| {
            let entry = decisions.entry(label);
            *entry.or_insert_with_key(|(name, value)| is_visible(name, value))
        });
        if keep {
            kept.push_str(line);
        }
    }
    kept
}

/// The labels of a line in Prometheus's text format, with unescaped values.
fn labels(line: &str) -> Vec<(&str, String)> {
    let mut labels = Vec::new();
    let series = line.split_once('{').filter(|_| !line.starts_with('#'));
    let mut rest = series.map_or("", |(_, rest)| rest);
    while let Some((name, quoted)) = rest.split_once("=\"") {
        let (mut chars, mut value) = (quoted.chars(), String::new());
        while let Some(c) = chars.next().filter(|c| *c != '"') {
            match c {
                '\\' => value.extend(chars.next().map(|c| if c == 'n' { '\n' } else { c })),
                c => value.push(c),
            }
        }
        labels.push((name.trim_start_matches(','), value));
        rest = chars.as_str();
    }
    labels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_kept_only_if_all_of_its_labels_are_visible() {
        let table = [
            (r#"# HELP a {topic="secret"}"#, true),
            ("a 1", true),
            (r#"a{topic="open",partition="0"} 1"#, true),
            (r#"a{topic="secret"} 1"#, false),
            (r#"a{group="open",topic="secret"} 1"#, false),
            (r#"a{group="open\",topic=\"secret",topic="open"} 1"#, true),
            (r#"a{group="open\\",topic="secret"} 1"#, false),
            (r#"a{group="se\"c\nret"} 1"#, false),
        ];
        for (line, is_kept) in table {
            let line = format!("{line}\n");
            let kept = filter(&line, |_, value| !["secret", "se\"c\nret"].contains(&value));
            assert_eq!(kept, if is_kept { &line } else { "" }, "{line}");
        }
    }
}
