//! The full description of an application's topology (KIP-1331). It is only displayed and affects no decision.
//!
//! It is not stored: a coordinator without one requests it from a member.

use std::sync::Arc;

/// The approximate maximum memory for one description.
pub const MAX_BYTES: usize = 1024 * 1024;
/// The memory overhead of a name and of a node, excluding their text.
const NAME_BYTES: usize = 32;
const NODE_BYTES: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopologyDescription {
    /// Each subtopology with its id.
    pub subtopologies: Vec<(Arc<str>, Vec<Node>)>,
    /// The source and the processor of each global store.
    pub global_stores: Vec<(Node, Node)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Node {
    pub name: Arc<str>,
    /// 1 is a source, 2 a processor, and 3 a sink.
    pub kind: i8,
    pub source_topics: Vec<Arc<str>>,
    pub sink_topic: Option<Arc<str>>,
    pub stores: Vec<Arc<str>>,
    pub successors: Vec<Arc<str>>,
}

impl TopologyDescription {
    fn nodes(&self) -> impl Iterator<Item = &Node> {
        let global = self.global_stores.iter().flat_map(|(a, b)| [a, b]);
        let nodes = self.subtopologies.iter().flat_map(|(_, nodes)| nodes);
        nodes.chain(global)
    }

    pub fn size(&self) -> usize {
        let names = self.nodes().flat_map(|node| {
            let names = [&node.source_topics, &node.stores, &node.successors];
            let names = names.into_iter().flatten();
            names.chain(&node.sink_topic).chain([&node.name])
        });
        let names = names.chain(self.subtopologies.iter().map(|(id, _)| id));
        let names: usize = names.map(|name| name.len() + NAME_BYTES).sum();
        names + self.nodes().count() * NODE_BYTES
    }
}
