//! The APIs available on the ensemble port, for tools that use `--bootstrap-controller` (KIP-919). These are the admin requests that
//! Kafka's controllers accept; record and group APIs are excluded.

use dohle_base::config::{AuthorizerClass, BrokerConfig};
use dohle_base::error::ErrorCode;
use dohle_controller::MetadataImage;
use dohle_controller::command::ApiError;
use dohle_controller::records::SecurityProtocol;
use dohle_data_plane::RequestContext;
use dohle_security::acl::{AclFilter, Permission};
use dohle_security::{Operation, authorizer};

/// The listener name of the controller port. It cannot clash with configured names, which are uppercase.
pub const NAME: &str = "controller";

const ANONYMOUS: &str = "User:ANONYMOUS";

const SERVED: [&str; 23] = [
    "AddRaftVoter",
    "AlterClientQuotas",
    "AlterConfigs",
    "AlterPartitionReassignments",
    "AlterUserScramCredentials",
    "ApiVersions",
    "CreateAcls",
    "CreatePartitions",
    "CreateTopics",
    "DeleteAcls",
    "DeleteTopics",
    "DescribeAcls",
    "DescribeCluster",
    "DescribeConfigs",
    "DescribeQuorum",
    "DescribeUserScramCredentials",
    "ElectLeaders",
    "IncrementalAlterConfigs",
    "ListPartitionReassignments",
    "RemoveRaftVoter",
    "UnregisterBroker",
    "UnregisterController",
    "UpdateFeatures",
];

pub(crate) fn is_reached_by(ctx: &RequestContext) -> bool {
    &*ctx.listener == NAME
}

/// Whether the API is served on the client's listener.
pub(crate) fn serves(ctx: &RequestContext, api: &crate::Api) -> bool {
    if !is_reached_by(ctx) {
        return true;
    }
    // A client that is denied access can still get the response that explains why.
    let reports_reason = ["ApiVersions", "DescribeCluster"].contains(&api.name);
    reports_reason || (SERVED.contains(&api.name) && !is_blocked_on_port(ctx))
}

/// Whether a tool may discover the controllers here. Kafka's controllers require the same permission.
pub(crate) fn admit(ctx: &RequestContext) -> Result<(), ApiError> {
    if !is_blocked_on_port(ctx) {
        return ctx.authorize_cluster(Operation::Alter);
    }
    let reason = "This cluster requires authentication, which the controller port does not support. Connect to a broker with --bootstrap-server. To check a controller, run `dohle health`, or /etc/kafka/docker/run health in the image.";
    Err(ApiError::new(ErrorCode::ClusterAuthorizationFailed, reason))
}

fn is_blocked_on_port(ctx: &RequestContext) -> bool {
    is_closed(&ctx.node.config(), &ctx.node.metadata())
}

/// Whether the controller port rejects its clients. They are all anonymous, so the port would bypass the logins of a cluster, unless
/// `super.users` or an ACL names the anonymous user. An ACL for `User:*` is meant for users who have logged in.
fn is_closed(config: &BrokerConfig, image: &MetadataImage) -> bool {
    use SecurityProtocol::Plaintext;
    // A dedicated controller knows only the brokers' registrations, which do not show whether client certificates are required. It therefore assumes
    // that any non-plaintext listener authenticates.
    let mut endpoints = image.brokers().flat_map(|broker| &broker.endpoints);
    let has_logins = match config.listeners.is_empty() {
        true => endpoints.any(|endpoint| endpoint.security_protocol != Plaintext),
        false => config.knows_its_clients(),
    };
    let has_acls = config.authorizer_class_name != AuthorizerClass::None;
    has_logins
        && (!has_acls || config.allow_everyone_if_no_acl_found || !names_anonymous(config, image))
}

fn names_anonymous(config: &BrokerConfig, image: &MetadataImage) -> bool {
    let allows = AclFilter {
        principal: Some(ANONYMOUS.to_owned()),
        permission: Some(Permission::Allow),
        ..AclFilter::ANY
    };
    authorizer::configured(config).is_super_user(ANONYMOUS)
        || !image.security().acls().matching(&allows).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APIS;

    #[test]
    fn it_is_no_way_around_logins() {
        const LOGIN: (&str, &str) = ("listeners", "SASL_PLAINTEXT://localhost:1");
        const ACLS: (&str, &str) = (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        );
        const LAX: (&str, &str) = ("allow.everyone.if.no.acl.found", "true");
        for (options, expected) in [
            (&[LOGIN, ACLS, LAX][..], true),
            (&[], false),
            (&[LOGIN], true),
            (&[LOGIN, ACLS], true),
            (&[LOGIN, ACLS, ("super.users", ANONYMOUS)], false),
        ] {
            let mut config = BrokerConfig::default();
            for (name, value) in options {
                let set = config.set_static(name, value, dohle_base::config::Origin::File);
                set.unwrap();
            }
            let image = MetadataImage::default();
            assert_eq!(is_closed(&config, &image), expected, "{options:?}");
        }
    }

    #[test]
    fn each_name_is_an_api() {
        for name in SERVED {
            assert!(APIS.iter().any(|api| api.name == name), "{name}");
        }
    }
}
