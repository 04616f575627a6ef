//! Keeps the errors of the queries that a diagnosis continues without. They are collected per task, because a node shares one client between requests.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::timeout;

use super::{failed_probe, send_query};
use crate::{Client, ClientError, Refusal, To};
use dohle_explain::gaps::{Access, FailedQuery, Gaps, TAG, access_notes};

/// Short, because a hanging broker has already delayed the report.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(2);

tokio::task_local! {
    static FAILED: RefCell<BTreeSet<FailedQuery>>;
}

/// Runs a diagnosis, and also returns what it could not check.
pub async fn with_gaps<T>(client: &Client, diagnosis: impl Future<Output = T>) -> (T, Gaps) {
    let run = async move {
        let outcome = diagnosis.await;
        // Without a connection, the query would only repeat a failed login or timeout.
        let is_connected = !client.idle.lock().is_empty();
        let mut notes = Vec::new();
        if is_connected {
            let query = send_query::<Access>(client, To::Any, TAG, Vec::new());
            if let Some(Ok(access)) = in_time(To::Any, ACCESS_TIMEOUT, query).await {
                notes = access_notes(access);
            }
        }
        let failed = FAILED.with(RefCell::take);
        (outcome, Gaps { failed, notes })
    };
    FAILED.scope(RefCell::default(), run).await
}

/// Whether this task is inside `with_gaps`.
pub(super) fn is_diagnosing() -> bool {
    FAILED.try_with(|_| ()).is_ok()
}

pub(super) fn target(to: To) -> String {
    match to {
        To::Broker(id) => format!("broker {id}"),
        To::Any | To::Controller => "the cluster".to_owned(),
    }
}

/// Omits the name of the refused resource, which may be hidden from a console user.
pub(super) fn error_text(error: &ClientError) -> String {
    match error.code() {
        Some(code) => Refusal { code, told: None }.to_string(),
        None => failed_probe(-1, error).error,
    }
}

/// Does nothing outside `with_gaps`.
pub(super) fn record(subject: &str, error: &ClientError) {
    let (subject, error) = (subject.to_owned(), error_text(error));
    let _ = FAILED.try_with(|failed| failed.borrow_mut().insert(FailedQuery { subject, error }));
}

/// Like `Result::ok`, but records the error.
pub(super) fn recorded<T>(subject: &str, result: Result<T, ClientError>) -> Option<T> {
    result.inspect_err(|error| record(subject, error)).ok()
}

/// Like `timeout`, but records the timeout.
pub(super) async fn in_time<T>(
    to: To,
    limit: Duration,
    request: impl Future<Output = T>,
) -> Option<T> {
    let response = timeout(limit, request)
        .await
        .map_err(|_| super::timed_out());
    recorded(&target(to), response)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::error::ErrorCode;

    #[test]
    fn an_error_is_kept_once_without_the_name_of_its_resource() {
        let failed = FAILED.sync_scope(RefCell::default(), || {
            for name in ["secret-a", "secret-b"] {
                let refusal = Refusal {
                    code: ErrorCode::TopicAuthorizationFailed,
                    told: Some(name.to_owned()),
                };
                assert_eq!(recorded::<()>("options", Err(refusal.about(name))), None);
            }
            FAILED.with(RefCell::take)
        });
        let text = format!("{failed:?}");
        assert_eq!(failed.len(), 1);
        assert!(text.contains("not authorized") && !text.contains("secret"));
    }
}
