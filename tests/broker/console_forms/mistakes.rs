//! A form rejects the mistakes that its command rejects, changes only what the user has edited, and previews what the cluster will do.

use dohle_security::http_login::basic;

use super::{Inputs, Tab, dohle, start_cluster};
use crate::console_actions::{await_state, commit};
use crate::http_rights::{LOGINS, ask, bob, start};

fn inputs(text: &str) -> Inputs {
    let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_and_its_command_reject_a_mistake_for_the_same_reason() {
    let cluster = start_cluster(1, &[]);
    #[rustfmt::skip]
    let mistakes = [
        ("create-topic", "name=t&option.retention.ms=1", "topics create t -c retention.ms=1", "needs a unit"),
        ("add-acl", "name=user:bob&type=TOPIC&resource=t", "acls deny user:bob read topic/t", "capital letter"),
        ("grant-access", "name=bob&topic=birds, payments", "acls allow User:bob read topic/birds,payments", "no topic can have this name"),
        ("grant-access", "name=bob&topic=*.eu", "acls allow User:bob read topic/*.eu", "no topic can have this name"),
        ("grant-access", "name=User: bob&topic=t", "acls allow User:\u{a0}bob read topic/t", "invisible character"),
        ("set-quota", "name=User:alice&producer_byte_rate=1MiB", "quotas set --user User:alice produce=1MiB", "prefix is read as part"),
        ("set-quota", "name=alice &producer_byte_rate=1MiB", "quotas set --user alice\u{a0} produce=1MiB", "invisible character"),
        ("set-quota", "name=alice&connection_creation_rate=5", "quotas set --user alice connections=5", "only for an IP address"),
        ("set-user", "name=jürgen&password=p&repeated=p", "users set jürgen", "only ASCII"),
        ("set-user", "name=svc:prod&password=p&repeated=p", "users set svc:prod", "a colon"),
    ];
    for (action, typed, command, reason) in mistakes {
        let form = Tab::open(
            cluster.broker(1).unwrap(),
            &format!("/console/actions/{action}"),
        )
        .await;
        form.submit(action, true, &inputs(typed))
            .await
            .expect(400, reason);
        let error = dohle(&cluster, command).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    // An object that exists keeps its name.
    for command in [
        "users set svc:prod --force",
        "users set svc:prod",
        "quotas set --user User:alice produce=1MiB --force",
    ] {
        dohle(&cluster, command).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_changes_only_what_the_user_has_edited() {
    let cluster = start_cluster(1, &[]);
    let (broker, none) = (cluster.broker(1).unwrap(), Inputs::new());
    let run = |line| dohle(&cluster, line).unwrap();
    run("topics create t -c retention.ms=7d");
    let form = Tab::open(broker, "/console/actions/configure-topic?name=t").await;
    run("topics alter t -c retention.ms=30d");
    let preview = form
        .submit(
            "configure-topic",
            false,
            &inputs("option.retention.bytes=1GiB"),
        )
        .await;
    preview.expect(200, r#"name="option.retention.ms" value="30d""#);
    preview
        .submit("configure-topic", true, &none)
        .await
        .expect(303, "");
    await_state(broker, "/topics/t/options", "2592000000").await;

    run("quotas set --user ann produce=10MiB");
    let form = Tab::open(broker, "/console/actions/set-quota").await;
    form.submit(
        "set-quota",
        true,
        &inputs("name=ann&consumer_byte_rate=20MiB"),
    )
    .await
    .expect(303, "");
    for limit in ["10485760", "20971520"] {
        await_state(broker, "/access", limit).await;
    }

    run("users set ann");
    let form = Tab::open(broker, "/console/actions/set-user").await;
    let warned = form
        .submit(
            "set-user",
            true,
            &inputs("name=ann&password=new&repeated=new"),
        )
        .await;
    warned.expect(409, "user ann already exists, so nothing was changed");
    warned
        .submit("set-user", true, &inputs("password=new&repeated=new"))
        .await
        .expect(303, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_cannot_delete_their_own_login() {
    let broker = start(
        &[
            &LOGINS[..],
            &["sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256"],
        ]
        .concat(),
    )
    .await;
    let (line, body) = (
        "POST /console/actions/set-user",
        "name=ann&password=p&repeated=p",
    );
    assert_eq!(ask(&broker, line, &bob(), body).await.0, 303);
    let ann = format!("Authorization: {}\r\n", basic("ann", "p"));
    let (_, body) = crate::console_actions::open(&broker, "delete-user?name=ann", &bob(), "").await;
    let (status, page) = ask(&broker, "POST /console/actions/delete-user", &ann, &body).await;
    assert!(status == 409 && page.contains("lock you out"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn previews_describe_the_cluster() {
    let cluster = start_cluster(1, &[]);
    let broker = cluster.broker(1).unwrap();
    let run = |line| dohle(&cluster, line).unwrap();
    let open = async |query: &str| Tab::open(broker, &format!("/console/actions/{query}")).await;
    run("topics create t --partitions 3");
    run("produce t --partition 0 --header h=v abc");
    open("copy-records?name=t&target=t&preview=true")
        .await
        .expect(200, ">5B<");
    run("topics create table --config cleanup.policy=compact");
    run("topics create tiny --config max.message.bytes=70");
    for (target, cause) in [("table", "has no key"), ("tiny", "is larger than")] {
        let preview = open(&format!("copy-records?name=t&target={target}&preview=true")).await;
        preview.expect(200, &format!("offset 0 of partition 0 {cause}"));
        assert!(preview.form("copy-records", true).is_none());
    }

    commit(broker, "g", 1).await;
    let reset = "reset-offsets?name=g&preview=true";
    open(&format!("{reset}&to=shift&value=-1"))
        .await
        .expect(200, r#"value="t:0:0""#);
    let preview = open(&format!("{reset}&to=earliest")).await;
    preview.expect(200, r#"value="t:0:0 t:1:0 t:2:0""#);
    open(&format!("{reset}&to=time&value=noon"))
        .await
        .expect(200, "a time such as 9:00");
    // The warning ends 30 seconds after a commit.
    dohle_testkit::wait::until_ok(dohle_testkit::wait::SOON, async || {
        commit(broker, "g", 1).await;
        let warnings = [
            preview.reload().await.page,
            run("groups reset g --to start"),
        ];
        anyhow::ensure!(
            warnings.iter().all(|text| text.contains("assign()")),
            "{warnings:?}"
        );
        Ok(())
    })
    .await;

    open("restore-topic?name=t&deleted_since=5")
        .await
        .expect(200, "expected all, an age");
    let purge = open("purge-topic?name=t").await;
    purge.expect(200, "Only the deleted records of the existing topic");
    run("topics delete t");
    purge
        .submit("purge-topic", true, &inputs("confirm=t"))
        .await
        .expect(409, "since the preview");

    run("topics create t");
    run("configs set broker log.deletion.grace.ms=0");
    await_state(
        broker,
        "/console/actions/delete-topic?name=t",
        "cannot be undone",
    )
    .await;
}
