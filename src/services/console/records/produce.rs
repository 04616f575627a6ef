//! The routes that write records, from the console's form or from JSON in the format of `dohle produce --json`.

use std::cell::OnceCell;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use serde_json::{Value, json};

use crate::admission::claims;
use crate::admission::viewer::Viewer;
use crate::records::decoding::Registry;
use crate::records::decoding::SchemaError;
use crate::records::form_lines::{self, Content};
use crate::records::record::Formats;
use crate::records::record_query::{self, param};
use crate::records::record_routes::read_one;
use crate::records::write_form::{self, Encoders, Form, Notice};
use crate::records::write_history::Outcome;
use crate::records::{key_check, memory, writer};
use crate::render::layout::{Section, html_response};
use crate::routing::{get, post};
use crate::state::ConsoleState;
use crate::topics::topic_pages::path;
use crate::topics::topic_routes::require_topic;
use dohle_client::Placed;
use dohle_client::load_warning::Retention;
use dohle_client::log_position::before_now;
use dohle_client::record_json::{self, OwnedRecord};
use dohle_host::task::spawn_blocking;
use dohle_net::http_audit;
use dohle_net::http_gate::{CONSOLE_READ, CONSOLE_WRITE};
use dohle_net::http_routes::Routes;
use dohle_pages::fields::{NONCE, version_of};
use dohle_pages::response::{PageError, Params, json_response};
use dohle_registry_client::Field;

pub(crate) fn routes() -> Routes<ConsoleState> {
    Routes::default()
        .get(
            "/console/topics/{topic}/produce",
            CONSOLE_READ,
            get(show_form),
        )
        .post(
            "/console/topics/{topic}/produce",
            CONSOLE_WRITE,
            post(submit_form).layer(DefaultBodyLimit::max(write_form::MAX_BODY_BYTES)),
        )
        .post("/topics/{topic}/messages", CONSOLE_WRITE, post(submit_json))
}

pub(crate) fn require_write(
    state: &ConsoleState,
    viewer: &Viewer,
    topic: &str,
) -> Result<(), PageError> {
    // The audit log records a write as an access to the topic, not as a change to the cluster.
    http_audit::declare_no_change();
    require_writable(state, viewer, topic)
}

pub(crate) fn require_writable(
    state: &ConsoleState,
    viewer: &Viewer,
    topic: &str,
) -> Result<(), PageError> {
    require_topic(state, viewer, topic)?;
    if !viewer.may_write(topic) {
        return Err(PageError::ForbiddenOnTopic("Write", topic.to_owned()));
    }
    if dohle_controller::topics::is_internal(topic) {
        return Err(PageError::BadRequest(format!(
            "cannot write to {topic}: only its coordinator writes to it"
        )));
    }
    // Reject a mirror topic here. The brokers would return a retriable error, and the producer would retry until it times out.
    let image = state.node()?.metadata();
    if image.topic(topic).is_some_and(|found| found.is_mirrored()) {
        return Err(PageError::Conflict(format!(
            "cannot write to {topic}: it is a mirror topic of a cluster link; promote the topic first"
        )));
    }
    Ok(())
}

/// The outcome of writing a list of records.
#[derive(Default)]
struct Progress {
    placed: Vec<Placed>,
    /// The index of the record that an error applies to.
    failed: Option<usize>,
    warning: Option<String>,
}

impl Progress {
    fn written_count(&self) -> i32 {
        self.placed.iter().map(|batch| batch.count).sum()
    }

    fn describe_failure(&self, line: Option<usize>, cause: &str, total: usize) -> String {
        let place = line.map_or(String::new(), |line| format!("line {line}: "));
        let count = self.written_count();
        format!("{place}{cause}; {count} of {total} records were written")
    }
}

/// Returns when all in-sync replicas have the records.
async fn write(
    viewer: &Viewer,
    topic: &str,
    records: Vec<OwnedRecord>,
    progress: &mut Progress,
) -> Result<(), PageError> {
    let Err(failure) = writer::write(viewer, topic, records, &mut progress.placed).await else {
        return Ok(());
    };
    progress.failed = failure.record;
    Err(failure.error)
}

async fn show_form(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    params: Params,
) -> Response {
    let form = match (
        require_write(&state, &viewer, &topic),
        param(&params, "copy"),
    ) {
        (Err(error), _) => Err(error),
        (Ok(()), "") => Ok(Form::new()),
        (Ok(()), position) => {
            let formats = record_query::formats(&params);
            let record = read_one(&state, &viewer, &topic, position, formats).await;
            record.map(|record| write_form::copy_of(&record))
        }
    };
    let notice = match record_query::position(param(&params, "written")) {
        Some((partition, offset)) => Notice::Written(partition, offset),
        None => param(&params, "count")
            .parse()
            .map_or(Notice::None, Notice::WrittenSeveral),
    };
    let notice = match param(&params, "repeated") {
        "true" => Notice::Repeated(Box::new(notice)),
        _ => notice,
    };
    let page = form.map(|form| write_form::page(&viewer, &topic, &form, notice));
    html_response(&viewer, Section::Topics, page)
}

async fn records_of_form(
    state: &ConsoleState,
    viewer: &Viewer,
    topic: &str,
    form: &Form,
) -> Result<Vec<OwnedRecord>, PageError> {
    let mut original = None;
    if write_form::uses_schema(form) {
        let (position, formats) = (param(form, "copy"), Formats::default());
        let record = read_one(state, viewer, topic, position, formats).await?;
        original = Some(record.stored);
    }
    let registry = Registry::open(state, viewer).await;
    let (topic, form) = (topic.to_owned(), form.clone());
    let parsed = spawn_blocking(move || {
        let like_original = |field: Field, json: &str| match &original {
            Some(record) => registry.encode_like(&topic, record, field, json),
            None => Err(SchemaError::NoOriginal),
        };
        // Looking up a schema can take several requests, so it is not repeated for each line.
        let (of_key, of_value) = (OnceCell::new(), OnceCell::new());
        let auto = |field: Field, text: &str| {
            let encoder = match field {
                Field::Key => &of_key,
                Field::Value => &of_value,
            };
            match encoder.get_or_init(|| {
                registry
                    .latest_encoder(field.subject(&topic))
                    .map_err(Arc::new)
            }) {
                Ok(encoder) => encoder.encode(text),
                Err(error) => Err(SchemaError::Shared(Arc::clone(error))),
            }
        };
        let encoders = Encoders {
            like_original: &like_original,
            auto: &auto,
        };
        form_lines::parse(&form, &encoders)
    });
    let parsed = parsed.await.map_err(|_| PageError::Internal)?;
    parsed.map_err(PageError::bad_request)
}

/// Fails if a key may go to another partition than its earlier records. Fills in the right partition if it is known.
async fn check_keys(
    viewer: &Viewer,
    topic: &str,
    form: &mut Form,
    records: &[OwnedRecord],
) -> Result<(), PageError> {
    let warning = match records.first() {
        Some(first) if !matches!(Content::of(form), Ok(Content::RecordPerLine)) => {
            // All records have the same key.
            let (warning, proposed) = key_check::for_form(viewer, topic, first).await?.unzip();
            if let Some(partition) = proposed.flatten() {
                form.insert("partition".to_owned(), partition.to_string());
            }
            warning
        }
        _ => {
            let warning = key_check::for_json(viewer, topic, records).await;
            warning.map(|(warning, _)| {
                format!("Nothing was written, because of a warning: {warning}.")
            })
        }
    };
    warning.map_or(Ok(()), |warning| Err(PageError::Conflict(warning)))
}

async fn write_records_of_form(
    viewer: &Viewer,
    topic: &str,
    form: &Form,
    records: Vec<OwnedRecord>,
) -> Outcome {
    let (mut progress, count) = (Progress::default(), records.len());
    if let Ok(node) = viewer.state().node()
        && form.contains_key(NONCE)
    {
        let claimed = claims::claim(node, version_of(&(viewer.name(), topic, form))).await;
        claimed.map_err(PageError::status_and_message)?;
    }
    let result = write(viewer, topic, records, &mut progress).await;
    if let (Ok(()), Some(placed)) = (&result, progress.placed.first()) {
        return Ok(match count {
            1 => format!("written={}-{}", placed.partition, placed.first_offset),
            _ => format!("count={count}"),
        });
    }
    let error = result.err().unwrap_or(PageError::Internal);
    let (status, mut message) = error.status_and_message();
    if count > 1 {
        let failed = progress
            .failed
            .and_then(|index| form_lines::numbered(form).nth(index));
        message = progress.describe_failure(failed.map(|line| line.0), &message, count);
    }
    Err((status, message))
}

/// Also returns whether the form had been submitted before. A form without a nonce comes from a script, and is always written.
async fn write_once(
    viewer: &Viewer,
    topic: &str,
    form: &Form,
    records: Vec<OwnedRecord>,
) -> (Outcome, bool) {
    let key = version_of(&(viewer.name(), topic, form));
    let (slot, is_repeated) = match form.contains_key(NONCE) {
        true => viewer.state().writes.slot(key),
        false => Default::default(),
    };
    let (viewer, topic, form) = (viewer.clone(), topic.to_owned(), form.clone());
    let written = async move {
        let write = || write_records_of_form(&viewer, &topic, &form, records);
        slot.get_or_init(write).await.clone()
    };
    // A second click cancels the first request, which must still finish and store its outcome.
    let task = tokio::spawn(http_audit::in_current_request(written));
    let failed = |_| Err(PageError::Internal.status_and_message());
    (task.await.unwrap_or_else(failed), is_repeated)
}

async fn submit_form(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    body: Bytes,
) -> Response {
    if let Err(error) = require_write(&state, &viewer, &topic) {
        return html_response(&viewer, Section::Topics, Err(error));
    }
    let mut form = dohle_pages::form::fields(&body);
    let checked = async {
        let records = records_of_form(&state, &viewer, &topic, &form).await?;
        check_keys(&viewer, &topic, &mut form, &records).await?;
        Ok::<_, PageError>(records)
    };
    let (outcome, is_repeated) = match checked.await {
        Ok(records) => write_once(&viewer, &topic, &form, records).await,
        Err(error) => (Err(error.status_and_message()), false),
    };
    match outcome {
        // After a redirect, reloading the page does not submit the form again.
        Ok(query) => {
            let repeated = if is_repeated { "&repeated=true" } else { "" };
            Redirect::to(&path(&topic, &format!("/produce?{query}{repeated}"))).into_response()
        }
        Err((status, message)) => {
            let notice = match is_repeated {
                true => Notice::Repeated(Box::new(Notice::Failed(message))),
                false => Notice::Failed(message),
            };
            (status, write_form::page(&viewer, &topic, &form, notice)).into_response()
        }
    }
}

/// The non-blank lines, numbered from 1. A byte order mark is stripped from every line, because concatenated files can contain several.
fn numbered_lines(body: &[u8]) -> Vec<(usize, &[u8])> {
    let mut lines = Vec::new();
    // A carriage return can also be whitespace within one JSON object.
    let has_cr_lines = !body.contains(&b'\n')
        && body
            .split(|byte| *byte == b'\r')
            .next()
            .is_some_and(|first| first.len() < body.len() && record_json::read(first).is_ok());
    let line_end = if has_cr_lines { b'\r' } else { b'\n' };
    for (index, line) in body.split(|byte| *byte == line_end).enumerate() {
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
        if !line.trim_ascii().is_empty() {
            lines.push((index + 1, line));
        }
    }
    lines
}

/// Describes why a timestamp looks wrong, and whether that is certain.
async fn check_timestamps(
    viewer: &Viewer,
    topic: &str,
    records: &[OwnedRecord],
) -> Option<(String, bool)> {
    let oldest = records.iter().filter_map(|record| record.timestamp).min()?;
    let client = viewer.client().ok()?;
    let retention = match viewer.may_describe_configs(topic) {
        true => Retention::of(&client, topic).await,
        false => Retention::Unknown,
    };
    let warning = retention.warning(topic, oldest, before_now(0))?;
    let text = format!(
        "{warning}. Omit the field timestamp to use the current time, or use `dohle produce --keep-timestamps`"
    );
    Some((text, retention != Retention::Unknown))
}

async fn write_lines(
    viewer: &Viewer,
    topic: &str,
    lines: &[(usize, &[u8])],
    progress: &mut Progress,
) -> Result<(), PageError> {
    let mut records = Vec::new();
    for (index, (_, line)) in lines.iter().enumerate() {
        progress.failed = Some(index);
        records.push(record_json::read(line).map_err(PageError::bad_request)?);
    }
    progress.failed = None;
    let findings = [
        key_check::for_json(viewer, topic, &records).await,
        check_timestamps(viewer, topic, &records).await,
    ];
    // A user who may only write cannot have the topic checked, and gets a warning.
    let mut warnings = Vec::new();
    for (text, is_certain) in findings.into_iter().flatten() {
        if is_certain {
            return Err(PageError::Conflict(text));
        }
        warnings.push(text);
    }
    progress.warning = (!warnings.is_empty()).then(|| warnings.join("; "));
    write(viewer, topic, records, progress).await
}

async fn submit_json(
    State(state): State<ConsoleState>,
    Extension(viewer): Extension<Viewer>,
    Path(topic): Path<String>,
    body: Bytes,
) -> Response {
    if let Err(error) = require_write(&state, &viewer, &topic) {
        return json_response::<()>(Err(error));
    }
    let _lease = match memory::lease_json_lines(&body).await {
        Ok(lease) => lease,
        Err(error) => return json_response::<()>(Err(error)),
    };
    let lines = numbered_lines(&body);
    let mut progress = Progress::default();
    let result = write_lines(&viewer, &topic, &lines, &mut progress).await;
    let placed = progress.placed.iter();
    let written: Vec<Value> = placed
        .map(|placement| json!({"partition": placement.partition, "offset": placement.first_offset, "count": placement.count}))
        .collect();
    let Err(error) = result else {
        let body = match progress.warning {
            Some(warning) => json!({"written": written, "warning": warning}),
            None => json!({"written": written}),
        };
        return Json(body).into_response();
    };
    let (status, cause) = error.status_and_message();
    let line = progress
        .failed
        .and_then(|index| lines.get(index))
        .map(|line| line.0);
    let error = progress.describe_failure(line, &cause, lines.len());
    let count = progress.written_count();
    let body = json!({"error": error, "line": line, "written": written, "written_count": count});
    (status, Json(body)).into_response()
}
