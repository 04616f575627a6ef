//! Claims the memory of decoded values. A few compressed bytes can stand for millions of objects, so the size of a payload says little about it.
//!
//! Trees that exceed their share of the budget take turns. The claim belongs to the thread, because decoders and their callers add to a tree in many places.

use std::cell::{Cell, RefCell};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dohle_base::memory::{Lease, Purpose, budget};

/// A smaller tree needs no claim. Each thread holds at most one.
const LARGE_BYTES: usize = 4 << 20;
/// A tree of this size is allowed with any budget.
const MIN_LIMIT_BYTES: usize = 16 << 20;

static TURN: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
#[error(
    "the decoded value needs more than {limit_mib} MiB of memory; use smaller records, or raise memory.budget.bytes"
)]
pub(crate) struct TreeTooLarge {
    limit_mib: usize,
}

struct Claim {
    lease: Lease,
    turn: Option<MutexGuard<'static, ()>>,
}

thread_local! {
    static HAS_WAITED: Cell<bool> = const { Cell::new(false) };
    static IS_IN_SCOPE: Cell<bool> = const { Cell::new(false) };
    static CLAIM: RefCell<Option<Claim>> = const { RefCell::new(None) };
}

struct Scope;

impl Drop for Scope {
    fn drop(&mut self) {
        IS_IN_SCOPE.set(false);
        CLAIM.take();
    }
}

/// Runs `work`, which decodes one record and drops its values. It may block while another thread has a large record.
pub fn scope<T>(work: impl FnOnce() -> T) -> T {
    let _outermost = (!IS_IN_SCOPE.replace(true)).then(|| Scope);
    work()
}

/// Whether this thread has waited for another thread's tree since the last call.
pub fn take_has_waited() -> bool {
    HAS_WAITED.take()
}

/// Call this before a tree grows to `bytes`. It has no effect outside a `scope`, as while a schema is parsed, which has its own lease.
#[inline]
pub(crate) fn claim(bytes: usize) -> Result<(), TreeTooLarge> {
    match bytes > LARGE_BYTES && IS_IN_SCOPE.get() {
        true => claim_large(bytes),
        false => Ok(()),
    }
}

fn claim_large(bytes: usize) -> Result<(), TreeTooLarge> {
    CLAIM.with_borrow_mut(|claim| {
        if claim
            .as_ref()
            .is_some_and(|claim| bytes <= claim.lease.bytes())
        {
            return Ok(());
        }
        let limit = budget().max_item_bytes().max(MIN_LIMIT_BYTES);
        if bytes > limit {
            return Err(TreeTooLarge {
                limit_mib: limit >> 20,
            });
        }
        let Claim { lease, turn } = claim.get_or_insert_with(|| Claim {
            lease: budget().charge(Purpose::Schemas, 0),
            turn: None,
        });
        let wanted = (bytes + LARGE_BYTES).min(limit);
        if !lease.try_resize(wanted) {
            turn.get_or_insert_with(|| {
                TURN.try_lock().unwrap_or_else(|error| {
                    drop(error);
                    HAS_WAITED.set(true);
                    TURN.lock().unwrap_or_else(PoisonError::into_inner)
                })
            });
            lease.resize(wanted);
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_lasts_until_the_outermost_scope_ends() {
        let claimed = || CLAIM.with_borrow(|claim| claim.as_ref().map(|claim| claim.lease.bytes()));
        assert!(claim(usize::MAX).is_ok() && claimed().is_none());
        scope(|| {
            assert!(claim(LARGE_BYTES).is_ok() && claimed().is_none());
            scope(|| claim(LARGE_BYTES + 1)).unwrap();
            assert!(claimed() > Some(LARGE_BYTES));
            assert!(
                claim(usize::MAX)
                    .unwrap_err()
                    .to_string()
                    .contains("memory.budget.bytes")
            );
        });
        assert!(claimed().is_none());
    }

    #[test]
    fn only_a_tree_beyond_the_share_waits_for_another() {
        let beyond_share = budget().usage(Purpose::Schemas).share_bytes + 1;
        let (held, pause) = (TURN.lock().unwrap(), std::time::Duration::from_millis(50));
        let (started, has_started) = std::sync::mpsc::channel();
        let other = std::thread::spawn(move || {
            scope(|| claim(LARGE_BYTES + 1)).unwrap();
            started.send(take_has_waited()).unwrap();
            scope(|| claim(beyond_share)).unwrap();
        });
        assert_eq!(has_started.recv(), Ok(false));
        std::thread::sleep(pause);
        assert!(!other.is_finished());
        drop(held);
        other.join().unwrap();
    }
}
