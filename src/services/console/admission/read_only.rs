//! Enforces `console.read.only` for all routes, so that no handler has to check it.

use axum::Extension;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;

use crate::admission::viewer::Viewer;
use crate::render::layout::{Section, html_response};
use dohle_net::http_gate::CONSOLE_WRITE;
use dohle_pages::response::{PageError, json_response};

/// Fails if the console is read-only.
pub(crate) fn check(viewer: &Viewer) -> Result<(), PageError> {
    let config = viewer.state().node()?.config();
    match config.console_read_only {
        true => Err(PageError::Disabled(
            "the console is read-only because console.read.only is set on this node".to_owned(),
        )),
        false => Ok(()),
    }
}

/// Whether to show the viewer buttons that change something. The ACLs must be checked as well.
pub(crate) fn offers_changes(viewer: &Viewer) -> bool {
    // Without a login, changes need `http.token` if it is set, and a browser cannot send it.
    check(viewer).is_ok() && viewer.caller().is_admitted_to(CONSOLE_WRITE)
}

pub(crate) async fn enforce(
    Extension(viewer): Extension<Viewer>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let is_page = path.starts_with("/console/");
    let services = &viewer.state().services.pages;
    let is_harmless =
        request.method().is_safe() || services.iter().any(|pages| pages.is_read_only_post(path));
    match (is_harmless, check(&viewer)) {
        (true, _) | (_, Ok(())) => next.run(request).await,
        (false, Err(error)) if is_page => html_response(&viewer, Section::Overview, Err(error)),
        (false, Err(error)) => json_response::<()>(Err(error)),
    }
}
