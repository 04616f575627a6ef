//! `kafka-delete-records`: deletes the records before the offsets listed in a JSON file.

use std::collections::BTreeMap;

use dohle_base::types::TopicPartition;
use dohle_client::delete_records::delete_before;

use super::flags::{Given, Takes};
use super::{Ended, ask, client, java, json_file};
use crate::println_line;

pub const FLAGS: &[(&str, Takes)] = &[
    ("bootstrap-server", Takes::Value),
    ("command-config", Takes::Value),
    ("offset-json-file", Takes::Value),
];

pub fn run(given: &Given) -> Result<(), Ended> {
    given.needs(&["bootstrap-server", "offset-json-file"])?;
    let offsets = offsets(given.text("offset-json-file").unwrap_or_default())?;
    let client = client(given)?;
    ask(async {
        println_line("Executing records delete operation");
        let begins = delete_before(&client, &offsets).await?;
        println_line("Records delete operation completed:");
        for (partition, begin) in begins {
            let what = match begin {
                Ok(begin) => format!("low_watermark: {begin}"),
                Err(refusal) => format!("error: {}", java::exception(&refusal)),
            };
            println_line(&format!("partition: {partition}\t{what}"));
        }
        Ok(())
    })
}

fn offsets(path: &str) -> Result<BTreeMap<TopicPartition, i64>, Ended> {
    let file = json_file::read(path)?;
    let file = file.ok_or_else(|| Ended::failed("The input string is not a valid JSON"))?;
    json_file::check_version(&file)?;
    let partitions = file.get("partitions").and_then(|list| list.as_array());
    let partitions = partitions.ok_or_else(|| Ended::failed("Missing partitions field"))?;
    let entries = partitions.iter().map(|entry| {
        let partition = json_file::partition(entry)?;
        Ok((partition, json_file::integer(entry, "offset")?))
    });
    let entries: Vec<(TopicPartition, i64)> = entries.collect::<Result<_, Ended>>()?;
    let twice = json_file::twice(entries.iter().map(|(partition, _)| partition));
    match twice.is_empty() {
        true => Ok(entries.into_iter().collect()),
        false => Err(Ended::failed(format!(
            "Offset json file contains duplicate topic partitions: {}",
            twice.join(",")
        ))),
    }
}
