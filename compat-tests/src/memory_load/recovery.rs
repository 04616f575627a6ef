//! Checks that brokers can load and copy, within their memory limit, everything that they have accepted.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dohle_protocol::compression::Compression;
use dohle_testkit::wait;
use rustix::process::Signal;

use super::PROBE;
use super::application::Application;
use super::brokers::Brokers;
use super::client::batch;

const TIMEOUT: Duration = Duration::from_secs(180);

/// Kills all brokers. Returns the time until they have recovered.
pub fn kill_all(brokers: &mut Brokers) -> Result<Duration> {
    recover_from(brokers, |brokers| {
        for broker in &mut brokers.all {
            broker.end(Signal::KILL)?;
        }
        brokers.all.iter_mut().try_for_each(|broker| broker.spawn())
    })
}

/// Restarts a broker with an empty disk. Returns the time until it is in sync.
pub fn replace_disk(brokers: &mut Brokers) -> Result<Duration> {
    recover_from(brokers, |brokers| {
        let broker = &mut brokers.all[0];
        broker.end(Signal::KILL)?;
        std::fs::remove_dir_all(broker.data_dir())?;
        broker.spawn()
    })
}

fn recover_from(
    brokers: &mut Brokers,
    fault: impl FnOnce(&mut Brokers) -> Result<()>,
) -> Result<Duration> {
    let before = wait_until_healthy(brokers)?;
    fault(brokers)?;
    let started = Instant::now();
    let after = wait_until_healthy(brokers)?;
    ensure!(
        after > before,
        "offset {before} was acknowledged, but the log now ends at {after}"
    );
    Ok(started.elapsed())
}

/// Returns the offset of a new record.
fn wait_until_healthy(brokers: &mut Brokers) -> Result<i64> {
    let record = batch(10, Compression::None)?;
    wait::until("all replicas are in sync", TIMEOUT, || {
        // Frequent scrapes would slow the recovery.
        std::thread::sleep(Duration::from_secs(1));
        brokers.check_running()?;
        let is_zero = |name| brokers.metric(name).is_ok_and(|count| count == 0);
        let application = |at| Application::new(brokers, at, "shop");
        let is_healthy = brokers
            .all
            .iter()
            .all(|broker| broker.http_get("/health/ready").is_ok())
            && is_zero("dohle_leaderless_partitions")
            && is_zero("dohle_under_replicated_partitions")
            && application(0).use_new_group(PROBE, &[0]).is_ok()
            && application(0).use_new_transactional_id().is_ok();
        let mut leaders = (0..brokers.all.len()).filter(|_| is_healthy);
        Ok(leaders.find_map(|at| application(at).produce(PROBE, &[0], &record).ok()))
    })
}
