//! Tests which credentials each configuration accepts.

use super::*;
use dohle_security::Authorizer;
use dohle_security::acl::AclSet;

/// Alice may alter the cluster, and Bob only its configs. The brokers authenticate either all clients or none.
struct Two {
    authenticates: bool,
}

impl Users for Two {
    fn know(&self, user: &str, password: &str) -> bool {
        ["alice", "bob"].contains(&user) && password == "p"
    }
    fn are_asked(&self) -> bool {
        self.authenticates
    }
    fn are_asked_here(&self) -> bool {
        false
    }
    fn allow(&self, principal: &Principal, _: IpAddr, operation: Operation) -> bool {
        principal.name() == "alice" || operation == Operation::AlterConfigs
    }
}

const STANDARD: &str =
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

fn login(user: &str, password: &str) -> Shown {
    let (user, password) = (user.to_owned(), password.to_owned());
    Shown::Basic { user, password }
}

fn bearer(token: &str) -> Shown {
    Shown::Bearer(token.to_owned())
}

async fn check_access(set: &[&str], shown: Shown, from: &str) -> Result<(), Refused> {
    let dir = tempfile::tempdir().unwrap();
    private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
    let authenticates = set.contains(&"brokers ask");
    let set = set.iter().filter(|option| option.contains('='));
    let set: Vec<String> = set.map(|option| (*option).to_owned()).collect();
    let access = Access::new(&dohle_base::config::load(None, &set).unwrap());
    access
        .begin(dir.path(), Arc::new(Two { authenticates }))
        .unwrap();
    let owners = std::fs::read_to_string(path_of_owners_token(dir.path())).unwrap();
    let shown = if shown == bearer("owner's") {
        bearer(&owners)
    } else {
        shown
    };
    access
        .check(shown, from.parse().unwrap(), Operation::Alter)
        .await
}

#[tokio::test]
async fn links_have_the_same_access_rules_as_the_console() {
    /// Whether clients authenticate at this node, or only at the brokers.
    struct Authenticating(bool, bool);
    impl Users for Authenticating {
        fn know(&self, _: &str, _: &str) -> bool {
            false
        }
        fn are_asked(&self) -> bool {
            self.1
        }
        fn allow(&self, _: &Principal, _: IpAddr, _: Operation) -> bool {
            true
        }
        fn are_asked_here(&self) -> bool {
            self.0
        }
    }
    let (here, there) = ("127.0.0.1", "192.0.2.1");
    let reached = &["listeners=PLAINTEXT://h:1"][..];
    let local = &["listeners=PLAINTEXT://localhost:1"][..];
    let votes = &["process.roles=controller", "ensemble.voters=1@h:1"][..];
    for (set, users, from, is_open) in [
        (reached, Authenticating(false, false), there, true),
        (reached, Authenticating(true, true), there, false),
        (local, Authenticating(false, false), here, true),
        (local, Authenticating(false, false), there, false),
        (votes, Authenticating(false, false), here, true),
        (votes, Authenticating(false, true), here, false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
        let set: Vec<String> = set.iter().map(|option| (*option).to_owned()).collect();
        let access = Access::new(&dohle_base::config::load(None, &set).unwrap());
        access.begin(dir.path(), Arc::new(users)).unwrap();
        let (policy, address) = (access.policy(), from.parse().unwrap());
        let login = access.log_in(policy, &Shown::Nothing.into(), address).await;
        let source = Source {
            is_local: from == here,
            is_own_host: true,
            is_browser: false,
            is_external: false,
        };
        let classes = [crate::http_gate::CONSOLE_READ, Class::Administer];
        let [shows, links] = classes.map(|class| policy.admit(class, &login, source).is_ok());
        assert_eq!((shows, links), (is_open, is_open), "{set:?} {from}");
    }
}

#[tokio::test]
async fn a_change_needs_a_token_or_an_authorized_user() {
    const HERE: &str = "127.0.0.1";
    const THERE: &str = "192.0.2.1";
    let guarded = &[STANDARD][..];
    let with_token = &[STANDARD, "http.token=hush"][..];
    let token = &["http.token=hush"][..];
    let tls = &[STANDARD, "http.tls=true"][..];
    let certified = &["ssl.client.auth=required", "http.tls=true"][..];
    let with_client_auth = &[
        "ssl.client.auth=required",
        "http.tls=true",
        "listener.name.http.ssl.client.auth=required",
    ][..];
    let logins = &["listeners=SASL_PLAINTEXT://h:1"][..];
    let some_do_not = &[
        "listeners=SASL_SSL://h:1,PLAINTEXT://h:2",
        "inter.broker.listener.name=SASL_SSL",
    ][..];
    let brokers_do_not = &[
        "listeners=SASL_SSL://h:1,PLAINTEXT://h:2",
        "inter.broker.listener.name=PLAINTEXT",
    ][..];
    let certificates = &["listeners=SSL://h:1", "ssl.client.auth=required"][..];
    let encrypted = &["listeners=SSL://h:1"][..];
    let votes = &["process.roles=controller", "ensemble.voters=1@h:1"][..];
    let votes_for_known = &[votes[0], votes[1], "brokers ask"][..];
    let table = [
        (&[][..], Shown::Nothing, THERE, Ok(())),
        (some_do_not, Shown::Nothing, THERE, Err(Refused::NeedsToken)),
        (encrypted, Shown::Nothing, THERE, Ok(())),
        (votes, Shown::Nothing, THERE, Ok(())),
        (logins, Shown::Nothing, HERE, Err(Refused::ShowsNothing)),
        (logins, Shown::Nothing, THERE, Err(Refused::NeedsToken)),
        (logins, login("alice", "p"), HERE, Ok(())),
        (logins, bearer("owner's"), HERE, Ok(())),
        (
            brokers_do_not,
            Shown::Nothing,
            THERE,
            Err(Refused::NeedsToken),
        ),
        (
            certificates,
            Shown::Nothing,
            THERE,
            Err(Refused::NeedsToken),
        ),
        (
            votes_for_known,
            login("alice", "p"),
            HERE,
            Err(Refused::NeedsToken),
        ),
        (votes_for_known, bearer("owner's"), HERE, Ok(())),
        (guarded, Shown::Nothing, HERE, Err(Refused::ShowsNothing)),
        (guarded, bearer(""), HERE, Err(Refused::WrongToken)),
        (guarded, bearer("owner's"), THERE, Ok(())),
        (guarded, login("alice", "p"), HERE, Ok(())),
        (guarded, login("alice", "p"), "::ffff:127.0.0.1", Ok(())),
        (
            guarded,
            login("alice", "q"),
            HERE,
            Err(Refused::WrongPassword),
        ),
        (
            guarded,
            login("eve", "p"),
            HERE,
            Err(Refused::WrongPassword),
        ),
        (guarded, login("bob", "p"), HERE, Err(Refused::MayNot)),
        (
            guarded,
            login("alice", "p"),
            THERE,
            Err(Refused::InTheClear),
        ),
        (tls, login("alice", "p"), THERE, Ok(())),
        // No client is prompted to send a password in plaintext.
        (guarded, Shown::Nothing, THERE, Err(Refused::NeedsToken)),
        (guarded, bearer("x"), THERE, Err(Refused::NeedsToken)),
        (tls, Shown::Nothing, THERE, Err(Refused::ShowsNothing)),
        (certified, Shown::Nothing, HERE, Err(Refused::ShowsNothing)),
        (certified, bearer("owner's"), HERE, Ok(())),
        (with_client_auth, Shown::Nothing, THERE, Ok(())),
        (with_token, bearer("hush"), THERE, Ok(())),
        (with_token, bearer("hus"), HERE, Err(Refused::WrongToken)),
        (with_token, login("alice", "p"), HERE, Ok(())),
        (token, bearer("hush"), THERE, Ok(())),
        (token, Shown::Nothing, HERE, Err(Refused::NeedsToken)),
        (token, login("alice", "p"), HERE, Err(Refused::NeedsToken)),
    ];
    for (at, (set, shown, from, expected)) in table.into_iter().enumerate() {
        assert_eq!(
            check_access(set, shown, from).await,
            expected,
            "{at}: {set:?}"
        );
    }
}

/// The users of a broker whose listeners accept a password only together with a certificate.
struct Certified;

impl Users for Certified {
    fn know(&self, _: &str, _: &str) -> bool {
        false
    }
    fn take_passwords(&self) -> bool {
        false
    }
    fn are_asked(&self) -> bool {
        true
    }
    fn allow(&self, _: &Principal, _: IpAddr, _: Operation) -> bool {
        true
    }
}

#[tokio::test]
async fn an_authenticated_user_without_permission_is_forbidden() {
    let dir = tempfile::tempdir().unwrap();
    private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
    let access = Access::new(&dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap());
    access.begin(dir.path(), Arc::new(Certified)).unwrap();
    let localhost = core::net::Ipv4Addr::LOCALHOST.into();
    let result = access.check(login("alice", "p"), localhost, Operation::Alter);
    assert_eq!(result.await, Err(Refused::PasswordAlone));
}

/// Every user has an account, but only a super user has permissions.
struct SuperUsers;

impl Users for SuperUsers {
    fn know(&self, _: &str, _: &str) -> bool {
        true
    }
    fn are_asked(&self) -> bool {
        true
    }
    fn allow(&self, principal: &Principal, host: IpAddr, operation: Operation) -> bool {
        let super_users = Authorizer::standard("User:admin;Server:1", false);
        let requester = Requester { principal, host };
        let cluster = (ResourceType::Cluster, CLUSTER);
        assert!(!principal.is_server());
        super_users.allows(&AclSet::default(), requester, operation, cluster)
    }
}

#[tokio::test]
async fn every_http_login_has_a_user_principal() {
    let dir = tempfile::tempdir().unwrap();
    private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
    let access = Access::new(&dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap());
    access.begin(dir.path(), Arc::new(SuperUsers)).unwrap();
    let localhost = core::net::Ipv4Addr::LOCALHOST.into();
    for name in ["admin", "Server:1", "1", "User:admin", "", "ANONYMOUS"] {
        let result = access.check(login(name, "p"), localhost, Operation::Alter);
        let is_admin = name == "admin";
        assert_eq!(result.await.is_ok(), is_admin, "{name}");
    }
}

#[tokio::test]
async fn logins_fail_until_users_exist() {
    let config = dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap();
    let access = Access::new(&config);
    let localhost = core::net::Ipv4Addr::LOCALHOST.into();
    let result = access
        .check(login("alice", "p"), localhost, Operation::Alter)
        .await;
    assert_eq!(result, Err(Refused::TooSoon));
}

/// Blocks a password check until the test releases it.
struct Slow {
    begun: std::sync::mpsc::Sender<()>,
    end: Mutex<std::sync::mpsc::Receiver<()>>,
}

impl Users for Slow {
    fn know(&self, _: &str, _: &str) -> bool {
        self.begun.send(()).unwrap();
        self.end.lock().recv().is_ok()
    }
    fn are_asked(&self) -> bool {
        true
    }
    fn allow(&self, _: &Principal, _: IpAddr, _: Operation) -> bool {
        true
    }
}

#[tokio::test]
async fn a_disconnected_client_holds_its_permit_until_the_password_check_ends() {
    let dir = tempfile::tempdir().unwrap();
    private::create_dir(&dir.path().join(ZAB_DIR)).unwrap();
    let access = Access::new(&dohle_base::config::load(None, &[STANDARD.to_owned()]).unwrap());
    let access = Arc::new(access);
    let (begun, has_begun) = std::sync::mpsc::channel();
    let (ends, end) = std::sync::mpsc::channel();
    let end = Mutex::new(end);
    access
        .begin(dir.path(), Arc::new(Slow { begun, end }))
        .unwrap();
    let own = Arc::clone(&access);
    let task = tokio::spawn(async move {
        let localhost = core::net::Ipv4Addr::LOCALHOST.into();
        own.check(login("alice", "p"), localhost, Operation::Alter)
            .await
    });
    let has_begun = tokio::task::spawn_blocking(move || has_begun.recv());
    has_begun.await.unwrap().unwrap();
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());
    assert_eq!(access.password_checks.available_permits(), 0);
    ends.send(()).unwrap();
    assert!(access.password_checks.acquire().await.is_ok());
}
