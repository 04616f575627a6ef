//! Applies declarations to the controller's security state.

mod notation;
mod simulation;
mod voters;

use super::*;
use dohle_base::config::load;
use dohle_controller::security_changes::decide;
use dohle_security::scram::ScramMechanism;

const NOTHING: [&str; 3] = ["users=none", "acls=none", "quotas=none"];
const ALICE: [&str; 3] = [
    "users=alice=a",
    "acls=allow User:alice read,write topic/a*",
    "quotas=user=alice produce=1KiB",
];
const BOB: [&str; 3] = [
    "users=bob=b",
    "acls=allow User:alice read topic/a",
    "quotas=user=alice consume=5",
];

fn declare(options: &[&str]) -> Result<Declaration, String> {
    let mut options = Vec::from_iter(options.iter().map(|option| format!("declared.{option}")));
    options.push(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer".to_owned(),
    );
    let config = load(None, &options).map_err(|error| error.to_string())?;
    Ok(Declaration::of(&config).ok().unwrap())
}

#[derive(Clone, Default, PartialEq)]
struct Cluster(SecurityImage, Managed);

impl Cluster {
    /// A cluster whose entries were created by a client.
    fn with_unmanaged(options: &[&str]) -> Self {
        Self(Self::default().apply(options).0, Managed::default())
    }

    /// The state after each step.
    fn states(&self, options: &[&str]) -> Vec<Self> {
        let steps = plan::steps(
            &declare(options).unwrap(),
            &self.0,
            &self.1,
            &Pbkdf2(|| [7; 16]),
        );
        let mut state = self.clone();
        let apply = |step| {
            match step {
                Step::Record(new) => {
                    state.1 = minicbor::decode(&minicbor::to_vec(new).unwrap()).unwrap()
                }
                Step::Change(_, command) => {
                    let (records, reply) = decide(&state.0, &command);
                    assert_eq!(first_error(reply), None);
                    records.iter().for_each(|record| state.0.replay(record));
                }
            }
            state.clone()
        };
        steps.into_iter().map(apply).collect()
    }

    fn apply(&self, options: &[&str]) -> Self {
        let state = self.states(options).pop().unwrap_or_else(|| self.clone());
        assert!(state.states(options).is_empty(), "one round must be enough");
        state
    }

    fn accepts(&self, user: &str, password: &str) -> bool {
        ScramMechanism::ALL.into_iter().all(|mechanism| {
            self.0
                .scram(user, mechanism)
                .is_some_and(|stored| stored.is_of(mechanism, password))
        })
    }
}

#[test]
fn only_declared_entries_are_deleted() {
    let before = Cluster::with_unmanaged(&BOB);
    let cluster = before.apply(&ALICE);
    assert!(cluster.accepts("alice", "a") && cluster.accepts("bob", "b"));
    assert_eq!(cluster.0.acls().iter().count(), 3);
    assert!(cluster.states(&["users=", "acls="]).is_empty());
    assert!(cluster.apply(&NOTHING) == before);
}

#[test]
fn an_interrupted_plan_leaves_no_entry_behind() {
    let states = Cluster::default().apply(&ALICE).states(&BOB);
    assert!(states.last() == Some(&Cluster::default().apply(&BOB)));
    for state in states {
        assert!(state.apply(&NOTHING) == Cluster::default());
    }
}

#[test]
fn a_declared_password_replaces_that_of_an_existing_user() {
    let cluster = Cluster::with_unmanaged(&["users=bob=old"]).apply(&["users=bob=new=="]);
    assert!(cluster.accepts("bob", "new=="));
    assert!(cluster.apply(&NOTHING) == Cluster::default());
}

#[test]
fn a_password_that_release_0_6_kept_is_replaced_but_not_deleted() {
    let mut cluster = Cluster::with_unmanaged(&["users=bob=old"]);
    cluster.1.users.insert("bob".to_owned());
    cluster.1.kept_passwords.insert("bob".to_owned());
    assert!(cluster.apply(&NOTHING).accepts("bob", "old"));
    assert!(cluster.apply(&["users=bob=new"]).accepts("bob", "new"));
}

#[test]
fn entries_may_be_quoted_and_joined_by_commas() {
    let declared = declare(&[
        "acls=allow \"User:CN=a b,O=c\" read,all group/*,deny User:b write topic/t* host=10.0.0.0/8",
        "quotas=user=default client=c produce=1KiB requests=0.5,ip=::1 connections=3",
    ]).unwrap();
    let acls = Vec::from_iter(declared.acls.unwrap().iter().map(ToString::to_string));
    assert_eq!(
        acls,
        [
            "User:b may not WRITE TOPIC t* from 10.0.0.0/8",
            "User:CN=a b,O=c may ALL GROUP * from *",
            "User:CN=a b,O=c may READ GROUP * from *",
        ]
    );
    let limits = Vec::from_iter(declared.quotas.unwrap().values().map(|limit| limit.value()));
    assert_eq!(limits, [3.0, 1024.0, 0.5]);
}

#[test]
fn invalid_declarations_are_rejected() {
    for (option, expected) in [
        ("users=a=b,hush", "entry 2 must have the form"),
        ("users=a=hush,a=hush", "repeats"),
        ("users=,", "has no entries"),
        ("acls=allow a read topic/t", "expected User:a"),
        ("acls=allow User:a reed topic/t", "unknown operation"),
        ("acls=deny User:a read topic/t host=web", "IP address"),
        ("acls=deny \"User:a read topic/t", "closing double quote"),
        ("acls=deny User:a alter cluster/prod", "takes no name"),
        ("quotas=produce=1", "expected user=NAME"),
        ("quotas=user=a produce=0", "greater than 0"),
        ("quotas=user=a produce=1;user=a produce=2", "twice"),
    ] {
        let error = declare(&[option]).err().unwrap();
        assert!(
            error.contains(expected) && !error.contains("hush"),
            "{option}: {error}"
        );
    }
    let error = load(None, &["declared.acls=deny User:a all cluster".to_owned()]).unwrap_err();
    assert!(error.to_string().contains("authorizer.class.name"));
}

#[test]
fn the_bytes_of_the_stored_record_do_not_change() {
    let stored: &[u8] = b"\x84\x81ealice\x82\x87\x02\x04aajUser:alicea*\x03\x03\x87\x02\x04aajUser:alicea*\x04\x03\x81\x82\x81\x82\x01\x81ealice\x00\x80";
    let managed = Cluster::default().apply(&ALICE).1;
    assert_eq!(minicbor::to_vec(&managed).unwrap(), stored);
    assert_eq!(minicbor::decode::<Managed>(stored).unwrap(), managed);
}

#[test]
fn a_filter_that_matches_a_declared_acl_deletes_only_the_others() {
    let Cluster(image, managed) = Cluster::with_unmanaged(&BOB).apply(&ALICE);
    let manual = plan::exact_filter(
        image
            .acls()
            .iter()
            .find(|acl| !managed.acls.contains(*acl))
            .unwrap(),
    );
    let mut wide = manual.clone();
    wide.pattern = dohle_security::acl::PatternFilter::Match;
    let mut other = manual.clone();
    other.name = Some("other".to_owned());
    let mut filters = vec![wide, other.clone()];
    let rejected = guard::screen_acls(&image, &managed, &mut filters);
    assert_eq!(filters, [other, manual]);
    assert!(matches!(
        rejected.merge(2, [Ok(0), Ok(1)])[..],
        [Err(_), Ok(0)]
    ));
}
