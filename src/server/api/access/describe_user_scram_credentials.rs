//! DescribeUserScramCredentials (50), version 0 (KIP-554): lists the users that have SCRAM credentials, without the secrets.
//!
//! As in Apache Kafka 4.4.0, an empty list means all users.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};

use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_controller::security_image::SecurityImage;
use dohle_data_plane::RequestContext;
use dohle_protocol::messages::StrBytes;
use dohle_security::authorizer::CLUSTER;
use dohle_security::scram::ScramMechanism;
use dohle_security::{Operation, ResourceType};

pub(crate) async fn handle(
    ctx: RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let response = DescribeUserScramCredentialsResponse::default();
    if !ctx.authorize(Operation::Describe, ResourceType::Cluster, CLUSTER) {
        return response
            .with_error_code(ErrorCode::ClusterAuthorizationFailed.code())
            .with_error_message(None);
    }
    let image = ctx.node.metadata();
    let mut requested: BTreeMap<String, usize> = BTreeMap::new();
    for user in request.users.unwrap_or_default() {
        *requested.entry(user.name.to_string()).or_default() += 1;
    }
    if requested.is_empty() {
        let users = image.security().scram_users();
        requested = users.map(|(user, ..)| (user.to_owned(), 1)).collect_map();
    }
    let results = requested.into_iter();
    let results = results.map(|(user, times)| describe(image.security(), user, times));
    response.with_results(results.collect())
}

fn describe(
    image: &SecurityImage,
    user: String,
    times: usize,
) -> DescribeUserScramCredentialsResult {
    let infos = ScramMechanism::ALL.into_iter().filter_map(|mechanism| {
        let credential = image.scram(&user, mechanism)?;
        let info = CredentialInfo::default().with_mechanism(mechanism.code());
        Some(info.with_iterations(credential.iterations))
    });
    let infos: Vec<CredentialInfo> = infos.collect();
    let refused = |code: ErrorCode, reason: &str| {
        let reason = StrBytes::from_string(format!("{reason}{user}"));
        DescribeUserScramCredentialsResult::default()
            .with_error_code(code.code())
            .with_error_message(Some(reason))
    };
    let result = if times > 1 {
        refused(
            ErrorCode::DuplicateResource,
            "Cannot describe SCRAM credentials for the same user twice in a single request: ",
        )
    } else if infos.is_empty() {
        refused(
            ErrorCode::ResourceNotFound,
            "Attempt to describe a user credential that does not exist: ",
        )
    } else {
        DescribeUserScramCredentialsResult::default().with_credential_infos(infos)
    };
    result.with_user(StrBytes::from_string(user))
}
