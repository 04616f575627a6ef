//! Runs the swarm test; see `compat_tests::swarm`. Prints a JSON summary, and fails if any run failed.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use compat_tests::soak;
use compat_tests::swarm::campaign::{Options, run_all};
use compat_tests::swarm::plan::{Choice, Feature};
use compat_tests::swarm::slips;

const USAGE: &str = "usage: swarm [--seed N] [--minutes N] [--jobs N] [--with NAME,…] [--without NAME,…] [--only NAME,…] [--steps N,…] [--shrink-minutes N] [--slips all|random|list|NAME,…]";

fn minutes(text: &str) -> Result<Duration> {
    Duration::try_from_secs_f64(60.0 * text.parse::<f64>()?).context(USAGE)
}

fn options() -> Result<Options> {
    let mut options = Options {
        seed: rand::random::<u32>().into(),
        duration: Duration::ZERO,
        jobs: 1,
        choice: Choice::default(),
        steps: None,
        slips: None,
        shrink: Duration::from_secs(600),
        previous_release: std::env::var_os("DOHLE_OLDER_BIN")
            .map(std::fs::canonicalize)
            .transpose()
            .context("DOHLE_OLDER_BIN")?,
    };
    soak::arguments(USAGE, |name, value| {
        match name {
            "--seed" => options.seed = value()?.parse()?,
            "--minutes" => options.duration = minutes(&value()?)?,
            "--jobs" => options.jobs = value()?.parse()?,
            "--with" => options.choice.require(&value()?)?,
            "--only" => options.choice = Choice::exactly(&value()?)?,
            "--without" => options.choice.exclude(&value()?)?,
            "--steps" => {
                options.steps = Some(
                    value()?
                        .split_terminator(',')
                        .map(str::parse)
                        .collect::<Result<_, _>>()?,
                )
            }
            "--slips" => options.slips = Some(value()?),
            "--shrink-minutes" => options.shrink = minutes(&value()?)?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    if options.previous_release.is_none() {
        options.choice.exclude(Feature::PreviousRelease.name())?;
    }
    for feature in Feature::ALL.iter().filter(|_| options.slips.is_none()) {
        if let Some(reason) = feature.missing() {
            eprintln!("running without {}: {reason}", feature.name());
            options.choice.exclude(feature.name())?;
        }
    }
    Ok(options)
}

/// Continues in a mount namespace if that is permitted, so that an interrupted run leaves no mounts behind.
fn enter_mount_namespace() -> Result<()> {
    const ENTERED: &str = "DOHLE_SWARM_NAMESPACE";
    let is_permitted = || {
        let output = Command::new("unshare").args(["--mount", "true"]).output();
        output.is_ok_and(|output| output.status.success())
    };
    if std::env::var_os(ENTERED).is_some() || !is_permitted() {
        return Ok(());
    }
    let mut command = Command::new("unshare");
    command.arg("--mount").args(std::env::args_os());
    Err(command.env(ENTERED, "1").exec().into())
}

fn main() -> Result<ExitCode> {
    enter_mount_namespace()?;
    let options = options()?;
    let found = |failed, runs| match failed {
        0 => Ok(()),
        failed => Err(anyhow!("{failed} of {runs} runs failed")),
    };
    match options.slips.as_deref() {
        Some("list") => {
            for scenario in slips::Scenario::all() {
                println!("{scenario}\t{}", scenario.source());
            }
            Ok(ExitCode::SUCCESS)
        }
        Some(names) => {
            let summary = slips::run_all(names, &options)?;
            soak::outcome(&summary, found(summary.failures.len(), summary.runs))
        }
        None => {
            let summary = run_all(&options);
            soak::outcome(&summary, found(summary.failures.len(), summary.runs))
        }
    }
}
