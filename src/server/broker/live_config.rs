//! Computes the options that a node applies: its static options, overridden by the cluster's stored values (`controller::cluster_options`), and
//! then by the dynamic configs.
//!
//! `dynamic.listener.configs.enable=false` omits the dynamic configs that can lock an operator out.

use dohle_base::config::broker::is_listener_option;
use dohle_base::config::{BrokerConfig, ConfigOverrides};
use dohle_base::types::NodeId;
use dohle_controller::records::ConfigResourceType::Broker;
use dohle_controller::static_options::OwnOptions;
use dohle_controller::{MetadataDelta, MetadataImage};

pub(crate) const ESCAPE_OPTION: &str = "dynamic.listener.configs.enable";

/// Whether a dynamic value of the option can keep clients from connecting or logging in.
fn can_lock_out(option: &str) -> bool {
    is_listener_option(option) || option.starts_with("max.connection")
}

#[derive(Clone)]
pub(crate) struct LiveConfig {
    file: BrokerConfig,
    own: OwnOptions,
    /// The cluster's values that the last `resolve` has applied.
    overrides: ConfigOverrides,
}

impl LiveConfig {
    pub(crate) fn new(file: &BrokerConfig, own: OwnOptions) -> Self {
        Self {
            file: file.clone(),
            own,
            overrides: ConfigOverrides::new(),
        }
    }

    fn me(&self) -> NodeId {
        NodeId(self.file.node_id)
    }

    fn stored<'a>(&self, image: &'a MetadataImage) -> [&'a ConfigOverrides; 2] {
        ["", &self.me().to_string()].map(|name| image.configs(Broker, name))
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
        self.overrides = self.own.overrides(image);
        self.file.with_stored(&self.overrides, &cluster, &node)
    }

    /// Whether `resolve` would now override other options, because another broker has changed, or an edge broker's replicas have.
    pub(crate) fn is_stale(&self, image: &MetadataImage, delta: &MetadataDelta) -> bool {
        let is_affected = !delta.brokers.is_empty()
            || !delta.configs.is_empty()
            || !delta.services.is_empty()
            || self.file.observer_topics.is_some();
        is_affected && self.own.overrides(image) != self.overrides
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
