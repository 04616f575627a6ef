//! Tests the `dohle` commands against an HTTP port that requires TLS or authentication.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use dohle_testkit::certificates::Identity;

use crate::TestNode;

fn store(dir: &Path, name: &str) -> String {
    let identity = Identity::self_signed("broker", "localhost");
    let trusted = dir.join(format!("{name}.trusted"));
    std::fs::write(trusted, identity.certificate.pem()).unwrap();
    identity.write(&dir.join(name))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_goes_to_the_node_of_the_known_certificate_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (own, other) = (store(dir.path(), "own.pem"), store(dir.path(), "other.pem"));
    let broker = TestNode::start(&[
        ("http.listen", "127.0.0.1:0"),
        ("http.tls", "true"),
        ("listener.name.http.ssl.keystore.location", &own),
        // The HTTP listener also requires a client certificate.
        ("ssl.truststore.location", &format!("{other}.trusted")),
        ("listener.name.http.ssl.client.auth", "required"),
        ("http.token", "hush"),
    ]);
    let data = broker.0.log_dir(1).unwrap().display().to_string();
    let address = format!("http.listen={}", broker.http.unwrap());
    let ask = |command: &[&str], tls: bool, store: &str| {
        let (tls, store) = (
            format!("http.tls={tls}"),
            format!("ssl.keystore.location={store}"),
        );
        let options = [&address, &tls, &store]
            .into_iter()
            .flat_map(|option| ["--set", option]);
        let ran = Command::new(env!("CARGO_BIN_EXE_dohle"))
            .args(command)
            .args(options)
            .output();
        let ran = ran.unwrap();
        let shown = [ran.stdout, ran.stderr].concat();
        (ran.status.success(), String::from_utf8(shown).unwrap())
    };
    // The node keeps its current certificate, even if the key store on disk changes.
    for store in [&own, &other] {
        let (is_ready, shown) = ask(&["health"], true, store);
        assert!(is_ready && shown.contains("ready"), "{shown}");
    }
    assert!(!ask(&["health"], false, &own).0, "in the clear");
    // The data owner does not need a readable key store.
    let asks = "listener.name.http.ssl.client.auth=required";
    for (dir, is_owner) in [(data.as_str(), true), ("elsewhere", false)] {
        let log_dirs = format!("log.dirs={dir}");
        let health = ["health", "--set", asks, "--set", &log_dirs];
        let (is_ready, shown) = ask(&health, true, "/nowhere");
        assert_eq!(is_ready, is_owner, "{shown}");
    }
    let pause = ["balance", "--pause", "--set", "http.token=hush"];
    let (is_paused, told) = ask(&pause, true, &own);
    assert!(is_paused, "{told}");
    let (is_paused, told) = ask(&pause, true, &other);
    assert!(
        !is_paused && told.contains("server certificate rejected"),
        "{told}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_require_data_ownership_or_alter_on_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestNode::start(&[
        ("listeners", "SASL_PLAINTEXT://127.0.0.1:0"),
        ("http.listen", "127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
        (
            "listener.name.sasl_plaintext.plain.sasl.jaas.config",
            "org.apache.kafka.common.security.plain.PlainLoginModule required user_eve=e;",
        ),
        ("scram.first.users", "SCRAM-SHA-256=[name=admin,password=a]"),
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:admin"),
    ]);
    let data = broker.0.log_dir(1).unwrap().display().to_string();
    let address = format!("http.listen={}", broker.http.unwrap());
    let pause = |log_dirs: &str, login: Option<(&str, &str)>| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dohle"));
        command.args(["balance", "--pause", "--set", &address]);
        command.args(["--set", &format!("log.dirs={log_dirs}")]);
        if let Some((user, password)) = login {
            command
                .args(["--user", user])
                .env("DOHLE_PASSWORD", password);
        }
        let ran = command.output().unwrap();
        match ran.status.success() {
            true => "paused".to_owned(),
            false => String::from_utf8(ran.stderr).unwrap(),
        }
    };
    let elsewhere = dir.path().join("elsewhere").display().to_string();
    let told = pause(&elsewhere, None);
    assert!(
        told.contains("authentication required: use http.token"),
        "{told}"
    );
    assert_eq!(pause(&data, None), "paused");
    assert_eq!(pause(&elsewhere, Some(("admin", "a"))), "paused");
    let told = pause(&elsewhere, Some(("admin", "b")));
    assert!(told.contains("invalid user name or password"), "{told}");
    let told = pause(&elsewhere, Some(("eve", "e")));
    assert!(
        told.contains("not authorized to alter the cluster"),
        "{told}"
    );
    // Like all credentials, the owner's token is readable only by the owner.
    let secrets = Path::new(&data).join("zab");
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&secrets), 0o700);
    for file in std::fs::read_dir(&secrets).unwrap() {
        let path = file.unwrap().path();
        assert_eq!(mode(&path), 0o600, "{}", path.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_handshakes_do_not_block_a_health_probe() {
    let dir = tempfile::tempdir().unwrap();
    let own = store(dir.path(), "own.pem");
    let broker = TestNode::start(&[
        ("http.listen", "127.0.0.1:0"),
        ("http.tls", "true"),
        ("ssl.keystore.location", &own),
        ("login.timeout.ms", "600000"),
    ]);
    let address = broker.http.unwrap();
    let _stalled = [address; 100].map(|address| std::net::TcpStream::connect(address).unwrap());
    let probe = Command::new(env!("CARGO_BIN_EXE_dohle"))
        .args(["health", "--set", "http.tls=true"])
        .args(["--set", &format!("http.listen={address}")])
        .args(["--set", &format!("ssl.keystore.location={own}")])
        .output()
        .unwrap();
    assert!(probe.status.success(), "{probe:?}");
}
