//! Applies a function to many items on a few threads, for disk-bound work.
//!
//! Blocks until all items are done. If no thread can be started, the calling thread does all the work. `for_each` starts its threads, and suits rare work.

mod pool;

use parking_lot::Mutex;

pub use self::pool::Pool;

/// Calls `work` once per item, on at most `threads` threads, including the caller's.
pub fn for_each<T: Send>(items: Vec<T>, threads: usize, work: impl Fn(T) + Sync) {
    let threads = threads.min(items.len());
    let queue = Mutex::new(items);
    let run = || {
        while let Some(item) = { queue.lock().pop() } {
            work(item);
        }
    };
    run_on_threads(threads, &run);
}

fn run_on_threads(threads: usize, run: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        for _ in 1..threads {
            let _ = std::thread::Builder::new().spawn_scoped(scope, run);
        }
        run();
    });
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn everything_is_done_once_by_several() {
        let seen = Mutex::new(Vec::new());
        for_each((0..100).collect(), 4, |item| seen.lock().push(item));
        let mut seen = seen.into_inner();
        seen.sort_unstable();
        assert_eq!(seen, (0..100).collect::<Vec<_>>());

        // The barrier would deadlock if the items ran sequentially.
        let (barrier, threads) = (Barrier::new(3), Mutex::new(BTreeSet::new()));
        for_each(vec![(); 3], 8, |()| {
            barrier.wait();
            threads
                .lock()
                .insert(format!("{:?}", std::thread::current().id()));
        });
        assert_eq!(threads.into_inner().len(), 3);
        for_each(Vec::<()>::new(), 8, |()| unreachable!());
    }
}
