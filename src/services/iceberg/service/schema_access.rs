//! Decides whether a table may decode a schema. A table's columns show the schema to everyone who may read its topic. Pure.
//!
//! A record does not name its producer. A schema of another subject is therefore safe only if every possible producer could have published it
//! anyway, or if every possible reader may describe it.
//!
//! A change of ACLs must not change a table's rows for good, so a partition waits at any other schema.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use dohle_security::acl::AclSet;
use dohle_security::authorizer::Requester;
use dohle_security::user_groups::UserGroups;
use dohle_security::{Authorizer, Operation, Principal, ResourceType};

/// Only wildcards match this name.
const UNNAMED: &str = "\0";

/// `subjects` are those that have the schema, and `listed` is `iceberg.schema.subjects`. The cost grows with the number of ACLs.
pub(crate) fn may_decode(
    (authorizer, acls): (&Authorizer, &AclSet),
    topic: &str,
    subjects: &[String],
    listed: &[String],
) -> bool {
    let is_listed = |subject: &str| {
        listed.iter().any(|entry| match entry.strip_suffix('*') {
            Some(prefix) => subject.starts_with(prefix),
            None => subject == entry,
        })
    };
    let is_open = |subject: &String| is_of_topic(subject, topic) || is_listed(subject);
    if !authorizer.is_on() || is_listed("*") || subjects.iter().any(is_open) {
        return true;
    }
    let users = possible_users(acls);
    let [writers, readers] = [Operation::Write, Operation::Read].map(|operation| {
        let users = users.iter().map(|(principal, host)| Requester {
            principal,
            host: *host,
        });
        let users = users
            .filter(|user| authorizer.allows(acls, *user, operation, (ResourceType::Topic, topic)));
        users.collect::<Vec<_>>()
    });
    let may_describe = |user: &Requester<'_>| {
        subjects
            .iter()
            .any(|subject| authorizer.allows_subject(acls, *user, Operation::Describe, subject))
    };
    let all_may = |users: &[Requester<'_>]| !users.is_empty() && users.iter().all(may_describe);
    all_may(&writers) || all_may(&readers) || writers.is_empty() && readers.is_empty()
}

/// Only in the default context do the ACLs of a topic cover its subjects.
fn is_of_topic(subject: &str, topic: &str) -> bool {
    matches!(subject.strip_prefix(topic), Some("-key" | "-value"))
}

/// Whether `TopicRecordNameStrategy` uses the subject for this topic. A record name has no dash, so no other topic can claim it.
pub(crate) fn is_of_record_in(subject: &str, topic: &str) -> bool {
    subject
        .rsplit_once('-')
        .is_some_and(|(own, _)| own == topic)
}

/// One user for each principal and host that an ACL on topics or subjects names, and one that no ACL names.
fn possible_users(acls: &AclSet) -> Vec<(Principal, IpAddr)> {
    let of_topics = acls
        .iter()
        .filter(|acl| acl.resource == ResourceType::Topic);
    let mut named: BTreeSet<(&str, &str)> = of_topics
        .map(|acl| (acl.principal.as_str(), acl.host.as_str()))
        .collect();
    named.insert(("User:*", "*"));
    let user = |(principal, host): (&str, &str)| {
        let principal = match principal.split_once(':')? {
            ("User", "*") => Principal::user(UNNAMED),
            ("User", name) => Principal::user(name),
            ("Group", name) => Principal::user(UNNAMED).with_groups(UserGroups::new([name]).ok()?),
            _ => return None,
        };
        let address = host
            .split('/')
            .next()
            .and_then(|address| address.parse().ok());
        Some((principal, address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())))
    };
    named.into_iter().filter_map(user).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_security::acl::{Acl, PatternType, Permission};

    fn allows(grants: &[(&str, Operation, &str)], subject: &str, listed: &[&str]) -> bool {
        let mut acls = AclSet::default();
        for (principal, operation, name) in grants {
            acls.insert(Acl {
                resource: ResourceType::Topic,
                pattern: PatternType::Literal,
                name: (*name).to_owned(),
                principal: (*principal).to_owned(),
                host: "*".to_owned(),
                operation: *operation,
                permission: Permission::Allow,
            });
        }
        let listed: Vec<String> = listed.iter().map(|entry| (*entry).to_owned()).collect();
        let authorizer = Authorizer::standard("User:admin", false);
        may_decode((&authorizer, &acls), "t", &[subject.to_owned()], &listed)
    }

    #[test]
    fn a_foreign_schema_needs_all_writers_or_all_readers() {
        use Operation::{Describe, Read, Write};
        let (writes, reads) = (("User:w", Write, "t"), ("User:r", Read, "t"));
        let describes = |user| (user, Describe, "subject:secret");
        for (grants, expected) in [
            (&[writes, reads][..], false),
            (&[writes], false),
            (&[writes, reads, describes("User:w")], true),
            (&[writes, reads, describes("User:r")], true),
            (&[writes, reads, describes("User:other")], false),
            (
                &[writes, reads, describes("User:w"), ("User:*", Write, "t")],
                false,
            ),
            (
                &[writes, reads, describes("User:w"), ("Group:g", Write, "t")],
                false,
            ),
            (&[reads], false),
            (&[], true),
        ] {
            assert_eq!(allows(grants, "secret", &[]), expected, "{grants:?}");
        }
    }

    #[test]
    fn the_subject_of_a_record_belongs_to_one_topic() {
        assert!(is_of_record_in("eu-orders-com.example.Order", "eu-orders"));
        assert!(!is_of_record_in("eu-orders-com.example.Order", "eu"));
        assert!(!is_of_record_in("com.example.Order", "eu"));
    }

    #[test]
    fn the_subjects_of_the_topic_and_listed_ones_need_no_acl() {
        let grants = [("User:w", Operation::Write, "t")];
        for (subject, listed, expected) in [
            ("t-value", &[][..], true),
            (":.staging:t-key", &[], false),
            ("t-other-value", &[], false),
            ("com.example.Order", &["com.example.*"], true),
            ("com.example.Order", &["com.example"], false),
        ] {
            assert_eq!(allows(&grants, subject, listed), expected, "{subject}");
        }
    }
}
