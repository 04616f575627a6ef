//! A leader's checks that keep a batch from overtaking its predecessor.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::PartitionKey;
use crate::forwarder::{Sequence, UNRESOLVED};
use crate::pointer::Pointer;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_protocol::record_batch::BatchHeader;

pub(crate) const MAX_REJECTED: usize = 10_000;
/// A rejection is remembered at least this long, which covers the clients' default retry backoffs. Forgetting one only costs another retry.
pub(crate) const REMEMBER_MS: u64 = 10_000;

/// The leader's end of one connection from a proxy.
#[derive(Default)]
pub struct PointerResolver {
    has_unresolved: bool,
}

impl PointerResolver {
    /// Replaces the pointers of one request with their batches. After a missing batch, all later requests fail too, because the proxy resends that batch.
    pub fn resolve<'a>(
        &mut self,
        payloads: impl IntoIterator<Item = &'a mut Bytes>,
        lookup: impl Fn(Pointer) -> Option<Bytes>,
    ) -> Result<(), ErrorCode> {
        for payload in payloads {
            match Pointer::decode(payload).map(&lookup) {
                Some(Some(batch)) => *payload = batch,
                Some(None) => self.has_unresolved = true,
                None => {}
            }
        }
        match self.has_unresolved {
            true => Err(UNRESOLVED),
            false => Ok(()),
        }
    }
}

/// Orders the first batches of idempotent producers.
///
/// A log accepts any sequence from a producer that it does not know, because the producer's state may have expired. But the earlier batches may also be
/// waiting on another broker. Only the producer knows which is true, and it retries its oldest unacknowledged batch first. A batch with a nonzero
/// sequence is therefore rejected once, and its retry is accepted, unless an earlier batch was rejected in between.
#[derive(Default)]
pub struct UnknownProducers {
    rejected: BTreeSet<(PartitionKey, Sequence)>,
    by_age: VecDeque<(Tick, (PartitionKey, Sequence))>,
}

impl UnknownProducers {
    /// Checks a batch whose producer has no state in the partition, or only state from before a restore.
    pub fn admit(
        &mut self,
        now: Tick,
        partition: PartitionKey,
        batch: &BatchHeader,
    ) -> Result<(), ErrorCode> {
        let key = (
            partition,
            (batch.producer_id, batch.producer_epoch, batch.base_sequence),
        );
        if batch.base_sequence <= 0 || self.rejected.contains(&key) {
            return Ok(());
        }
        // Evicting a recent entry could reject the same batches forever.
        if self.by_age.len() >= MAX_REJECTED
            && let Some((_, oldest)) = self
                .by_age
                .pop_front_if(|(since, _)| since.0 + REMEMBER_MS <= now.0)
        {
            self.rejected.remove(&oldest);
        }
        // Retries of later batches may be pipelined behind this batch, and must not overtake it.
        let last = (
            partition,
            (batch.producer_id, batch.producer_epoch, i32::MAX),
        );
        while let Some(&later) = self.rejected.range(key..=last).next() {
            self.rejected.remove(&later);
        }
        if self.by_age.len() < MAX_REJECTED {
            self.rejected.insert(key);
            self.by_age.push_back((now, key));
        }
        // Clients retry after this error with the same epoch and sequence, and know that nothing was appended.
        Err(ErrorCode::NotEnoughReplicas)
    }
}
