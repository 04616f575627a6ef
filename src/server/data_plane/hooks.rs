//! The handlers' calls to the `LeaderHook` and the `FetchHook`. Without a hook, each call costs one branch.

use crate::RequestContext;
use dohle_base::types::{NodeId, PartitionId, TopicId};
use dohle_controller::{MetadataImage, PartitionState};
use dohle_node::hooks::leaders::{Exchange, LeaderHook, ProxyContext};
use dohle_node::hooks::records::Client;
use dohle_partition_driver::partition::Partition;

impl RequestContext {
    /// `None` for a node of this cluster.
    pub(crate) fn external_client(&self) -> Option<Client<'_>> {
        (!self.principal.is_server()).then(|| Client {
            activity: &self.activity,
            address: self.client.ip(),
            id: self.client_id(),
            listener: &self.listener,
        })
    }

    /// The nodes of this cluster always see the real leaders.
    pub(crate) fn leader_hook(&self) -> Option<(&dyn LeaderHook, Client<'_>)> {
        Some((self.node.hooks.leaders()?, self.external_client()?))
    }

    pub(crate) fn may_mistake_leader(&self) -> bool {
        self.leader_hook()
            .is_some_and(|(hook, client)| hook.may_mistake_leader(&self.node, client))
    }

    pub fn has_proxies(&self) -> bool {
        self.leader_hook()
            .is_some_and(|(hook, client)| hook.has_proxies(&self.node, client))
    }

    pub(crate) fn proxy(
        &self,
        image: &MetadataImage,
        topic: TopicId,
        state: &PartitionState,
    ) -> Option<NodeId> {
        let (hook, client) = self.leader_hook()?;
        hook.shown_proxy(image, client, (topic, state))
    }

    pub(crate) fn proxied_leader(&self, topic: &str, index: PartitionId) -> Option<NodeId> {
        let (hook, client) = self.leader_hook()?;
        hook.proxied_leader(&self.node, client, topic, index)
    }

    pub(crate) fn require_real_leader(&self, topic: TopicId, index: PartitionId) {
        if let Some((hook, client)) = self.leader_hook() {
            hook.on_leader_request(&self.node, client, topic, index);
        }
    }

    pub(crate) fn keep_real_leaders(&self) {
        if let Some((hook, client)) = self.leader_hook() {
            hook.on_share_heartbeat(&self.node, client);
        }
    }

    pub async fn consult_leaders(&self, exchange: Exchange<'_>) {
        let Some((hook, client)) = self.leader_hook() else {
            return;
        };
        let ctx = ProxyContext {
            node: &self.node,
            client,
            application: self.application(),
            version: self.version,
        };
        hook.consult_leaders(ctx, exchange).await;
    }

    pub(crate) fn count_consumed(&self, rack: &str, partition: &Partition, bytes: usize) {
        if let Some(hook) = self.node.hooks.fetch()
            && let Some(client) = self.external_client()
        {
            hook.on_consumed(&self.node, client, rack, partition, bytes);
        }
    }
}
