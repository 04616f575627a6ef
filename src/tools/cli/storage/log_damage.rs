//! `dohle log verify` and `dohle log skip`. Both work on one broker: over HTTP while it runs, or on its files (`verify` only) while it is stopped.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::Args;
use dohle_base::config::{BrokerConfig, Origin};
use dohle_base::disk::storage::RealStorage;
use dohle_base::{percent, units};
use dohle_command::NodeArgs;
use dohle_command::admin_http::{HttpPort, Session};
use dohle_command::terminal::output::{OutputArgs, Rows};
use dohle_command::terminal::progress::Progress;
use dohle_command::terminal::{is_confirmed, print_error, println_line};
use dohle_explain::damage::{
    DamagedFile, DamagedReplica, JobReport, OffsetRange, Outcome, RepairState, Scope,
};
use serde_json::json;

use crate::lines;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for the remaining repairs, counted from the end of the most recent repair.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// Verify only this topic
    #[arg(long, short = 't')]
    topic: Option<String>,
    /// Verify only this partition of the topic
    #[arg(long, short = 'p', value_name = "NUMBER", requires = "topic")]
    partition: Option<i32>,
    /// Read the files in log.dirs without contacting a broker. Fails if a broker is using these directories
    #[arg(long)]
    pub(crate) offline: bool,
    /// The user to log in as. The password is read from DOHLE_PASSWORD or the first line of standard input
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Skip {
    /// The topic of the damaged partition
    #[arg(long, short = 't')]
    topic: String,
    /// The damaged partition
    #[arg(long, short = 'p', value_name = "NUMBER")]
    partition: i32,
    /// Skip only the damaged ranges within these offsets, even if another replica has their records
    #[arg(long, value_name = "FIRST-LAST")]
    offsets: Option<OffsetRange>,
    /// Commit or abort the transactions whose commit or abort marker was in the damaged range
    #[arg(long, value_name = "commit|abort")]
    transactions: Option<Outcome>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// The user to log in as. The password is read from DOHLE_PASSWORD or the first line of standard input
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

impl Verify {
    pub(crate) fn reads_files(&self, config: &BrokerConfig) -> bool {
        self.offline || is_stopped_here(config)
    }
}

/// Whether a broker has locked this log directory. The check releases its own lock at once, so that a verification never keeps a broker from
/// starting.
fn is_in_use(dir: &Path) -> bool {
    let lock = File::open(dir.join(".lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether the options describe a stopped broker on this machine. If `http.listen` is set at a higher precedence than `log.dirs`, it is taken to
/// refer to a different broker.
fn is_stopped_here(config: &BrokerConfig) -> bool {
    let origin = |names: &[&str]| {
        let mut origins = [Origin::CommandLine, Origin::Environment, Origin::File].into_iter();
        origins.find(|origin| {
            names
                .iter()
                .any(|name| config.set_by(*origin).iter().any(|set| set == name))
        })
    };
    let dirs = &config.log_dirs;
    origin(&["http.listen"]) <= origin(&["log.dirs", "log.dir"])
        && dirs.iter().any(|dir| {
            dir.read_dir()
                .is_ok_and(|mut entries| entries.next().is_some())
        })
        && !dirs.iter().any(|dir| is_in_use(dir))
}

fn query(scope: &Scope) -> String {
    let topic = scope
        .topic
        .iter()
        .map(|topic| format!("topic={}", percent::encode(topic)));
    let partition = scope
        .partition
        .map(|partition| format!("partition={partition}"));
    topic.chain(partition).collect::<Vec<_>>().join("&")
}

fn show_progress(progress: &mut Progress, report: &JobReport) {
    progress.update_if_due(|_| {
        let (done, total) = (
            units::bytes(report.bytes),
            units::bytes(report.total_bytes.max(report.bytes)),
        );
        format!(
            "verified {done} of {total}; damaged ranges: {}",
            report.found.len() + report.unlisted
        )
    });
}

fn run_job(
    session: &Session<'_>,
    request: &str,
    mut on_poll: impl FnMut(&JobReport),
) -> Result<JobReport> {
    let id: u64 = session.json(request)?;
    loop {
        let report: JobReport = session.json(&format!("GET /logs/jobs/{id}"))?;
        if report.is_done {
            return Ok(report);
        }
        on_poll(&report);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The damage that remains once the repairs in progress have ended.
fn remaining_damage(session: &Session<'_>, scope: &Scope) -> Result<Vec<DamagedReplica>> {
    let (mut progress, mut fewest, mut since) = (Progress::start(), usize::MAX, Instant::now());
    loop {
        let replicas: Vec<DamagedReplica> =
            session.json(&format!("GET /logs/damage?{}", query(scope)))?;
        let repairing = replicas
            .iter()
            .filter(|replica| replica.state == RepairState::Repairing);
        let ranges: usize = repairing.map(|damaged| damaged.files.len().max(1)).sum();
        if ranges < fewest {
            (fewest, since) = (ranges, Instant::now());
        }
        if ranges == 0 || since.elapsed() > REPAIR_TIMEOUT {
            return Ok(replicas);
        }
        progress.update_if_due(|_| format!("waiting for repairs; damaged ranges: {ranges}"));
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub(crate) fn verify(args: Verify, port: &HttpPort) -> Result<()> {
    let stopped = match port {
        HttpPort::Configured(config) if args.reads_files(config) => Some(config),
        _ => None,
    };
    let scope = Scope {
        topic: args.topic,
        partition: args.partition,
    };
    let mut progress = Progress::start();
    let (report, remaining) = if let Some(config) = stopped {
        (verify_files(config, &scope, &mut progress)?, None)
    } else {
        let session = Session::open(port, args.user.as_deref())?;
        let request = format!("POST /logs/verify?{}", query(&scope));
        let report = run_job(&session, &request, |report| {
            show_progress(&mut progress, report)
        })?;
        progress.clear();
        (report, Some(remaining_damage(&session, &scope)?))
    };
    progress.clear();
    let rows = rows(&report, remaining.as_deref());
    if !rows.is_empty() {
        rows.print(args.output);
    }
    let mut problems = report.errors.clone();
    match &remaining {
        Some(replicas) => problems.extend(replicas.iter().map(|replica| {
            format!(
                "{}-{} is damaged, and {}: {}",
                replica.topic,
                replica.partition,
                replica.state,
                replica.next_step()
            )
        })),
        None if rows.is_empty() => {}
        None => problems.push(
            "damage found. Start the broker to repair the files from other replicas or the remote tier. If neither exists, restore the files from a backup".to_owned(),
        ),
    }
    if !args.output.json {
        let outcome = match (rows.is_empty(), problems.is_empty()) {
            (true, true) => "no damage found",
            (true, false) => "incomplete",
            (false, true) => "all damage repaired",
            (false, false) => "damage found",
        };
        let place = match remaining {
            Some(_) => format!("the broker at {}", port.address()),
            None => "the stopped broker".to_owned(),
        };
        println_line(&format!(
            "verified {} ({}) of {place}: {outcome}",
            units::counted(report.partitions, "partition"),
            units::bytes(report.bytes)
        ));
    }
    if report.unlisted > 0 {
        print_error(&format!(
            "{} more damaged ranges are not listed",
            report.unlisted
        ));
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(lines(&problems))
    }
}

fn verify_files(
    config: &BrokerConfig,
    scope: &Scope,
    progress: &mut Progress,
) -> Result<JobReport> {
    let check_stopped = || match config.log_dirs.iter().find(|dir| is_in_use(dir)) {
        Some(dir) => Err(anyhow!(
            "{} is in use by a running broker: run `dohle log verify` without --offline, or stop the broker",
            dir.display()
        )),
        None => Ok(()),
    };
    check_stopped()?;
    for dir in &config.log_dirs {
        if dohle_log::has_unreplayed_journal(&RealStorage, dir) {
            print_error(&format!(
                "warning: {} was not shut down cleanly. Its newest records may be only in the journal, which this command does not verify. \
                 Keep the durable-*.journal files: the broker replays them when it starts",
                dir.display()
            ));
        }
    }
    let report = dohle_log::verify_stopped(&RealStorage, &config.log_dirs, scope, &mut |report| {
        show_progress(progress, report)
    });
    check_stopped()?;
    if report.partitions == 0 && report.found.is_empty() && report.errors.is_empty() {
        return Err(match scope.topic {
            Some(_) => anyhow!("log.dirs has no replica of {scope}"),
            None => anyhow!(
                "log.dirs has no partitions, so nothing was verified: check log.dirs, and that the disks are mounted"
            ),
        });
    }
    Ok(report)
}

/// `remaining` is `None` for a stopped broker, which repairs nothing.
fn rows(report: &JobReport, remaining: Option<&[DamagedReplica]>) -> Rows {
    let mut rows = Rows::new(&["topic", "partition", "offsets", "status", "file"]);
    let mut push = |topic: &str, partition: i32, file: &DamagedFile, status: &str| {
        let offsets = file.offsets.map(|offsets| offsets.to_string());
        rows.push(vec![
            json!(topic),
            json!(partition),
            json!(offsets),
            json!(status),
            json!(file.path),
        ]);
    };
    let replicas = remaining.unwrap_or_default();
    for found in &report.found {
        let remains = |file: &DamagedFile| {
            let both = file.offsets.zip(found.file.offsets);
            file.path == found.file.path && both.is_none_or(|(first, other)| first.overlaps(other))
        };
        if !replicas
            .iter()
            .flat_map(|damaged| &damaged.files)
            .any(remains)
        {
            let status = if remaining.is_some() {
                "repaired"
            } else {
                "damaged"
            };
            push(&found.topic, found.partition, &found.file, status);
        }
    }
    for replica in replicas {
        for file in &replica.files {
            push(
                &replica.topic,
                replica.partition,
                file,
                replica.state.label(),
            );
        }
    }
    rows
}

pub(crate) fn skip(args: Skip, port: &HttpPort) -> Result<()> {
    let scope = Scope {
        topic: Some(args.topic),
        partition: Some(args.partition),
    };
    let session = Session::open(port, args.user.as_deref())?;
    let replica = remaining_damage(&session, &scope)?.pop();
    let mut ranges = ranges_to_skip(replica.as_ref(), &scope, args.offsets)?;
    let guarded = replica
        .as_ref()
        .filter(|own| args.offsets.is_none() && own.held.is_some());
    if let Some(replica) = guarded {
        leave_out_held(&mut ranges, replica)?;
    }
    println_line(&format!(
        "The records at these offsets of {scope} will be permanently lost:"
    ));
    for (offsets, path) in &ranges {
        println_line(&format!("  {offsets}  in {path}"));
    }
    if let Some(state @ RepairState::Waiting(_)) = replica.as_ref().map(|damaged| &damaged.state) {
        println_line(&format!(
            "Warning: {state}. The records are repaired automatically once a good copy is reachable. Skip them only if that copy is permanently lost."
        ));
    }
    if let Some(damaged) = replica
        .iter()
        .find(|own| guarded.is_none() && !own.alternatives.is_empty())
    {
        println_line(&format!(
            "Warning: some of these records are intact on {}, where other offsets are damaged. All replicas will copy this broker's log. To keep another broker's log instead, run the command there.",
            damaged.listed_alternatives()
        ));
    }
    println_line(
        "If the cluster has backups in a bucket, only the newest was searched. After a skip, the next backup also lacks these records. In a compacted topic, a key can return to an earlier value, even if it was deleted.",
    );
    if let Some(outcome) = args.transactions {
        println_line(&format!(
            "Transactions whose outcome is unknown will {outcome}, including their records outside these offsets."
        ));
    }
    if !args.yes && !is_confirmed("Type yes to skip them:")? {
        bail!("nothing was skipped: confirm with --yes");
    }
    let outcome = args.transactions.map(|outcome| format!("/{outcome}"));
    let outcome = outcome.unwrap_or_default();
    // The broker checks again, because a replica may have become reachable since the preview.
    let query = query(&scope) + guarded.map_or("", |_| "&keep_held=true");
    for (offsets, _) in ranges {
        let request = format!("POST /logs/skip/{offsets}{outcome}?{query}");
        let report = run_job(&session, &request, |_| {})?;
        for skipped in &report.skipped {
            println_line(&format!("skipped offsets {skipped} of {scope}"));
        }
        if !report.errors.is_empty() {
            return Err(lines(&report.errors));
        }
        if report.skipped.is_empty() {
            println_line(&format!(
                "offsets {offsets} of {scope} were repaired, so they were not skipped"
            ));
        }
    }
    Ok(())
}

/// Removes and reports the ranges in which a reachable replica has records. Fails if no range remains.
fn leave_out_held(ranges: &mut Vec<(OffsetRange, &str)>, replica: &DamagedReplica) -> Result<()> {
    for (offsets, _) in ranges.extract_if(.., |(offsets, _)| replica.is_held(*offsets)) {
        println_line(&format!(
            "Offsets {offsets} will not be skipped, because another replica has records there."
        ));
    }
    match ranges.is_empty() {
        true => Err(anyhow!(
            "nothing was skipped: the repair copies these records once that replica is intact and has caught up. If it cannot, name the offsets \
             to discard with --offsets"
        )),
        false => Ok(()),
    }
}

/// The damaged ranges that `wanted` selects, with their files.
fn ranges_to_skip<'a>(
    replica: Option<&'a DamagedReplica>,
    scope: &Scope,
    wanted: Option<OffsetRange>,
) -> Result<Vec<(OffsetRange, &'a str)>> {
    let files = replica.iter().flat_map(|replica| &replica.files);
    let mut ranges: Vec<_> = files
        .filter_map(|file| Some((file.offsets?, file.path.as_str())))
        .collect();
    ranges.retain(|(range, _)| wanted.is_none_or(|wanted| wanted.overlaps(*range)));
    let Some(replica) = replica.filter(|_| !ranges.is_empty()) else {
        let place = wanted.map_or(String::new(), |wanted| format!(" at offsets {wanted}"));
        bail!(
            "nothing to skip: this broker has detected no damaged records in {scope}{place}. Run `dohle log verify` to check the files"
        );
    };
    if matches!(
        replica.state,
        RepairState::Repairing | RepairState::Failing(_)
    ) {
        bail!(
            "cannot skip records of {scope}, because {}: {}",
            replica.state,
            replica.next_step()
        );
    }
    match ranges
        .iter()
        .find(|(range, _)| wanted.is_some_and(|wanted| !wanted.covers(*range)))
    {
        Some((range, _)) => Err(anyhow!(
            "the damaged range {range} of {scope} can only be skipped as a whole: widen --offsets"
        )),
        None => Ok(ranges),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_ranges_without_a_repair_in_sight_are_skipped() {
        let select = |state, wanted: &str| {
            let files = ["10-19", "40-49", ""].map(|offsets| DamagedFile {
                path: "f".to_owned(),
                offsets: offsets.parse().ok(),
            });
            let replica = DamagedReplica {
                broker: 1,
                topic: "t".to_owned(),
                partition: 0,
                state,
                files: files.into(),
                alternatives: Vec::new(),
                held: None,
            };
            let ranges = ranges_to_skip(Some(&replica), &Scope::default(), wanted.parse().ok());
            ranges.map(|ranges| {
                ranges
                    .iter()
                    .map(|(range, _)| range.first)
                    .collect::<Vec<_>>()
            })
        };
        assert_eq!(select(RepairState::NoCopy, "").unwrap(), [10, 40]);
        assert_eq!(
            select(RepairState::Waiting(vec![2]), "30-60").unwrap(),
            [40]
        );
        for (state, wanted, error) in [
            (RepairState::NoCopy, "20-39", "nothing to skip"),
            (RepairState::NoCopy, "10-15", "as a whole"),
            (RepairState::Repairing, "", "in progress"),
        ] {
            assert!(
                select(state, wanted)
                    .unwrap_err()
                    .to_string()
                    .contains(error),
                "{wanted}"
            );
        }
    }
}
