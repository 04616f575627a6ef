//! The metrics of the schema registry.

dohle_base::service_metrics! {
    after FETCH_SESSIONS, position 10;
    REGISTRY_REQUESTS: Counter "dohle_registry_requests_total" [] "HTTP requests to the schema registry";
    REGISTRY_ERRORS: Counter "dohle_registry_errors_total" [] "Schema registry requests that failed with a status of 500 or above";
    REGISTRY_SCHEMAS: Gauge "dohle_registry_schemas" [] "Schema versions, including soft-deleted ones, as of the last use of the registry on this broker";
    REGISTRY_SUBJECTS: Gauge "dohle_registry_subjects" [] "Subjects that are not deleted, as of the last use of the registry on this broker";
    REGISTRY_BYTES: Gauge "dohle_registry_bytes" [] "Estimated memory of the schema registry (see schema.registry.max.bytes)";
    REGISTRY_SKIPPED_RECORDS: Gauge "dohle_registry_skipped_records" [] "Records in _schemas that are unknown, unreadable, or lost a race between Redpanda writers";
    REGISTRY_REJECTED_RECORDS: Counter "dohle_registry_rejected_records_total" [] "Produced records that failed schema validation";
}
