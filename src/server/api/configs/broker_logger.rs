//! This node's log levels as configs of the BROKER_LOGGER resource (KIP-412), for DescribeConfigs and IncrementalAlterConfigs.
//! Error messages match Kafka's `RuntimeLoggerManager`.

use std::collections::BTreeMap;

use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::logging::{LogLevels, ROOT};
use dohle_base::types::NodeId;
use dohle_controller::command::{AlterConfigOp, ApiError, OpType};
use dohle_data_plane::RequestContext;
use dohle_node::clients::audit_trail::change_log_level;

/// In Kafka's order.
const LEVELS: [&str; 6] = ["DEBUG", "ERROR", "FATAL", "INFO", "TRACE", "WARN"];

/// Applies all operations, or none if any is rejected.
pub(crate) fn alter(
    ctx: &RequestContext,
    name: &str,
    ops: &[AlterConfigOp],
    validate_only: bool,
) -> Result<(), ApiError> {
    check_name(ctx.node.id, name)?;
    let levels = &ctx.node.log_levels;
    for op in ops {
        check(levels, op)?;
    }
    if !validate_only {
        for op in ops {
            apply(levels, op);
        }
    }
    Ok(())
}

fn check_name(me: NodeId, name: &str) -> Result<(), ApiError> {
    let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    match name.parse::<i32>() {
        Err(_) => invalid(format!("Node id must be an integer, but it is: {name}")),
        Ok(id) if id != me.0 => invalid(format!(
            "Unexpected node id. Expected {me}, but received {id}"
        )),
        Ok(_) => Ok(()),
    }
}

fn check(levels: &LogLevels, op: &AlterConfigOp) -> Result<(), ApiError> {
    let logger = op.name.as_str();
    let exists = || match levels.exists(&module(logger)) {
        true => Ok(()),
        false => Err(ApiError::new(
            ErrorCode::InvalidConfig,
            format!("Logger {logger} does not exist!"),
        )),
    };
    match op.op {
        OpType::Set => {
            exists()?;
            let level = op.value.as_deref().unwrap_or_default();
            if LEVELS.contains(&level) {
                return Ok(());
            }
            Err(ApiError::new(
                ErrorCode::InvalidConfig,
                format!(
                    "Cannot set the log level of {logger} to {level} as it is not a supported log level. Valid log levels are {}",
                    LEVELS.join(", ")
                ),
            ))
        }
        OpType::Delete => {
            exists()?;
            if logger != ROOT {
                return Ok(());
            }
            Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "Removing the log level of the root logger is not allowed",
            ))
        }
        OpType::Append | OpType::Subtract => Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!(
                "{} operation is not allowed for the BROKER_LOGGER resource",
                op.op.name()
            ),
        )),
    }
}

fn apply(levels: &LogLevels, op: &AlterConfigOp) {
    let logger = &module(&op.name);
    match (op.op, op.value.as_deref()) {
        (OpType::Set, Some(level)) => {
            change_log_level(levels, logger, || levels.set(logger, level));
            dohle_base::warn!(logger, level, "log level changed");
        }
        (OpType::Delete, _) => {
            change_log_level(levels, logger, || levels.unset(logger));
            dohle_base::warn!(logger, "log level reset");
        }
        _ => {}
    }
}

/// Returns the level of each logger.
pub(crate) fn describe(
    ctx: &RequestContext,
    name: &str,
) -> Result<BTreeMap<String, &'static str>, ApiError> {
    let me = ctx.node.id;
    let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    match name.parse::<i32>() {
        _ if name.is_empty() => invalid("Broker id must not be empty".to_owned()),
        Err(_) => invalid(format!("Broker id must be an integer, but it is: {name}")),
        Ok(id) if id != me.0 => invalid(format!(
            "Unexpected broker id, expected {me} but received {name}"
        )),
        Ok(_) => Ok(with_dotted_names(&ctx.node.log_levels)),
    }
}

/// Lists each logger under a dotted name as well. Kafka's tool accepts only loggers that are listed, and rejects colons in a key.
fn with_dotted_names(levels: &LogLevels) -> BTreeMap<String, &'static str> {
    let loggers = levels.loggers().into_iter();
    let named = loggers.flat_map(|(name, level)| [(name.replace("::", "."), level), (name, level)]);
    named.collect_map()
}

fn module(logger: &str) -> String {
    logger.replace('.', "::")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logger_is_named_with_dots_or_with_colons() {
        let levels = LogLevels::detached("info").unwrap();
        for (name, level) in [("dohle.net", "DEBUG"), ("dohle::net", "WARN")] {
            let op = AlterConfigOp::set(name, level);
            assert_eq!(check(&levels, &op), Ok(()));
            apply(&levels, &op);
            let listed = with_dotted_names(&levels);
            assert_eq!([listed["dohle.net"], listed["dohle::net"]], [level; 2]);
        }
    }

    #[test]
    fn operations_are_refused_in_kafkas_words() {
        let levels = LogLevels::detached("info").unwrap();
        let rendered = |op, logger: &str, level: Option<&str>| {
            let op = AlterConfigOp {
                name: logger.into(),
                op,
                value: level.map(Into::into),
            };
            check(&levels, &op).err().map(|error| error.to_string())
        };
        use OpType::{Append, Delete, Set};
        assert_eq!(rendered(Set, "root", Some("DEBUG")), None);
        assert_eq!(rendered(Delete, "dohle::net", None), None);
        let table = [
            (
                Set,
                "kafka",
                Some("INFO"),
                "INVALID_CONFIG: Logger kafka does not exist!",
            ),
            (
                Set,
                "root",
                Some("LOUD"),
                "INVALID_CONFIG: Cannot set the log level of root to LOUD as it is not a supported log level. Valid log levels are DEBUG, ERROR, FATAL, INFO, TRACE, WARN",
            ),
            (
                Delete,
                "root",
                None,
                "INVALID_REQUEST: Removing the log level of the root logger is not allowed",
            ),
            (
                Append,
                "root",
                Some("INFO"),
                "INVALID_REQUEST: APPEND operation is not allowed for the BROKER_LOGGER resource",
            ),
        ];
        for (op, logger, level, expected) in table {
            assert_eq!(rendered(op, logger, level).unwrap(), expected);
        }
        assert_eq!(
            check_name(NodeId(1), "2").unwrap_err().to_string(),
            "INVALID_REQUEST: Unexpected node id. Expected 1, but received 2"
        );
    }
}
