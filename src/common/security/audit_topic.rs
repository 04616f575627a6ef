//! The topic that holds the audit log, and its protection. The rules apply only while `audit.log.topic.enable` is true.

use crate::{Operation, ResourceType};

pub const AUDIT_TOPIC: &str = dohle_base::internal_topics::AUDIT;

/// Whether this operation is forbidden to all clients, including super users.
pub fn is_forbidden(operation: Operation, kind: ResourceType, name: &str) -> bool {
    if kind != ResourceType::Topic || name.len() != AUDIT_TOPIC.len() {
        return false;
    }
    match operation {
        // A name that differs only in `.` and `_` would collide with the topic, and so prevent its creation.
        Operation::Create => name.replace('.', "_") == AUDIT_TOPIC,
        Operation::Write | Operation::Alter | Operation::AlterConfigs | Operation::Delete => {
            name == AUDIT_TOPIC
        }
        _ => false,
    }
}

/// Whether this operation needs an explicit ACL even if `allow.everyone.if.no.acl.found` is set.
pub fn requires_acl(operation: Operation, kind: ResourceType, name: &str) -> bool {
    operation == Operation::Read && kind == ResourceType::Topic && name == AUDIT_TOPIC
}

#[cfg(test)]
mod tests {
    use super::*;
    use Operation::{Alter, AlterConfigs, Create, Delete, Describe, Read, Write};

    #[test]
    fn clients_can_only_describe_the_topic_or_read_it_with_an_acl() {
        for (operation, name, expected) in [
            (Read, AUDIT_TOPIC, (false, true)),
            (Describe, AUDIT_TOPIC, (false, false)),
            (Delete, AUDIT_TOPIC, (true, false)),
            (Write, AUDIT_TOPIC, (true, false)),
            (Alter, AUDIT_TOPIC, (true, false)),
            (AlterConfigs, AUDIT_TOPIC, (true, false)),
            (Create, AUDIT_TOPIC, (true, false)),
            (Create, "__dohle.audit", (true, false)),
            (Write, "__other_audit", (false, false)),
            (Read, "__other_audit", (false, false)),
        ] {
            let verdicts = (
                is_forbidden(operation, ResourceType::Topic, name),
                requires_acl(operation, ResourceType::Topic, name),
            );
            assert_eq!(verdicts, expected, "{operation:?} {name}");
        }
        assert!(!is_forbidden(Delete, ResourceType::Group, AUDIT_TOPIC));
    }
}
