//! The metrics of Iceberg tables.

dohle_base::service_metrics! {
    after TRANSACTION_MARKERS, position 50;
    TABLE_LAG: Gauge "dohle_table_lag" ["topic"] "Offsets of the topic that its Iceberg table has yet to commit; an upper bound until the table has been loaded. Only a table's committer reports the table's metrics";
    TABLE_LAG_SECONDS: Gauge "dohle_table_lag_seconds" ["topic"] "Time since the table last had all records of its topic, or since its committer started if the table has not caught up since";
    TABLE_COMMIT_INTERVAL_SECONDS: Gauge "dohle_table_commit_interval_seconds" ["topic"] "The topic's iceberg.commit.interval.ms";
    TABLE_ROWS: Gauge "dohle_table_rows" ["topic"] "Rows in the table";
    TABLE_FILES: Gauge "dohle_table_files" ["topic"] "Data files in the table's current snapshot";
    TABLE_SIZE_BYTES: Gauge "dohle_table_size_bytes" ["topic"] "Size of the files in the table's current snapshot";
    TABLE_DEAD_LETTERS: Gauge "dohle_table_dead_letters" ["topic"] "Records written to the dead-letter table over the table's lifetime";
    TABLE_MISSING_OFFSETS: Gauge "dohle_table_missing_offsets" ["topic"] "Offsets that were deleted from the log before they reached the table, over the table's lifetime";
    TABLE_FAILING: Gauge "dohle_table_failing" ["topic"] "1 while the table cannot be updated";
    TABLE_ERRORS: Counter "dohle_table_errors_total" ["topic"] "Failed attempts to update the table";
}
