//! Takes over and drops tables. The response has the outcome. With `dry_run=true`, it lists the effects, and nothing changes.
//!
//! The HTTP layer has checked Alter on the cluster, and records the request in the audit log. The handlers check the topics' ACLs.

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use futures_util::future::BoxFuture;
use serde::Deserialize;

use super::{Rejection, started_node, without_namespace};
use crate::catalog::check_no_other_writer;
use crate::status::gather::enabled;
use crate::status::options_of;
use crate::{Tables, records};
use dohle_iceberg_logic::{ErrorKind, TableError};
use dohle_net::http::HttpState;
use dohle_net::http_audit;
use dohle_net::http_caller::Caller;
use dohle_security::{Operation, ResourceType};

#[derive(Deserialize)]
pub(super) struct Change {
    #[serde(alias = "topic", alias = "table")]
    name: String,
    #[serde(default)]
    dry_run: bool,
}

pub(super) async fn take_over(
    State(state): State<HttpState>,
    Extension(tables): Extension<Tables>,
    caller: Caller,
    Query(change): Query<Change>,
) -> Result<Json<Vec<String>>, Rejection> {
    let (image, topic) = (started_node(&state)?.metadata(), change.name);
    require(&caller, Operation::Alter, &topic)?;
    let options = options_of(&image, &topic);
    if !options.enable {
        return Err(not_found(&format!(
            "topic {topic} does not exist, or lacks iceberg.enable=true"
        )));
    }
    let table = options.table_name(&topic);
    check_no_other_writer(&image, &table, &topic).map_err(rejection)?;
    let mut effects = vec![
        format!("Topic {topic} will write to the existing table {table}, which keeps its rows."),
        "If the table came from a different or deleted topic, the whole log will be added to it."
            .to_owned(),
        "Stop any other cluster that writes to this table first.".to_owned(),
    ];
    if let Some(previous) = records::get(&image, &table).map_err(rejection)?
        && previous.topic != topic
    {
        require(&caller, Operation::Read, &previous.topic)?;
        require(&caller, Operation::Delete, &previous.topic)?;
        effects.push(format!(
            "Topic {} will lose the table, and users who may read {topic} will see its rows.",
            previous.topic
        ));
    }
    apply(
        change.dry_run,
        effects,
        Box::pin(async move {
            tables.take_over(&topic).await?;
            Ok(format!("topic {topic} owns table {table}"))
        }),
    )
    .await
}

pub(super) async fn drop_table(
    State(state): State<HttpState>,
    Extension(tables): Extension<Tables>,
    caller: Caller,
    Query(change): Query<Change>,
) -> Result<Json<Vec<String>>, Rejection> {
    let node = started_node(&state)?;
    let (image, table) = (
        node.metadata(),
        without_namespace(node, &change.name).to_owned(),
    );
    let record = records::get(&image, &table).map_err(rejection)?;
    let record = record.filter(|record| caller.may_describe_topic(&record.topic));
    let record = record.ok_or_else(|| not_found(&format!("this cluster has no table {table}")))?;
    require(&caller, Operation::Delete, &record.topic)?;
    let mut effects = vec![format!(
        "Table {table} of topic {} will be deleted with all its rows and dead letters, except for files that another cluster owns or that are outside the warehouse. This cannot be undone.",
        record.topic
    )];
    if enabled(&image).iter().any(|status| status.table == table) {
        effects.push("Because iceberg.enable is true, a new table will be filled with the records that are still in the log.".to_owned());
    }
    apply(
        change.dry_run,
        effects,
        Box::pin(async move {
            let files = match tables.drop_table(&table).await? {
                true => " and deleted its files",
                false => "; this command did not delete its files",
            };
            Ok(format!("dropped table {table}{files}"))
        }),
    )
    .await
}

/// The change has its own task, so that it completes even if the client disconnects.
async fn apply(
    is_dry_run: bool,
    effects: Vec<String>,
    change: BoxFuture<'static, Result<String, TableError>>,
) -> Result<Json<Vec<String>>, Rejection> {
    if is_dry_run {
        http_audit::declare_no_change();
        return Ok(Json(effects));
    }
    let outcome = tokio::spawn(http_audit::in_current_request(change)).await;
    let interrupted = "the change was interrupted; check `dohle tables list` before you retry";
    outcome
        .unwrap_or_else(|_| Err(TableError::unavailable(interrupted)))
        .map(|line| Json(vec![line]))
        .map_err(rejection)
}

/// The error does not name the topic, which may be hidden from the caller.
fn require(caller: &Caller, operation: Operation, topic: &str) -> Result<(), Rejection> {
    match caller.may(operation, ResourceType::Topic, topic) {
        true => Ok(()),
        false => Err((
            StatusCode::FORBIDDEN,
            format!("not authorized: this user needs {operation:?} on the table's topic\n"),
        )),
    }
}

fn not_found(cause: &str) -> Rejection {
    (
        StatusCode::NOT_FOUND,
        format!("{cause}; see `dohle tables list`\n"),
    )
}

fn rejection(error: TableError) -> Rejection {
    let status = match error.kind {
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::CONFLICT,
    };
    (status, format!("{error}\n"))
}
