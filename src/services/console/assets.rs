//! The console's static files. Every page loads all style sheets and scripts in this table.

use axum::http::header;
use axum::routing::get;
use maud::{Html, html};

use crate::state::ConsoleState;
use dohle_net::http_gate::Class;
use dohle_net::http_routes::Routes;

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml; charset=utf-8";

/// Path, content type and content.
const ASSETS: &[(&str, &str, &str)] = &[
    ("/console/icon.svg", SVG, include_str!("assets/icon.svg")),
    ("/console/style.css", CSS, include_str!("assets/style.css")),
    ("/console/live.js", SCRIPT, include_str!("assets/live.js")),
    ("/console/times.js", SCRIPT, include_str!("assets/times.js")),
    (
        "/console/records.css",
        CSS,
        include_str!("assets/records.css"),
    ),
    (
        "/console/records.js",
        SCRIPT,
        include_str!("assets/records.js"),
    ),
    ("/console/files.js", SCRIPT, include_str!("assets/files.js")),
    ("/console/plots.css", CSS, include_str!("assets/plots.css")),
    ("/console/plots.js", SCRIPT, include_str!("assets/plots.js")),
    (
        "/console/actions.css",
        CSS,
        include_str!("assets/actions.css"),
    ),
    (
        "/console/actions.js",
        SCRIPT,
        include_str!("assets/actions.js"),
    ),
];

pub(crate) fn routes() -> Routes<ConsoleState> {
    ASSETS
        .iter()
        .fold(Routes::default(), |routes, &(path, kind, content)| {
            // The files change with each release, so browsers must revalidate them.
            let headers = [
                (header::CONTENT_TYPE, kind),
                (header::CACHE_CONTROL, "no-cache"),
            ];
            routes.get(
                path,
                Class::Probe,
                get(move || async move { (headers, content) }),
            )
        })
}

/// The elements that load the style sheets and scripts.
pub(crate) fn head_elements() -> Html {
    html! {
        @for &(path, kind, _) in ASSETS {
            @if kind == CSS { link rel="stylesheet" href=(path); }
            @if kind == SCRIPT { script type="module" src=(path) {} }
        }
    }
}
