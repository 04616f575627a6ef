//! Overloads brokers in small cgroups. See `compat_tests::memory_load`. Prints a JSON summary, and fails if any check failed.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use compat_tests::memory_load::{Options, neighbors, raise_file_limit, run};
use compat_tests::soak;
use dohle_protocol::compression::Compression;

const USAGE: &str = "usage: memory-load [--brokers N] [--limit-mb N] [--cgroup PARENT] [--seconds N] [--producers N] [--request-bytes N] \
    [--compression CODEC] [--tls] [--partitions N] [--idle N] [--stalled N] [--neighbors all|NAME,...] [--set KEY=VALUE]...";

fn main() -> Result<ExitCode> {
    let mut options = Options::default();
    soak::arguments(USAGE, |name, value| {
        match name {
            "--brokers" => options.brokers = value()?.parse()?,
            "--limit-mb" => options.limit_mb = value()?.parse()?,
            "--cgroup" => options.cgroup = Some(value()?.into()),
            "--seconds" => options.seconds = value()?.parse()?,
            "--producers" => options.producers = value()?.parse()?,
            "--request-bytes" => options.request_bytes = value()?.parse()?,
            "--compression" => {
                let name = value()?;
                let codec = Compression::ALL
                    .into_iter()
                    .find(|codec| codec.name() == name);
                options.compression = codec.context("unknown codec")?;
            }
            "--tls" => options.tls = true,
            "--partitions" => options.partitions = value()?.parse()?,
            "--idle" => options.idle = value()?.parse()?,
            "--stalled" => options.stalled = value()?.parse()?,
            "--neighbors" => {
                let names = value()?;
                let names = if names == "all" {
                    neighbors::ALL
                } else {
                    &names
                };
                options.neighbors = names.split(',').map(str::to_owned).collect();
            }
            "--set" => options.set.push(value()?),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    raise_file_limit()?;
    eprintln!("{options:?}");
    let summary = run(&options)?;
    soak::outcome(&summary, summary.check(options.limit_mb))
}
