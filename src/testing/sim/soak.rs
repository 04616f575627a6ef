//! Runs consecutive seeds until the time is up or a mutation is detected.

use std::fmt::Debug;
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

pub(crate) fn from_environment<T: FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs seeds for `DOHLE_SIM_SECONDS` in `DOHLE_SIM_THREADS` threads, and returns each thread's totals. Starts at `DOHLE_SIM_SEED`, or at a
/// seed that no earlier soak test has reached.
pub(crate) fn soak<S: Default + Send>(run: impl Fn(u64, &mut S) + Sync) -> Vec<S> {
    let seconds = from_environment("DOHLE_SIM_SECONDS").unwrap_or(60);
    let first: u64 = from_environment("DOHLE_SIM_SEED")
        .unwrap_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() << 20);
    let threads: u64 = from_environment("DOHLE_SIM_THREADS").unwrap_or(1);
    println!("from seed {first}, {seconds} s, {threads} threads");
    let until = Instant::now() + Duration::from_secs(seconds);
    let worker = |thread: u64| {
        let mut seen = S::default();
        for seed in (first + thread..).step_by(threads as usize) {
            if Instant::now() >= until {
                break;
            }
            run(seed, &mut seen);
        }
        seen
    };
    thread::scope(|scope| {
        let worker = &worker;
        let threads: Vec<_> = (0..threads)
            .map(|thread| scope.spawn(move || worker(thread)))
            .collect();
        let seen = threads.into_iter().map(|thread| thread.join().unwrap());
        seen.collect()
    })
}

/// Like `soak`, but counts only the seeds.
pub(crate) fn count(run: impl Fn(u64) -> Result<(), String> + Sync) {
    let threads = soak(|seed, seeds: &mut u64| {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
        *seeds += 1;
    });
    println!("{} seeds, 0 failed", threads.iter().sum::<u64>());
}

/// Finds a seed that passes without the mutation, but with the mutation fails a check whose message contains `by`. Starts with the seed that last
/// detected the mutation, and tries the following seeds if the simulation has changed.
pub(crate) fn find<M: Copy + Debug + Default>(
    mutation: M,
    first: u64,
    by: &str,
    run: impl Fn(u64, M) -> Result<(), String>,
) {
    let seeds = from_environment("DOHLE_SIM_SEEDS").unwrap_or(400);
    let found = (first..first + seeds).find_map(|seed| {
        let reason = run(seed, mutation).err()?;
        reason.contains(by).then_some((seed, reason))
    });
    let (seed, reason) = found.unwrap_or_else(|| panic!("{mutation:?} is not found"));
    println!("{mutation:?} is found by seed {seed}: {reason:.200}");
    assert_eq!(run(seed, M::default()), Ok(()), "seed {seed}");
}
