//! Checks the responses to producers against the records that `read_committed` consumers see.

use std::collections::BTreeMap;

/// A transaction's outcome, as known to its producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    /// The producer never requested a commit.
    Nothing,
    /// The producer requested a commit, but never learned the outcome.
    Perhaps,
    Committed,
}

#[derive(Debug)]
struct Transaction {
    promise: Promise,
    /// The partition of each acknowledged record.
    records: Vec<usize>,
}

/// A record's value encodes its transaction and its index in that transaction, which is below this limit.
pub(super) const MOST_RECORDS: i64 = 100;

#[derive(Debug, Default)]
pub(super) struct History {
    transactions: Vec<Transaction>,
    /// The values read from each partition.
    seen: BTreeMap<usize, Vec<i64>>,
}

impl History {
    pub(super) fn begin(&mut self) -> usize {
        self.transactions.push(Transaction {
            promise: Promise::Nothing,
            records: Vec::new(),
        });
        self.transactions.len() - 1
    }

    pub(super) fn acknowledged(&mut self, transaction: usize, partition: usize) {
        self.transactions[transaction].records.push(partition);
    }

    pub(super) fn promised(&mut self, transaction: usize, promise: Promise) {
        self.transactions[transaction].promise = promise;
    }

    pub(super) fn committed(&self) -> usize {
        let all = self.transactions.iter();
        all.filter(|one| one.promise == Promise::Committed).count()
    }

    /// Records a read up to the last stable offset, and checks that earlier reads are a prefix of it.
    pub(super) fn read(&mut self, partition: usize, values: Vec<i64>) -> Result<(), String> {
        let before = self.seen.entry(partition).or_default();
        if !values.starts_with(before) {
            return Err(format!(
                "partition {partition}: {values:?} after {before:?}"
            ));
        }
        *before = values;
        Ok(())
    }

    /// The final check, once all transactions have ended and all partitions were read.
    pub(super) fn judge(&self) -> Result<(), String> {
        let mut places: BTreeMap<i64, Vec<usize>> = BTreeMap::new();
        for (partition, values) in &self.seen {
            for value in values {
                places.entry(*value).or_default().push(*partition);
            }
        }
        for (number, transaction) in self.transactions.iter().enumerate() {
            let first = number as i64 * MOST_RECORDS;
            let seen: Vec<_> = places.range(first..first + MOST_RECORDS).collect();
            let wanted: Vec<_> = (first..)
                .zip(transaction.records.iter().map(|partition| vec![*partition]))
                .collect();
            let is_whole = seen
                .iter()
                .map(|(value, at)| (**value, (*at).clone()))
                .eq(wanted);
            let is_right = match transaction.promise {
                Promise::Nothing => seen.is_empty(),
                Promise::Perhaps => seen.is_empty() || is_whole,
                Promise::Committed => is_whole,
            };
            if !is_right {
                return Err(format!(
                    "transaction {number}, {transaction:?}: {seen:?} is read"
                ));
            }
        }
        Ok(())
    }
}
