//! Resolves the configs that this node's partitions use.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use dohle_base::config::{BrokerConfig, ConfigOverrides, TopicConfig, retention_hold, topic};
use dohle_controller::image::MetadataImage;
use dohle_controller::records::ConfigResourceType;
use dohle_controller::topics::is_internal;

/// Caches the resolved topic configs for one commit. Topics with the same overrides, or none, share one config.
pub struct TopicConfigs<'a> {
    pub(super) image: &'a MetadataImage,
    broker: &'a BrokerConfig,
    defaults: OnceCell<Arc<TopicConfig>>,
    others: RefCell<HashMap<ConfigOverrides, Arc<TopicConfig>>>,
}

impl<'a> TopicConfigs<'a> {
    pub fn new(image: &'a MetadataImage, broker: &'a BrokerConfig) -> Self {
        Self {
            image,
            broker,
            defaults: OnceCell::new(),
            others: RefCell::default(),
        }
    }

    pub fn of(&self, topic: &str) -> Arc<TopicConfig> {
        let own = self.image.configs(ConfigResourceType::Topic, topic);
        // The retention hold does not apply to the coordinators' topics, whose old records are of no use.
        if is_internal(topic) {
            return Arc::new(topic::resolve(self.broker, own));
        }
        let resolve = |own| {
            let mut config = topic::resolve(self.broker, own);
            // A topic cannot set a shorter retention, but can inherit one from the broker.
            config.retention_ms = config.retention_with_delay();
            if self.image.is_retention_held() {
                retention_hold::apply(&mut config);
            }
            Arc::new(config)
        };
        // A reverse link can start at any time, and must copy the tombstones too.
        if self.image.links().topic(topic).is_some() {
            let mut config = resolve(own);
            Arc::make_mut(&mut config).delete_retention_ms = i64::MAX;
            return config;
        }
        if own.is_empty() {
            return Arc::clone(self.defaults.get_or_init(|| resolve(own)));
        }
        if let Some(known) = self.others.borrow().get(own) {
            return Arc::clone(known);
        }
        let config = resolve(own);
        let mut others = self.others.borrow_mut();
        others.insert(own.clone(), Arc::clone(&config));
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::records::Record;
    use dohle_controller::testing::{cluster_of, commit};

    #[test]
    fn topics_without_options_of_their_own_share_one_set() {
        let mut image = cluster_of(&[(1, None)]);
        commit(
            &mut image,
            &[Record::topic_config("own", "retention.ms", "7")],
        );
        let broker = BrokerConfig::default();
        let configs = TopicConfigs::new(&image, &broker);
        assert!(Arc::ptr_eq(&configs.of("one"), &configs.of("two")));
        assert!(Arc::ptr_eq(&configs.of("own"), &configs.of("own")));
        assert_eq!(configs.of("own").retention_ms, 7);
        assert_ne!(configs.of("one").retention_ms, 7);
    }

    #[test]
    fn a_retention_is_at_least_twice_the_longest_wait() {
        for (retention, delay, expected) in [("7", "2", 8), ("7", "1", 7), ("-1", "6", -1)] {
            let mut image = cluster_of(&[(1, None)]);
            let records = [
                Record::topic_config("t", "retention.ms", retention),
                Record::topic_config("t", topic::DELIVERY_DELAY, delay),
                Record::topic_config("t", "message.timestamp.after.max.ms", "2"),
            ];
            commit(&mut image, &records);
            let config = TopicConfigs::new(&image, &BrokerConfig::default()).of("t");
            assert_eq!(config.retention_ms, expected);
        }
    }
}
