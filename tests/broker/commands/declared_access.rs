//! Commands and console actions on a cluster with declared users, ACLs and quotas.

use dohle_controller::links::access::{Bring, here};

use super::User;
use crate::console_actions::{open, request};

fn declaring() -> User {
    User::with(&[
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:ANONYMOUS"),
        ("http.token", "hush"),
        ("declared.users", "admin=a,shop=leaked"),
        ("declared.acls", "allow User:shop read topic/pay"),
        ("declared.quotas", "user=shop produce=1024"),
    ])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_would_be_undone_is_rejected() {
    let user = declaring();
    let broker = user.broker.broker(1).unwrap();
    let before = broker.node.metadata().security().clone();
    for line in [
        "users delete shop",
        "users set shop",
        "acls remove User:shop read topic/pay",
        "quotas set --user shop produce=1B",
    ] {
        let output = user.run(line, b"new");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && stderr.contains("managed by declared."),
            "{line}: {stderr}"
        );
    }
    let token = "Authorization: Bearer hush\r\n";
    for action in [
        "delete-user?name=shop",
        "delete-quota?name=shop",
        "delete-acl?name=User:shop&permission=3&operation=READ&type=TOPIC&pattern=3&resource=pay&host=*",
    ] {
        let (line, body) = open(broker, action, token, "").await;
        let (status, page) = request(broker, &line, token, &body).await;
        assert!(
            status == 409 && page.contains("managed by declared."),
            "{action}: {page}"
        );
    }
    assert!(*broker.node.metadata().security() == before);
    for line in [
        "users set shop",
        "users set other",
        "users delete other",
        "quotas set --user shop produce=1024 consume=5B",
        "acls deny User:shop all topic/*",
    ] {
        user.stdout(line, "\u{feff}leaked\r\n".as_bytes());
    }
}

#[test]
fn check_previews_the_changes_on_standard_error() {
    let user = declaring();
    let dir = user.broker.log_dir(1).unwrap().display();
    let options = format!(
        "log.dirs = '{dir}'\n[declared]\nusers = ['admin=b', 'new=n']\nacls = []\nquotas = ''"
    );
    std::fs::write(user.home.path().join("next.toml"), options).unwrap();
    let output = user.run("check next.toml", b"");
    assert!(!String::from_utf8_lossy(&output.stdout).contains("declared"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    for expected in [
        "would delete user shop\n",
        "would update user admin\n",
        "would create user new\n",
        "would delete ACL User:shop may READ TOPIC pay",
        "declared.quotas: the value is empty",
    ] {
        assert_eq!(stderr.matches(expected).count(), 1, "{stderr}");
    }
}

#[test]
fn a_cluster_link_leaves_declared_entries_alone() {
    let (source, user) = (User::new(), declaring());
    source.text("quotas set --user shop produce=1B consume=2B");
    let broker = user.broker.broker(1).unwrap();
    let node = format!(
        "--set http.listen={} --set http.token=hush",
        broker.http.unwrap()
    );
    let from = source.broker.bootstrap_servers();
    user.text(&format!(
        "link create old --from {from} --without-access {node}"
    ));
    let report = user.text(&format!("link access old --apply {node}"));
    assert!(
        report.contains("created: user shop: consumer_byte_rate=2"),
        "{report}"
    );
    assert!(
        report.contains("producer_byte_rate=1: declared.quotas"),
        "{report}"
    );

    let image = broker.node.metadata();
    let mut removal = Bring {
        link: "old".into(),
        new: Vec::new(),
        gone: Vec::from_iter(here(&image)),
    };
    broker
        .node
        .hooks
        .security_changes()
        .unwrap()
        .screen_link(&image, &mut removal);
    let removed = Vec::from_iter(removal.gone.iter().map(ToString::to_string));
    assert_eq!(removed, ["user shop: consumer_byte_rate=2"]);
}
