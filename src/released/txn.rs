//! `dohle::txn` of release 0.1.

pub use dohle_txn::{
    Pending, TimerKey, TransactionKey, TransactionMetadata, TransactionState, TxnConfig,
    TxnCoordinator, TxnCoordinatorShard, TxnCoordinatorState, TxnDecision,
};

pub mod command {
    pub use dohle_txn::command::{
        AddPartitions, Answer, Command, EndTxn, InitProducerId, ListedTransaction, Marker, Reply,
        Request, WrittenMarker, failed,
    };
}

pub mod records {
    pub use dohle_txn::records::{Record, RecordError};
}
