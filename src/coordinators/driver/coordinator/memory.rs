//! Charges a shard's state to the memory budget, and each group or transactional id to the client that created it. `dohle_base::fairness` decides
//! which requests may enlarge the state. Stored state loads even above the limit, as long as the process can hold it.
//!
//! The next coordinator learns an entry's holder from a record header, which Kafka ignores. The header is written only for large
//! holders, and at the limit. Other loaded entries have no known client until one uses them.
//!
//! A broker's pool also counts the shards that it may take over. An application's ids are spread over all shards, so a holding counts once per replica.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use dohle_base::fairness::{
    Change, Client, Demand, Holder, Holding, Pool, fingerprint, pattern, pool,
};
use dohle_base::memory::{Budget, Lease, Purpose, budget, system_limit_bytes};
use dohle_group::coordinator::Growth;
use dohle_host::log_limit::LogLimit;
use dohle_protocol::record::{Header, Headers};

use super::ShardMachine;

const HOLDER_HEADER: &[u8] = b"dohle.holder.1";
/// An entry of `holdings`, with its share of the unused slots.
const HOLDING_BYTES: usize = 56;
/// The memory that a loading process needs beside its state: code, stacks and buffers.
const PROCESS_BYTES: usize = 64 << 20;

static REJECTIONS: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);

/// How much more state can be loaded without running out of memory. Only state that was admitted under other limits can exhaust this.
pub(super) fn loadable_bytes() -> usize {
    static SYSTEM_BYTES: LazyLock<usize> = LazyLock::new(system_limit_bytes);
    loadable_within(budget(), SYSTEM_BYTES.saturating_sub(PROCESS_BYTES))
}

fn loadable_within(budget: &Budget, system_bytes: usize) -> usize {
    let used: usize = Purpose::STORED
        .map(|purpose| budget.usage(purpose).used_bytes)
        .iter()
        .sum();
    let limit = (system_bytes / 4 * 3).max((budget.limit_bytes() / 4).saturating_mul(5));
    // A broker that is full of partitions must still serve its few groups.
    let minimum =
        (budget.limit_bytes() / 8).saturating_sub(budget.usage(Purpose::Coordinators).used_bytes);
    limit.saturating_sub(used).max(minimum)
}

/// Charges by the fingerprint of their group or transactional id.
#[derive(Debug, Default)]
pub(super) struct Holdings(HashMap<u64, Holding>);

impl Holdings {
    /// Call this after the record is replayed.
    pub fn on_loaded<M: ShardMachine>(
        &mut self,
        hard: &M::Hard,
        record: &M::Record,
        mut headers: Headers<'_>,
    ) {
        let Some(id) = M::id_of_record(record) else {
            return;
        };
        if let Some(header) = headers.find(|header| header.key == HOLDER_HEADER) {
            self.0.entry(fingerprint(id)).or_insert_with(|| {
                let holder = Holder::decode(header.value.unwrap_or_default());
                pool().charge(
                    &holder,
                    Purpose::Coordinators,
                    HOLDING_BYTES,
                    Change::Loaded,
                )
            });
        } else if !self.0.is_empty() && !M::is_stored(hard, id) {
            self.0.remove(&fingerprint(id));
        }
    }
}

#[derive(Debug)]
pub(super) struct ShardMemory {
    pool: Pool,
    lease: Lease,
    state_bytes: usize,
    replicas: usize,
    holdings: HashMap<u64, Holding>,
    /// The ids that the current decision may have resized.
    touched: Vec<Arc<str>>,
    has_new_holding: bool,
}

impl Default for ShardMemory {
    fn default() -> Self {
        Self::new(budget(), pool())
    }
}

impl ShardMemory {
    pub fn new(budget: &Budget, pool: &Pool) -> Self {
        Self {
            pool: pool.clone(),
            lease: budget.charge(Purpose::Coordinators, 0),
            state_bytes: 0,
            replicas: 1,
            holdings: HashMap::new(),
            touched: Vec::new(),
            has_new_holding: false,
        }
    }

    /// Charges every loaded entry.
    pub fn restore<M: ShardMachine>(
        &mut self,
        hard: &M::Hard,
        soft: &M::Soft,
        loaded: Holdings,
        replicas: usize,
    ) {
        (self.holdings, self.replicas) = (loaded.0, replicas);
        let mut count = 0;
        // Ids are sorted, so most have the pattern of their predecessor.
        let mut unknown = (String::new(), Holder::new(None, ""));
        for id in M::ids(hard, soft) {
            let bytes = replicas * (HOLDING_BYTES + M::entry_bytes(hard, soft, id));
            let holding = self.holdings.entry(fingerprint(id)).or_insert_with(|| {
                let name = pattern(id);
                if name != unknown.0 {
                    unknown = (name.clone(), Holder::new(None, &name));
                }
                self.pool
                    .charge(&unknown.1, Purpose::Coordinators, bytes, Change::Loaded)
            });
            holding.resize(bytes, Change::Loaded);
            count += 1;
        }
        // The offsets of an aborted transaction disappear without a tombstone.
        if self.holdings.len() > count {
            let stored =
                M::ids(hard, soft).filter_map(|id| self.holdings.remove_entry(&fingerprint(id)));
            self.holdings = stored.collect();
        }
        self.resize_lease();
    }

    fn resize_lease(&mut self) {
        self.lease
            .resize(self.state_bytes + self.holdings.len() * HOLDING_BYTES);
    }

    /// If this returns true, `update` must follow the request's decision.
    pub fn admits<M: ShardMachine>(
        &mut self,
        (hard, soft): (&M::Hard, &M::Soft),
        request: &M::Request,
        client: Option<Client<'_>>,
    ) -> bool {
        let Some(id) = M::id_of_request(request) else {
            return true;
        };
        let key = fingerprint(id);
        let replicas = self.replicas;
        let bytes = || replicas * (HOLDING_BYTES + M::entry_bytes(hard, soft, id));
        let known = self
            .holdings
            .get(&key)
            .map(|holding| holding.holder().clone());
        let known = known.filter(|holder| holder.has_client() || client.is_none());
        let is_known = known.is_some();
        let holder = known.unwrap_or_else(|| Holder::new(client, &pattern(id)));
        let level = self.pool.level();
        let demand = match level.is_full().then(|| M::growth(hard, soft, request)) {
            None | Some(Growth::None) => None,
            Some(Growth::Existing(bytes)) => Some(Demand {
                bytes: replicas * bytes,
                is_new: false,
            }),
            Some(Growth::NewEntry(bytes)) => Some(Demand {
                bytes: replicas * (bytes + id.len()),
                is_new: true,
            }),
        };
        if let Some(demand) = demand {
            // Members of a classic group can expire without a record.
            if let Some(holding) = self.holdings.get_mut(&key) {
                holding.resize(bytes(), Change::Loaded);
            }
            if !self.pool.admits(&holder, demand) {
                log_rejection(id, client);
                return false;
            }
        }
        if !is_known {
            let change = match self.holdings.contains_key(&key) {
                true => Change::Loaded,
                false => Change::Requested,
            };
            self.holdings.insert(
                key,
                self.pool
                    .charge(&holder, Purpose::Coordinators, bytes(), change),
            );
            self.has_new_holding = true;
        }
        self.touch(Some(id));
        true
    }

    pub fn touch(&mut self, id: Option<&Arc<str>>) {
        if self.touched.last() != id {
            self.touched.extend(id.cloned());
        }
    }

    pub fn holding(&self, id: &Arc<str>) -> Option<&Holding> {
        self.holdings.get(&fingerprint(id))
    }

    /// The header for one record of a batch about `id`.
    pub fn header(&self, id: Option<&Arc<str>>) -> Option<Header<'_>> {
        let holding = self.holding(id?)?;
        (holding.holder().has_client() && holding.is_significant()).then(|| Header {
            key: HOLDER_HEADER,
            value: Some(holding.holder().encode()),
        })
    }

    /// Measures the entries that a decision has touched.
    pub fn update<M: ShardMachine>(&mut self, hard: &M::Hard, soft: &M::Soft, change: Change) {
        let touched = std::mem::take(&mut self.touched);
        let before = std::mem::replace(&mut self.state_bytes, M::size_bytes(hard, soft));
        if !std::mem::take(&mut self.has_new_holding) && before == self.state_bytes {
            return;
        }
        for id in touched {
            let (key, bytes) = (fingerprint(&id), M::entry_bytes(hard, soft, &id));
            let Some(holding) = self.holdings.get_mut(&key) else {
                continue;
            };
            if bytes == 0 {
                holding.resize(0, change);
                self.holdings.remove(&key);
            } else {
                holding.resize(self.replicas * (HOLDING_BYTES + bytes), change);
            }
        }
        if self.holdings.capacity() / 4 > self.holdings.len() {
            self.holdings.shrink_to_fit();
        }
        self.resize_lease();
    }
}

/// A group's state outside its coordinator: the in-flight records of a share partition.
#[derive(Debug)]
pub(crate) struct GroupCharge(Lease, Holding, Pool);

impl GroupCharge {
    pub fn new(budget: &Budget, pool: &Pool, group: &str) -> Self {
        let (holder, purpose) = (Holder::new(None, &pattern(group)), Purpose::Coordinators);
        let holding = pool.charge(&holder, purpose, 1, Change::Loaded);
        Self(budget.charge(purpose, 0), holding, pool.clone())
    }

    /// Whether the state may grow by `bytes`. In a full pool, only groups that hold little may.
    pub fn may_grow(&self, bytes: usize) -> bool {
        let (level, is_new) = (self.2.level(), false);
        bytes == 0
            || level.used_bytes.saturating_add(bytes) <= level.limit_bytes()
            || level.is_full() && self.2.admits(self.1.holder(), Demand { bytes, is_new })
    }

    /// For state that was loaded, or has shrunk. Growth does not use the pool's reserve.
    pub fn resize(&mut self, bytes: usize) {
        match bytes < self.0.bytes() {
            true => self.resize_as(bytes, Change::Requested),
            false => self.resize_as(bytes, Change::Loaded),
        }
    }

    pub fn resize_as(&mut self, bytes: usize, change: Change) {
        self.0.resize(bytes);
        self.1.resize(bytes.max(1), change);
    }
}

pub(crate) fn log_rejection(id: &str, client: Option<Client<'_>>) {
    if let Some(suppressed) = REJECTIONS.admit(Instant::now()) {
        dohle_base::warn!(
            ids = pattern(id),
            ?client,
            limit_bytes = pool().level().limit_bytes(),
            suppressed,
            "coordinator memory limit reached; reuse group ids and transactional ids, or raise memory.budget.bytes. See `dohle explain memory`"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_flight_records_are_charged_to_their_group() {
        let budget = Budget::new(1 << 20);
        let pool = Pool::new(&budget);
        let mut charge = GroupCharge::new(&budget, &pool, "workers-7");
        let largest = || {
            let holders = pool.largest(Purpose::Coordinators).into_iter();
            Vec::from_iter(holders.map(|holder| (holder.name, holder.amount)))
        };
        charge.resize(0);
        charge.resize(50_000);
        assert_eq!(largest(), [("workers-*".to_owned(), 50_000)]);
        assert_eq!(budget.snapshot().used_bytes, pool.level().used_bytes);
        drop(charge);
        assert_eq!((budget.snapshot().used_bytes, largest().len()), (0, 0));
    }

    #[test]
    fn a_group_that_has_filled_the_pool_cannot_grow_but_another_can() {
        let budget = Budget::new(64 << 20);
        let pool = Pool::new(&budget);
        let mut large = GroupCharge::new(&budget, &pool, "large");
        assert!(!large.may_grow(64 << 20));
        let mut bytes = 0;
        while large.may_grow(90_000) {
            bytes += 90_000;
            large.resize_as(bytes, Change::Requested);
        }
        assert!((32 << 20..64 << 20).contains(&bytes), "{bytes}");
        assert!(GroupCharge::new(&budget, &pool, "small").may_grow(9_000));
        large.resize(0);
        assert!(large.may_grow(90_000));
    }

    #[test]
    fn loading_stops_only_near_the_limit_of_the_process() {
        for (partitions, groups, system, expected) in [
            (400, 700, 1600, 100),
            (400, 800, 1600, 0),
            (400, 800, 4000, 1800),
            (1300, 10, 1600, 90),
        ] {
            let budget = Budget::new(800);
            let _leases = [
                budget.charge(Purpose::Partitions, partitions),
                budget.charge(Purpose::Coordinators, groups),
            ];
            assert_eq!(loadable_within(&budget, system), expected);
        }
    }
}
