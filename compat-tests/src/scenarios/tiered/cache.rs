//! The cache of downloaded data on a disk that fills up.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};

use super::fixture::{LARGE_SEGMENT_RECORDS, Topic, metric, wait_for, with_options};
use crate::broker::Broker;
use crate::object_stores::Store;
use crate::paths;
use crate::scenarios::log_dirs::Mount;

const MIB: u64 = 1 << 20;

/// The cache has its own directory, on the file system of the log directory.
pub fn yields_space() -> Result<()> {
    let (store, mount) = (
        Store::folder()?,
        Mount::of_size(&paths::unique("cache"), 128)?,
    );
    let own = [
        format!("log.dirs={}/data", mount.0.display()),
        format!("remote.log.cache.dir={}/cache", mount.0.display()),
        format!("log.dirs.min.free.bytes={}", 20 * MIB),
    ];
    let broker = with_options(&store, |options| {
        Broker::start(&[options, &own.each_ref().map(String::as_str)].concat())
    })?;
    let free = || {
        let stat = Command::new("stat")
            .args(["-f", "-c", "%a\n%S"])
            .arg(&mount.0)
            .output()?;
        let numbers = String::from_utf8(stat.stdout)?;
        anyhow::Ok(
            numbers
                .lines()
                .map(str::parse::<u64>)
                .product::<Result<u64, _>>()?,
        )
    };
    let (topic, end) = (
        Topic::create_large(&broker.address, &[1])?,
        LARGE_SEGMENT_RECORDS + 2,
    );
    topic.write_and_offload(0..end)?;
    wait_for("the segment is deleted", true, || Ok(free()? > 122 * MIB))?;
    let without_cache = free()?;
    topic.read(0..end)?;
    ensure!(
        free()? < without_cache - 8 * MIB,
        "the cache is not on the disk"
    );

    // Fill the disk so that 25 MiB would be free without the cache, and less than the minimum is free with the cache.
    fs::write(
        mount.0.join("other"),
        vec![1; usize::try_from(without_cache - 25 * MIB)?],
    )?;
    let cached = || {
        Ok(metric(
            &broker.http_get("/metrics")?,
            "dohle_remote_cache_bytes",
        ))
    };
    wait_for("the cache is empty", 0.0, cached)?;
    topic.read(0..end)?;
    ensure!(free()? > 23 * MIB, "the cache is on the full disk");
    topic.write(end..end + 1)
}
