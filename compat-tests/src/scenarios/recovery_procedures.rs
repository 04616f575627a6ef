//! Runs the procedures of `docs/recovery.md` and `docs/restore-topic.md`, and compares the records, offsets and timestamps with those that were acknowledged.
//!
//! The tests take their commands from the pages. They add only the node's address, the placeholders' values, and `--yes` where an operator would type it.

mod clients;
mod clusters;
pub(super) mod fixture;
mod lockout;
mod page;
mod temporary_node;
mod topics;

use anyhow::{Context as _, Result, ensure};

use self::page::Section;
use super::Test;
use crate::object_stores::S3_NEEDS;

type Named = (&'static str, fn() -> Result<()>);

const PROCEDURES: &[Named] = &[
    ("two_takeovers_of_the_bucket", clusters::two_takeovers),
    ("a_copy_of_the_bucket", clusters::copied_bucket),
    ("a_backup_of_a_node", clusters::node_backup),
    ("a_disk_and_a_majority", clusters::disk_and_majority),
    ("lost_metadata", clusters::lost_metadata),
    ("a_config_that_locks_out", lockout::dynamic_config),
    ("acls_that_lock_out", lockout::acls),
    ("a_deleted_topic", topics::deleted_topic),
    ("deleted_records", topics::deleted_records),
    ("a_short_retention", topics::short_retention),
    ("a_topic_of_another_cluster", topics::other_cluster),
    ("a_paused_consumer_rewinds", clients::paused_consumer),
    ("consumers_of_a_loading_topic", clients::loading_topic),
    ("a_reverse_link_ends", clients::reverse_link),
    ("a_restore_hides_names", clients::hidden_names),
    ("a_temporary_node", temporary_node::from_the_bucket),
    (
        "a_node_backup_as_source",
        temporary_node::from_a_node_backup,
    ),
    ("strays_of_one_node", topics::strays_of_one_node),
    ("strays_of_a_cluster", topics::strays_of_a_cluster),
    ("missing_and_damaged_objects", topics::objects),
    ("damaged_records_are_restored", topics::restored_records),
    ("a_damaged_file_is_replaced", topics::replaced_file),
    ("damaged_records_are_skipped", topics::skipped_records),
];

/// Each heading of the pages, the number of commands that its section mentions, and the tests that run its procedure.
#[rustfmt::skip]
const SECTIONS: &[(&str, usize, &[&str])] = &[
    ("Recovery", 2, &["recovery::missing_and_damaged_objects", "recovery::a_disk_and_a_majority"]),
    ("A disk", 2, &["recovery::a_disk_and_a_majority"]),
    ("The last in-sync replica", 4, &["manual::docs/node-backup", "tiered::explain_reports_the_backup"]),
    ("Records that are damaged on every replica", 2, &["recovery::damaged_records_are_restored", "recovery::a_damaged_file_is_replaced", "recovery::damaged_records_are_skipped", "damage::skip_keeps_transaction_outcomes"]),
    ("An object in the bucket", 2, &["recovery::missing_and_damaged_objects"]),
    ("Restore a topic", 9, &["recovery::a_deleted_topic", "recovery::deleted_records", "recovery::a_short_retention", "recovery::a_topic_of_another_cluster", "topic_restore::a_wrong_cleanup_policy", "topic_restore::a_disabled_tier"]),
    ("Choose which deleted records come back", 0, &["topic_restore::earlier_deletions_stay_deleted"]),
    ("Keep the records of a recreated topic", 0, &["topic_restore::a_recreated_topic_is_merged"]),
    ("How a topic is restored", 0, &["topic_restore::an_incomplete_backup_changes_nothing", "topic_restore::a_cancelled_restore_changes_nothing", "topic_restore::swap_needs_room_on_every_broker", "topic_restore::swap_uses_the_bucket_for_damaged_files", "recovery::consumers_of_a_loading_topic"]),
    ("Permissions for a topic restore", 0, &["topic_restore::permissions_and_audit_events", "recovery::a_restore_hides_names"]),
    ("Clients of a restored topic", 0, &["topic_restore::a_mirror_continues_or_is_explained", "recovery::a_deleted_topic", "recovery::deleted_records", "recovery::a_paused_consumer_rewinds", "recovery::consumers_of_a_loading_topic"]),
    ("A topic, through a temporary node", 6, &["recovery::a_temporary_node", "recovery::a_node_backup_as_source", "recovery::a_versioned_bucket"]),
    ("A topic's metadata", 2, &["recovery::strays_of_one_node", "recovery::strays_of_a_cluster"]),
    ("A setting that locks you out", 2, &["recovery::a_config_that_locks_out", "recovery::acls_that_lock_out"]),
    ("The metadata", 4, &["recovery::lost_metadata", "metadata_recovery::a_flipped_bit_loses_nothing", "metadata_recovery::deleted_metadata_stops_the_node"]),
    ("A majority of the voters", 2, &["recovery::a_disk_and_a_majority"]),
    ("All nodes, with a node's backup", 2, &["recovery::a_backup_of_a_node", "manual::docs/node-backup"]),
    ("All nodes, with the bucket", 3, &["manual::docs/backup", "recovery::a_copy_of_the_bucket", "recovery::two_takeovers_of_the_bucket", "tiered::a_restore_skips_missing_objects"]),
    ("After a restore", 6, &["recovery::a_backup_of_a_node", "recovery::a_disk_and_a_majority", "recovery::two_takeovers_of_the_bucket"]),
    ("Take the bucket over", 6, &["recovery::a_backup_of_a_node", "tiered::a_takeover_can_be_undone"]),
    ("Take the tables over", 2, &["recovery::a_backup_of_a_node"]),
    ("Restart the clients", 1, &["restore::whole_cluster"]),
    ("The retention hold", 7, &["recovery::lost_metadata", "retention_hold::nothing_expires_until_it_is_resumed"]),
];

pub fn listed() -> Vec<Test> {
    let test = |&(name, run): &Named| Test::new(format!("recovery::{name}"), move |_| run());
    let versioned = test(&("a_versioned_bucket", temporary_node::from_earlier_versions));
    let all = PROCEDURES
        .iter()
        .map(test)
        .chain([versioned.needs(S3_NEEDS)]);
    all.map(Test::ours_only).collect()
}

/// Checks `SECTIONS` against the pages and against all other `tests`.
pub fn coverage(tests: &[Test]) -> Test {
    let names: Vec<String> = tests.iter().map(|test| test.name.clone()).collect();
    let run = move |_: &str| check_coverage(&names);
    Test::new("recovery_page::every_section_has_a_test", run).ours_only()
}

fn check_coverage(tests: &[String]) -> Result<()> {
    let sections = Section::all()?;
    for section in &sections {
        let (heading, commands) = (&section.heading, section.commands());
        let entry = SECTIONS.iter().find(|(name, ..)| name == heading);
        let (_, count, names) = entry.with_context(|| {
            format!("no test covers the section {heading:?}: write one, and add it to SECTIONS")
        })?;
        ensure!(
            commands.len() == *count,
            "{heading:?} had {count} commands, and now has {commands:#?}. Test any new one, and update SECTIONS"
        );
        for name in *names {
            let exists = tests.iter().any(|test| test == name);
            ensure!(exists, "{heading:?} relies on the missing test {name}");
        }
    }
    ensure!(
        sections.len() == SECTIONS.len(),
        "SECTIONS has a heading that the pages lack"
    );
    // The election runs as part of the manual, which has no terminal to confirm it.
    let election = Section::named("The last in-sync replica")?.find("dohle elect")?;
    ensure!(
        page::read("node-backup.md")?.contains(&format!(
            "\n{} --yes\n",
            election.replace("HOST", "kafka-1")
        )),
        "docs/node-backup.md does not run {election}"
    );
    Ok(())
}
