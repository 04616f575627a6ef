//! `dohle explain`: why something is as it is, with evidence and what to do next. The facts come over Kafka's protocol, from any cluster; dohle's own
//! brokers tell more.

use std::io::IsTerminal as _;

use clap::{Args, Subcommand};
use dohle::client::Client;
use dohle::explain::inside::ClientActivity;
use dohle::explain::{
    Answer, Finding, broker, client, cluster, damage, disk, group, partition, retention,
};
use dohle::facts;
use serde_json::json;

use super::connect::{ConnectArgs, Failure};
use super::output::{OutputArgs, Rows};
use super::{complain, print_text, println_line};

/// Topics with trouble that are looked into.
const TOPICS: usize = 100;

#[derive(Debug, Args)]
pub struct Explain {
    #[command(subcommand)]
    what: Option<What>,
    /// A topic, or one of its partitions (orders-0): why it has no leader, or fewer replicas in sync. Without it: all that is wrong in the cluster
    #[arg(value_name = "TOPIC[-PARTITION]")]
    partition: Option<String>,
    #[command(flatten)]
    asked: Asked,
}

/// How, and whom.
#[derive(Debug, Args)]
struct Asked {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Why a consumer group lags
    Group {
        group: String,
        #[command(flatten)]
        asked: Asked,
    },
    /// Why partitions have no leader, or fewer replicas in sync: TOPIC for all of its own, TOPIC-0 for one
    #[command(visible_alias = "topic")]
    Partition {
        partition: String,
        #[command(flatten)]
        asked: Asked,
    },
    /// What is wrong with a broker, and why a produce is slow there
    Broker {
        id: i32,
        #[command(flatten)]
        asked: Asked,
    },
    /// What fills the disks, and what would free them
    Disk {
        #[command(flatten)]
        asked: Asked,
    },
    /// Why old records of a topic are still there
    Retention {
        topic: String,
        #[command(flatten)]
        asked: Asked,
    },
    /// What a client does, by its client.id, and what holds it back
    Client {
        client: String,
        #[command(flatten)]
        asked: Asked,
    },
    /// Who writes and reads: client, user, address, library and rate
    Clients {
        /// Only who writes to this topic, or reads it
        #[arg(long)]
        topic: Option<String>,
        /// Also those that are connected, and write and read nothing
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        asked: Asked,
    },
}

pub fn run(explain: Explain) -> Result<(), String> {
    match (explain.what, explain.partition) {
        (Some(_), Some(topic)) => Err(format!("{topic}: either a topic or another question")),
        (Some(mut what), None) => {
            what.asked().take_from(explain.asked);
            run_one(what)
        }
        (None, Some(partition)) => partitions(&partition, &explain.asked),
        (None, None) => all(&explain.asked),
    }
}

impl What {
    fn asked(&mut self) -> &mut Asked {
        match self {
            Self::Group { asked, .. }
            | Self::Partition { asked, .. }
            | Self::Broker { asked, .. }
            | Self::Disk { asked }
            | Self::Retention { asked, .. }
            | Self::Client { asked, .. }
            | Self::Clients { asked, .. } => asked,
        }
    }
}

impl Asked {
    /// Options may stand before the question, too.
    fn take_from(&mut self, before: Self) {
        let (own, other) = (&mut self.connect, before.connect);
        own.bootstrap_server = own.bootstrap_server.take().or(other.bootstrap_server);
        own.command_config = own.command_config.take().or(other.command_config);
        own.context = own.context.take().or(other.context);
        self.output.json |= before.output.json;
    }
}

fn run_one(what: What) -> Result<(), String> {
    match what {
        What::Group { group, asked } => tell(&asked, async |client| {
            let waits = || {
                if std::io::stderr().is_terminal() {
                    complain(&format!(
                        "watching {group} for {} s",
                        facts::LOOK_FOR.as_secs()
                    ));
                }
            };
            let (found, reads) = facts::any_group(client, &group, waits).await?;
            let findings = match reads {
                dohle::client::Reads::Partitions => group::explain(&found),
                dohle::client::Reads::Records => group::explain_shared(&found),
            };
            Ok(behind_quorum(client, findings, group::well(&found)).await)
        }),
        What::Partition { partition, asked } => partitions(&partition, &asked),
        What::Broker { id, asked } => tell(&asked, async |client| {
            let found = facts::broker(client, id).await?;
            let damaged = facts::damage_on_brokers(client, std::slice::from_ref(&found)).await;
            let findings = damage::explain(damaged, broker::explain(&found));
            let found = [found];
            let findings = facts::with_low_space(client, &found, &[], findings).await;
            let findings = facts::with_stalled_disks(client, &found, findings).await;
            Ok(Answer::of(findings, broker::well(id)))
        }),
        What::Disk { asked } => tell(&asked, async |client| {
            let (dirs, topics) = facts::disks(client).await?;
            let findings = disk::explain(&dirs, &topics);
            let findings = facts::with_low_space(client, &[], &dirs, findings).await;
            Ok(Answer::of(findings, disk::well(&dirs)))
        }),
        What::Retention { topic, asked } => tell(&asked, async |client| {
            let found = facts::retention(client, &topic).await?;
            Ok(Answer::of(
                retention::explain(&found),
                retention::well(&topic),
            ))
        }),
        What::Client { client, asked } => one_client(&client, &asked),
        What::Clients { topic, all, asked } => asked.connect.run(async |client| {
            let mut found = clients(client).await?;
            for one in &mut found {
                let is_throttled = one.throttled_percent > 0;
                one.topics.retain(|known| {
                    let is_busy = known.written_bytes_per_second + known.read_bytes_per_second > 0;
                    (all || is_busy || is_throttled)
                        && topic.iter().all(|topic| known.topic == *topic)
                });
            }
            let is_shown = |one: &ClientActivity| all && topic.is_none() || !one.topics.is_empty();
            found.retain(is_shown);
            rows(&found).print(asked.output);
            Ok(())
        }),
    }
}

fn all(asked: &Asked) -> Result<(), String> {
    tell(asked, async |client| {
        let brokers = facts::brokers(client).await?;
        let partitions = facts::troubled(client, TOPICS).await?;
        let disks = facts::troubled_disks(client).await;
        let findings = cluster::explain(&brokers, &partitions, &disks);
        let findings = damage::explain(facts::damage_on_brokers(client, &brokers).await, findings);
        let findings = facts::with_low_space(client, &brokers, &disks.0, findings).await;
        let findings = facts::with_stalled_disks(client, &brokers, findings).await;
        Ok(Answer::of(findings, cluster::WELL.to_owned()))
    })
}

fn partitions(asked_for: &str, asked: &Asked) -> Result<(), String> {
    tell(asked, async |client| {
        let facts = facts::partitions(client, asked_for).await?;
        let findings = facts.iter().flat_map(partition::explain).collect();
        let findings = damage::explain(facts::damage_in_partitions(client, &facts).await, findings);
        Ok(behind_quorum(client, findings, partition::well(asked_for)).await)
    })
}

/// Without a quorum the metadata stands still, and makes everything look well.
async fn behind_quorum(client: &Client, findings: Vec<Finding>, well: String) -> Answer {
    let health = facts::health(client).await;
    let lost = health.as_ref().and_then(broker::without_quorum);
    Answer::of(lost.into_iter().chain(findings).collect(), well)
}

fn tell(
    asked: &Asked,
    explain: impl AsyncFnOnce(&Client) -> Result<Answer, Failure>,
) -> Result<(), String> {
    print(&asked.connect.run(explain)?, asked.output);
    Ok(())
}

fn print(Answer { findings, well }: &Answer, output: OutputArgs) {
    if output.json {
        let mut rows = Rows::new(&["cause", "evidence", "next"]);
        for finding in findings {
            rows.push(vec![
                json!(finding.cause),
                json!(finding.evidence),
                json!(finding.next),
            ]);
        }
        return rows.print(output);
    }
    match well {
        Some(well) => println_line(well),
        None => print_text(&findings.iter().map(ToString::to_string).collect::<String>()),
    }
}

async fn clients(client: &Client) -> Result<Vec<ClientActivity>, Failure> {
    let found = facts::clients(client).await?;
    found.ok_or_else(|| {
        "no broker tells who is connected: Apache Kafka's do not, and dohle's tell those who may describe the cluster".into()
    })
}

fn one_client(name: &str, asked: &Asked) -> Result<(), String> {
    asked.connect.run(async |client| {
        let mut found = clients(client).await?;
        found.retain(|one| one.client_id == name);
        let answer = Answer::of(client::explain(name, &found), client::well(name));
        print(&answer, asked.output);
        if !asked.output.json && !found.is_empty() {
            rows(&found).print(asked.output);
        }
        Ok(())
    })
}

/// A line for each topic of a client.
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
    for one in clients {
        let topics = one.topics.iter().map(Some);
        let none = one.topics.is_empty().then_some(None);
        for topic in topics.chain(none) {
            rows.push(vec![
                json!(one.client_id),
                json!(one.user),
                json!(one.address),
                json!(one.software),
                json!(one.connections),
                json!(topic.map(|topic| &topic.topic)),
                json!(topic.map(|topic| topic.written_bytes_per_second)),
                json!(topic.map(|topic| topic.read_bytes_per_second)),
                json!(one.throttled_percent),
            ]);
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use dohle::explain::inside::TopicActivity;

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
            Some(What::Group { .. })
        ));
        assert!(parse("x").unwrap().partition.is_none());
        let before = parse("x --json topic a").unwrap();
        assert!(before.asked.output.json && matches!(before.what, Some(What::Partition { .. })));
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
c       User:a  10.0.0.1  -         2            t      5                        0                       0
c       User:a  10.0.0.1  -         2            -      -                        -                       0
";
        assert_eq!(
            rows(&[client(vec![topic]), client(Vec::new())]).table(),
            expected
        );
    }
}
