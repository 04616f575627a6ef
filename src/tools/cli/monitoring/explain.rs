//! `dohle explain`: diagnoses problems and prints the cause, the evidence and the next step. The facts are collected over the Kafka
//! protocol, so it works with any cluster; dohle brokers report additional details.

use std::process::ExitCode;

use anyhow::{Result, anyhow, ensure};
use clap::{Args, Subcommand};
use dohle_client::facts::services::{Inquiry, Target};
use dohle_client::{Client, facts};
use dohle_command::connect::Cluster;
use dohle_command::terminal::findings::print;
use dohle_command::terminal::output::{OutputArgs, Rows};
use dohle_command::terminal::{
    plain, print_error, print_warning, println_line, stderr_is_terminal,
};
use dohle_explain::diagnostics::ClientActivity;
use dohle_explain::{
    Answer, Finding, broker, client, client_totals, cluster, damage, disk, group, hanging, memory,
    partition, retention,
};
use serde_json::json;

/// The maximum number of unhealthy topics to inspect.
const TOPICS: usize = 100;
/// The exit status if there is a problem. 1 means that the diagnosis failed, and 2 is a usage error.
const PROBLEM_STATUS: u8 = 3;
const NO_CLIENT_REPORTS: &str = "no broker reported its clients: this requires dohle brokers (not Apache Kafka) and the Describe permission on the cluster";

/// Whether the diagnosis has found a problem.
type Verdict = Result<bool>;

#[derive(Debug, Args)]
pub struct Explain {
    #[command(subcommand)]
    what: Option<ExplainTarget>,
    /// A topic or partition (orders-0) to check for a missing leader or out-of-sync replicas. If omitted, the whole cluster is checked
    #[arg(value_name = "TOPIC[-PARTITION]")]
    partition: Option<String>,
    /// Print one JSON object per line instead of a table
    #[arg(long, global = true)]
    json: bool,
}

/// The cluster to examine, and the output format.
struct ExplainContext<'a> {
    cluster: &'a Cluster,
    output: OutputArgs,
}

#[derive(Debug, Subcommand)]
enum ExplainTarget {
    /// Explain why a consumer group is lagging
    Group {
        /// The group id
        group: String,
    },
    /// Explain why partitions have no leader or are under-replicated. Specify TOPIC for all partitions, or TOPIC-0 for one
    #[command(visible_alias = "topic")]
    Partition {
        /// A topic (orders) or one of its partitions (orders-0)
        partition: String,
    },
    /// Check a broker for problems, including slow produce requests
    Broker {
        /// The broker id
        id: i32,
    },
    /// Show which topics use the most disk space, which clients write the most, and how to free space
    Disk,
    /// Show what each broker uses its memory for, and whether clients wait for memory
    Memory,
    /// Show the traffic between zones, its monthly cost, and how to lower the cost
    Zones,
    /// Explain why old records of a topic have not been deleted
    Retention {
        /// The topic name
        topic: String,
    },
    /// Show the activity of a client, identified by its client.id, and whether it is throttled
    Client {
        /// The client id
        client: String,
    },
    /// List active producers and consumers with their client id, user, address, library and throughput
    Clients {
        /// Show only clients that produce to or consume from this topic
        #[arg(long, short = 't')]
        topic: Option<String>,
        /// Also show clients that are connected but idle
        #[arg(long)]
        all: bool,
        /// Show the bytes of the last 24 hours by user and client id instead, including disconnected clients. The largest writer comes first
        #[arg(long, conflicts_with = "all")]
        totals: bool,
    },
}

pub fn run(explain: Explain, cluster: &Cluster) -> Result<ExitCode> {
    let output = OutputArgs { json: explain.json };
    let context = &ExplainContext { cluster, output };
    let verdict = match (explain.what, explain.partition) {
        (Some(_), Some(topic)) => Err(anyhow!(
            "{topic}: specify either a topic or a subcommand, not both"
        )),
        (Some(what), None) => run_one(what, context),
        (None, Some(partition)) => partitions(&partition, context),
        (None, None) => all(context),
    };
    Ok(match verdict? {
        true => ExitCode::from(PROBLEM_STATUS),
        false => ExitCode::SUCCESS,
    })
}

fn run_one(what: ExplainTarget, context: &ExplainContext<'_>) -> Verdict {
    match what {
        ExplainTarget::Group { group } => report(context, async |client| {
            let waits = || {
                if stderr_is_terminal() {
                    print_error(&format!(
                        "watching {group} for {} s",
                        facts::LOOK_FOR.as_secs()
                    ));
                }
            };
            let (found, reads) = facts::any_group(client, &group, waits).await?;
            let findings = match reads {
                dohle_client::Reads::Partitions => {
                    [group::out_of_range(&found), group::explain(&found)].concat()
                }
                dohle_client::Reads::Records => {
                    let queue = facts::dead_letters(client, &found).await;
                    let queue = queue
                        .iter()
                        .filter_map(dohle_explain::dead_letters::explain);
                    queue.chain(group::explain_shared(&found)).collect()
                }
            };
            let findings = facts::with_hanging_in_group(client, &found, findings).await;
            let mut findings = facts::with_offset_errors(client, &found, findings).await;
            let names = found.partitions.iter().map(|state| state.partition.clone());
            findings.extend(facts::blocking_records(client, names.collect()).await);
            Ok(behind_quorum(client, findings, group::healthy_summary(&found)).await)
        }),
        ExplainTarget::Partition { partition } => partitions(&partition, context),
        ExplainTarget::Broker { id } => one_broker(id, context),
        ExplainTarget::Disk => disks(context),
        ExplainTarget::Memory => memory_use(context),
        ExplainTarget::Zones => dohle_zones_commands::explain(context.cluster, context.output),
        ExplainTarget::Retention { topic } => report(context, async |client| {
            let found = facts::retention(client, &topic).await?;
            let mut findings = facts::with_retention_hold(client, Vec::new()).await;
            if findings.is_empty() {
                findings.extend(
                    Inquiry::new(client, Target::Retention(&topic))
                        .findings()
                        .await,
                );
                findings.extend(retention::explain(&found));
            }
            Ok(Answer::of(findings, retention::healthy_summary(&topic)))
        }),
        ExplainTarget::Client { client } => one_client(&client, context),
        ExplainTarget::Clients { topic, all, totals } => match totals {
            true => list_totals(topic.as_deref(), context),
            false => list_clients(topic.as_deref(), all, context),
        },
    }
}

fn list_totals(topic: Option<&str>, context: &ExplainContext<'_>) -> Verdict {
    diagnose(context, async |client| {
        // Fails if the cluster is unreachable, which the query would only warn about.
        let brokers = client.live_brokers().await?;
        let (mut totals, missing) = facts::client_totals(client).await;
        ensure!(
            brokers
                .iter()
                .any(|broker| !missing.contains(&broker.node_id.0)),
            NO_CLIENT_REPORTS
        );
        if let Some(finding) = client::incomplete(&missing) {
            print_error(&finding.cause);
        }
        totals.retain(|total| topic.is_none() || total.topic.as_deref() == topic);
        let mut rows = Rows::new(&[
            "user",
            "client",
            "written_bytes",
            "read_bytes",
            "main_topic",
            "idle_ms",
        ]);
        for total in client_totals::by_client(totals) {
            rows.push(vec![
                json!(total.user),
                json!(total.client_id),
                json!(total.written_bytes),
                json!(total.read_bytes),
                json!(total.topic),
                json!(total.idle_ms),
            ]);
        }
        rows.print(context.output);
        Ok(false)
    })
}

fn list_clients(topic: Option<&str>, all: bool, context: &ExplainContext<'_>) -> Verdict {
    diagnose(context, async |client| {
        let mut found = clients(client).await?;
        for one in &mut found {
            let is_throttled = one.throttled_percent > 0;
            one.topics.retain(|known| {
                let is_busy = known.written_bytes_per_second + known.read_bytes_per_second > 0;
                (all || is_busy || is_throttled) && topic.iter().all(|topic| known.topic == *topic)
            });
        }
        let is_shown =
            |activity: &ClientActivity| all && topic.is_none() || !activity.topics.is_empty();
        found.retain(is_shown);
        rows(&found).print(context.output);
        if let Some(finding) = facts::legacy_clients(client, None).await {
            print_error(&plain(&finding.cause));
        }
        Ok(false)
    })
}

fn one_broker(id: i32, context: &ExplainContext<'_>) -> Verdict {
    report(context, async |client| {
        let found = facts::broker(client, id).await?;
        let damaged = facts::damage_on_brokers(client, std::slice::from_ref(&found)).await;
        let findings = damage::explain(damaged, broker::explain(&found));
        let found = [found];
        let findings = facts::with_replication_limits(client, None, findings).await;
        let findings = broker::offer_drains(&facts::drainable(client, &found).await, findings);
        let findings = facts::with_low_space(client, &found, &[], findings).await;
        let findings = facts::with_clocks(client, &found, findings).await;
        let findings =
            facts::with_suspects(client, &found, &|slip| slip.node == id, findings).await;
        let findings = facts::with_running_nodes(client, &found, findings).await;
        let mut findings = facts::with_stalled_disks(client, &found, findings).await;
        findings.extend(facts::slow_replicas(client, Some(id)).await);
        let mut findings = facts::with_memory(client, &found, &|_, _| true, findings).await;
        findings.extend(Inquiry::new(client, Target::Broker(id)).findings().await);
        let answer = Answer::of(findings, broker::healthy_summary(id));
        Ok(facts::with_notices(client, &|slip| slip.node == id, answer).await)
    })
}

fn disks(context: &ExplainContext<'_>) -> Verdict {
    report(context, async |client| {
        let ((dirs, topics), failed) = facts::probe_disks(client).await?;
        let tiered = facts::offloading_topics(client, &dirs).await;
        let findings = disk::explain(&dirs, &topics, &tiered);
        let findings = facts::with_low_space(client, &[], &dirs, findings).await;
        let mut findings = facts::with_retention_hold(client, findings).await;
        findings.extend(Inquiry::new(client, Target::Disks).findings().await);
        let mut answer = Answer::of(findings, facts::disk_summary(client, &dirs).await);
        answer
            .findings
            .extend(failed.iter().map(|probe| probe.finding("its disks")));
        client_totals::add_writers(facts::client_totals(client).await, &mut answer);
        Ok(answer)
    })
}

fn memory_use(context: &ExplainContext<'_>) -> Verdict {
    let (reports, findings) = diagnose(context, async |client| {
        Ok(facts::memory(client, &|_, _| true).await?)
    })?;
    for report in &reports {
        if context.output.json {
            println_line(&json!(report).to_string());
            continue;
        }
        let mut rows = Rows::new(&["purpose", "used_bytes", "limit_bytes", "waiting", "waits"]);
        for usage in &report.purposes {
            rows.push(vec![
                json!(usage.purpose),
                json!(usage.used_bytes),
                json!(usage.limit_bytes),
                json!(usage.waiting),
                json!(usage.waits),
            ]);
        }
        println_line(&report.summary());
        println_line(&rows.table());
    }
    let answer = Answer::of(findings, memory::HEALTHY_SUMMARY.to_owned());
    print(&answer, context.output);
    Ok(answer.has_problem())
}

fn all(context: &ExplainContext<'_>) -> Verdict {
    report(context, whole_cluster)
}

pub(crate) async fn whole_cluster(client: &Client) -> Result<Answer> {
    let brokers = facts::brokers(client).await?;
    let partitions = facts::troubled(client, TOPICS).await?;
    let (disks, failed) = facts::probe_troubled_disks(client).await;
    let tiered = facts::offloading_topics(client, &disks.0).await;
    let of_disks = disk::explain(&disks.0, &disks.1, &tiered);
    let findings = cluster::explain(&brokers, &partitions, of_disks);
    let mut findings =
        facts::with_replication_limits(client, Some(partitions.as_slice()), findings).await;
    findings.extend(facts::missing_replicas(client, None).await);
    findings.extend(facts::slow_replicas(client, None).await);
    findings.extend(hanging::explain(&facts::hanging_transactions(client).await));
    findings.extend(facts::differing_declarations(client).await);
    let findings = facts::with_option_differences(client, &brokers, &|_| true, findings).await;
    let findings = broker::offer_drains(&facts::drainable(client, &brokers).await, findings);
    let findings = damage::explain(facts::damage_on_brokers(client, &brokers).await, findings);
    let findings = facts::with_low_space(client, &brokers, &disks.0, findings).await;
    let findings = facts::with_retention_hold(client, findings).await;
    let findings = facts::with_clocks(client, &brokers, findings).await;
    let findings = facts::with_suspects(client, &brokers, &|_| true, findings).await;
    let findings = facts::with_running_nodes(client, &brokers, findings).await;
    let findings = facts::with_stalled_disks(client, &brokers, findings).await;
    let mut findings = facts::with_memory(client, &brokers, &|_, _| true, findings).await;
    findings.extend(
        Inquiry::new(client, Target::Cluster(&brokers))
            .findings()
            .await,
    );
    for probe in &failed {
        print_warning(&probe.unchecked_disks());
    }
    let answer = Answer::of(findings, cluster::HEALTHY_SUMMARY.to_owned());
    let answer = facts::with_storage(client, &brokers, answer).await;
    let answer = facts::with_notices(client, &|_| true, answer).await;
    let legacy = facts::legacy_clients_on(client, &brokers).await;
    Ok(dohle_explain::legacy_clients::add(answer, legacy))
}

fn partitions(name: &str, context: &ExplainContext<'_>) -> Verdict {
    report(context, async |client| {
        let (facts, failed) = facts::probe_partitions(client, name).await?;
        let findings: Vec<Finding> = facts.iter().flat_map(partition::explain).collect();
        let findings = facts::with_moves(client, &facts, findings).await;
        let mut findings =
            facts::with_replication_limits(client, Some(facts.as_slice()), findings).await;
        findings.extend(
            failed
                .iter()
                .map(|probe| probe.finding("the partitions that it leads")),
        );
        findings.extend(facts::missing_replicas(client, Some(name)).await);
        findings.extend(facts::slow_replicas_in(client, &facts).await);
        let names = facts.iter().map(|state| state.partition.clone());
        findings.extend(facts::blocking_records(client, names.collect()).await);
        let transactions = facts::hanging_transactions(client).await;
        findings.extend(hanging::explain_in(&facts, transactions));
        let findings = facts::with_admin_only(client, findings).await;
        let findings = facts::with_running_nodes(client, &[], findings).await;
        let mut findings =
            damage::explain(facts::damage_in_partitions(client, &facts).await, findings);
        findings.extend(
            Inquiry::new(client, Target::Partitions(&facts))
                .findings()
                .await,
        );
        Ok(behind_quorum(client, findings, partition::healthy_summary(name)).await)
    })
}

/// Reports a lost quorum first, because metadata cannot change without a quorum, which makes the cluster look healthy.
async fn behind_quorum(client: &Client, findings: Vec<Finding>, all_clear: String) -> Answer {
    let health = facts::health(client).await;
    let lost = health.as_ref().and_then(broker::without_quorum);
    Answer::of(lost.into_iter().chain(findings).collect(), all_clear)
}

fn report(
    context: &ExplainContext<'_>,
    explain: impl AsyncFnOnce(&Client) -> Result<Answer>,
) -> Verdict {
    let answer = diagnose(context, async |client| {
        let mut answer = explain(client).await?;
        facts::check_slow_settings(client, &mut answer.findings).await;
        Ok(answer)
    })?;
    print(&answer, context.output);
    Ok(answer.has_problem())
}

/// Runs the command, and warns about what it could not check.
fn diagnose<T>(
    context: &ExplainContext<'_>,
    command: impl AsyncFnOnce(&Client) -> Result<T>,
) -> Result<T> {
    context.cluster.run(async |client| {
        let (outcome, gaps) = facts::with_gaps(client, Box::pin(command(client))).await;
        for line in gaps.lines() {
            print_warning(&line);
        }
        outcome
    })
}

async fn clients(client: &Client) -> Result<Vec<ClientActivity>> {
    let reports = facts::client_reports(client).await?;
    if let Some(finding) = client::incomplete(&reports.silent_brokers) {
        print_error(&finding.cause);
    }
    reports.clients.ok_or_else(|| anyhow!(NO_CLIENT_REPORTS))
}

fn one_client(name: &str, context: &ExplainContext<'_>) -> Verdict {
    diagnose(context, async |client| {
        let mut found = clients(client).await?;
        found.retain(|activity| activity.client_id == name);
        let mut findings = client::explain(name, &found);
        findings.extend(facts::legacy_clients(client, Some(name)).await);
        let answer = Answer::of(findings, client::healthy_summary(name));
        print(&answer, context.output);
        if !context.output.json && !found.is_empty() {
            rows(&found).print(context.output);
        }
        Ok(answer.has_problem())
    })
}

/// One row per client and topic.
fn rows(clients: &[ClientActivity]) -> Rows {
    let mut rows = Rows::new(&[
        "client",
        "user",
        "address",
        "software",
        "connections",
        "topic",
        "writes_bytes_per_second",
        "reads_bytes_per_second",
        "throttled_percent",
    ]);
    for client in clients {
        let topics = client.topics.iter().map(Some);
        let none = client.topics.is_empty().then_some(None);
        for topic in topics.chain(none) {
            rows.push(vec![
                json!(client.client_id),
                json!(client.user),
                json!(client.address),
                json!(client.software),
                json!(client.connections),
                json!(topic.map(|topic| &topic.topic)),
                json!(topic.map(|topic| topic.written_bytes_per_second)),
                json!(topic.map(|topic| topic.read_bytes_per_second)),
                json!(client.throttled_percent),
            ]);
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use dohle_explain::diagnostics::TopicActivity;

    use super::*;

    #[derive(Debug, Parser)]
    struct Words {
        #[command(flatten)]
        explain: Explain,
    }

    #[test]
    fn a_topic_needs_no_word_before_it() {
        let parse =
            |words: &str| Words::try_parse_from(words.split(' ')).map(|words| words.explain);
        assert_eq!(
            parse("x orders-0 --json").unwrap().partition.as_deref(),
            Some("orders-0")
        );
        assert!(matches!(
            parse("x group a").unwrap().what,
            Some(ExplainTarget::Group { .. })
        ));
        assert!(parse("x").unwrap().partition.is_none());
        let before = parse("x --json topic a").unwrap();
        assert!(before.json && matches!(before.what, Some(ExplainTarget::Partition { .. })));
    }

    #[test]
    fn clients_have_a_line_for_each_topic() {
        let topic = TopicActivity {
            topic: "t".to_owned(),
            written_bytes_per_second: 5,
            read_bytes_per_second: 0,
        };
        let client = |topics| ClientActivity {
            client_id: "c".to_owned(),
            user: "User:a".to_owned(),
            address: "10.0.0.1".to_owned(),
            connections: 2,
            topics,
            ..ClientActivity::default()
        };
        let expected = "\
client  user    address   software  connections  topic  writes bytes per second  reads bytes per second  throttled percent
c       User:a  10.0.0.1  -         2            t      5B                       0B                      0
c       User:a  10.0.0.1  -         2            -      -                        -                       0
";
        assert_eq!(
            rows(&[client(vec![topic]), client(Vec::new())]).table(),
            expected
        );
    }
}
