//! Finds the schemas of a topic's stored records, for services inside the broker. No ACLs apply, and `_schemas` is never created.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::replica::Snapshot;
use crate::{Registry, SchemaRegistry};
use dohle_node::Node;
use dohle_registry_formats::Schema;
use dohle_registry_formats::wire::SchemaId;
use dohle_registry_logic::{Error, Version};

const TIMEOUT: Duration = Duration::from_secs(5);

pub struct TopicSchemas {
    registry: Arc<Registry>,
    snapshot: Arc<Snapshot>,
    topic: Arc<str>,
}

impl SchemaRegistry {
    /// Has every schema that was registered before `since`. Only the first call with that time contacts the registry's leader.
    pub async fn of_topic(
        &self,
        node: &Arc<Node>,
        topic: Arc<str>,
        since: Instant,
    ) -> Result<TopicSchemas, Error> {
        let (registry, mut snapshot) = (Arc::clone(&self.0), self.0.replica.snapshot());
        if snapshot.synced_at.is_none_or(|at| at <= since) {
            snapshot = registry.current(node, TIMEOUT).await?;
        }
        Ok(TopicSchemas {
            registry,
            snapshot,
            topic,
        })
    }

    /// Those of `ids` that the registry lacks for the records of `topic`.
    pub async fn missing_ids(
        &self,
        node: &Arc<Node>,
        topic: &str,
        mut ids: Vec<i32>,
    ) -> Result<Vec<i32>, Error> {
        let schemas = self.of_topic(node, topic.into(), Instant::now()).await?;
        ids.retain(|id| !schemas.contains(SchemaId::Id(*id)));
        Ok(ids)
    }
}

impl TopicSchemas {
    fn versions(&self, part: &str) -> Vec<&Arc<Version>> {
        self.snapshot
            .state
            .versions_in_any_context(&format!("{}-{part}", self.topic))
    }

    /// Whether the keys and the values have a subject. A soft-deleted one counts, because its records remain.
    pub fn subjects(&self) -> (bool, bool) {
        (
            !self.versions("key").is_empty(),
            !self.versions("value").is_empty(),
        )
    }

    /// The latest version of the values' subject, in the first context that has one.
    pub fn latest(&self) -> Option<SchemaId> {
        let mut versions = self.versions("value");
        versions.retain(|version| !version.deleted);
        let subject = &versions.first()?.subject;
        let own = versions
            .iter()
            .filter(|version| version.subject == *subject);
        own.max_by_key(|version| version.version)
            .map(|version| SchemaId::Id(version.id))
    }

    /// Numeric ids are unique only within a context, so the topic's own subjects take precedence over the default context.
    fn find(&self, id: SchemaId) -> Option<&Arc<Version>> {
        let mut own = self
            .versions("value")
            .into_iter()
            .chain(self.versions("key"));
        own.find(|version| SchemaId::Id(version.id) == id)
            .or_else(|| self.snapshot.state.with_schema_id(id).next())
    }

    /// The subjects that have the schema which `schema` returns.
    pub fn subjects_of(&self, id: SchemaId) -> Vec<String> {
        let Some(found) = self.find(id) else {
            return Vec::new();
        };
        let mut versions: Vec<_> = self.snapshot.state.with_schema_id(id).collect();
        if !versions.iter().any(|version| Arc::ptr_eq(version, found)) {
            versions = vec![found];
        }
        versions
            .iter()
            .map(|version| version.subject.to_string())
            .collect()
    }

    pub fn contains(&self, id: SchemaId) -> bool {
        self.find(id).is_some()
    }

    /// May parse the schema, so call it from a blocking thread.
    pub fn schema(&self, id: SchemaId) -> Result<Arc<Schema>, Error> {
        let version = self.find(id).ok_or_else(Error::schema_not_found)?;
        self.registry
            .cache
            .get(&self.snapshot.state, version)
            .inspect(|_| self.registry.charge_cache())
    }
}
