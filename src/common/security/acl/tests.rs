//! Table-driven tests of what ACLs allow.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// Parses `allow User:a read topic t`, optionally followed by a host. A name that ends in `*` is a prefix.
fn acl(text: &str) -> Acl {
    let words: Vec<&str> = text.split(' ').collect();
    let (pattern, name) = match words[4].strip_suffix('*') {
        Some(prefix) if !prefix.is_empty() => (PatternType::Prefixed, prefix),
        _ => (PatternType::Literal, words[4]),
    };
    Acl {
        resource: match words[3] {
            "topic" => ResourceType::Topic,
            _ => ResourceType::Group,
        },
        pattern,
        name: name.to_owned(),
        principal: words[1].to_owned(),
        host: (*words.get(5).unwrap_or(&"*")).to_owned(),
        operation: operation(words[2]),
        permission: match words[0] {
            "allow" => Permission::Allow,
            _ => Permission::Deny,
        },
    }
}

fn operation(text: &str) -> Operation {
    match text {
        "all" => Operation::All,
        "read" => Operation::Read,
        "write" => Operation::Write,
        "describe" => Operation::Describe,
        "alter-configs" => Operation::AlterConfigs,
        "describe-configs" => Operation::DescribeConfigs,
        other => panic!("{other}"),
    }
}

fn set(acls: &[&str]) -> AclSet {
    let mut set = AclSet::default();
    for text in acls {
        set.insert(acl(text));
    }
    set
}

fn verdict(set: &AclSet, operation_name: &str, name: &str) -> Verdict {
    let request = AccessRequest {
        principal: "User:a",
        host: IpAddr::from([10, 1, 2, 3]),
        operation: operation(operation_name),
    };
    set.verdict(&request, ResourceType::Topic, name)
}

#[test]
fn entries_allow_and_deny() {
    use Verdict::*;
    let table: &[(&[&str], &str, Verdict)] = &[
        (&[], "read", Unknown),
        (&["allow User:a read group t"], "read", Unknown),
        (&["allow User:a read topic t"], "read", Allowed),
        (&["allow User:a read topic t"], "write", Denied),
        (&["allow User:a read topic t"], "describe", Allowed),
        (&["allow User:b read topic t"], "read", Denied),
        (&["allow User:* read topic t"], "read", Allowed),
        (&["allow User:a all topic *"], "write", Allowed),
        (
            &["allow User:a alter-configs topic t"],
            "describe-configs",
            Allowed,
        ),
        (
            &["allow User:a read topic t", "deny User:* read topic *"],
            "read",
            Denied,
        ),
        (
            &["allow User:a all topic t", "deny User:a read topic t"],
            "describe",
            Allowed,
        ),
        (
            &["allow User:a all topic t", "deny User:a all topic t"],
            "describe",
            Denied,
        ),
        (&["allow User:a read topic t 10.1.2.3"], "read", Allowed),
        (&["allow User:a read topic t 10.1.2.4"], "read", Denied),
        (&["allow User:a read topic t 10.1.0.0/16"], "read", Allowed),
        (&["allow User:a read topic t 10.2.0.0/16"], "read", Denied),
        (&["allow User:a read topic t 0.0.0.0/0"], "read", Allowed),
        (&["allow User:a read topic t ::/0"], "read", Denied),
    ];
    for (acls, operation_name, expected) in table {
        assert_eq!(
            verdict(&set(acls), operation_name, "t"),
            *expected,
            "{acls:?} {operation_name}"
        );
    }
}

#[test]
fn every_prefix_of_a_name_counts_and_no_other() {
    let others = [
        "allow User:b read topic fooz*",
        "allow User:b read topic f*",
        "allow User:b read topic fob*",
        "allow User:b read topic foobars*",
        "allow User:b read topic g*",
        "allow User:b read topic é*",
    ];
    let of_a = ["f", "fo", "foo", "foobar", "fob", "g", "fooba"];
    for prefix in of_a {
        let mut acls = set(&others);
        acls.insert(acl(&format!("allow User:a read topic {prefix}*")));
        let expected = match "foobar".starts_with(prefix) {
            true => Verdict::Allowed,
            false => Verdict::Denied,
        };
        assert_eq!(verdict(&acls, "read", "foobar"), expected, "{prefix}");
    }
    assert_eq!(verdict(&set(&others), "read", "h"), Verdict::Unknown);
    assert_eq!(verdict(&set(&others), "read", "éa"), Verdict::Denied);
}

#[test]
fn an_entry_that_is_removed_is_gone() {
    let mut acls = set(&["allow User:a read topic t", "deny User:a read topic t"]);
    assert!(acls.contains(&acl("deny User:a read topic t")));
    acls.remove(&acl("deny User:a read topic t"));
    assert_eq!(verdict(&acls, "read", "t"), Verdict::Allowed);
    acls.remove(&acl("allow User:a read topic t"));
    assert_eq!(acls, AclSet::default());
}

#[test]
fn some_topic_may_be_written() {
    let request = AccessRequest {
        principal: "User:a",
        host: IpAddr::from([127, 0, 0, 1]),
        operation: Operation::Write,
    };
    let table: &[(&[&str], bool)] = &[
        (&[], false),
        (&["allow User:a write topic t"], true),
        (&["allow User:a read topic t"], false),
        (
            &["allow User:a write topic t", "deny User:a write topic t"],
            false,
        ),
        (
            &["allow User:a write topic t*", "deny User:a write topic t"],
            true,
        ),
        (
            &["allow User:a write topic t*", "deny User:a write topic t*"],
            false,
        ),
        (
            &["allow User:a write topic tt*", "deny User:a write topic t*"],
            false,
        ),
        (
            &["allow User:a write topic *", "deny User:a write topic t*"],
            true,
        ),
        (
            &["allow User:a write topic *", "deny User:a write topic *"],
            false,
        ),
    ];
    for (acls, expected) in table {
        let allowed = set(acls).allows_any(&request, ResourceType::Topic);
        assert_eq!(allowed, *expected, "{acls:?}");
    }
}

#[test]
fn filters_pick_entries() {
    let open = AclFilter::ANY;
    let by_name = |pattern, name: &str| AclFilter {
        pattern,
        name: Some(name.to_owned()),
        ..open.clone()
    };
    let acls = [
        "allow User:a read topic tea",
        "allow User:a read topic t*",
        "allow User:a read topic *",
    ];
    let picked = |filter: &AclFilter| -> Vec<usize> {
        let all = acls.iter().enumerate();
        let picked = all.filter(|(_, text)| filter.matches(&acl(text)));
        picked.map(|(at, _)| at).collect()
    };
    assert_eq!(picked(&open), [0, 1, 2]);
    assert_eq!(picked(&by_name(PatternFilter::Match, "tea")), [0, 1, 2]);
    assert_eq!(picked(&by_name(PatternFilter::Match, "x")), [2]);
    assert_eq!(picked(&by_name(PatternFilter::Any, "t")), [1]);
    assert_eq!(picked(&by_name(PatternFilter::Literal, "t")), [0usize; 0]);
    assert_eq!(picked(&by_name(PatternFilter::Literal, "*")), [2]);
    let prefixed = AclFilter {
        pattern: PatternFilter::Prefixed,
        ..open.clone()
    };
    assert_eq!(picked(&prefixed), [1]);
}

#[test]
fn hosts_are_addresses_or_ranges() {
    for good in ["*", "10.0.0.1", "::1", "10.0.0.0/8", "fe80::/64"] {
        assert!(is_host(good), "{good}");
    }
    for bad in ["", "host", "10.0.0.0/33", "10.0.0/8", "::/129"] {
        assert!(!is_host(bad), "{bad}");
    }
}

/// A reference implementation that scans every ACL.
fn plain(acls: &BTreeSet<Acl>, request: &AccessRequest<'_>, name: &str) -> Verdict {
    let stands_for = |acl: &&Acl| match acl.pattern {
        PatternType::Literal => [name, WILDCARD].contains(&acl.name.as_str()),
        PatternType::Prefixed => name.starts_with(&acl.name),
    };
    let about: Vec<&Acl> = acls.iter().filter(stands_for).collect();
    let has_permission = |permission| {
        let mut about = about.iter();
        about.any(|acl| {
            acl.permission == permission && applies(acl, request, &UserGroups::default())
        })
    };
    match (
        about.is_empty(),
        has_permission(Permission::Deny),
        has_permission(Permission::Allow),
    ) {
        (true, ..) => Verdict::Unknown,
        (_, false, true) => Verdict::Allowed,
        _ => Verdict::Denied,
    }
}

proptest! {
    #[test]
    fn looking_up_finds_what_looking_at_everything_does(
        steps in vec(("[aäb*]{1,4}", 0usize..2, 0usize..3, any::<bool>()), 1..40),
        names in vec("[aäb*]{0,6}", 20),
    ) {
        let (mut set, mut all) = (AclSet::default(), BTreeSet::new());
        for (name, pattern, kind, stays) in steps {
            let acl = Acl {
                resource: ResourceType::Topic,
                pattern: [PatternType::Literal, PatternType::Prefixed][pattern],
                name,
                principal: ["User:a", "User:b", "User:a"][kind].to_owned(),
                host: "*".to_owned(),
                operation: Operation::Read,
                permission: [Permission::Allow, Permission::Allow, Permission::Deny][kind],
            };
            set.insert(acl.clone());
            all.insert(acl.clone());
            if !stays {
                set.remove(&acl);
                all.remove(&acl);
            }
        }
        let request = AccessRequest { principal: "User:a", host: [10, 1, 2, 3].into(), operation: Operation::Read };
        for name in names {
            prop_assert_eq!(set.verdict(&request, ResourceType::Topic, &name), plain(&all, &request, &name), "{}", name);
        }
        prop_assert_eq!(set.iter().collect::<Vec<_>>(), all.iter().collect::<Vec<_>>());
        let mut again = AclSet::default();
        all.into_iter().for_each(|acl| again.insert(acl));
        prop_assert_eq!(set, again);
    }
}

#[test]
fn looking_up_finds_what_looking_through_does() {
    let acls = set(&[
        "allow User:a read topic *",
        "allow User:a read topic a",
        "deny User:b read topic a",
        "allow User:a read topic ab",
        "allow User:a read topic a*",
        "allow User:b read topic ab*",
        "allow User:a read topic b*",
        "allow User:a read group ab",
    ]);
    let patterns = [
        PatternFilter::Any,
        PatternFilter::Match,
        PatternFilter::Literal,
        PatternFilter::Prefixed,
    ];
    for resource in [None, Some(ResourceType::Topic)] {
        for pattern in patterns {
            for name in [
                None,
                Some("*"),
                Some("!"),
                Some("a"),
                Some("ab"),
                Some("abc"),
            ] {
                let filter = AclFilter {
                    resource,
                    pattern,
                    name: name.map(str::to_owned),
                    ..AclFilter::ANY
                };
                let expected: Vec<&Acl> = acls.iter().filter(|acl| filter.matches(acl)).collect();
                assert_eq!(acls.matching(&filter), expected, "{filter:?}");
            }
        }
    }
}
