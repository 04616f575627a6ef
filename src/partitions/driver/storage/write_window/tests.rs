//! Examples and a seeded simulation of the write window.

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// Simulates a minute of 300 producers with requests of 1 MB. Each flush covers all earlier appends. Returns MB/s and the longest flush.
fn flood(sync_ms: u64, ms_per_request: u64) -> (u64, u64) {
    let (mut window, mut now, mut total, mut longest_ms) = (Window::default(), 0, 0, 0);
    while now < 60_000 {
        let ids: Vec<_> = (0..300)
            .map_while(|_| window.admit(1_000_000, Tick(now)))
            .collect();
        let flush_ms = sync_ms + ms_per_request * ids.len() as u64;
        (now, total, longest_ms) = (
            now + flush_ms,
            total + ids.len() as u64,
            longest_ms.max(flush_ms),
        );
        ids.into_iter()
            .for_each(|id| window.on_flushed(id, Tick(now)));
    }
    (total / 60, longest_ms)
}

#[test]
fn a_flood_keeps_the_disk_busy_and_its_flushes_short() {
    let (rate, longest_ms) = flood(1, 4);
    assert!(rate > 225 && longest_ms < 100, "{rate} {longest_ms}");
}

#[test]
fn a_disk_with_slow_syncs_gets_a_larger_window() {
    let (rate, _) = flood(100, 1);
    assert!(rate > 500, "{rate}");
}

#[test]
fn a_stalled_disk_has_no_limit_until_its_next_flush() {
    let mut window = Window::default();
    let mut admitted = |now| {
        (0..10)
            .filter_map(|_| window.admit(MIN_BYTES, Tick(now)))
            .count()
    };
    assert_eq!([admitted(0), admitted(EXPIRY_MS)], [2, 10]);
    window.on_flushed(1, Tick(EXPIRY_MS));
    assert_eq!(window.admit(1, Tick(EXPIRY_MS)), None);
}

/// Admits, flushes, cancels and loses writes in random order, with pauses.
fn run_faults(window: &mut Window, now: &mut u64, random: &mut StdRng, seed: u64) {
    let mut pending = Vec::new();
    let max_step_ms = 1_u64 << random.random_range(0..8_u32);
    for _ in 0..1000 {
        *now += random.random_range(0..max_step_ms);
        match random.random_range(0..100_u32) {
            0 => {
                *now += EXPIRY_MS;
                let id = window.admit(MIN_BYTES, Tick(*now));
                assert!(id.is_some(), "seed {seed}: expired writes block the window");
                pending.extend(id);
            }
            1..60 => {
                let bytes = 4096_usize << random.random_range(0..12_u32);
                let id = window.admit(bytes, Tick(*now));
                let others = window
                    .writes
                    .iter()
                    .filter(|(other, _)| Some(**other) != id);
                let sizes: Vec<_> = others.map(|(_, write)| write.bytes).collect();
                let has_room = sizes.len() < MIN_WRITES
                    || sizes.iter().sum::<usize>() < MIN_BYTES + window.extra_bytes;
                assert_eq!(id.is_some(), has_room || window.is_stalled, "seed {seed}");
                pending.extend(id);
            }
            _ if pending.is_empty() => {}
            action => {
                let id = pending.swap_remove(random.random_range(0..pending.len()));
                if action < 90 {
                    window.on_flushed(id, Tick(*now));
                } else if action < 98 {
                    window.remove(id);
                }
            }
        }
        let flushed_recently = window.last_flush.is_some_and(|at| *now < at.0 + EXPIRY_MS);
        assert!(
            !(window.is_stalled && flushed_recently),
            "seed {seed}: a working disk has no limit"
        );
    }
}

#[test]
fn after_any_faults_the_window_adapts_to_its_disk() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut window, mut now) = (Window::default(), 0);
        run_faults(&mut window, &mut now, &mut random, seed);
        let (sync_ms, write_ms): (u64, u64) =
            (random.random_range(1..60), random.random_range(1..20));
        let (settled, mut writing_ms) = (now + 2 * BASELINE_LIFETIME_MS, 0);
        while now < settled + 20_000 {
            let ids: Vec<_> = (0..300)
                .map_while(|_| window.admit(MIN_BYTES, Tick(now)))
                .collect();
            let flush_ms = sync_ms + write_ms * ids.len() as u64;
            if now >= settled {
                // The window can double once beyond its target.
                let target_ms = TARGET_MS.max(3 * (sync_ms + write_ms * MIN_WRITES as u64));
                assert!(
                    flush_ms <= 2 * target_ms,
                    "seed {seed}: a flush took {flush_ms} ms"
                );
                writing_ms += flush_ms - sync_ms;
            }
            now += flush_ms;
            ids.into_iter()
                .for_each(|id| window.on_flushed(id, Tick(now)));
        }
        assert!(
            writing_ms > 10_000,
            "seed {seed}: the disk wrote for only {writing_ms} ms"
        );
        assert_eq!(window.unflushed_bytes, 0, "seed {seed}");
    }
}

#[tokio::test]
async fn a_request_overtakes_the_queue_of_another_application() {
    let window = Arc::new(WriteWindow::default());
    let first = window.queue.lock().await;
    let requests = std::iter::repeat_n("flood", 20).chain(["shop"]).map(|id| {
        let application = Application::new([127, 0, 0, 1].into(), "", id);
        let permit = Arc::clone(&window).acquire(application, MIN_BYTES);
        async move { permit.await.unwrap().id }
    });
    let release = async move {
        tokio::task::yield_now().await;
        drop(first);
    };
    let (ids, ()) = tokio::join!(join_all(requests), release);
    assert!(ids[20] <= 3, "{ids:?}");
}

#[test]
fn an_expired_baseline_is_measured_again() {
    let (rate, _) = flood(11, 1);
    assert!(rate > 600, "{rate}");
}
