//! `dohle groups`: lists, describes and deletes consumer groups, and resets their offsets.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_base::units::counted;
use dohle_checks::resets;
use dohle_client::lag::{self, PartitionLags};
use dohle_client::log_position::{Moment, Zone, before_now};
use dohle_client::offset_reset::{self, Offsets, Target};
use dohle_client::{Client, Group, GroupMember, Range, Reads};
use dohle_command::admin::groups::owners;
use dohle_command::connect::{Cluster, fail_if_any};
use dohle_command::terminal::output::{OutputArgs, Rows, print_result};
use dohle_command::terminal::{plain, print_text, print_warning};
use regex::Regex;
use serde_json::{Value, json};

#[derive(Debug, Args)]
pub struct Groups {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List all groups with their lag, or those whose names contain a match for a regular expression
    List {
        /// A regular expression to filter by
        pattern: Option<Regex>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show the committed offset, lag and assigned member for each partition
    Describe {
        /// The group ids
        #[arg(required = true)]
        groups: Vec<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Reset the offsets of a group. The group must have no active members
    Reset {
        /// The group id
        group: String,
        /// The new position: start, end, an offset, -N (the last N records of each partition), +N or current-N (a shift), a duration ago (15m), a time (9:00, 2026-12-23T06:15), or @MILLISECONDS
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true)]
        to: Target,
        /// Reset only this topic. May be repeated [default: all topics in which the group has offsets]
        #[arg(long, short = 't')]
        topic: Vec<String>,
        /// Reset only this partition. May be repeated
        #[arg(
            long,
            short = 'p',
            value_name = "NUMBER",
            value_delimiter = ',',
            requires = "topic"
        )]
        partition: Vec<i32>,
        /// With a time, also skip the earlier records that have no timestamp, although they may be recent
        #[arg(long)]
        skip_missing_timestamps: bool,
        /// Apply the reset. Without this flag, the new offsets are only shown
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete groups and their committed offsets. The groups must have no active members
    Delete {
        /// The group ids
        #[arg(required = true)]
        groups: Vec<String>,
    },
}

pub fn run(groups: Groups, cluster: &Cluster) -> Result<()> {
    match groups.action {
        Action::List { pattern, output } => {
            cluster.run(async |client| list(client, pattern, output).await)
        }
        Action::Describe { groups, output } => {
            cluster.run(async |client| describe(client, &groups, output).await)
        }
        Action::Reset {
            group,
            to,
            topic,
            partition,
            skip_missing_timestamps,
            yes,
            output,
        } => {
            let what = ResetScope {
                topics: topic,
                partitions: partition,
                to,
                skips_missing_timestamps: skip_missing_timestamps,
            };
            cluster.run(async |client| reset(client, &group, &what, yes, output).await)
        }
        Action::Delete { groups } => cluster.run(async |client| {
            let mut failed = Vec::new();
            for group in &groups {
                match client.delete_group(group).await {
                    Ok(()) => print_result(
                        &format!("deleted {}", plain(group)),
                        json!({"deleted": group}),
                    ),
                    Err(error) => failed.push(error.to_string()),
                }
            }
            fail_if_any(&failed)
        }),
    }
}

async fn list(client: &Client, pattern: Option<Regex>, output: OutputArgs) -> Result<()> {
    let mut groups = client.groups().await?;
    groups.retain(|group| pattern.iter().all(|pattern| pattern.is_match(&group.group)));
    let lags = lag::of_groups(client, &groups).await;
    let mut columns = vec!["group", "type", "protocol", "state", "coordinator", "lag"];
    if output.json {
        columns.push("lag_at_least");
    }
    let mut rows = Rows::new(&columns);
    for group in &groups {
        let total = lags.get(&group.group).map(lag::total).unwrap_or_default();
        let mut row = vec![
            json!(group.group),
            json!(group.kind),
            json!(group.protocol_type),
            json!(group.state),
            json!(group.coordinator),
        ];
        match output.json {
            true => row.extend([json!(total.exact()), json!(total.at_least)]),
            false => row.push(json!(total.to_string())),
        }
        rows.push(row);
    }
    rows.print(output);
    Ok(())
}

async fn describe(client: &Client, groups: &[String], output: OutputArgs) -> Result<()> {
    let mut failed = Vec::new();
    for (at, name) in groups.iter().enumerate() {
        let (group, reads) = match client.any_group(name).await {
            Ok(found) => found,
            Err(error) => {
                failed.push(error.to_string());
                continue;
            }
        };
        let lags = lag::of_group(client, &group, reads).await;
        if !output.json {
            let gap = if at > 0 { "\n" } else { "" };
            print_text(&format!("{gap}{}\n", head(&group, &lags)));
        }
        rows(&group, &lags).print(output);
    }
    fail_if_any(&failed)
}

fn head(group: &Group, lags: &PartitionLags) -> String {
    let lag = lag::total(lags);
    let members = counted(group.members.len(), "member");
    let idle = group.members.iter().filter(|member| member.owns.is_empty());
    let idle = match idle.count() {
        0 => String::new(),
        idle => format!(" ({idle} with no partitions assigned)"),
    };
    let skipped = match lags.values().map(|state| state.skipped).sum::<u64>() {
        0 => String::new(),
        skipped => format!(" (up to {skipped} more records were deleted unread)"),
    };
    format!(
        "{}  {}, {members}{idle}, lag {lag}{skipped}, coordinated by broker {}",
        plain(&group.group),
        group.state.to_lowercase(),
        group.coordinator
    )
}

fn rows(group: &Group, lags: &PartitionLags) -> Rows {
    let mut rows = Rows::new(&[
        "group",
        "topic",
        "partition",
        "committed",
        "end",
        "lag",
        "client",
        "host",
        "member",
    ]);
    let of_member = |member: Option<&GroupMember>, field: fn(&GroupMember) -> &str| {
        member.map_or(Value::Null, |member| json!(field(member)))
    };
    let owners = owners(group);
    // The offsets of a deleted topic have no lag, but are still shown.
    let partitions: BTreeSet<&TopicPartition> = lags.keys().chain(group.committed.keys()).collect();
    for partition in partitions {
        let state = lags.get(partition).copied().unwrap_or_default();
        let owner = owners.get(partition).copied();
        rows.push(vec![
            json!(group.group),
            json!(&*partition.topic),
            json!(partition.partition.0),
            json!(group.committed.get(partition)),
            json!(state.end),
            json!(state.lag),
            of_member(owner, |member| &member.client_id),
            of_member(owner, |member| member.host.trim_start_matches('/')),
            of_member(owner, |member| &member.id),
        ]);
    }
    rows
}

struct ResetScope {
    topics: Vec<String>,
    partitions: Vec<i32>,
    to: Target,
    skips_missing_timestamps: bool,
}

impl ResetScope {
    async fn select(&self, client: &Client, offsets: &Offsets) -> Result<Vec<TopicPartition>> {
        let topics: Vec<&str> = match self.topics.is_empty() {
            true if offsets.is_empty() => return Ok(Vec::new()),
            true => Vec::from_iter(resets::default_topics(offsets)),
            false => self.topics.iter().map(String::as_str).collect(),
        };
        let range = Range {
            from: Moment::Start,
            to: None,
            partitions: self.partitions.clone(),
            committed: false,
        };
        let mut partitions = Vec::from_iter(client.positions(&topics, &range).await?.into_keys());
        if self.topics.is_empty() {
            partitions.retain(|partition| resets::is_reset_by_default(partition, offsets, self.to));
        }
        Ok(partitions)
    }
}

async fn reset(
    client: &Client,
    name: &str,
    what: &ResetScope,
    yes: bool,
    output: OutputArgs,
) -> Result<()> {
    // The group need not exist: committing offsets creates it.
    let (group, reads) = match client.any_group(name).await {
        Ok((group, _)) if !group.members.is_empty() => {
            let members = group.members.len();
            bail!(
                "group {name} has active members ({members}) that would overwrite the new offsets; stop them first"
            );
        }
        Ok(found) => found,
        Err(error)
            if error.code() == Some(ErrorCode::GroupIdNotFound) && !what.topics.is_empty() =>
        {
            (Group::default(), Reads::Partitions)
        }
        Err(error) => return Err(error.into()),
    };
    let offsets = match reads {
        Reads::Partitions => group.committed.clone(),
        Reads::Records => client.share_offsets(name, group.coordinator).await?,
    };
    let partitions = what
        .select(client, &offsets)
        .await?
        .into_iter()
        .map(|partition| {
            let progress = offset_reset::Progress::of(&partition, &offsets, &group.committed);
            (partition, progress)
        })
        .collect_map();
    let plan = offset_reset::plan(client, &partitions, what.to).await?;
    let wanted: Offsets = plan
        .iter()
        .map(|row| (row.partition.clone(), row.new))
        .collect_map();
    if !what.skips_missing_timestamps
        && let Some(cause) = offset_reset::missing_timestamp_warning(client, what.to, &plan).await
    {
        bail!("{cause}. To skip them, add --skip-missing-timestamps");
    }
    if let Some(warning) = resets::recent_commit_warning(client, name).await {
        print_warning(&warning);
    }
    match reads {
        _ if !yes => {}
        Reads::Partitions => client.commit(name, &wanted).await?,
        Reads::Records => client.set_share_offsets(name, &wanted).await?,
    }
    print_plan(name, &plan, output);
    if let Target::At(Moment::Time(ms)) = what.to {
        print_reset_time(ms);
    }
    if !yes {
        dohle_command::terminal::print_error("dry run; add --yes to apply the new offsets");
    }
    Ok(())
}

fn print_plan(name: &str, plan: &[offset_reset::Row], output: OutputArgs) {
    let mut rows = Rows::new(&[
        "group",
        "topic",
        "partition",
        "before",
        "after",
        "replayed",
        "skipped",
    ]);
    for row in plan {
        let (replayed, skipped) = row.counts().unzip();
        rows.push(vec![
            json!(name),
            json!(&*row.partition.topic),
            json!(row.partition.partition.0),
            json!(row.old.map(|old| old.position)),
            json!(row.new),
            json!(replayed),
            json!(skipped),
        ]);
    }
    rows.print(output);
}

fn print_reset_time(ms: i64) {
    let time = Zone::local().show(ms);
    let note = if ms > before_now(0) {
        ", which is in the future"
    } else {
        ""
    };
    dohle_command::terminal::print_error(&format!(
        "the new offsets point to the first records since {time}{note}"
    ));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn group() -> Group {
        let t = |partition| TopicPartition::new("t", partition);
        let member = |id: &str, owns: &[i32]| GroupMember {
            id: id.to_owned(),
            instance: None,
            client_id: "c".to_owned(),
            host: "/10.0.0.1".to_owned(),
            owns: owns.iter().map(|partition| t(*partition)).collect(),
            ..GroupMember::default()
        };
        Group {
            group: "g".to_owned(),
            state: "Stable".to_owned(),
            assignor: "range".to_owned(),
            coordinator: 1,
            members: vec![member("m1", &[0, 1]), member("m2", &[])],
            committed: BTreeMap::from([(t(0), 5), (t(2), 7)]),
            ..Group::default()
        }
    }

    #[test]
    fn a_partition_without_a_commit_makes_the_lag_a_lower_bound() {
        let group = group();
        let lags = [(0, 8), (1, 3), (2, 7)].map(|(index, end)| {
            let partition = TopicPartition::new("t", index);
            let offset = group.committed.get(&partition).copied();
            let state = lag::PartitionLag {
                offset,
                end: Some(end),
                lag: lag::partition_lag(offset, Some(0), Some(end)),
                skipped: 0,
            };
            (partition, state)
        });
        let lags = PartitionLags::from(lags);
        assert_eq!(
            head(&group, &lags),
            "g  stable, 2 members (1 with no partitions assigned), lag 3 or more, coordinated by broker 1"
        );
        let expected = "\
group  topic  partition  committed  end  lag  client  host      member
g      t      0          5          8    3    c       10.0.0.1  m1
g      t      1          -          3    -    c       10.0.0.1  m1
g      t      2          7          7    0    -       -         -
";
        assert_eq!(rows(&group, &lags).table(), expected);
    }
}
