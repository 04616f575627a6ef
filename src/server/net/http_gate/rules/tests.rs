//! Checks the rules for every combination of options, credentials and sources.

use super::*;

const CLASSES: [Class; 10] = [
    Class::Metrics,
    Class::Read(Audience::Clients),
    Class::Read(Audience::Operators),
    CONSOLE_READ,
    Class::Write(Audience::Clients),
    Class::Write(Audience::Operators),
    CONSOLE_WRITE,
    Class::Configure(Operation::AlterConfigs),
    Class::Configure(Operation::Alter),
    Class::Administer,
];

fn for_every_case(check: impl Fn(Policy, &Login, Source)) {
    for bits in 0..1_u32 << 10 {
        let bit = |at: u32| bits & (1 << at) != 0;
        let policy = Policy {
            has_users: bit(0),
            has_token: bit(1),
            has_password: bit(2),
            administration_needs_token: bit(1) && bit(3),
            is_reachable: bit(4),
            metrics_need_login: Some(true),
            has_joined: bit(5),
        };
        let source = Source {
            is_local: bit(6),
            is_own_host: bit(7),
            is_browser: bit(8),
            is_external: bit(9),
        };
        let logins = match policy.has_users {
            true => [
                Login::User(Principal::user("alice")),
                Login::Failed(Refused::WrongPassword),
            ],
            false => [
                Login::Anonymous(Refused::ShowsNothing),
                Login::ConsolePassword,
            ],
        };
        for login in logins.iter().chain([&Login::Token]) {
            check(policy, login, source);
        }
    }
}

fn is_unsecured(policy: Policy) -> bool {
    !policy.has_users && !policy.has_token && !policy.has_password
}

#[test]
fn no_class_admits_a_caller_whom_the_console_rejects() {
    for_every_case(|policy, login, source| {
        // Programs other than browsers may use any host name.
        let named = Source {
            is_own_host: source.is_own_host || !source.is_browser,
            ..source
        };
        for class in CLASSES {
            let mut console = policy;
            console.has_password &=
                class.audience() != Audience::Clients || source.is_external && class.is_change();
            if let Class::Configure(operation) = class {
                console.is_reachable |= is_unsecured(policy);
                console.has_joined |= operation == Operation::AlterConfigs && source.is_local;
            }
            console.has_joined |= matches!(login, Login::User(_));
            let like = match class.is_change() {
                true => CONSOLE_WRITE,
                false => CONSOLE_READ,
            };
            assert!(
                policy.admit(class, login, source).is_err()
                    || console.admit(like, login, named).is_ok(),
                "{class:?} {policy:?} {login:?} {source:?}"
            );
        }
    });
}

#[test]
fn a_token_is_always_admitted_and_a_failed_login_never() {
    for_every_case(|policy, login, source| {
        for class in CLASSES {
            let admitted = policy.admit(class, login, source);
            match login {
                Login::Token => assert!(admitted.is_ok()),
                Login::Failed(_) => assert!(admitted.is_err()),
                _ => assert!(!policy.has_users || admitted.ok() != Some(Visitor::Unrestricted)),
            }
        }
    });
}

#[test]
fn a_node_without_security_serves_programs_under_any_host_name() {
    for_every_case(|policy, login, source| {
        if is_unsecured(policy) && policy.has_joined && policy.is_reachable && !source.is_browser {
            let for_programs =
                |class: &Class| *class != Class::Metrics && class.audience() != Audience::Console;
            for class in CLASSES.into_iter().filter(for_programs) {
                assert!(policy.admit(class, login, source).is_ok(), "{class:?}");
            }
        }
    });
}
