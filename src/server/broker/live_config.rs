//! Computes the options that a node applies: its static options, overridden by the dynamic configs.
//!
//! There are two exceptions. `dynamic.listener.configs.enable=false` omits the dynamic configs that can lock an operator out, and a broker raises a
//! retention that would delete what most other brokers keep (`controller::vetting::retention`).

use dohle_base::config::broker::is_listener_option;
use dohle_base::config::{BrokerConfig, ConfigOverrides};
use dohle_base::types::NodeId;
use dohle_controller::records::ConfigResourceType::Broker;
use dohle_controller::vetting::retention::{self, RetentionOptions, Shortfall};
use dohle_controller::{MetadataDelta, MetadataImage};

pub(crate) const ESCAPE_OPTION: &str = "dynamic.listener.configs.enable";

/// Whether a dynamic value of the option can keep clients from connecting or logging in.
fn can_lock_out(option: &str) -> bool {
    is_listener_option(option) || option.starts_with("max.connection")
}

#[derive(Clone)]
pub(crate) struct LiveConfig {
    file: BrokerConfig,
    retention: Option<RetentionOptions>,
    shortfalls: Vec<Shortfall>,
}

impl LiveConfig {
    pub(crate) fn new(file: &BrokerConfig, retention: Option<RetentionOptions>) -> Self {
        Self {
            file: file.clone(),
            retention,
            shortfalls: Vec::new(),
        }
    }

    fn me(&self) -> NodeId {
        NodeId(self.file.node_id)
    }

    fn is_edge(&self) -> bool {
        self.file.observer_topics.is_some()
    }

    fn stored<'a>(&self, image: &'a MetadataImage) -> [&'a ConfigOverrides; 2] {
        ["", &self.me().to_string()].map(|name| image.configs(Broker, name))
    }

    fn shortfalls_in(&self, image: &MetadataImage) -> Vec<Shortfall> {
        let may_lead = || !self.is_edge() || image.load(self.me()).replicas > 0;
        let own = self.retention.as_ref().filter(|_| may_lead());
        own.map_or_else(Vec::new, |own| own.shortfalls(image, self.me()))
    }

    fn is_ignored(&self, option: &str) -> bool {
        !self.file.dynamic_listener_configs_enable && can_lock_out(option)
    }

    pub(crate) fn resolve(&mut self, image: &MetadataImage) -> BrokerConfig {
        let [cluster, node] = self.stored(image).map(|stored| {
            let mut applied = stored.clone();
            for option in stored.keys().filter(|option| self.is_ignored(option)) {
                applied.remove(option);
            }
            applied
        });
        self.shortfalls = self.shortfalls_in(image);
        let mut config = self.file.with_dynamic(&cluster, &node);
        for shortfall in &self.shortfalls {
            dohle_base::config::impose(&mut config, shortfall.option, &shortfall.applied);
        }
        config
    }

    /// Whether `resolve` would now override other options, because another broker has changed, or an edge broker's replicas have.
    pub(crate) fn is_outvoted_anew(&self, image: &MetadataImage, delta: &MetadataDelta) -> bool {
        let is_affected =
            retention::is_affected_by(delta) || self.is_edge() && !delta.topics.is_empty();
        is_affected && self.shortfalls_in(image) != self.shortfalls
    }

    pub(crate) fn warn_of_ignored(&self, image: &MetadataImage) {
        let stored = self
            .stored(image)
            .into_iter()
            .flat_map(ConfigOverrides::keys);
        let ignored = stored.filter(|option| self.is_ignored(option));
        let options = Vec::from_iter(ignored.map(|option| option.as_str())).join(", ");
        if !options.is_empty() {
            dohle_base::warn!(
                %options,
                "ignoring dynamic configs, because {ESCAPE_OPTION} is false; reset or correct them, and then remove that option"
            );
        }
    }
}
