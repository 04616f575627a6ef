//! The hard state of one partition of `__transaction_state`: exactly what its records rebuild.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::command::Request;
use crate::metadata::TransactionMetadata;
use crate::records::Record;
use dohle_group::coordinator::Growth;
use dohle_group::heap_size::{HeapSize, entry_bytes};

/// A transactional id in the map, without its text and its partitions.
const ENTRY_BYTES: usize = size_of::<(Arc<str>, TransactionMetadata)>() * 7 / 4;
/// A partition of a transaction, with the name of its topic.
const PARTITION_BYTES: usize = 96;

impl HeapSize for TransactionMetadata {
    fn heap_bytes(&self) -> usize {
        self.partitions.heap_bytes()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnCoordinatorState {
    transactions: BTreeMap<Arc<str>, TransactionMetadata>,
    size_bytes: usize,
}

impl TxnCoordinatorState {
    pub fn get(&self, transactional_id: &str) -> Option<&TransactionMetadata> {
        self.transactions.get(transactional_id)
    }

    /// Replaces a request's transactional id with the stored one, so that timers and other soft state hold no further copies.
    pub(crate) fn share_id(&self, request: &mut Request) {
        let id = match request {
            Request::InitProducerId(init) => &mut init.transactional_id,
            Request::AddPartitions(add) => &mut add.transactional_id,
            Request::EndTxn(end) => &mut end.transactional_id,
            _ => return,
        };
        if let Some((stored, _)) = self.transactions.get_key_value(&**id) {
            *id = Arc::clone(stored);
        }
    }

    /// Every transactional id, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &TransactionMetadata)> {
        self.transactions.iter()
    }

    /// An estimate of the state's memory.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The memory of a transactional id and its transaction, or 0 if it does not exist.
    pub fn entry_bytes(&self, id: &Arc<str>) -> usize {
        self.get(id).map_or(0, |known| entry_bytes(id, known))
    }

    /// A request that ends a transaction never counts as growth.
    pub fn growth(&self, request: &Request) -> Growth {
        match (
            request,
            request.transactional_id().and_then(|id| self.get(id)),
        ) {
            (Request::InitProducerId(_), None) => Growth::NewEntry(ENTRY_BYTES),
            (Request::AddPartitions(add), Some(known)) => {
                match add.partitions.difference(&known.partitions).count() {
                    0 => Growth::None,
                    added => Growth::Existing(added * PARTITION_BYTES),
                }
            }
            _ => Growth::None,
        }
    }

    pub fn replay(&mut self, record: &Record) {
        let id = &record.transactional_id;
        let previous = match &record.value {
            Some(value) => self.transactions.insert(id.clone(), value.clone()),
            None => self.transactions.remove(id),
        };
        self.size_bytes += record
            .value
            .as_ref()
            .map_or(0, |value| entry_bytes(id, value));
        self.size_bytes -= previous.map_or(0, |value| entry_bytes(id, &value));
    }
}
