//! The hard state of one partition of `__transaction_state`: exactly what its records rebuild.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::metadata::TransactionMetadata;
use crate::records::Record;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnCoordinatorState {
    transactions: BTreeMap<Arc<str>, TransactionMetadata>,
}

impl TxnCoordinatorState {
    pub fn get(&self, transactional_id: &str) -> Option<&TransactionMetadata> {
        self.transactions.get(transactional_id)
    }

    /// Every transactional id, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &TransactionMetadata)> {
        self.transactions.iter()
    }

    pub fn replay(&mut self, record: &Record) {
        let id = &record.transactional_id;
        match &record.value {
            Some(value) => {
                self.transactions.insert(id.clone(), value.clone());
            }
            None => {
                self.transactions.remove(id);
            }
        }
    }
}
