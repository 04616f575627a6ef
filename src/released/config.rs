//! `dohle::config` of release 0.1.

pub use dohle_assembly::released::BROKER_OPTIONS;
pub use dohle_base::config::load::load;
pub use dohle_base::config::{
    AuthorizerClass, BrokerConfig, BrokerOptions, CleanupPolicy, ClientAuth, CompressionType,
    ConfigError, ConfigOverrides, ConfigText, ConfigType, EnsembleVoter, GROUP_OPTIONS,
    GroupConfig, HostPort, InvalidConfig, LISTENER_PREFIX, Listener, LogFormat, LoginModule,
    MigrationPolicy, OptionSpec, Origin, PAGES, Password, ProtocolMap, ReplicaSelector,
    SecurityProtocol, TOPIC_OPTIONS, ThrottledReplicas, TimestampType, TokenJudge, TopicConfig,
    TopicPattern, Unit, UpdateMode, Valid, client_options, examine, follows, option_of_listener,
    warnings as doubts,
};

pub mod broker {
    pub use dohle_base::config::broker::{
        ALL_CORDONED, BrokerConfig, Origin, absolute, refused_change, spec, validate_dynamic,
        validate_overrides,
    };
}

pub mod describe {
    pub use dohle_base::config::describe::{
        ConfigEntry, ConfigSource, ConfigSynonym, broker, cluster_defaults, topic,
    };
}

pub mod group {
    pub use dohle_base::config::group::{
        CONSUMER_ASSIGNORS, describe, duration_ms, resolve, spec, validate,
    };
}

pub mod kafka_only {
    pub use dohle_base::config::kafka_only::{KafkaOnly, WithoutEffect, explain, kafka_only};
}

pub mod load {
    pub use dohle_base::config::load::{ConfigError, client_options, examine, follows, load};
}

pub mod reference {
    pub use dohle_base::config::reference::{listing, reference};
}

pub mod topic {
    pub use dohle_base::config::topic::{resolve, spec, validate, validate_beside};
}
