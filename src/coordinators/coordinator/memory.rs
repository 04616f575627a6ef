//! Charges a shard's state to the memory budget, and rejects requests that would enlarge the state beyond the coordinators' limit.
//!
//! Stored state always loads, even above the limit. At the limit, new groups and transactional ids are rejected. Each shard may still grow by a
//! small allowance, so that existing groups can replace their members, and a runaway group affects only its own shard.

use std::sync::LazyLock;
use std::time::Instant;

use dohle_base::memory::{Budget, Lease, Purpose};
use dohle_explain::memory::coordinator_limit;
use dohle_group::coordinator::Growth;
use dohle_host::log_limit::LogLimit;

/// The allowances of the default 50 shards add up to the last quarter of the coordinators' share.
const ALLOWANCES_PER_SHARE: usize = 200;

static REJECTIONS: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);

#[derive(Debug)]
pub(super) struct ShardMemory {
    budget: Budget,
    lease: Lease,
    /// The shard's size when it first saw the coordinators at their limit. `None` below the limit.
    bytes_at_limit: Option<usize>,
}

impl ShardMemory {
    pub fn new(budget: &Budget) -> Self {
        Self {
            budget: budget.clone(),
            lease: budget.charge(Purpose::Coordinators, 0),
            bytes_at_limit: None,
        }
    }

    pub fn set_size(&mut self, bytes: usize) {
        self.lease.resize(bytes);
    }

    pub fn admits(&mut self, topic: &str, growth: impl FnOnce() -> Growth) -> bool {
        let usage = self.budget.usage(Purpose::Coordinators);
        let (used_bytes, limit_bytes) = (usage.used_bytes, coordinator_limit(usage.share_bytes));
        if used_bytes < limit_bytes {
            self.bytes_at_limit = None;
            return true;
        }
        let size = self.lease.bytes();
        let max_size =
            *self.bytes_at_limit.get_or_insert(size) + usage.share_bytes / ALLOWANCES_PER_SHARE;
        let rejected = match growth() {
            Growth::None => return true,
            Growth::Existing(bytes) if size + bytes <= max_size => return true,
            Growth::Existing(_) => "new members or offsets of an existing group",
            Growth::NewEntry => "a new group or transactional id",
        };
        if let Some(suppressed) = REJECTIONS.admit(Instant::now()) {
            dohle_base::warn!(
                topic,
                rejected,
                used_bytes,
                limit_bytes,
                suppressed,
                "coordinator memory limit reached; delete unused groups, or raise memory.budget.bytes"
            );
        }
        false
    }
}
