//! Decides which leases are granted. The ledger is pure: it has no clock, lock or thread.
//!
//! A lease *fits* if it keeps its purpose within its share, and the total within the budget. Only replication and metadata may use the last
//! eighth of the budget, which is the reserve. Stored state may fill the whole budget, so up to a quarter of the budget is not counted for it, and remains
//! available to requests and caches.
//!
//! Waiters form one first-in, first-out queue per purpose and size class. Each queue has a *guarantee*: its first waiter is granted, even if it
//! does not fit, while the queue's outstanding grants are small or there are none. Therefore:
//!
//! * A waiter depends only on earlier grants of its own queue. Charged state, other purposes and larger leases cannot block it.
//! * Tasks cannot deadlock if they acquire different purposes in a fixed order.
//! * A queue exceeds the limits by at most its guarantee or one lease.

use std::collections::BTreeMap;

use super::Purpose;

/// The upper bounds of all size classes but the last. A produce request of the clients' default maximum size is in the second class.
const CLASS_BYTES: [usize; 2] = [128 << 10, 2 << 20];
const CLASSES: usize = CLASS_BYTES.len() + 1;

/// Identifies a waiter, and later its grant. Tickets sort by queue and then by arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    pub purpose: Purpose,
    class: usize,
    number: u64,
}

/// The state of the budget at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub limit_bytes: usize,
    /// Can exceed the limit, because charges always succeed.
    pub used_bytes: usize,
    /// In the order of [`Purpose::ALL`].
    pub purposes: Vec<Usage>,
}

/// The memory of one purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub purpose: Purpose,
    pub used_bytes: usize,
    pub share_bytes: usize,
    /// The leases that are waiting now.
    pub waiters: usize,
    /// The leases that have had to wait since startup.
    pub waits: u64,
    /// The stored entries that have expired early since startup.
    pub early_expiries: u64,
}

#[derive(Debug)]
pub(super) struct Ledger {
    limit: usize,
    used: usize,
    accounts: Vec<Account>,
    /// The size of each waiting lease.
    waiting: BTreeMap<Ticket, usize>,
    next_number: u64,
}

#[derive(Debug, Clone, Default)]
struct Account {
    used: usize,
    share: usize,
    waits: u64,
    early_expiries: u64,
    queues: [Queue; CLASSES],
}

#[derive(Debug, Clone, Copy, Default)]
struct Queue {
    granted_bytes: usize,
    waiters: usize,
}

#[expect(
    clippy::indexing_slicing,
    reason = "every purpose has an account, and every class a queue"
)]
impl Ledger {
    fn account(&self, purpose: Purpose) -> &Account {
        &self.accounts[purpose as usize]
    }

    fn account_mut(&mut self, purpose: Purpose) -> &mut Account {
        &mut self.accounts[purpose as usize]
    }

    fn queue(&self, ticket: Ticket) -> Queue {
        self.account(ticket.purpose).queues[ticket.class]
    }

    fn queue_mut(&mut self, ticket: Ticket) -> &mut Queue {
        &mut self.account_mut(ticket.purpose).queues[ticket.class]
    }
}

impl Ledger {
    pub fn new(limit: usize) -> Self {
        let mut ledger = Self {
            limit,
            used: 0,
            accounts: vec![Account::default(); Purpose::ALL.len()],
            waiting: BTreeMap::new(),
            next_number: 0,
        };
        ledger.set_limit(limit);
        ledger
    }

    /// Also resets all shares to their defaults.
    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
        for purpose in Purpose::ALL {
            self.set_share(*purpose, purpose.share_of(limit));
        }
    }

    pub fn set_share(&mut self, purpose: Purpose, bytes: usize) {
        self.account_mut(purpose).share = bytes;
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    fn reserve(&self) -> usize {
        self.limit / 8
    }

    /// The total that limits leases and caches.
    fn counted(&self) -> usize {
        let stored: usize = Purpose::STORED
            .map(|purpose| self.account(purpose).used)
            .iter()
            .sum();
        self.used
            - stored
                .saturating_sub(self.limit / 8 * 5)
                .min(self.limit / 4)
    }

    /// The size of the largest lease that fits.
    pub fn available(&self, purpose: Purpose) -> usize {
        let account = self.account(purpose);
        let free = self.limit.saturating_sub(self.counted());
        let free = match purpose.uses_reserve() {
            // Charges of other purposes cannot take the reserve away.
            true => free.max(self.reserve().saturating_sub(account.used)),
            false => free.saturating_sub(self.reserve()),
        };
        free.min(account.share.saturating_sub(account.used))
    }

    fn guarantee(&self, purpose: Purpose) -> usize {
        self.account(purpose).share.min(self.limit / 8) / 8
    }

    fn may_grant(&self, ticket: Ticket, bytes: usize) -> bool {
        let granted = self.queue(ticket).granted_bytes;
        bytes <= self.available(ticket.purpose)
            || granted == 0
            || granted.saturating_add(bytes) <= self.guarantee(ticket.purpose)
    }

    /// Grants a lease or queues it. Returns whether it was granted.
    pub fn request(&mut self, purpose: Purpose, bytes: usize) -> (Ticket, bool) {
        self.next_number += 1;
        let ticket = Ticket {
            purpose,
            class: CLASS_BYTES.partition_point(|max| *max < bytes),
            number: self.next_number,
        };
        let is_granted = self.queue(ticket).waiters == 0 && self.may_grant(ticket, bytes);
        if is_granted {
            self.resize(purpose, Some(ticket), 0, bytes);
        } else {
            self.waiting.insert(ticket, bytes);
            self.queue_mut(ticket).waiters += 1;
            self.account_mut(purpose).waits += 1;
        }
        (ticket, is_granted)
    }

    pub fn is_waiting(&self, ticket: Ticket) -> bool {
        self.waiting.contains_key(&ticket)
    }

    /// Removes a waiter. Returns false if it was already granted.
    pub fn dequeue(&mut self, ticket: Ticket) -> bool {
        let was_waiting = self.waiting.remove(&ticket).is_some();
        self.queue_mut(ticket).waiters -= usize::from(was_waiting);
        was_waiting
    }

    /// Records a lease's new size, whether or not it fits. Only a lease from `request` has a ticket.
    pub fn resize(&mut self, purpose: Purpose, ticket: Option<Ticket>, from: usize, to: usize) {
        let update = |total: &mut usize| {
            assert!(*total >= from, "a memory lease was returned twice");
            *total = *total - from + to;
        };
        update(&mut self.used);
        update(&mut self.account_mut(purpose).used);
        if let Some(ticket) = ticket {
            update(&mut self.queue_mut(ticket).granted_bytes);
        }
    }

    /// The first waiter of each queue.
    fn first_waiters(&self) -> impl Iterator<Item = (Ticket, usize)> {
        let next_queue = |(ticket, _): &(&Ticket, &usize)| {
            let end = Ticket {
                number: u64::MAX,
                ..**ticket
            };
            self.waiting.range(end..).next()
        };
        std::iter::successors(self.waiting.first_key_value(), next_queue)
            .map(|(ticket, bytes)| (*ticket, *bytes))
    }

    /// Grants the oldest waiter that can be granted. After every change, call this until it returns `None`.
    pub fn grant_next(&mut self) -> Option<Ticket> {
        let ready = self
            .first_waiters()
            .filter(|(ticket, bytes)| self.may_grant(*ticket, *bytes));
        let (ticket, bytes) = ready.min_by_key(|(ticket, _)| ticket.number)?;
        self.dequeue(ticket);
        self.resize(ticket.purpose, Some(ticket), 0, bytes);
        Some(ticket)
    }

    /// The bytes that caches should release. They shrink from three quarters of the budget, which is before clients wait for the total.
    pub fn excess(&self) -> usize {
        self.counted().saturating_sub(self.cache_limit())
    }

    /// The bytes that a cache can add without causing an excess.
    pub fn cache_room(&self) -> usize {
        self.cache_limit().saturating_sub(self.counted())
    }

    fn cache_limit(&self) -> usize {
        self.limit - 2 * self.reserve()
    }

    /// Returns the new total.
    pub fn count_early_expiries(&mut self, purpose: Purpose, count: u64) -> u64 {
        self.account_mut(purpose).early_expiries += count;
        self.account(purpose).early_expiries
    }

    pub fn usage(&self, purpose: Purpose) -> Usage {
        let account = self.account(purpose);
        Usage {
            purpose,
            used_bytes: account.used,
            share_bytes: account.share,
            waiters: account.queues.iter().map(|queue| queue.waiters).sum(),
            waits: account.waits,
            early_expiries: account.early_expiries,
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            limit_bytes: self.limit,
            used_bytes: self.used,
            purposes: Purpose::ALL
                .iter()
                .map(|purpose| self.usage(*purpose))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests;
