//! The options of the audit log. The topic's retention is an option of the core, which defines all internal topics.

use std::path::PathBuf;

use dohle_base::config::Valid::{Any, AtLeast};
use dohle_base::config::service_options::{Violation, require};
use dohle_base::config::{AuthorizerClass, BrokerConfig};

dohle_base::service_options! {
    /// The typed values of the audit log's options.
    pub struct OPTIONS as AuditOptions {
        after "http.oidc.scopes" {
            audit_log_file: Option<PathBuf> = "audit.log.file" "" Any, None, ReadOnly, "The file to which this node appends its audit log, one JSON object per line. Its directory must exist. If unset, no audit file is written.";
            audit_log_file_max_bytes: i64 = "audit.log.file.max.bytes" "104857600" AtLeast(-1), Bytes, ReadOnly, "The size at which audit.log.file is rotated; at least 1048576. Set it to -1 if another tool, such as logrotate, rotates the file.";
            audit_log_file_max_backups: i32 = "audit.log.file.max.backups" "10" AtLeast(1), None, ReadOnly, "The number of rotated audit files to keep.";
            audit_log_topic_enable: bool = "audit.log.topic.enable" "false" Any, None, ReadOnly, Uniform(True), "Whether brokers write their audit log to the topic __dohle_audit, which clients cannot change. Requires authorizer.class.name. Set it on every node.";
        }
        after "audit.log.topic.retention.ms" {
            audit_log_summary_interval_ms: i64 = "audit.log.summary.interval.ms" "60000" AtLeast(1000), Ms, ReadOnly, "The window within which the audit log counts the repetitions of an event instead of writing each one.";
        }
    }
    requires check;
}

fn check(config: &BrokerConfig) -> Result<(), Violation> {
    let options = AuditOptions::of(config);
    require(
        !(0..1 << 20).contains(&options.audit_log_file_max_bytes),
        "audit.log.file.max.bytes",
        "must be -1 or at least 1048576",
    )?;
    if !options.audit_log_topic_enable {
        return Ok(());
    }
    require(
        config.authorizer_class_name == AuthorizerClass::Standard,
        "authorizer.class.name",
        "must be set when audit.log.topic.enable is true, because every client could otherwise read the audit log",
    )?;
    require(
        config.process_roles != ["controller"] || options.audit_log_file.is_some(),
        "audit.log.file",
        "must be set on a controller that is not a broker, because such a node cannot write to the audit topic",
    )
}
