//! `kafka-get-offsets`: prints the earliest or latest offsets of partitions, or their offsets at a timestamp.

use std::collections::BTreeMap;

use dohle_base::cold::ColdSort;
use dohle_base::types::TopicPartition;
use dohle_client::When;
use dohle_command::terminal::print_text;
use regex::Regex;

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, print_plain_error, run_async, topic_pattern};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("topic", Arity::Value),
    ("partitions", Arity::Value),
    ("topic-partitions", Arity::Value),
    ("time", Arity::Value),
    ("exclude-internal-topics", Arity::Nothing),
];

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    let failed = |ended: ToolExit| match ended.is_usage() {
        true => ended,
        false => ToolExit::failed(format!("Error occurred: {}", ended.message)),
    };
    args.needs(&["bootstrap-server"])?;
    args.once(&["topic", "partitions", "topic-partitions", "time"])?;
    let when = when(args.text("time").unwrap_or("latest")).map_err(failed)?;
    let rules = rules(args).map_err(failed)?;
    let client = client(args)?;
    let done = run_async(async {
        let mut leaders = BTreeMap::new();
        for topic in client.metadata(None, false).await?.topics {
            let name = topic.name.as_ref().map_or("", |name| name.as_str());
            if topic.is_internal && args.has("exclude-internal-topics") {
                continue;
            }
            for state in &topic.partitions {
                let index = state.partition_index;
                if rules.iter().any(|rule| rule.fits(name, index)) {
                    leaders.insert(TopicPartition::new(name, index), state.leader_id.0);
                }
            }
        }
        if leaders.is_empty() {
            return Err(ToolExit::failed(
                "Could not match any topic-partitions with the specified filters",
            ));
        }
        let mut lines = Vec::new();
        for (partition, found) in client.offsets(&leaders, when, false).await? {
            match found {
                Ok(found) if found.offset >= 0 => {
                    let TopicPartition { topic, partition } = &partition;
                    lines.push((
                        format!("{topic}-{}", partition.0),
                        format!("{topic}:{}:{}\n", partition.0, found.offset),
                    ));
                }
                Ok(_) => {}
                Err(refusal) => print_plain_error(&format!(
                    "Skip getting offsets for topic-partition {partition} due to error: {refusal}"
                )),
            }
        }
        // Sort as text, so that partition 10 comes before 2.
        lines.cold_sort();
        let lines = lines.into_iter().map(|(_, line)| line);
        print_text(&lines.collect::<String>());
        Ok(())
    });
    done.map_err(failed)
}

fn when(text: &str) -> Result<When, ToolExit> {
    let malformed = || {
        ToolExit::failed(format!(
            "Malformed time argument {text}. Please use -1 or latest / -2 or earliest / -3 or max-timestamp / -4 or earliest-local / -5 or latest-tiered / -6 or earliest-pending-upload, or a specified long format timestamp"
        ))
    };
    Ok(match text {
        "latest" | "-1" => When::End,
        "earliest" | "-2" => When::Start,
        // The protocol uses these special timestamps.
        "earliest-local" => When::Time(-4),
        "latest-tiered" => When::Time(-5),
        "earliest-pending-upload" => When::Time(-6),
        "max-timestamp" | "-3" => When::Newest,
        other => When::Time(other.parse().map_err(|_| malformed())?),
    })
}

/// A topic and partition selector, such as `topic:0-3`.
#[derive(Debug)]
struct Rule {
    topic: Regex,
    /// Half-open ranges.
    partitions: Vec<(i32, i32)>,
}

impl Rule {
    fn new(topic: &str, partitions: Vec<(i32, i32)>) -> Result<Self, ToolExit> {
        let topic = if topic.is_empty() { ".*" } else { topic };
        Ok(Self {
            topic: topic_pattern(topic)?,
            partitions,
        })
    }

    fn fits(&self, topic: &str, partition: i32) -> bool {
        let mut ranges = self.partitions.iter();
        ranges.any(|(from, to)| (*from..*to).contains(&partition)) && self.topic.is_match(topic)
    }
}

fn range(text: &str) -> Option<(i32, i32)> {
    let number = |text: &str, default| match text {
        "" => Some(default),
        text => text.parse().ok(),
    };
    match text.split_once('-') {
        Some((from, to)) => Some((number(from, 0)?, number(to, i32::MAX)?)),
        None if text.is_empty() => Some((0, i32::MAX)),
        None => {
            let partition: i32 = text.parse().ok()?;
            Some((partition, partition.checked_add(1)?))
        }
    }
}

fn rules(args: &ToolArgs) -> Result<Vec<Rule>, ToolExit> {
    let Some(list) = args.text("topic-partitions") else {
        let list = args.text("partitions").unwrap_or_default();
        let partitions = list.split(',').map(|partition| {
            let wrong = || ToolExit::failed(format!(
                "--partitions expects a comma separated list of numeric partition ids, but received: {list}"
            ));
            range(partition).filter(|_| !partition.contains('-')).ok_or_else(wrong)
        });
        let topic = args.text("topic").unwrap_or_default();
        return Ok(vec![Rule::new(
            topic,
            partitions.collect::<Result<_, _>>()?,
        )?]);
    };
    if args.has("topic") || args.has("partitions") {
        return Err(ToolExit::failed(
            "--topic-partitions cannot be used with --topic or --partitions",
        ));
    }
    let rules = list.split(',').map(|rule| {
        let (topic, partitions) = rule.split_once(':').unwrap_or((rule, ""));
        let partitions = range(partitions);
        let wrong = || ToolExit::failed(format!("Invalid rule specification: {rule}"));
        Rule::new(topic, vec![partitions.ok_or_else(wrong)?])
    });
    rules.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_chosen_as_by_kafka() {
        let table = [
            ("", "any", 7, true),
            ("--topic a.*", "ab", 0, true),
            ("--topic a", "ab", 0, false),
            ("--topic a --partitions 0,2", "a", 2, true),
            ("--topic a --partitions 0,2", "a", 1, false),
            ("--topic-partitions a:0-2,b", "a", 1, true),
            ("--topic-partitions a:0-2,b", "a", 2, false),
            ("--topic-partitions a:0-2,b", "b", 9, true),
            ("--topic-partitions :3-", "x", 3, true),
            ("--topic-partitions x:-3", "x", 3, false),
        ];
        for (words, topic, partition, expected) in table {
            let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
            let rules = rules(&ToolArgs::parse(FLAGS, &words).unwrap()).unwrap();
            let fits = rules.iter().any(|rule| rule.fits(topic, partition));
            assert_eq!(fits, expected, "{words:?} {topic}-{partition}");
        }
        assert_eq!(when("-2"), Ok(When::Start));
        assert_eq!(when("17"), Ok(When::Time(17)));
        assert!(
            when("soon")
                .unwrap_err()
                .message
                .starts_with("Malformed time")
        );
    }
}
