//! `/logs`: the routes of `dohle log verify` and `dohle log skip`.
//!
//! | route | response | ACLs |
//! | --- | --- | --- |
//! | `GET /logs/damage?topic=&partition=` | the damaged replicas | Describe on the cluster |
//! | `POST /logs/verify?topic=&partition=` | a job id | Alter on the cluster |
//! | `POST /logs/skip/<first>-<last>?topic=&partition=` | a job id | Alter on the cluster, and Delete on the topic as for DeleteRecords |
//! | `POST /logs/skip/<first>-<last>/<commit or abort>?topic=&partition=` | the same, with an outcome for undecided transactions | the same |
//! | `GET /logs/jobs/<id>` | the job's report | Describe on the cluster |
//!
//! With `keep_held=true`, a skip keeps the ranges in which a reachable replica has records.
//!
//! The gate checks Alter. Topics that the user may not describe are left out, as if they did not exist.

use std::sync::Arc;

use axum::Json;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};

use crate::http::HttpState;
use crate::http_caller::Caller;
use crate::http_gate::{Audience, Class};
use crate::http_parameters::Parameter::{self, Flag, Text};
use crate::http_routes::Routes;
use dohle_base::cold::ColdSort;
use dohle_explain::damage::{OffsetRange, Scope, SkipQuery};
use dohle_host::task::spawn_blocking;
use dohle_node::Node;
use dohle_partition_driver::partition::Partition;
use dohle_partition_driver::storage::repairs::jobs::{MAX_RUNNING_JOBS, SkipRequest, Task};
use dohle_partition_driver::storage::repairs::status::{damaged_ranges, damaged_replicas};
use dohle_security::{Operation, ResourceType};

pub(crate) fn routes() -> Routes {
    const READ: Class = Class::Read(Audience::Operators);
    const SCOPE: &[Parameter] = &[Text("topic"), Text("partition")];
    const SKIP: &[Parameter] = &[Text("topic"), Text("partition"), Flag("keep_held")];
    Routes::default()
        .get("/logs/damage", READ, get(damage))
        .taking(SCOPE)
        .post("/logs/verify", Class::Administer, post(verify))
        .taking(SCOPE)
        .post("/logs/skip/{offsets}", Class::Administer, post(skip))
        .taking(SKIP)
        .post(
            "/logs/skip/{offsets}/{outcome}",
            Class::Administer,
            post(skip),
        )
        .taking(SKIP)
        .get("/logs/jobs/{id}", READ, get(job))
}

/// A user who may describe the cluster.
struct Operator {
    node: Arc<Node>,
    caller: Caller,
}

fn error(status: StatusCode, message: &str) -> Response {
    (status, format!("{message}\n")).into_response()
}

impl FromRequestParts<HttpState> for Operator {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, state: &HttpState) -> Result<Self, Response> {
        let caller = Caller::from_request_parts(parts, state).await;
        let caller = caller.map_err(IntoResponse::into_response)?;
        let Some(node) = state.node.get().cloned() else {
            return Err(error(
                StatusCode::SERVICE_UNAVAILABLE,
                "this node has no open logs: it is still starting, or is not a broker",
            ));
        };
        let authorized = caller.require_describe_cluster();
        authorized.map_err(IntoResponse::into_response)?;
        Ok(Self { node, caller })
    }
}

impl Operator {
    fn may_describe(&self, topic: &str) -> bool {
        self.caller.may_describe_topic(topic)
    }

    fn partitions(&self, scope: &Scope) -> Vec<Arc<Partition>> {
        let mut partitions = self.node.partitions.all();
        partitions.retain(|partition| {
            scope.contains(&partition.topic, partition.index.0)
                && self.may_describe(&partition.topic)
        });
        partitions.cold_sort_by(|first, other| {
            (&first.topic, first.index).cmp(&(&other.topic, other.index))
        });
        partitions
    }

    fn no_replica(&self, scope: &Scope) -> Response {
        let message = format!("broker {} has no online replica of {scope}", self.node.id);
        error(StatusCode::NOT_FOUND, &message)
    }

    fn submit(&self, task: Task) -> Response {
        match self.node.replicas.repairs.jobs.submit(task) {
            Some(id) => Json(id).into_response(),
            None => {
                let message = format!(
                    "{MAX_RUNNING_JOBS} verifications or skips are already running; retry when one has finished"
                );
                error(StatusCode::TOO_MANY_REQUESTS, &message)
            }
        }
    }
}

/// Walking all partitions must not block a thread that serves clients.
async fn blocking(respond: impl FnOnce() -> Response + Send + 'static) -> Response {
    let response = spawn_blocking(respond).await;
    response.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn damage(operator: Operator, Query(scope): Query<Scope>) -> Response {
    blocking(move || {
        if scope.topic.is_some() && operator.partitions(&scope).is_empty() {
            return operator.no_replica(&scope);
        }
        let mut replicas = damaged_replicas(&operator.node.replicas);
        replicas.retain(|replica| {
            scope.contains(&replica.topic, replica.partition)
                && operator.may_describe(&replica.topic)
        });
        Json(replicas).into_response()
    })
    .await
}

async fn verify(operator: Operator, Query(scope): Query<Scope>) -> Response {
    blocking(move || match operator.partitions(&scope) {
        none if none.is_empty() && scope.topic.is_some() => operator.no_replica(&scope),
        partitions => {
            let offline = operator.node.partitions.offline_count_of(|topic, index| {
                scope.contains(topic, index) && operator.may_describe(topic)
            });
            operator.submit(Task::Verify {
                partitions,
                offline,
            })
        }
    })
    .await
}

async fn skip(
    operator: Operator,
    Path(parts): Path<Vec<String>>,
    Query(query): Query<SkipQuery>,
) -> Response {
    let SkipQuery {
        topic,
        partition,
        keep_held,
    } = query;
    let scope = Scope { topic, partition };
    let (Some(Ok(offsets)), Ok(undecided), Some(_), Some(_)) = (
        parts.first().map(|offsets| offsets.parse::<OffsetRange>()),
        parts.get(1).map(|outcome| outcome.parse()).transpose(),
        &scope.topic,
        scope.partition,
    ) else {
        return error(
            StatusCode::BAD_REQUEST,
            "expected /logs/skip/FIRST-LAST[/commit|/abort]?topic=NAME&partition=NUMBER",
        );
    };
    blocking(move || {
        let Some(partition) = operator.partitions(&scope).pop() else {
            return operator.no_replica(&scope);
        };
        if !operator
            .caller
            .may(Operation::Delete, ResourceType::Topic, &partition.topic)
        {
            let message = format!(
                "this user is not authorized to delete records of topic {}",
                partition.topic
            );
            return error(StatusCode::FORBIDDEN, &message);
        }
        if !damaged_ranges(&partition)
            .into_iter()
            .any(|damaged| offsets.covers(damaged))
        {
            let message = format!("{scope} has no damaged range within offsets {offsets}");
            return error(StatusCode::CONFLICT, &message);
        }
        let request = SkipRequest {
            offsets,
            undecided,
            keep_held,
        };
        operator.submit(Task::Skip(partition, request))
    })
    .await
}

/// Only the user who started a job knows its id, so the report needs no further filter.
async fn job(operator: Operator, Path(id): Path<u64>) -> Response {
    match operator.node.replicas.repairs.jobs.poll(id) {
        Some(report) => Json(report).into_response(),
        None => error(
            StatusCode::NOT_FOUND,
            "no such job: the broker may have restarted; run the command again",
        ),
    }
}
