//! The metrics of the audit log.

dohle_base::service_metrics! {
    after FETCH_SESSIONS, position 20;
    AUDIT_WRITTEN: Counter "dohle_audit_written_events_total" ["destination"] "Audit events that were written; a summary counts as one";
    AUDIT_DROPPED: Counter "dohle_audit_dropped_events_total" ["destination"] "Audit events that were lost because the queue was full";
    AUDIT_WRITE_ERRORS: Counter "dohle_audit_write_errors_total" ["destination"] "Failed attempts to write the audit log";
    AUDIT_QUEUED_BYTES: Gauge "dohle_audit_queued_bytes" ["destination"] "The size of the audit events that wait to be written";
}
