//! The Zones page: traffic by purpose and zone, its monthly cost, and the changes that would lower the cost.

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use maud::{Markup, html};

use crate::admission::viewer::Viewer;
use crate::cluster::findings;
use crate::render::layout::{Section, Tone, bytes, page, tile};
use crate::render::response::{PageError, html_response, json_response};
use crate::state::ConsoleState;
use dohle_client::facts;
use dohle_explain::zones::{Summary, dollars};

pub(crate) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/console/zones", get(show))
        .route("/zones", get(as_json))
}

async fn find(state: &ConsoleState, viewer: &Viewer) -> Result<Summary, PageError> {
    viewer.needs_cluster()?;
    let (client, is_visible) = (state.client()?, |topic: &str| viewer.may_describe(topic));
    Ok(facts::zones(&client, &is_visible).await?)
}

async fn as_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
) -> Response {
    json_response(find(&state, &viewer).await)
}

async fn show(State(state): State<ConsoleState>, Extension(viewer): Extension<Viewer>) -> Response {
    let response = find(&state, &viewer)
        .await
        .map(|summary| page(&viewer, Section::Brokers, "Zones", body(&summary)));
    html_response(&viewer, Section::Brokers, response)
}

fn body(summary: &Summary) -> Markup {
    html! { div id="zones" data-refresh {
        @if !summary.notes.is_empty() {
            dl.tiles { (tile("estimated monthly cost", &dollars(summary.dollars_per_month), Tone::Plain, "")) }
            ul { @for note in &summary.notes { li { (note) } } }
        }
        (findings::shown(&summary.findings))
        @if !summary.flows.is_empty() { div.wide { table {
            thead { tr { th { "Purpose" } th { "From" } th { "To" } th.number { "Traffic" } th.number { "Monthly cost" } } }
            tbody { @for flow in &summary.flows { tr {
                td { (flow.purpose) }
                td { (flow.from) }
                td { (flow.to) }
                td.number { (bytes(flow.bytes_per_second as f64)) "/s" }
                td.number { (dollars(flow.dollars_per_month)) }
            } } }
        } } }
    } }
}
