//! The topic that holds the audit log, and the operations on it that no ACL or super user status can grant.

use crate::{Operation, ResourceType};

pub const AUDIT_TOPIC: &str = "__dohle_audit";

/// Whether clients are forbidden this operation. `is_enabled` is `audit.log.topic.enable`.
///
/// Creating and writing are always forbidden, so that no forged event can precede the first real one.
pub fn is_forbidden(
    operation: Operation,
    (kind, name): (ResourceType, &str),
    is_enabled: bool,
) -> bool {
    if kind != ResourceType::Topic || name.len() != AUDIT_TOPIC.len() {
        return false;
    }
    match operation {
        // A name that differs only in `.` and `_` would collide with the topic, and so prevent its creation.
        Operation::Create => name.replace('.', "_") == AUDIT_TOPIC,
        Operation::Write | Operation::Alter | Operation::AlterConfigs => name == AUDIT_TOPIC,
        Operation::Delete => is_enabled && name == AUDIT_TOPIC,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Operation::{Alter, AlterConfigs, Create, Delete, Describe, Read, Write};

    #[test]
    fn clients_can_only_read_the_topic_or_delete_it_once_it_is_disabled() {
        for (operation, name, when_enabled, when_disabled) in [
            (Read, AUDIT_TOPIC, false, false),
            (Describe, AUDIT_TOPIC, false, false),
            (Delete, AUDIT_TOPIC, true, false),
            (Write, AUDIT_TOPIC, true, true),
            (Alter, AUDIT_TOPIC, true, true),
            (AlterConfigs, AUDIT_TOPIC, true, true),
            (Create, AUDIT_TOPIC, true, true),
            (Create, "__dohle.audit", true, true),
            (Write, "__other_audit", false, false),
        ] {
            let resource = (ResourceType::Topic, name);
            let verdicts = [true, false].map(|on| is_forbidden(operation, resource, on));
            assert_eq!(verdicts, [when_enabled, when_disabled], "{operation:?}");
        }
        assert!(!is_forbidden(
            Delete,
            (ResourceType::Group, AUDIT_TOPIC),
            true
        ));
    }
}
