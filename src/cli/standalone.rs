//! `dohle standalone`: makes a stopped node the only voter after the other voters are permanently lost.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use dohle_base::config::BrokerConfig;
use dohle_runtime::ensemble::standalone::RecoveredNode;

use super::{as_owner, print_text, println_line};

/// Nothing is written before it is confirmed.
pub(crate) fn run(config: &BrokerConfig, confirmed: bool) -> Result<(), String> {
    // Files that root wrote would keep the server's own user out.
    let of_another = |dir: &&PathBuf| dir.metadata().is_ok_and(|found| found.uid() != 0);
    if let Some(dir) = config.log_dirs.first().filter(of_another)
        && rustix::process::geteuid().is_root()
    {
        let words: Vec<_> = std::env::args_os().skip(1).collect();
        return as_owner::run(dir, &words);
    }
    let survivor = RecoveredNode::open(config).map_err(|error| error.to_string())?;
    print_text(&survivor.describe());
    if !confirmed {
        return Err("nothing was changed: confirm with --yes".to_owned());
    }
    survivor.stand_alone().map_err(|error| error.to_string())?;
    println_line(&format!("done; you can now start node {}", config.node_id));
    println_line(crate::retention::NEXT_STEP);
    Ok(())
}
