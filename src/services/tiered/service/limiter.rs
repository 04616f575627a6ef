//! Limits concurrent work. Unlike a semaphore, it takes the limit with each request, so dynamic configs apply immediately.

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Limiter {
    in_use: Mutex<u64>,
    released: Notify,
}

pub(crate) struct Permit<'a> {
    limiter: &'a Limiter,
    amount: u64,
}

impl Limiter {
    /// An amount above the limit is admitted when nothing else is in use.
    pub(crate) async fn acquire(&self, amount: u64, limit: u64) -> Permit<'_> {
        loop {
            let released = self.released.notified();
            {
                let mut in_use = self.in_use.lock();
                if *in_use == 0 || *in_use + amount <= limit {
                    *in_use += amount;
                    return Permit {
                        limiter: self,
                        amount,
                    };
                }
            }
            released.await;
        }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.limiter.in_use.lock() -= self.amount;
        self.limiter.released.notify_waiters();
    }
}
