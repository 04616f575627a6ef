//! The features that the Helm chart relies on: declared users and quotas, `console.password`, and its copy of the alerts.

use dohle_controller::command::Command;
use dohle_controller::security_changes::{ScramChange, SecurityCommand};
use dohle_security::http_login::basic;
use dohle_testkit::wait;

use crate::TestNode;
use crate::http_rights::ask;

#[tokio::test(flavor = "multi_thread")]
async fn declared_entries_exist_at_startup_and_are_restored() {
    let broker = TestNode::start(&[
        ("declared.users", "alice=a"),
        ("declared.quotas", "user=alice produce=1MiB"),
    ]);
    let credentials = || broker.node.metadata().security().scram_users().count();
    assert_eq!(credentials(), 2);
    assert!(!broker.node.metadata().security().quotas().is_empty());

    let before = broker.node.metadata().security().clone();
    let delete = SecurityCommand::AlterScram(vec![ScramChange {
        user: "alice".to_owned(),
        mechanism: 1,
        credential: None,
    }]);
    broker.node.submit(Command::Security(delete)).await.unwrap();
    wait::assert_within("the user is restored", 2 * wait::SOON, &|| {
        credentials() == 2
    });
    assert!(
        *broker.node.metadata().security() != before,
        "the restored credential has a new salt"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_password_does_not_affect_probes_and_clients() {
    let broker = TestNode::start(&[
        ("console.password", "hush"),
        ("http.listen", "127.0.0.1:0"),
        ("create.topics", "t"),
        ("connection.failed.authentication.delay.ms", "0"),
    ]);
    for (request, body) in [
        ("GET /console", ""),
        ("GET /topics", ""),
        ("POST /topics/t/messages", r#"{"value":"v"}"#),
    ] {
        let (status, response) = ask(&broker, request, "", body).await;
        assert!(
            status == 401 && response.contains("Basic realm"),
            "{response}"
        );
        for (login, expected) in [
            (basic("admin", "wrong"), 401),
            (basic("other", "hush"), 401),
            ("Bearer hush".to_owned(), 401),
            (basic("admin", "hush"), 200),
        ] {
            let head = format!("Authorization: {login}\r\n");
            let (status, response) = ask(&broker, request, &head, body).await;
            assert_eq!(status, expected, "{request}: {response}");
        }
    }
    for request in ["GET /health/live", "GET /metrics", "GET /subjects"] {
        assert_eq!(ask(&broker, request, "", "").await.0, 200, "{request}");
    }
}

/// The chart must work when its directory is copied, so it cannot link to the original.
#[test]
fn the_chart_has_a_current_copy_of_the_alerts() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let (original, copy) = (
        root.join("config/alerts.yml"),
        root.join("config/helm/dohle/alerts.yml"),
    );
    assert!(!copy.is_symlink());
    assert!(
        std::fs::read(original).unwrap() == std::fs::read(copy).unwrap(),
        "copy config/alerts.yml to config/helm/dohle"
    );
}
