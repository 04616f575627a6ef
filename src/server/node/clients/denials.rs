//! Logs authorization failures: one line per principal, operation and resource, repeated once a minute while the failures continue.

use std::net::SocketAddr;
use std::time::Instant;

use dohle_host::log_limit::Repeated;
use dohle_security::{Operation, Principal, ResourceType};

#[derive(Debug, Default)]
pub struct Denials(Repeated);

impl Denials {
    pub fn log_denial(
        &self,
        principal: &Principal,
        client: SocketAddr,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) {
        let denied = format!("{principal} {} {} {name}", operation.name(), kind.name());
        let Some(unlogged) = self.0.admit(&denied, Instant::now()) else {
            return;
        };
        dohle_base::info!(
            %principal, %client, operation = operation.name(), resource = kind.name(), name, unlogged,
            "request denied by the authorizer"
        );
    }
}
