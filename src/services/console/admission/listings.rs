//! Leases memory for the pages that list the cluster's groups, topics or ACLs.
//!
//! Building such a page takes about as much memory as the state that it lists. Requests therefore overlap in a small cluster, and take turns in a large one.

use std::time::Duration;

use axum::Extension;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;

use crate::admission::viewer::Viewer;
use crate::render::layout::{Section, html_response};
use dohle_base::memory::{Purpose, budget};
use dohle_pages::response::{PageError, json_response};

const MAX_WAIT: Duration = Duration::from_secs(30);

/// No page that reads records may match, because it would wait for a second lease of the same purpose.
fn listed_bytes(path: &str, brokers: usize) -> Option<usize> {
    let used = |purpose| budget().usage(purpose).used_bytes;
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    match parts[..] {
        ["groups" | "traffic" | "transactions"]
        | ["actions", "delete-topic" | "delete-topics" | "trim-topic"] => {
            Some(used(Purpose::Metadata) + brokers * used(Purpose::Coordinators))
        }
        ["topics" | "access" | "explain"] | ["explain", "disk" | "broker", ..] => {
            Some(used(Purpose::Metadata))
        }
        ["clients"] => Some(brokers * used(Purpose::ClientMetrics)),
        _ => None,
    }
}

pub(crate) async fn lease(
    Extension(viewer): Extension<Viewer>,
    request: Request,
    next: Next,
) -> Response {
    let brokers = viewer
        .state()
        .node
        .get()
        .map_or(0, |node| node.metadata().brokers().count());
    let path = request.uri().path();
    let page = path.strip_prefix("/console");
    let is_html = page.is_some();
    let Some(bytes) = listed_bytes(page.unwrap_or(path), brokers) else {
        return next.run(request).await;
    };
    let share = budget().usage(Purpose::Console).share_bytes;
    match tokio::time::timeout(
        MAX_WAIT,
        budget().acquire(Purpose::Console, bytes.min(share)),
    )
    .await
    {
        Ok(_lease) => next.run(request).await,
        Err(_) if is_html => html_response(&viewer, Section::Overview, Err(PageError::OutOfMemory)),
        Err(_) => json_response(Err::<(), _>(PageError::OutOfMemory)),
    }
}
