//! `kafka-delete-records`: deletes the records before the offsets listed in a JSON file.

use std::collections::BTreeMap;

use dohle_base::cold::CollectMap;
use dohle_base::types::TopicPartition;
use dohle_client::delete_records::delete_before;
use dohle_command::terminal::println_line;

use super::flags::{Arity, ToolArgs};
use super::{ToolExit, client, java, json_file, run_async};

pub const FLAGS: &[(&str, Arity)] = &[
    ("bootstrap-server", Arity::Value),
    ("command-config", Arity::Value),
    ("offset-json-file", Arity::Value),
];

pub fn run(args: &ToolArgs) -> Result<(), ToolExit> {
    args.needs(&["bootstrap-server", "offset-json-file"])?;
    let offsets = offsets(args.text("offset-json-file").unwrap_or_default())?;
    let client = client(args)?;
    run_async(async {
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

fn offsets(path: &str) -> Result<BTreeMap<TopicPartition, i64>, ToolExit> {
    let file = json_file::read(path)?;
    let file = file.ok_or_else(|| ToolExit::failed("The input string is not a valid JSON"))?;
    json_file::check_version(&file)?;
    let partitions = file.get("partitions").and_then(|list| list.as_array());
    let partitions = partitions.ok_or_else(|| ToolExit::failed("Missing partitions field"))?;
    let entries = partitions.iter().map(|entry| {
        let partition = json_file::partition(entry)?;
        Ok((partition, json_file::integer(entry, "offset")?))
    });
    let entries: Vec<(TopicPartition, i64)> = entries.collect::<Result<_, ToolExit>>()?;
    let twice = json_file::duplicate_partitions(entries.iter().map(|(partition, _)| partition));
    match twice.is_empty() {
        true => Ok(entries.into_iter().collect_map()),
        false => Err(ToolExit::failed(format!(
            "Offset json file contains duplicate topic partitions: {}",
            twice.join(",")
        ))),
    }
}
