//! Sorts, maps and joins that compile faster and run somewhat slower, for code outside the path of a produce or fetch.
//!
//! The standard versions are compiled again for every closure, iterator or future type, which means for every call. These versions share
//! one copy of the algorithm.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{BoxFuture, FutureExt as _};

/// Stable sorts, with the same results as `sort`, `sort_by` and `sort_by_key`.
pub trait ColdSort<T> {
    fn cold_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn cold_sort(&mut self)
    where
        T: Ord,
    {
        self.cold_sort_by(T::cmp);
    }

    fn cold_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.cold_sort_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> ColdSort<T> for [T] {
    #[expect(clippy::indexing_slicing, reason = "the indexes are below the length")]
    fn cold_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let order = sorted_indexes(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        permute(order, &mut |a, b| self.swap(a, b));
    }
}

fn sorted_indexes(count: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..count).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the item at `order[i]` to `i`, one cycle of the permutation at a time.
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut target = start;
        while let Some(entry) = order.get_mut(target) {
            let source = std::mem::replace(entry, target);
            if source == start {
                break;
            }
            swap(target, source);
            target = source;
        }
    }
}

/// The nodes of the resulting trees can be half empty, so use `collect` for large, long-lived state.
pub trait CollectMap: Sized {
    /// Like `collect`, which contains a sort. The last value of a key wins.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }

    /// Like `collect`, which contains a sort. The first of several equal items wins.
    fn collect_set<T: Ord>(self) -> BTreeSet<T>
    where
        Self: Iterator<Item = T>,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }
}

impl<I: Iterator> CollectMap for I {}

/// Like `futures_util::future::join_all`, with one more allocation per future.
pub fn join_all<'a, T, F>(futures: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<T>>
where
    T: Send + 'a,
    F: Future<Output = T> + Send + 'a,
{
    let futures: Vec<F> = futures.into_iter().collect();
    Box::pin(async move {
        let mut outputs: Vec<Option<T>> = Vec::new();
        outputs.resize_with(futures.len(), || None);
        join_boxed(with_slots(futures, &mut outputs)).await;
        outputs.into_iter().map_while(|output| output).collect()
    })
}

fn with_slots<'a, T, F>(futures: Vec<F>, slots: &'a mut [Option<T>]) -> Vec<BoxFuture<'a, ()>>
where
    T: Send,
    F: Future<Output = T> + Send + 'a,
{
    let mut boxed: Vec<BoxFuture<'a, ()>> = Vec::with_capacity(futures.len());
    for (future, slot) in futures.into_iter().zip(slots) {
        boxed.push(Box::pin(future.map(move |output| *slot = Some(output))));
    }
    boxed
}

fn join_boxed(futures: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, Vec<()>> {
    Box::pin(futures_util::future::join_all(futures))
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// Keys repeat, and values are unique.
    fn pairs(count: usize) -> Vec<(usize, usize)> {
        (0..count).map(|n| ((n * n + count) % 17, n)).collect()
    }

    #[test]
    fn the_sort_matches_the_standard_stable_sort() {
        for count in 0..100 {
            let (mut actual, mut expected) = (pairs(count), pairs(count));
            actual.cold_sort_by_key(|pair| pair.0);
            expected.sort_by_key(|pair| pair.0);
            assert_eq!(actual, expected);
            actual.reverse();
            actual.cold_sort();
            assert_eq!(actual, expected);
        }
    }

    #[test]
    fn the_map_matches_the_collected_map() {
        let expected: BTreeMap<_, _> = pairs(100).into_iter().collect();
        assert_eq!(pairs(100).into_iter().collect_map(), expected);
    }

    #[test]
    fn the_set_matches_the_collected_set() {
        let keys = || pairs(100).into_iter().map(|pair| pair.0);
        assert_eq!(keys().collect_set(), keys().collect());
    }

    #[test]
    fn outputs_keep_their_order_when_futures_finish_in_reverse() {
        for count in [0_usize, 3, 50] {
            let mut joined = join_all((0..count).map(|index| {
                let mut remaining = count - index;
                poll_fn(move |cx| {
                    remaining -= 1;
                    cx.waker().wake_by_ref();
                    match remaining {
                        0 => Poll::Ready(index),
                        _ => Poll::Pending,
                    }
                })
            }));
            let mut cx = Context::from_waker(Waker::noop());
            let outputs = loop {
                if let Poll::Ready(outputs) = joined.as_mut().poll(&mut cx) {
                    break outputs;
                }
            };
            assert_eq!(outputs, (0..count).collect::<Vec<_>>());
        }
    }
}
