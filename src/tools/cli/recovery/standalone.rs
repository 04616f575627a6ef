//! `dohle standalone`: makes a stopped node the only voter after the other voters or its own metadata are lost.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use dohle_base::config::BrokerConfig;
use dohle_command::terminal::{print_text, println_line};
use dohle_controller::table_owner::TableOwner;
use dohle_standalone::RecoveredNode;
use dohle_tiered_commands::standalone::{BucketPlan, TakeOverArgs};

use crate::launch::as_owner;

/// Writes nothing without confirmation.
pub(crate) fn run(
    config: &BrokerConfig,
    confirmed: bool,
    bucket: TakeOverArgs,
) -> Result<(), String> {
    if let Some(outcome) = rerun_as_owner(config) {
        return outcome;
    }
    let mut survivor = RecoveredNode::open(config).map_err(|error| error.to_string())?;
    print_text(&survivor.describe());
    let bucket = BucketPlan::new(config, &survivor, bucket)?;
    if !confirmed {
        return Err("nothing was changed: confirm with --yes".to_owned());
    }
    if bucket.is_unreachable() {
        survivor = survivor.with_stale_tiers();
    }
    let has_cluster = survivor.has_cluster();
    let image = survivor.image().map_err(|error| error.to_string())?;
    let mut records = bucket.begin()?;
    records.extend(TableOwner::removal(&image));
    let appended = survivor.stand_alone_with(records);
    for line in appended.map_err(|error| error.to_string())? {
        dohle_command::terminal::print_warning(&line);
    }
    let noted =
        dohle_broker::offline_audit::leave_note(&config.log_dirs, "standalone", "local metadata");
    bucket.finish().and(noted)?;
    println_line(&format!("done; you can now start node {}", config.node_id));
    if has_cluster {
        println_line(crate::storage::retention::NEXT_STEP);
    }
    Ok(())
}

/// Runs the command again as the owner of the log directories, if it was started by root. Files that root writes would lock out the node's own user.
pub(crate) fn rerun_as_owner(config: &BrokerConfig) -> Option<Result<(), String>> {
    let of_another = |dir: &&PathBuf| dir.metadata().is_ok_and(|found| found.uid() != 0);
    let dir = config.log_dirs.first().filter(of_another)?;
    let words: Vec<_> = std::env::args_os().skip(1).collect();
    rustix::process::geteuid()
        .is_root()
        .then(|| as_owner::run(dir, &words))
}
