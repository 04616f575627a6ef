//! Code shared by AlterConfigs and IncrementalAlterConfigs: authorization, local validation, and restoring the request order of the
//! controller's results.

use std::collections::BTreeSet;

use crate::cluster::controller_port;
use crate::submit::unexpected;
use dohle_base::cold::CollectMap;
use dohle_base::config::broker::{is_listener_option, validate_overrides};
use dohle_base::config::{BrokerConfig, ConfigOverrides};
use dohle_base::error::ErrorCode;
use dohle_base::types::NodeId;
use dohle_controller::command::ApiError;
use dohle_controller::records::ConfigResourceType;
use dohle_data_plane::RequestContext;
use dohle_security::authorizer::CLUSTER;
use dohle_security::{Operation, ResourceType};

/// A resource after local validation.
pub(crate) enum Prepared<T> {
    /// The controller is not needed.
    Answered(Result<(), ApiError>),
    ForController(T),
}

impl<T> From<Result<T, ApiError>> for Prepared<T> {
    fn from(checked: Result<T, ApiError>) -> Self {
        match checked {
            Ok(change) => Self::ForController(change),
            Err(error) => Self::Answered(Err(error)),
        }
    }
}

/// Returns the changes for the controller, and each resource's outcome if it is already known.
pub(crate) fn split<T>(prepared: Vec<Prepared<T>>) -> (Vec<T>, Vec<Option<Result<(), ApiError>>>) {
    let mut changes = Vec::new();
    let known = prepared.into_iter().map(|prepared| match prepared {
        Prepared::Answered(outcome) => Some(outcome),
        Prepared::ForController(change) => {
            changes.push(change);
            None
        }
    });
    let known = known.collect();
    (changes, known)
}

/// Every resource's outcome, in the order of the request.
pub(crate) fn join(
    known: Vec<Option<Result<(), ApiError>>>,
    decided: Result<Vec<Result<(), ApiError>>, ApiError>,
) -> Vec<Result<(), ApiError>> {
    let (decided, otherwise) = match decided {
        Ok(decided) => (decided, unexpected()),
        Err(error) => (Vec::new(), error),
    };
    let mut decided = decided.into_iter();
    known
        .into_iter()
        .map(|known| match known {
            Some(outcome) => outcome,
            None => decided.next().unwrap_or_else(|| Err(otherwise.clone())),
        })
        .collect()
}

/// The items that occur more than once.
pub(crate) fn repeated<T: Ord + Copy>(items: impl Iterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| !seen.insert(*item)).collect_set()
}

/// `nulls` are the keys whose value is missing.
pub(crate) fn check_keys<'a>(
    keys: impl Iterator<Item = &'a str>,
    nulls: &[&str],
) -> Result<(), ApiError> {
    let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    if !repeated(keys).is_empty() {
        return invalid("Error due to duplicate config keys".into());
    }
    if !nulls.is_empty() {
        let nulls = nulls.join(", ");
        return invalid(format!("Null value not supported for : {nulls}"));
    }
    Ok(())
}

pub(crate) fn repeated_resource() -> ApiError {
    ApiError::new(
        ErrorCode::InvalidRequest,
        "Each resource must appear at most once.",
    )
}

/// The resource types whose configs are stored in the metadata.
pub(crate) fn kind(code: i8) -> Result<ConfigResourceType, ApiError> {
    ConfigResourceType::from_code(code).ok_or_else(|| {
        ApiError::new(
            ErrorCode::InvalidRequest,
            format!("Unknown resource type {code}"),
        )
    })
}

pub(crate) fn check_authorized(
    ctx: &RequestContext,
    kind: ConfigResourceType,
    name: &str,
    operation: Operation,
) -> Result<(), ApiError> {
    let (resource, name, denied, reason) = match kind {
        ConfigResourceType::Topic => (
            ResourceType::Topic,
            name,
            ErrorCode::TopicAuthorizationFailed,
            "Topic authorization failed.",
        ),
        ConfigResourceType::Group => (
            ResourceType::Group,
            name,
            ErrorCode::GroupAuthorizationFailed,
            "Group authorization failed.",
        ),
        ConfigResourceType::Broker
        | ConfigResourceType::BrokerLogger
        | ConfigResourceType::ClientMetrics => (
            ResourceType::Cluster,
            CLUSTER,
            ErrorCode::ClusterAuthorizationFailed,
            "Cluster authorization failed.",
        ),
    };
    if ctx.authorize(operation, resource, name) {
        return Ok(());
    }
    // A client that may not alter a broker gets no error message.
    if resource == ResourceType::Cluster && operation == Operation::AlterConfigs {
        return Err(denied.into());
    }
    Err(ApiError::new(denied, reason))
}

/// A broker validates its own configs. The empty name means all brokers.
pub(crate) fn check_broker(
    ctx: &RequestContext,
    name: &str,
    overrides: &ConfigOverrides,
) -> Result<(), ApiError> {
    let is_other = name.parse().is_ok_and(|id: i32| id != ctx.node.id.0);
    if is_other && controller_port::is_reached_by(ctx) {
        let image = ctx.node.metadata();
        let before = image.configs(ConfigResourceType::Broker, name);
        return check_for_other(&ctx.node.config(), name, before, overrides);
    }
    check_options(ctx.node.id, &ctx.node.config(), name, overrides)?;
    if name.is_empty() {
        return Ok(());
    }
    let checked = ctx.node.check_listeners(overrides);
    checked.map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error.to_string()))
}

/// Tools that connect to a controller send it the changes for every node. Changed values are validated against this node's config, but only the
/// target node can validate its listeners and directories.
fn check_for_other(
    config: &BrokerConfig,
    name: &str,
    before: &ConfigOverrides,
    after: &ConfigOverrides,
) -> Result<(), ApiError> {
    let invalid = |reason: String| ApiError::new(ErrorCode::InvalidRequest, reason);
    let set = after
        .iter()
        .filter(|(key, value)| before.get(key) != Some(*value));
    let set: ConfigOverrides = set
        .map(|(key, value)| (key.to_string(), value.to_string()))
        .collect();
    let removed = before.keys().filter(|key| !after.contains_key(key));
    let mut changed = set.keys().chain(removed);
    let own = changed.find(|key| is_listener_option(key));
    if let Some(key) = own.or_else(|| set.keys().find(|key| key.as_str() == "cordoned.log.dirs")) {
        return Err(invalid(format!(
            "Only broker {name} can validate a change to {key}. Connect to a broker with --bootstrap-server."
        )));
    }
    validate_overrides(config, &set, true).map_err(|error| invalid(error.to_string()))
}

fn check_options(
    me: NodeId,
    config: &BrokerConfig,
    name: &str,
    overrides: &ConfigOverrides,
) -> Result<(), ApiError> {
    if !name.is_empty() {
        let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        match name.parse::<i32>() {
            Err(_) => return invalid(format!("Node id must be an integer, but it is: {name}")),
            Ok(id) if id != me.0 => {
                return invalid(format!(
                    "Unexpected broker id, expected {me}, but received {name}"
                ));
            }
            Ok(_) => {}
        }
    }
    validate_overrides(config, overrides, !name.is_empty())
        .map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_come_back_in_the_order_of_the_request() {
        let error = |reason: &str| ApiError::new(ErrorCode::InvalidRequest, reason);
        let prepared = || {
            vec![
                Prepared::ForController("a"),
                Prepared::Answered(Err(error("here"))),
                Prepared::ForController("b"),
                Prepared::Answered(Ok(())),
            ]
        };
        let (changes, known) = split(prepared());
        assert_eq!(changes, ["a", "b"]);
        let joined = join(known.clone(), Ok(vec![Ok(()), Err(error("there"))]));
        assert_eq!(
            joined,
            [Ok(()), Err(error("here")), Err(error("there")), Ok(())]
        );
        let joined = join(known.clone(), Err(error("away")));
        assert_eq!(joined[0], Err(error("away")));
        assert_eq!(joined[2], Err(error("away")));
        // The controller returned fewer outcomes than there were changes.
        assert_eq!(join(known, Ok(vec![Ok(())]))[2], Err(unexpected()));
    }

    #[test]
    fn keys_come_once_and_with_a_value() {
        let rendered = |keys: &[&str], nulls: &[&str]| {
            check_keys(keys.iter().copied(), nulls)
                .err()
                .map(|e| e.to_string())
        };
        assert_eq!(rendered(&["a", "b"], &[]), None);
        assert_eq!(
            rendered(&["a", "a"], &["a"]).unwrap(),
            "INVALID_REQUEST: Error due to duplicate config keys"
        );
        assert_eq!(
            rendered(&["a", "b"], &["a", "b"]).unwrap(),
            "INVALID_REQUEST: Null value not supported for : a, b"
        );
    }

    #[test]
    fn a_controller_checks_what_it_can_for_another_node() {
        let of = |set: &[(&str, &str)]| {
            let mut overrides = ConfigOverrides::new();
            for (key, value) in set {
                overrides.insert(key, (*value).into());
            }
            overrides
        };
        let kept = ("listeners", "PLAINTEXT://b:1");
        for (after, refusal) in [
            (&[kept, ("log.cleaner.threads", "2")][..], None),
            (&[kept, ("log.cleaner.threads", "x")], Some("Invalid value")),
            (&[kept, ("node.id", "2")], Some("dynamically")),
            (&[kept, ("log.cleaner.threads", "9")], Some("double")),
            (
                &[kept, ("max.connections.per.ip", "0")],
                Some("max.connections.per.ip"),
            ),
            (
                &[kept, ("cordoned.log.dirs", "/a")],
                Some("--bootstrap-server"),
            ),
            (&[], Some("--bootstrap-server")),
        ] {
            let error_text =
                check_for_other(&BrokerConfig::default(), "4", &of(&[kept]), &of(after)).err();
            let error_text = error_text.map(|error| error.to_string());
            assert_eq!(
                error_text.is_some(),
                refusal.is_some(),
                "{after:?}: {error_text:?}"
            );
            assert!(
                error_text
                    .zip(refusal)
                    .is_none_or(|(error_text, part)| error_text.contains(part))
            );
        }
    }

    #[test]
    fn a_broker_takes_only_its_own_name() {
        let rendered = |name| {
            let checked = check_options(
                NodeId(1),
                &BrokerConfig::default(),
                name,
                &ConfigOverrides::new(),
            );
            checked.err().map(|error| error.to_string())
        };
        assert_eq!(rendered("1"), None);
        assert_eq!(rendered(""), None);
        assert_eq!(
            rendered("2").unwrap(),
            "INVALID_REQUEST: Unexpected broker id, expected 1, but received 2"
        );
        assert_eq!(
            rendered("x").unwrap(),
            "INVALID_REQUEST: Node id must be an integer, but it is: x"
        );
    }
}
