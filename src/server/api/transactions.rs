//! Assign producer ids, and describe transactions.

pub(crate) mod describe_transactions;
pub(crate) mod init_producer_id;
pub(crate) mod list_transactions;
