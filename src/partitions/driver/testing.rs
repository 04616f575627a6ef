//! The partitions of node 1, for tests. No task runs: the test applies the metadata, and calls the code under test itself.

#![allow(clippy::unwrap_used, reason = "test code")]

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use dohle_base::config::{self, BrokerConfig, Origin};
use dohle_base::disk::storage::Storage;
use dohle_base::types::{NodeId, TimestampMs};
use dohle_controller::delta::TopicDelta;
use dohle_controller::records::DirectoryId;
use dohle_controller::testing::{make, restarted, topic};
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_log::{LogConfig, LogManager, OpenError, RecoveryProgress};

use crate::partitions::Partitions;

pub const ME: NodeId = NodeId(1);
pub const NOW: TimestampMs = TimestampMs(1000);

pub struct TestNode<T = ()> {
    pub image: MetadataImage,
    pub config: Arc<ArcSwap<BrokerConfig>>,
    pub partitions: Arc<Partitions>,
    /// The state that only one test module needs.
    pub parts: T,
    directories: Vec<DirectoryId>,
}

impl TestNode {
    /// Claims the log directories, and recovers their logs with the default topic config.
    pub fn open(
        storage: Arc<dyn Storage>,
        dirs: &[&str],
        image: MetadataImage,
    ) -> Result<Self, OpenError> {
        let logs = LogManager::open(storage, dirs.iter().map(PathBuf::from).collect())?;
        let claimed = logs.claim(ME, Some(image.cluster_id()))?;
        let defaults = config::topic::resolve(&BrokerConfig::default(), &Default::default());
        let defaults = LogConfig::from(&defaults);
        let found = logs.load(&|_| defaults.clone(), 1, &RecoveryProgress::default())?;
        let mut node = Self::new(Partitions::new(ME, Arc::new(logs), found, 0), image);
        node.directories = claimed.into_iter().map(|id| DirectoryId(id.0)).collect();
        Ok(node)
    }

    /// A node with the unclaimed log directory `/a`.
    pub fn empty(storage: Arc<dyn Storage>, image: MetadataImage) -> Self {
        let logs = LogManager::open(storage, vec![PathBuf::from("/a")]).unwrap();
        Self::new(Partitions::new(ME, Arc::new(logs), Vec::new(), 0), image)
    }

    fn new(partitions: Partitions, image: MetadataImage) -> Self {
        Self {
            image,
            config: Arc::new(ArcSwap::from_pointee(BrokerConfig::default())),
            partitions: Arc::new(partitions),
            parts: (),
            directories: Vec::new(),
        }
    }

    /// Registers a new incarnation with the claimed directories, and applies the metadata.
    pub fn register(&mut self) {
        restarted(&mut self.image, ME.0, self.directories.clone());
        self.apply_all();
        self.partitions.put_strays_aside(NOW);
    }

    pub fn with<T>(self, parts: T) -> TestNode<T> {
        TestNode {
            image: self.image,
            config: self.config,
            partitions: self.partitions,
            parts,
            directories: self.directories,
        }
    }
}

impl<T> TestNode<T> {
    pub fn set_option(&self, name: &str, value: &str) {
        let mut config = BrokerConfig::clone(&self.config.load());
        config.set_static(name, value, Origin::File).unwrap();
        self.config.store(Arc::new(config));
    }

    pub fn apply(&self, delta: &MetadataDelta) {
        let config = self.config.load();
        self.partitions.apply(&self.image, delta, &config, NOW);
    }

    pub fn apply_all(&self) {
        self.apply(&MetadataDelta::whole(&self.image));
    }

    /// Each partition has one replica.
    pub fn create_topic(&mut self, name: &str, partitions: i32) {
        make(&mut self.image, vec![topic(name, partitions, 1)]);
        let id = self.image.topic_id(name).unwrap();
        self.apply(&MetadataDelta {
            topics: [(id, TopicDelta::Created)].into(),
            ..MetadataDelta::default()
        });
    }
}
