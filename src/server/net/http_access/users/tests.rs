//! Tests which listeners and ACLs apply to HTTP users.

use super::*;
use crate::listener_security::ListenerSecurity;
use dohle_base::config::{BrokerConfig, Origin, SecurityProtocol};
use dohle_security::acl::{Acl, Permission};

#[test]
fn describing_all_requires_every_possible_topic_and_group() {
    use PatternType::{Literal, Prefixed};
    use Permission::{Allow, Deny};
    use ResourceType::{Group, Topic};
    let topics = ("bob", Allow, Topic, Literal, "*");
    let groups = ("bob", Allow, Group, Literal, "*");
    let reserved = ("eve", Allow, Topic, Prefixed, "a");
    let table: [(&[_], bool, bool); 8] = [
        (&[], false, false),
        (&[], true, true),
        (&[topics], false, false),
        (&[topics, groups, reserved], false, true),
        (
            &[topics, groups, ("bob", Deny, Topic, Prefixed, "a")],
            false,
            false,
        ),
        (
            &[topics, groups, ("bob", Deny, Group, Literal, "a")],
            false,
            false,
        ),
        (&[reserved], true, false),
        (
            &[reserved, ("bob", Allow, Topic, Literal, "a")],
            true,
            false,
        ),
    ];
    for (rules, allows_without_acl, expected) in table {
        let mut acls = AclSet::default();
        for &(user, permission, resource, pattern, name) in rules {
            acls.insert(Acl {
                resource,
                pattern,
                name: name.to_owned(),
                principal: format!("User:{user}"),
                host: "*".to_owned(),
                operation: Operation::Describe,
                permission,
            });
        }
        let authorizer = Authorizer::standard("User:admin", allows_without_acl);
        let is_allowed = |name: &str| {
            let (principal, host) = (&Principal::user(name), [127, 0, 0, 1].into());
            may_describe_all(&authorizer, &acls, Requester { principal, host })
        };
        assert_eq!(
            (is_allowed("bob"), is_allowed("admin")),
            (expected, true),
            "{rules:?}"
        );
    }
}

#[test]
fn a_password_alone_is_not_enough_where_a_listener_wants_more() {
    let key = rcgen::KeyPair::generate().unwrap();
    let own = rcgen::CertificateParams::new(Vec::new()).unwrap();
    let own = own.self_signed(&key).unwrap().pem();
    let found = |more: &[&str]| {
        let mut config = BrokerConfig::default();
        let key = key.serialize_pem();
        for (name, value) in [
            ("listener.security.protocol.map", "IN:SASL_SSL,OUT:SASL_SSL"),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
            ("ssl.keystore.key", key.as_str()),
            ("ssl.keystore.certificate.chain", &own),
            ("ssl.truststore.certificates", &own),
        ] {
            config.set_static(name, value, Origin::File).unwrap();
        }
        for listener in more {
            let option = format!("listener.name.{listener}.ssl.client.auth");
            config
                .set_static(&option, "required", Origin::File)
                .unwrap();
        }
        let listener = |name: &str, protocol| {
            let security = ListenerSecurity::with_protocol(&config, name, protocol);
            (name.to_owned(), Arc::new(security.unwrap()))
        };
        let listeners = vec![
            listener("IN", SecurityProtocol::SaslSsl),
            listener("OUT", SecurityProtocol::SaslSsl),
            listener(PAGES, SecurityProtocol::Ssl),
        ];
        logins(&listeners).count()
    };
    assert_eq!(found(&[]), 2);
    assert_eq!(found(&["in"]), 1);
    assert_eq!(found(&["in", "out"]), 0);
    assert_eq!(found(&["in", "out", "http"]), 2);
}
