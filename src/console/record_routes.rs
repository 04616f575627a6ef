//! The routes that read, search, export and write records.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;

use crate::layout::Section;
use crate::messages::{Messages, Wanted};
use crate::response::{PageError, Params, html_response, json_response};
use crate::state::ConsoleState;
use crate::topic_routes::require_topic;
use crate::viewer::Viewer;
use crate::{decoding, form, messages, produce, record_list, search, spreadsheet, write_form};
use dohle_client::record_json;

pub(crate) fn routes() -> Router<ConsoleState> {
    Router::new()
        .route("/console/topics/{topic}", get(messages_page))
        .route(
            "/console/topics/{topic}/produce",
            get(produce_page).post(produce_form),
        )
        .route(
            "/topics/{topic}/messages",
            get(messages_json).post(produce_json),
        )
        .route("/topics/{topic}/messages.csv", get(messages_csv))
        .route("/topics/{topic}/search", get(search_json))
}

/// What the viewer wants to read, if he may.
fn wanted(
    state: &ConsoleState,
    viewer: &Viewer,
    (topic, asked): (&str, &Params),
) -> Result<Wanted, PageError> {
    require_topic(state, viewer, topic)?;
    if !viewer.may_read(topic) {
        return Err(PageError::Forbidden("Read"));
    }
    let mut wanted = Wanted::parse(asked).map_err(PageError::BadRequest)?;
    let image = state.node()?.metadata();
    let partitions = image
        .topic(topic)
        .into_iter()
        .flat_map(|found| found.partitions());
    wanted.pass_over_leaderless(
        partitions.map(|(index, state)| (index.0, image.is_active(state.leader))),
    );
    Ok(wanted)
}

async fn read(
    state: &ConsoleState,
    viewer: &Viewer,
    (topic, asked): (&str, &Params),
) -> Result<Messages, PageError> {
    let wanted = wanted(state, viewer, (topic, asked))?;
    let client = state.client()?;
    // It is never closed.
    let _place = state.readers.acquire().await;
    Ok(messages::read(&client, topic, &wanted).await?)
}

async fn messages_page(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    asked: Params,
) -> Response {
    if let Err(why) = require_topic(&state, &viewer, &topic) {
        return html_response(&viewer, Section::Topics, Err(why));
    }
    // The form is shown to who has asked for what cannot be, too.
    let read = match read(&state, &viewer, (&topic, &asked)).await {
        Ok(read) => {
            let decoded = decoding::decode_page(&state, &viewer, &topic, &read.messages).await;
            Ok((read, decoded.unwrap_or_default()))
        }
        Err(why) => Err(why.status_and_message().1),
    };
    let page = record_list::page(&viewer, (&topic, &asked), read);
    html_response(&viewer, Section::Topics, Ok(page))
}

/// One object a line, as `dohle consume --json` prints them.
async fn messages_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    asked: Params,
) -> Response {
    match read(&state, &viewer, (&topic, &asked)).await {
        Ok(read) => {
            let lines = read.messages.iter().map(|message| message.to_json(&topic));
            let head = [(header::CONTENT_TYPE, "application/x-ndjson")];
            (head, lines.collect::<String>()).into_response()
        }
        Err(why) => json_response::<()>(Err(why)),
    }
}

async fn messages_csv(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    asked: Params,
) -> Response {
    match read(&state, &viewer, (&topic, &asked)).await {
        Ok(read) => {
            // The name of a topic has nothing in it that a header could take amiss.
            let name = format!("attachment; filename=\"{topic}.csv\"");
            let head = [
                (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
                (header::CONTENT_DISPOSITION, name),
            ];
            (head, spreadsheet::of(&read.messages)).into_response()
        }
        Err(why) => json_response::<()>(Err(why)),
    }
}

async fn search_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    asked: Params,
) -> Response {
    let wanted = wanted(&state, &viewer, (&topic, &asked));
    let found = wanted.and_then(|wanted| Ok((wanted, state.client()?)));
    let place = Arc::clone(&state.readers).acquire_owned().await;
    match (found, place) {
        (Ok((wanted, client)), Ok(place)) => search::run(client, (topic, wanted), place),
        (Err(why), _) => json_response::<()>(Err(why)),
        (_, Err(_)) => json_response::<()>(Err(PageError::NotReady)),
    }
}

fn may_write(state: &ConsoleState, viewer: &Viewer, topic: &str) -> Result<(), PageError> {
    require_topic(state, viewer, topic)?;
    match viewer.may_write(topic) {
        true => Ok(()),
        false => Err(PageError::Forbidden("Write")),
    }
}

async fn produce_page(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
) -> Response {
    let made = may_write(&state, &viewer, &topic);
    let nothing = BTreeMap::new();
    let made = made.map(|()| write_form::page(&viewer, (&topic, &nothing), None));
    html_response(&viewer, Section::Topics, made)
}

/// Where the first record is.
async fn write(
    state: &ConsoleState,
    (topic, records): (&str, &[record_json::OwnedRecord]),
) -> Result<Vec<dohle_client::Placed>, PageError> {
    let client = state.client()?;
    Ok(produce::write(&client, topic, records).await?)
}

async fn produce_form(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    body: Bytes,
) -> Response {
    let form = form::fields(&body);
    if let Err(why) = may_write(&state, &viewer, &topic) {
        return html_response(&viewer, Section::Topics, Err(why));
    }
    let outcome = match produce::of_form(&form) {
        Ok(record) => match write(&state, (&topic, &[record])).await {
            Ok(placed) => placed
                .first()
                .map(|one| Ok((one.partition, one.first_offset))),
            Err(why) => Some(Err(why.status_and_message().1)),
        },
        Err(why) => Some(Err(why)),
    };
    let page = write_form::page(&viewer, (&topic, &form), outcome);
    html_response(&viewer, Section::Topics, Ok(page))
}

/// Takes what `messages_json` gives.
async fn produce_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    body: Bytes,
) -> Response {
    let made = match may_write(&state, &viewer, &topic) {
        Ok(()) => {
            let lines = body.split(|byte| *byte == b'\n');
            let lines = lines.filter(|line| !line.trim_ascii().is_empty());
            let records: Result<Vec<_>, String> = lines.map(record_json::read).collect();
            match records {
                Ok(records) => write(&state, (&topic, &records)).await,
                Err(why) => Err(PageError::BadRequest(why)),
            }
        }
        Err(why) => Err(why),
    };
    let shown = made.map(|placed| {
        let placed = placed.iter().map(|one| {
            serde_json::json!({"partition": one.partition, "offset": one.first_offset, "count": one.count})
        });
        serde_json::json!({"written": placed.collect::<Vec<_>>()})
    });
    json_response(shown)
}
