//! Derives the ZAB state machine's timeouts, limits and initial voters from the configuration.

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::zab_peer::OpenLimits;
use dohle_base::config::{self, BrokerConfig, ConfigOverrides};
use dohle_base::error::ErrorCode;
use dohle_base::memory::budget;
use dohle_base::types::NodeId;
use dohle_controller::command::ApiError;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::schema::OptionsTables;
use dohle_controller::{self as controller, ConfigResource, ConfigSchema};
use dohle_zab::{Settings, Voter, Voters};

/// The option tables together with this node's current config. Topic and group configs are validated against the values that they inherit from it.
#[derive(Debug)]
pub struct LiveOptions(pub Arc<ArcSwap<BrokerConfig>>);

impl ConfigSchema for LiveOptions {
    fn validate(
        &self,
        resource: &ConfigResource,
        overrides: &ConfigOverrides,
    ) -> Result<(), ApiError> {
        let options = self.0.load();
        let invalid = |error: config::InvalidConfig| {
            ApiError::new(ErrorCode::InvalidConfig, error.to_string())
        };
        match resource.kind {
            ConfigResourceType::Group => {
                config::group::validate(&options, overrides).map_err(invalid)
            }
            ConfigResourceType::Topic => {
                OptionsTables.validate(resource, overrides)?;
                config::topic::validate_beside(&options, overrides).map_err(invalid)
            }
            _ => OptionsTables.validate(resource, overrides),
        }
    }

    fn is_list(&self, kind: ConfigResourceType, key: &str) -> bool {
        OptionsTables.is_list(kind, key)
    }

    fn default_value(&self, kind: ConfigResourceType, key: &str) -> Option<String> {
        OptionsTables.default_value(kind, key)
    }

    fn names_voter(&self, node: NodeId) -> bool {
        voters(&self.0.load()).contains(node)
    }

    fn broker_config(&self) -> Option<Arc<BrokerConfig>> {
        Some(self.0.load_full())
    }
}

pub fn settings(config: &BrokerConfig) -> Settings {
    let ms = |option: i32| u64::try_from(option).unwrap_or(0);
    let mut history_bytes = usize::try_from(config.ensemble_history_bytes).unwrap_or(0);
    if !config.is_set("ensemble.history.bytes") {
        history_bytes = history_bytes.min(budget().limit_bytes() / 32);
    }
    Settings {
        election_settle_ms: ms(config.ensemble_election_settle_ms),
        ping_interval_ms: ms(config.ensemble_ping_interval_ms),
        timeout_ms: ms(config.ensemble_timeout_ms),
        sync_timeout_ms: ms(config.ensemble_sync_timeout_ms),
        session_timeout_ms: ms(config.broker_session_timeout_ms),
        history_bytes,
        ..Settings::default()
    }
}

pub fn open_limits(config: &BrokerConfig) -> OpenLimits {
    let limit = |option: i32| usize::try_from(option).unwrap_or(0);
    OpenLimits {
        requests: limit(config.ensemble_open_requests),
        request_bytes: limit(config.ensemble_request_max_bytes),
    }
}

/// The voters in `ensemble.voters`, or else only this node. Once the metadata log has a history, its voters take precedence.
pub fn voters(config: &BrokerConfig) -> Voters {
    if config.ensemble_voters.is_empty() {
        return Voters::of([NodeId(config.node_id)]);
    }
    let voters = config.ensemble_voters.iter();
    Voters::new(voters.map(|voter| {
        let place = Voter::at(voter.host.clone(), voter.port);
        (NodeId(voter.node), place)
    }))
}

/// The settings that this node uses as the controller.
pub fn controller_settings(config: &BrokerConfig) -> controller::Settings {
    controller::Settings {
        num_partitions: config.num_partitions,
        default_replication_factor: config.chosen_replication_factor(),
        unclean_leader_election: config.unclean_leader_election_enable
            || !config.is_set("unclean.leader.election.enable"),
        durable_acks: config.log_durable_acks,
        min_insync_replicas: config.min_insync_replicas,
        is_min_insync_replicas_set: config.origin("min.insync.replicas").is_some(),
        node: NodeId(config.node_id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::config::Origin;

    #[test]
    fn the_options_begin_with_the_machines_own_defaults() {
        assert_eq!(settings(&BrokerConfig::default()), Settings::default());
        assert_eq!(open_limits(&BrokerConfig::default()), OpenLimits::default());
    }

    #[test]
    fn each_option_maps_to_its_setting() {
        let mut config = BrokerConfig::default();
        let set = [
            "ensemble.election.settle.ms",
            "ensemble.ping.interval.ms",
            "ensemble.timeout.ms",
            "ensemble.sync.timeout.ms",
            "broker.session.timeout.ms",
            "ensemble.history.bytes",
            "ensemble.open.requests",
        ];
        for (number, name) in (101..).zip(set) {
            config
                .set_static(name, &number.to_string(), Origin::File)
                .unwrap();
        }
        let expected = Settings {
            election_settle_ms: 101,
            ping_interval_ms: 102,
            timeout_ms: 103,
            sync_timeout_ms: 104,
            session_timeout_ms: 105,
            history_bytes: 106,
            ..Settings::default()
        };
        assert_eq!(settings(&config), expected);
        config
            .set_static("ensemble.request.max.bytes", "1048576", Origin::File)
            .unwrap();
        let expected = OpenLimits {
            requests: 107,
            request_bytes: 1 << 20,
        };
        assert_eq!(open_limits(&config), expected);
    }

    #[test]
    fn a_server_that_knows_of_no_others_votes_alone() {
        let mut config = BrokerConfig::default();
        assert_eq!(voters(&config), Voters::of([NodeId(1)]));
        config
            .set_static("ensemble.voters", "1@one:9093,2@two:9094", Origin::File)
            .unwrap();
        let two = [(1, "one", 9093), (2, "two", 9094)];
        let two = two.map(|(node, host, port)| (NodeId(node), Voter::at(host, port)));
        assert_eq!(voters(&config), Voters::new(two));
    }
}
