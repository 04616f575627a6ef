//! `dohle log`: the sizes of logs and the deletion of old records. `verify` and `skip` are in `log_damage`, and `adopt` is in `log_adopt`.

use std::collections::BTreeMap;
use std::io::stdin;

use anyhow::{Result, anyhow, bail};
use clap::{Args, Subcommand};
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_base::config::BrokerConfig;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_client::configs::TOPIC;
use dohle_client::delete_records::{delete_before, keep_records_of_unknown_age, past_end};
use dohle_client::log_position::{Moment, Zone, before_now};
use dohle_client::{Client, ClientError, Position, Range, Refusal, To};
use dohle_command::NodeArgs;
use dohle_command::admin_http::HttpPort;
use dohle_command::connect::{Cluster, fail_if_any};
use dohle_command::terminal::is_attended;
use dohle_command::terminal::output::{OutputArgs, Rows};
use serde_json::json;

use crate::storage::{log_adopt, log_damage};
use crate::wrong_target;

/// A time that is at most this far ahead may be the present on another machine.
const CLOCK_SKEW_MS: i64 = 60_000;

#[derive(Debug, Args)]
pub struct Log {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the log directories of all brokers
    Dirs {
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show the disk usage of each topic, largest first
    Sizes {
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete the records of a topic before an offset or a time
    ///
    /// In a terminal, the command shows how many records will be deleted, and asks for confirmation. A trim by time ends at the first record
    /// without a timestamp.
    Trim {
        /// The topic name
        topic: String,
        /// Delete records before this position: an offset, -N (keep the last N records), end (delete all), a duration ago (7d), a time (2026-12-23T06:15), or @MILLISECONDS
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
        before: Moment,
        /// Trim only this partition. May be repeated
        #[arg(long, short = 'p', value_name = "NUMBER", value_delimiter = ',')]
        partition: Vec<i32>,
        /// Only show how many records would be deleted
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Check the segments and indexes of one broker for damage; fails while damage remains
    ///
    /// A running broker reads its files now, without a throttle, and repairs them from other replicas. The files of a stopped broker are only read.
    Verify(log_damage::Verify),
    /// Discard damaged records that no replica can repair
    ///
    /// Run this command against the broker with the damaged replica. The command shows the offsets that will be lost, and asks for confirmation.
    Skip(log_damage::Skip),
    /// Turn the stray directories of a stopped broker back into topics
    ///
    /// The broker must be the only voter. The command lists the topics, and asks for confirmation.
    Adopt(log_adopt::Adopt),
}

impl Log {
    /// Whether the command changes the log directories of a stopped node.
    pub fn is_local(&self) -> bool {
        matches!(self.action, Action::Adopt(_))
    }

    pub fn is_offline(&self) -> bool {
        matches!(&self.action, Action::Verify(verify) if verify.offline)
    }

    /// Whether the command reads the files of a stopped broker, and so connects to no node.
    pub fn reads_files(&self, config: &BrokerConfig) -> bool {
        matches!(&self.action, Action::Verify(verify) if verify.reads_files(config))
    }

    /// The options of a command that works on one node.
    pub fn node(&mut self) -> Option<&mut NodeArgs> {
        match &mut self.action {
            Action::Verify(verify) => Some(&mut verify.node),
            Action::Skip(skip) => Some(&mut skip.node),
            Action::Adopt(adopt) => Some(&mut adopt.node),
            Action::Dirs { .. } | Action::Sizes { .. } | Action::Trim { .. } => None,
        }
    }
}

/// Runs a subcommand for which [`Log::is_local`] is true.
pub fn run_locally(log: Log, config: &BrokerConfig) -> Result<()> {
    match log.action {
        Action::Adopt(adopt) => log_adopt::run(adopt, config),
        _ => Err(wrong_target()),
    }
}

/// Runs another subcommand for which [`Log::node`] returns options.
pub fn run_on_port(log: Log, port: &HttpPort) -> Result<()> {
    match log.action {
        Action::Verify(verify) => log_damage::verify(verify, port),
        Action::Skip(skip) => log_damage::skip(skip, port),
        _ => Err(wrong_target()),
    }?;
    dohle_command::terminal::check_output()
}

pub fn run(log: Log, cluster: &Cluster) -> Result<()> {
    match log.action {
        Action::Verify(_) | Action::Skip(_) | Action::Adopt(_) => Err(wrong_target()),
        Action::Dirs { output } => cluster.run(async |client| {
            dirs(&read(client).await?).print(output);
            Ok(())
        }),
        Action::Sizes { output } => cluster.run(async |client| {
            sizes(&read(client).await?).print(output);
            Ok(())
        }),
        Action::Trim {
            topic,
            before,
            partition,
            dry_run,
            yes,
            output,
        } => {
            let from = before
                .for_change()
                .map_err(|error| anyhow!("--before: {error}"))?;
            let range = Range {
                from,
                to: Some(Moment::End),
                partitions: partition,
                committed: false,
            };
            let consent = match before {
                _ if dry_run => Consent::DryRun,
                _ if yes => Consent::Given,
                _ if is_attended() => Consent::Prompt,
                Moment::Time(ms) if ms > before_now(0) + CLOCK_SKEW_MS => Consent::UnlessAll,
                _ => Consent::Given,
            };
            cluster.run(async |client| trim(client, &topic, &range, consent, output).await)
        }
    }
}

/// A broker's log directory, with its contents by topic.
struct Dir {
    broker: i32,
    path: String,
    error: Option<Refusal>,
    total: i64,
    usable: i64,
    topics: BTreeMap<String, (usize, i64)>,
}

async fn read(client: &Client) -> Result<Vec<Dir>> {
    let mut dirs = Vec::new();
    for broker in client.live_brokers().await? {
        let id = broker.node_id.0;
        for dir in client.log_dirs(id).await? {
            let topics = dir.topics.iter().map(|topic| {
                let partitions = topic.partitions.iter();
                let bytes = partitions.map(|partition| partition.partition_size).sum();
                (topic.name.to_string(), (topic.partitions.len(), bytes))
            });
            dirs.push(Dir {
                broker: id,
                path: dir.log_dir.to_string(),
                error: Refusal::of(dir.error_code, None),
                total: dir.total_bytes,
                usable: dir.usable_bytes,
                topics: topics.collect_map(),
            });
        }
    }
    Ok(dirs)
}

fn dirs(dirs: &[Dir]) -> Rows {
    let mut rows = Rows::new(&[
        "broker",
        "directory",
        "replicas",
        "bytes",
        "disk_bytes",
        "free_bytes",
        "state",
    ]);
    for dir in dirs {
        let known = |bytes: i64| (bytes >= 0).then_some(bytes);
        let replicas: usize = dir.topics.values().map(|(count, _)| count).sum();
        let bytes: i64 = dir.topics.values().map(|(_, bytes)| bytes).sum();
        let state = dir
            .error
            .as_ref()
            .map_or("online".to_owned(), ToString::to_string);
        rows.push(vec![
            json!(dir.broker),
            json!(dir.path),
            json!(replicas),
            json!(bytes),
            json!(known(dir.total)),
            json!(known(dir.usable)),
            json!(state),
        ]);
    }
    rows
}

fn sizes(dirs: &[Dir]) -> Rows {
    let mut topics: BTreeMap<&str, (usize, i64)> = BTreeMap::new();
    for (topic, (count, bytes)) in dirs.iter().flat_map(|dir| &dir.topics) {
        let all = topics.entry(topic).or_default();
        *all = (all.0 + count, all.1 + bytes);
    }
    let mut topics: Vec<_> = topics.into_iter().collect();
    topics.cold_sort_by_key(|(_, (_, bytes))| -bytes);
    let mut rows = Rows::new(&["topic", "replicas", "bytes"]);
    for (topic, (count, bytes)) in topics {
        rows.push(vec![json!(topic), json!(count), json!(bytes)]);
    }
    rows
}

/// `dohle topics truncate`. Without `yes`, it only shows each partition's range of offsets.
pub async fn truncate(client: &Client, topic: &str, yes: bool, output: OutputArgs) -> Result<()> {
    let range = Range {
        from: if yes { Moment::End } else { Moment::Start },
        to: Some(Moment::End),
        partitions: Vec::new(),
        committed: false,
    };
    if yes {
        return trim(client, topic, &range, Consent::Given, output).await;
    }
    reject_compact_only(client, topic).await?;
    let mut rows = Rows::new(&["topic", "partition", "start", "end"]);
    let mut logs = client.positions(&[topic], &range).await?;
    include_pending(client, topic, range.from, &mut logs).await?;
    for (partition, position) in logs {
        rows.push(vec![
            json!(topic),
            json!(partition.partition.0),
            json!(position.next),
            json!(position.until),
        ]);
    }
    rows.print(output);
    dohle_command::terminal::print_error("dry run; add --yes to delete all of these records");
    Ok(())
}

/// Keeps a preview from showing a deletion that the broker would reject.
async fn reject_compact_only(client: &Client, topic: &str) -> Result<()> {
    // Reading the configs requires DescribeConfigs, which a deletion does not.
    let configs = client.configs(To::Any, (TOPIC, topic)).await;
    let is_compact_only = configs.unwrap_or_default().iter().any(|config| {
        let value = config.value.as_deref().unwrap_or_default();
        config.name.as_str() == "cleanup.policy"
            && value.contains("compact")
            && !value.contains("delete")
    });
    if is_compact_only {
        bail!("cannot delete records of topic {topic}: its cleanup.policy does not include delete");
    }
    Ok(())
}

/// How a deletion is confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Consent {
    Given,
    DryRun,
    Prompt,
    /// A script gave a time in the future. If that time would delete every record, it is probably mistyped.
    UnlessAll,
}

type Positions = BTreeMap<TopicPartition, Position>;

/// Previews the deletion of the records before `kept` as far as `consent` requires, and returns whether to delete them.
fn confirm_trim(
    logs: &Positions,
    kept: &Positions,
    before: Moment,
    consent: Consent,
    output: OutputArgs,
) -> Result<bool> {
    let mut rows = Rows::new(&[
        "topic",
        "partition",
        "start",
        "new_start",
        "deleted",
        "remaining",
    ]);
    let (mut all_deleted, mut all_remaining) = (0, 0);
    for (partition, kept) in kept {
        let start = logs.get(partition).map_or(kept.next, |log| log.next);
        let (deleted, remaining) = ((kept.next - start).max(0), kept.until - kept.next);
        all_deleted += deleted;
        all_remaining += remaining;
        rows.push(vec![
            json!(&*partition.topic),
            json!(partition.partition.0),
            json!(start),
            json!(kept.next),
            json!(deleted),
            json!(remaining),
        ]);
    }
    if consent == Consent::UnlessAll && (all_remaining > 0 || all_deleted == 0) {
        return Ok(true);
    }
    rows.print(output);
    let mut records = match all_deleted {
        1 => "up to 1 record".to_owned(),
        count => format!("up to {count} records"),
    };
    if let Moment::Time(ms) = before {
        records += &format!(" from before {}", Zone::local().show(ms));
    }
    match consent {
        Consent::Given => Ok(true),
        Consent::DryRun => {
            dohle_command::terminal::print_error(&format!("dry run; {records} would be deleted"));
            Ok(false)
        }
        Consent::UnlessAll => Err(anyhow!(
            "the time is in the future and no record would remain, so nothing was deleted; add --yes to delete {records}"
        )),
        Consent::Prompt => {
            dohle_command::terminal::print_error(&format!(
                "type yes to delete {records}. `dohle topics restore` can undo that only within log.deletion.grace.ms, a day by default"
            ));
            let mut line = String::new();
            match stdin().read_line(&mut line).is_ok() && line.trim() == "yes" {
                true => Ok(true),
                false => Err(anyhow!("not confirmed; nothing was deleted")),
            }
        }
    }
}

/// Extends the positions to the records that `delivery.delay.ms` still hides. Without `DescribeConfigs`, those records remain.
async fn include_pending(
    client: &Client,
    topic: &str,
    from: Moment,
    positions: &mut Positions,
) -> Result<()> {
    let configs = client.configs(To::Any, (TOPIC, topic)).await;
    let is_delayed = configs.unwrap_or_default().iter().any(|config| {
        config.name.as_str() == dohle_base::config::topic::DELIVERY_DELAY
            && config.value.as_deref().is_some_and(|ms| ms != "-1")
    });
    if !is_delayed {
        return Ok(());
    }
    let leaders = positions
        .iter()
        .map(|(partition, at)| (partition.clone(), at.leader))
        .collect_map();
    let mut ends = client.log_ends(&leaders).await?;
    for (partition, position) in positions {
        if let Some(end) = ends.remove(partition) {
            position.until = end.map_err(|refusal| refusal.about(partition))?.offset;
        }
        position.next = match from {
            Moment::End => position.until,
            Moment::Offset(offset) => offset.min(position.until).max(position.next),
            _ => position.next,
        };
    }
    Ok(())
}

async fn trim(
    client: &Client,
    topic: &str,
    range: &Range,
    consent: Consent,
    output: OutputArgs,
) -> Result<()> {
    let mut positions = match client.exact_positions(&[topic], range).await {
        // Counting the last N records requires Read, which a deletion does not. Without it, count offsets.
        Err(ClientError::Refused { refusal, .. })
            if refusal.code == ErrorCode::TopicAuthorizationFailed =>
        {
            client.positions(&[topic], range).await?
        }
        found => found?,
    };
    include_pending(client, topic, range.from, &mut positions).await?;
    if let Some((offset, partition, end)) = past_end(range.from, &positions) {
        bail!(
            "--before {offset} is past the end of partition {partition} (offset {end}), so nothing was deleted. If {offset} is a timestamp in milliseconds, write --before @{offset}. To delete all records, write --before end"
        );
    }
    for warning in keep_records_of_unknown_age(client, range.from, &mut positions).await? {
        dohle_command::terminal::print_error(&format!("warning: {warning}"));
    }
    if consent != Consent::Given {
        reject_compact_only(client, topic).await?;
        let whole = Range {
            from: Moment::Start,
            ..range.clone()
        };
        let logs = client.positions(&[topic], &whole).await?;
        if !confirm_trim(&logs, &positions, range.from, consent, output)? {
            return Ok(());
        }
    }
    let positions = positions.into_iter();
    let offsets = positions.map(|(partition, position)| (partition, position.next));
    let begins = delete_before(client, &offsets.collect_map()).await?;
    let mut rows = Rows::new(&["topic", "partition", "start"]);
    let mut failed = Vec::new();
    for (partition, begin) in begins {
        match begin {
            Err(refusal) => failed.push(explain_trim(refusal).about(partition).to_string()),
            Ok(start) => rows.push(vec![
                json!(topic),
                json!(partition.partition.0),
                json!(start),
            ]),
        }
    }
    rows.print(output);
    fail_if_any(&failed)
}

/// Adds a message to a `POLICY_VIOLATION` error, which has two possible causes. A DeleteRecords response carries no error message.
fn explain_trim(mut refusal: Refusal) -> Refusal {
    if refusal.code == ErrorCode::PolicyViolation {
        let reason = "the topic is a mirror topic, or its cleanup.policy does not include delete. \
                   For a mirror topic, delete the records on the source cluster, or promote the topic first";
        refusal.told = Some(reason.to_owned());
    }
    refusal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_added_up_over_directories() {
        let dir = |broker, topics: &[(&str, (usize, i64))]| Dir {
            broker,
            path: "/d".to_owned(),
            error: None,
            total: -1,
            usable: 5,
            topics: topics
                .iter()
                .map(|(name, size)| ((*name).to_owned(), *size))
                .collect(),
        };
        let all = [
            dir(1, &[("a", (2, 10)), ("b", (1, 50))]),
            dir(2, &[("a", (1, 5))]),
        ];
        assert_eq!(
            sizes(&all).table(),
            "topic  replicas  bytes\nb      1         50B\na      3         15B\n"
        );
        let expected = "\
broker  directory  replicas  bytes  disk bytes  free bytes  state
1       /d         3         60B    -           5B          online
2       /d         1         5B     -           5B          online
";
        assert_eq!(dirs(&all).table(), expected);
    }

    #[test]
    fn a_policy_violation_is_explained() {
        let explained = |code| explain_trim(Refusal { code, told: None }).to_string();
        assert!(explained(ErrorCode::PolicyViolation).contains("mirror topic"));
        assert!(!explained(ErrorCode::OffsetOutOfRange).contains("mirror topic"));
    }
}
