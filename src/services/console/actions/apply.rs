//! Applies an action: authorizes it, turns its form into a `Change`, executes the change and logs the outcome.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use futures_util::future::BoxFuture;

use super::action::Action;
use super::forms::Form;
use super::submissions::{State, identity};
use super::{
    acls, audit, brokers, bulk, copy, groups, hanging, offset_copy, offset_removal, options,
    permissions, quotas, replicas, services, topic_options, topic_removal, topics, transactions,
    trim, users,
};
use crate::admission::claims;
use crate::admission::viewer::Viewer;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, TopicPartition};
use dohle_client::delete_records::delete_before;
use dohle_client::hanging_transactions::OpenTransaction;
use dohle_client::reassignments::Assignments;
use dohle_client::{Client, ClientError, Committed, Reads};
use dohle_controller::command::{ApiError, Command, Paid, Reply};
use dohle_controller::security_changes::SecurityReply;
use dohle_metadata_driver::zab_peer::balance_status;
use dohle_net::http_caller::HIDDEN_DETAILS;
use dohle_node::Node;
use dohle_pages::fields::{Fields, version_of};
use dohle_pages::response::PageError;
use dohle_protocol::messages::describe_transactions_response::TransactionState;
use dohle_security::quota::QuotaKey;
use dohle_security::token_bucket::Payer;

const TIMEOUT: Duration = Duration::from_secs(45);
/// For copies and bulk actions.
const LONG_TIMEOUT: Duration = Duration::from_secs(900);
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// The client id under which quotas apply to console users.
const CLIENT_ID: &str = "console";

/// A validated change that has not been executed yet.
pub(super) struct Change {
    pub(super) effect: Effect,
    /// For the log. Never contains a secret.
    pub(super) details: String,
}

pub(super) enum Effect {
    /// Submitted in order, up to the first failure.
    Metadata(Vec<Command>),
    /// A command that counts against the user's `controller_mutation_rate`.
    Partitions(Box<Command>),
    /// Option names and values. `None` restores the default.
    TopicOptions(Vec<(String, Option<String>)>),
    /// The same for a group or a broker.
    Options(Vec<(String, Option<String>)>),
    Service(BoxFuture<'static, Result<(), PageError>>),
    AbortHanging(Vec<OpenTransaction>),
    AbortTransaction(Box<TransactionState>),
    /// The new start offsets.
    DeleteRecords(BTreeMap<TopicPartition, i64>),
    GroupOffsets(Reads, BTreeMap<TopicPartition, i64>),
    /// Offsets with their leader epochs and metadata.
    Commits(BTreeMap<TopicPartition, Committed>),
    DeleteGroup,
    /// A topic, and its partitions in which the group has offsets.
    DeleteOffsets(Reads, String, Vec<i32>),
    Reassignments(Assignments),
    Copy(Box<copy::Plan>),
    Draining(NodeId, bool),
    Balancing {
        is_paused: bool,
    },
    /// The changes of a bulk action, by object name. They are executed in order, up to the first failure.
    Each(Vec<(String, Change)>),
}

/// Applies an action. This is the only function through which an action changes the cluster, so it sees every attempt, whether denied, failed or
/// successful.
pub(super) async fn apply(viewer: Viewer, action: Action, fields: Fields) -> Result<(), PageError> {
    let form = Form {
        viewer: &viewer,
        action,
        fields: &fields,
    };
    let _watch = audit::watch(&viewer, action, fields.name());
    let mut details = String::new();
    let attempt = async {
        audit::describe(form, None);
        permissions::enforce_named(form)?;
        let submissions = &viewer.state().submissions;
        let claim = form.submission_key().map(|key| submissions.claim(key));
        let repeated = |state: State| PageError::Conflict(state.message().to_owned());
        let mut claim = claim.transpose().map_err(repeated)?;
        let mut remember = |state| {
            if let Some(claim) = &mut claim {
                claim.outcome = Some(state);
            }
        };
        let change = match action.is_bulk() {
            true => prepare_each(form).await?,
            false => prepare(form).await?,
        };
        audit::describe(form, Some(&change));
        details = change.details;
        if let Some(identity) = identity(viewer.name(), action.slug(), &fields) {
            claims::claim(viewer.state().node()?, version_of(&identity)).await?;
        }
        // This state remains after an error or a timeout.
        remember(State::Failed);
        match change.effect {
            Effect::Each(changes) => execute_each(form, changes).await?,
            effect => execute(form, form.name(), effect).await?,
        }
        remember(State::Applied);
        Ok(())
    };
    let timeout = if action.is_bulk() || action == Action::CopyRecords {
        LONG_TIMEOUT
    } else {
        TIMEOUT
    };
    let outcome = tokio::time::timeout(timeout, Box::pin(attempt)).await.unwrap_or_else(|_| {
        let message = "the cluster did not respond in time; the change may still be applied, so check before you retry";
        Err(PageError::Cluster(ClientError::Other(message.to_owned())))
    });
    if let Err(error) = &outcome {
        audit::note_failure(error);
    }
    log_outcome(form, &details, outcome.as_ref().err());
    if let (true, Ok(ensemble)) = (outcome.is_ok(), viewer.state().ensemble()) {
        // Wait until this node's metadata includes the change. The next page reads that metadata, and another broker may have submitted the change.
        let _ = tokio::time::timeout(SYNC_TIMEOUT, ensemble.sync()).await;
    }
    outcome
}

fn log_outcome(form: Form<'_>, details: &str, error: Option<&PageError>) {
    let (user, client) = (form.viewer.name(), form.viewer.caller().host());
    let change = format!("{} {:?} {details}", form.action.slug(), form.object_names());
    let change = change.trim_end();
    match error {
        None => {
            dohle_base::info!(client = %client, user, %change, "console change applied");
        }
        Some(PageError::BadRequest(_)) => {}
        Some(
            PageError::Forbidden(_)
            | PageError::ForbiddenOnTopic(..)
            | PageError::Disabled(_)
            | PageError::NotFound(_),
        ) => {
            let refusals = &form.viewer.state().access.refusals;
            if let Some(unlogged) = refusals.admit(&client.to_string(), Instant::now()) {
                dohle_base::warn!(client = %client, user, %change, unlogged, "console change denied");
            }
        }
        Some(_) => {
            dohle_base::info!(client = %client, user, %change, "console change failed");
        }
    }
}

async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    match form.action {
        Action::CreateTopic => topics::prepare_create(form).await,
        Action::ConfigureTopic => topic_options::prepare(form),
        Action::AddPartitions => topics::prepare_partitions(form).await,
        Action::EmptyTopic => topic_removal::prepare_empty(form),
        Action::DeleteTopic => topic_removal::prepare_delete(form),
        Action::TrimTopic => trim::prepare(form),
        Action::CancelReassignment => replicas::prepare_cancellation(form),
        Action::AbortHanging => hanging::prepare(form).await,
        Action::AbortTransaction => transactions::prepare(form).await,
        Action::ConfigureGroup | Action::ConfigureBroker => options::prepare(form),
        Action::ResetOffsets | Action::CreateGroup => groups::prepare_reset(form).await,
        Action::CopyOffsets => offset_copy::prepare(form).await,
        Action::DeleteGroup => groups::prepare_delete(form).await,
        Action::DeleteOffsets => offset_removal::prepare(form).await,
        Action::CopyRecords => Box::pin(copy::prepare(form)).await,
        Action::ChangeReplicas => replicas::prepare(form),
        Action::PauseBalancing | Action::ResumeBalancing => Ok(Change {
            effect: Effect::Balancing {
                is_paused: form.action == Action::PauseBalancing,
            },
            details: String::new(),
        }),
        Action::ConfigureTopics
        | Action::EmptyTopics
        | Action::DeleteTopics
        | Action::ResetGroups
        | Action::DeleteGroups => Err(PageError::Internal),
        Action::GrantAccess => acls::prepare_grant(form.fields),
        Action::AddAcl => acls::prepare_add(form.fields),
        Action::DeleteAcl => acls::prepare_delete(form),
        Action::SetUser => users::prepare_set(form).await,
        Action::DeleteUser => users::prepare_delete(form),
        Action::SetQuota | Action::DeleteQuota => quotas::prepare(form),
        Action::DrainBroker | Action::CancelDrain => brokers::prepare(form).await,
        Action::Service(_) => services::prepare(form).await,
    }
}

/// Authorizes and validates the change of every selected object before any is executed.
async fn prepare_each(form: Form<'_>) -> Result<Change, PageError> {
    let mut changes = Vec::new();
    for fields in bulk::confirmed_parts(form)? {
        let part = form.part(&fields);
        permissions::enforce(part.viewer, part.action, part.name())?;
        if !bulk::is_unchanged(part) {
            changes.push((part.name().to_owned(), prepare(part).await?));
        }
    }
    let details: Vec<String> = changes
        .iter()
        .map(|(name, change)| format!("{name:?} {}", change.details))
        .collect();
    Ok(Change {
        details: details.join("; "),
        effect: Effect::Each(changes),
    })
}

async fn execute_each(form: Form<'_>, changes: Vec<(String, Change)>) -> Result<(), PageError> {
    let count = changes.len();
    for (done, (name, change)) in changes.into_iter().enumerate() {
        let watch = audit::watch(form.viewer, form.action.single(), &name);
        let outcome = execute(form, &name, change.effect).await;
        if let (true, Ok(ensemble)) = (watch.is_some(), form.viewer.state().ensemble()) {
            // The watch reads the new values from this node's metadata.
            let _ = tokio::time::timeout(SYNC_TIMEOUT, ensemble.sync()).await;
        }
        drop(watch);
        dohle_net::http_audit::finish_part(&name, outcome.is_ok().then_some(StatusCode::SEE_OTHER));
        if let Err(error) = outcome {
            audit::note_failure(&error);
            let cause = error.status_and_message().1;
            return Err(PageError::Conflict(format!(
                "the first {done} of {count} changes were applied, and then {name} failed: {cause}"
            )));
        }
    }
    Ok(())
}

async fn execute(form: Form<'_>, name: &str, effect: Effect) -> Result<(), PageError> {
    let state = form.viewer.state();
    let (node, client) = (state.node()?, form.client()?);
    let offsets = audit::Offsets::changed_by(&effect);
    let old_offsets = audit::OldOffsets::read(&client, name, offsets).await;
    let outcome = match effect {
        Effect::Metadata(commands) => {
            for command in commands {
                let may_name_topics = matches!(form.action, Action::Service(_));
                match submit(node, command).await {
                    Ok(()) => {}
                    Err(error) if may_name_topics => {
                        return Err(conceal(form.viewer, message_of(error)));
                    }
                    Err(error) => return Err(PageError::Conflict(message_of(error))),
                }
            }
            Ok(())
        }
        Effect::Partitions(command) => {
            if let Command::DeleteTopics(ids) = &*command {
                let mut refused = node.hooks.prepare_deletion(node, ids, TIMEOUT / 2).await;
                if let Some((_, reason)) = refused.pop() {
                    return Err(PageError::Conflict(reason));
                }
            }
            let outcome = submit(node, charged(form.viewer, node, command)).await;
            outcome.map_err(|error| PageError::Conflict(message_of(error)))
        }
        Effect::TopicOptions(options) => topic_options::alter(&client, name, &options, false).await,
        Effect::Options(edits) => options::alter(form, &edits, false).await,
        Effect::Service(change) => change.await,
        Effect::AbortHanging(found) => hanging::execute(form, &found).await,
        Effect::AbortTransaction(open) => transactions::execute(form, &open).await,
        Effect::DeleteRecords(offsets) => delete_records(&client, &offsets).await,
        Effect::GroupOffsets(Reads::Partitions, offsets) => {
            client.commit(name, &offsets).await.map_err(rejected)
        }
        Effect::GroupOffsets(Reads::Records, offsets) => client
            .set_share_offsets(name, &offsets)
            .await
            .map_err(rejected),
        Effect::Commits(commits) => client.commit_all(name, &commits).await.map_err(rejected),
        Effect::DeleteGroup => client.delete_group(name).await.map_err(rejected),
        Effect::DeleteOffsets(Reads::Partitions, topic, partitions) => {
            offset_removal::delete_committed(&client, name, &topic, partitions).await
        }
        Effect::DeleteOffsets(Reads::Records, topic, _) => {
            offset_removal::delete_shared(&client, name, &topic).await
        }
        Effect::Reassignments(assignments) => replicas::start(&client, &assignments).await,
        Effect::Copy(plan) => Box::pin(copy::run(form, &plan)).await,
        Effect::Balancing { is_paused } => {
            let outcome = balance_status::pause(state.ensemble()?, is_paused, state.spreads).await;
            outcome.map_err(|error| PageError::Conflict(message_of(error)))
        }
        Effect::Each(_) => Err(PageError::Internal),
        Effect::Draining(broker, is_draining) => {
            let ensemble = state.ensemble()?;
            let outcome = balance_status::drain(ensemble, broker, is_draining).await;
            outcome.map_err(|error| conceal(form.viewer, message_of(error)))
        }
    };
    if let Some(old_offsets) = old_offsets {
        old_offsets.compare(&client, name).await;
    }
    outcome
}

fn charged(viewer: &Viewer, node: &Node, command: Box<Command>) -> Command {
    let user = viewer.user().map_or("ANONYMOUS", |user| user.name());
    let image = node.metadata();
    let quotas = image.security().quotas();
    let quota = quotas.of_client(QuotaKey::ControllerMutationRate, user, CLIENT_ID);
    if viewer.user().is_none() || quota.is_none() {
        return *command;
    }
    let by = Payer {
        user: user.to_owned(),
        client_id: CLIENT_ID.to_owned(),
        is_refused: true,
    };
    Command::Paid(Paid { by, command })
}

async fn submit(node: &Node, command: Command) -> Result<(), ApiError> {
    if let Command::Security(command) = &command {
        let (_, rejected) = node.screen_declared(command.clone()).await?;
        rejected.0.into_values().try_for_each(Err)?;
    }
    let reply = match node.submit_while_led(command).await? {
        Reply::Paid(paid) => *paid.reply,
        reply => reply,
    };
    match reply {
        Reply::Done(result) => result,
        Reply::CreateTopics(results) => results.into_iter().try_for_each(|result| result.map(drop)),
        Reply::DeleteTopics(results)
        | Reply::CreatePartitions(results)
        | Reply::Security(
            SecurityReply::CreateAcls(results) | SecurityReply::AlterQuotas(results),
        ) => results.into_iter().collect(),
        Reply::Security(SecurityReply::AlterScram(results)) => {
            results.into_iter().try_for_each(|(_, result)| result)
        }
        Reply::Security(SecurityReply::DeleteAcls(_)) => Ok(()),
        _ => Err(ErrorCode::UnknownServerError.into()),
    }
}

async fn delete_records(
    client: &Client,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<(), PageError> {
    let results = delete_before(client, offsets).await?;
    let failed = results.values().filter(|result| result.is_err()).count();
    for (partition, result) in &results {
        if let Err(refusal) = result {
            return Err(PageError::Conflict(format!(
                "records could not be deleted in {failed} of {} partitions. {partition}: {refusal}",
                results.len()
            )));
        }
    }
    Ok(())
}

pub(super) fn message_of(error: ApiError) -> String {
    let code = error.error;
    error.message.unwrap_or_else(|| code.to_string())
}

/// Converts a client error. A broker's rejection is reported as a conflict, not as a gateway error.
pub(super) fn rejected(error: ClientError) -> PageError {
    match error {
        ClientError::Refused { .. } => PageError::Conflict(error.to_string()),
        other => PageError::Cluster(other),
    }
}

/// Converts `reason` to an error. The reason may name any topic or group, so it is only logged, not shown, unless the viewer may describe all of
/// them.
pub(super) fn conceal(viewer: &Viewer, reason: String) -> PageError {
    if viewer.caller().may_describe_all() {
        return PageError::Conflict(reason);
    }
    dohle_base::info!(
        reason = reason.as_str(),
        "console change rejected by the cluster"
    );
    PageError::Conflict(format!(
        "the change is not possible, and the broker has logged the cause; {HIDDEN_DETAILS}"
    ))
}
