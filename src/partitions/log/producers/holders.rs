//! Charges each of a log's producers to the client that wrote its first batch.
//!
//! Batches do not name their client, so replicated and recovered producers are charged to the topic alone.

use std::collections::HashMap;

use super::memory_limit::PRODUCER_BYTES;
use super::producer_state_manager::ProducerStateManager;
use dohle_base::fairness::{Change, Holder, Holding, Pool};
use dohle_base::types::ProducerId;

#[derive(Debug, Default)]
pub(crate) struct ProducerHolders {
    by_producer: HashMap<ProducerId, Holding>,
    without_client: Option<Holding>,
    /// The new producer whose batch is being appended.
    pub admitted: Option<(ProducerId, Holder)>,
    /// The number of producers at the last update.
    len: usize,
}

impl ProducerHolders {
    /// Visits the producers only if their number has fallen.
    pub fn update(&mut self, producers: &ProducerStateManager, topic: &str, pool: &Pool) {
        let before = std::mem::replace(&mut self.len, producers.len());
        if self.len == before {
            return;
        }
        if self.len < before {
            self.by_producer
                .retain(|id, _| producers.entry(*id).is_some());
            self.by_producer.shrink_to_fit();
        }
        if let Some((id, holder)) = self.admitted.take()
            && producers.entry(id).is_some()
        {
            self.by_producer
                .insert(id, pool.charge(&holder, PRODUCER_BYTES, Change::Requested));
        }
        let bytes = self.len.saturating_sub(self.by_producer.len()) * PRODUCER_BYTES;
        match &mut self.without_client {
            holding if bytes == 0 => *holding = None,
            Some(holding) => holding.resize(bytes, Change::Loaded),
            holding => {
                *holding = Some(pool.charge(&Holder::new(None, topic), bytes, Change::Loaded))
            }
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.by_producer.capacity() * size_of::<(ProducerId, Holding)>() * 8 / 7
    }
}
