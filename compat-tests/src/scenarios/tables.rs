//! Topics as Iceberg tables, end to end. `outside` and `table_bucket` use other projects' readers and catalogs, and all other tests use `table_scanner`.

mod change_events;
mod contents;
pub(super) mod fixture;
mod operations;
mod outside;
mod ownership;
mod retention;
mod table_bucket;

use super::Test;
use crate::object_stores::S3_NEEDS;

pub fn listed() -> Vec<Test> {
    let tests = [
        Test::new("tables::outside_readers_and_catalog", |_| outside::run())
            .needs(S3_NEEDS)
            .needs(&["java", "javac", "mvn", "python3"]),
        Test::new("tables::seaweedfs_table_bucket", |_| table_bucket::run()).needs(S3_NEEDS),
        Test::new("tables::backfill_skips_aborted_records", |_| {
            contents::backfill()
        }),
        Test::new("tables::kills_and_leader_changes", |_| contents::failover()),
        Test::new("tables::upserts_across_table_partitions", |_| {
            contents::upserts()
        }),
        Test::new("tables::leading_tombstones_and_reserved_names", |_| {
            contents::first_records()
        }),
        Test::new("tables::change_events_across_partitions", |_| {
            change_events::across_partitions()
        }),
        Test::new("tables::change_of_partition_count", |_| {
            change_events::added_partition()
        }),
        Test::new("tables::change_of_count_with_chosen_partitions", |_| {
            change_events::chosen_partitions()
        }),
        Test::new("tables::change_events_after_transforms", |_| {
            change_events::transformed()
        }),
        Test::new("tables::change_of_schema_source", |_| {
            change_events::fallback_registry()
        }),
        Test::new("tables::trim_waits_for_the_table", |_| retention::trim()),
        Test::new("tables::dead_letters", |_| contents::dead_letters()),
        Test::new("tables::small_files_are_merged_with_bounds", |_| {
            contents::merging()
        }),
        Test::new("tables::backfill_from_the_remote_tier", |_| {
            retention::remote_tier()
        }),
        Test::new("tables::retention_waits_up_to_its_limit", |_| {
            retention::waits()
        }),
        Test::new("tables::records_removed_while_disabled", |_| {
            retention::removed_while_disabled()
        }),
        Test::new("tables::deleted_and_recreated_topics", |_| {
            ownership::recreation()
        }),
        Test::new("tables::last_records_of_a_deleted_topic", |_| {
            retention::topic_deletion()
        }),
        Test::new("tables::a_copied_cluster_changes_nothing", |_| {
            ownership::copied_cluster()
        }),
        Test::new("tables::takeover_after_a_restore", |_| {
            ownership::restored_cluster()
        }),
        Test::new("tables::catalog_acls", |_| operations::acls()),
        Test::new("tables::metrics_command_explain_and_console", |_| {
            operations::monitoring()
        }),
    ];
    tests.into_iter().map(Test::ours_only).collect()
}
