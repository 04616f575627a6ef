//! AlterUserScramCredentials (51), version 0 (KIP-554): sets and deletes SCRAM credentials.
//!
//! Matches Apache Kafka 4.4.0. The client sends the salted password; the credential derived from it cannot be used to log in.

use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
};

use crate::submit::{message, submit_undeclared, unexpected};
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_controller::command::{ApiError, Reply};
use dohle_controller::security_changes::{ScramChange, SecurityCommand, SecurityReply};
use dohle_data_plane::RequestContext;
use dohle_protocol::messages::StrBytes;
use dohle_security::Operation;
use dohle_security::scram::{ScramCredential, ScramMechanism};

type Outcome = (String, Result<(), ApiError>);

pub(crate) async fn handle(
    ctx: RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let changes = changes(&request);
    let outcomes = match ctx.authorize_cluster(Operation::Alter) {
        Ok(()) => alter(&ctx, changes).await,
        Err(denied) => all(&changes, &denied),
    };
    let results = outcomes.into_iter().map(|(user, outcome)| {
        let result =
            AlterUserScramCredentialsResult::default().with_user(StrBytes::from_string(user));
        match outcome {
            Ok(()) => result.with_error_message(None),
            Err(error) => result
                .with_error_code(error.error.code())
                .with_error_message(message(error)),
        }
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

fn changes(request: &AlterUserScramCredentialsRequest) -> Vec<ScramChange> {
    let deletions = request.deletions.iter().map(|deletion| ScramChange {
        user: deletion.name.to_string(),
        mechanism: deletion.mechanism,
        credential: None,
    });
    let upsertions = request.upsertions.iter().map(|upsertion| {
        // The fallback is irrelevant: an unknown mechanism is still rejected.
        let mechanism = ScramMechanism::from_code(upsertion.mechanism);
        let mechanism = mechanism.unwrap_or(ScramMechanism::Sha256);
        ScramChange {
            user: upsertion.name.to_string(),
            mechanism: upsertion.mechanism,
            credential: Some(ScramCredential::new(
                mechanism,
                &upsertion.salted_password,
                upsertion.salt.to_vec(),
                upsertion.iterations,
            )),
        }
    });
    deletions.chain(upsertions).collect()
}

async fn alter(ctx: &RequestContext, changes: Vec<ScramChange>) -> Vec<Outcome> {
    if changes.is_empty() {
        return Vec::new();
    }
    match submit_undeclared(ctx, SecurityCommand::AlterScram(changes.clone())).await {
        Ok((Reply::Security(SecurityReply::AlterScram(outcomes)), rejected)) => {
            let rejected = rejected
                .0
                .into_iter()
                .filter_map(|(index, error)| Some((changes.get(index)?.user.clone(), Err(error))));
            let by_user = outcomes.into_iter().chain(rejected).collect_map();
            by_user.into_iter().collect()
        }
        Ok(_) => all(&changes, &unexpected()),
        Err(error) => all(&changes, &error),
    }
}

/// Returns the same error for every user.
fn all(changes: &[ScramChange], error: &ApiError) -> Vec<Outcome> {
    let mut users: Vec<&String> = changes.iter().map(|change| &change.user).collect();
    users.cold_sort();
    users.dedup();
    let outcomes = users.into_iter();
    outcomes
        .map(|user| (user.clone(), Err(error.clone())))
        .collect()
}
