//! Describes and alters SCRAM credentials.

use std::num::NonZeroU32;

use dohle_base::cold::ColdSort;
use dohle_client::{Client, ClientError, Refusal, To};
use dohle_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use dohle_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use dohle_security::scram::ScramMechanism;

use crate::admin::text;

/// Builds a SCRAM credential. Only the salted password is sent, never the password itself.
pub fn credential(
    user: &str,
    mechanism: ScramMechanism,
    iterations: i32,
    password: &str,
) -> ScramCredentialUpsertion {
    let salt: [u8; 24] = rand::random();
    let times = u32::try_from(iterations).ok().and_then(NonZeroU32::new);
    let salted = mechanism.salted_password(password, &salt, times.unwrap_or(NonZeroU32::MIN));
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(mechanism.code())
        .with_iterations(iterations)
        .with_salt(salt.to_vec().into())
        .with_salted_password(salted.into())
}

/// The credentials of one user or of all users. A user without credentials is not an error.
pub async fn credentials(
    client: &Client,
    user: Option<&str>,
) -> Result<Vec<(String, ScramMechanism, i32)>, ClientError> {
    use dohle_base::error::ErrorCode::ResourceNotFound;
    use dohle_protocol::messages::describe_user_scram_credentials_request::UserName;
    // An empty list also means all users. With a null list, Kafka fails to build its error response and never responds.
    let named = user.map(|user| vec![UserName::default().with_name(text(user))]);
    let request =
        DescribeUserScramCredentialsRequest::default().with_users(Some(named.unwrap_or_default()));
    let response = client.call(To::Any, &request).await?;
    if let Some(refusal) = Refusal::of(response.error_code, response.error_message.as_deref()) {
        return Err(refusal.about("SCRAM users"));
    }
    let mut found = Vec::new();
    for result in response.results {
        match Refusal::of(result.error_code, result.error_message.as_deref()) {
            Some(refusal) if refusal.code == ResourceNotFound => continue,
            Some(refusal) => return Err(refusal.about(result.user.as_str())),
            None => {}
        }
        for info in result.credential_infos {
            if let Some(mechanism) = ScramMechanism::from_code(info.mechanism) {
                found.push((result.user.to_string(), mechanism, info.iterations));
            }
        }
    }
    found.cold_sort();
    Ok(found)
}

/// A request may contain only one change per user.
pub async fn alter(
    client: &Client,
    request: &AlterUserScramCredentialsRequest,
) -> Result<(), ClientError> {
    let response = client.call(To::Controller, request).await?;
    for result in response.results {
        let refused = Refusal::of(result.error_code, result.error_message.as_deref());
        if let Some(refusal) = refused {
            return Err(refusal.about(result.user.as_str()));
        }
    }
    Ok(())
}
