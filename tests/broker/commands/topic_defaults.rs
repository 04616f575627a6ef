//! Topic defaults as topic operators, MirrorMaker and the command line see them.

use dohle_client::To;
use dohle_client::configs::TOPIC;

use super::User;

/// Removes the configs that DescribeConfigs attributes to the topic, as a topic operator does. Returns their names.
fn reconcile(user: &User, topic: &str) -> String {
    let described = user.tool("kafka-configs.sh", &format!("--describe --topic {topic}"));
    let names = described
        .lines()
        .filter_map(|line| Some(line.trim().split_once('=')?.0));
    let names = names.collect::<Vec<_>>().join(",");
    if !names.is_empty() {
        user.tool(
            "kafka-configs.sh",
            &format!("--alter --topic {topic} --delete-config {names}"),
        );
    }
    names
}

#[test]
fn migrated_topics_keep_the_sources_default_retention() {
    let source = dohle::Embedded::builder()
        .set("log.retention.hours", 90 * 24)
        .start()
        .unwrap();
    let (from, user) = (source.bootstrap_servers(), User::new());
    user.text(&format!("topics create inherits --bootstrap-server {from}"));
    user.text(&format!(
        "topics create own -c retention.ms=1d --bootstrap-server {from}"
    ));
    let http = user.broker.broker(1).unwrap().http.unwrap();
    let log_dir = user.broker.log_dir(1).unwrap().display();
    let node = format!("--set http.listen={http} --set log.dirs={log_dir}");
    user.text(&format!("link create old --from {from} {node}"));
    let promotion = user.run(&format!("link promote old {node}"), b"");
    let notes = String::from_utf8_lossy(&promotion.stderr);
    assert!(notes.contains("default retention.ms=90d"), "{promotion:?}");
    for (topic, own) in [("inherits", ""), ("own", "retention.ms")] {
        assert_eq!(reconcile(&user, topic), own);
        let describe = || user.text(&format!("configs describe topic/{topic} --json"));
        assert!(
            describe().contains(r#""value":"7776000000","set_by":"the topic""#),
            "{topic}"
        );
        match topic {
            "own" => user.text("configs reset topic/own retention.ms --yes"),
            _ => user.tool(
                "kafka-configs.sh",
                "--alter --topic inherits --delete-config retention.ms",
            ),
        };
        assert!(!describe().contains("retention.ms"), "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_tools_neither_create_nor_disable_nor_copy_the_registrys_state() {
    let user = User::new();
    let client = user.broker.broker(1).unwrap().node.client().unwrap();
    client
        .metadata(Some(&["_schemas", ".schemas"]), true)
        .await
        .unwrap();
    std::fs::write(user.home.path().join("s.avsc"), r#""int""#).unwrap();
    let http = user.broker.broker(1).unwrap().http.unwrap();
    let register = |subject| {
        user.text(&format!(
            "schemas register {subject} s.avsc --schema-registry http://{http}"
        ))
    };
    register("first");
    assert_eq!(
        reconcile(&user, "_schemas"),
        "cleanup.policy,max.message.bytes,unclean.leader.election.enable"
    );
    assert_eq!(reconcile(&user, "_schemas"), "");
    register("second");
    // With `use.defaults.from=source`, MirrorMaker also copies defaults.
    user.text("topics create plain");
    let plain = client.configs(To::Any, (TOPIC, "plain")).await.unwrap();
    assert!(
        plain
            .iter()
            .all(|config| config.read_only == (config.name.as_str() == "durable.acks"))
    );
    user.text("configs set topic/_schemas durable.acks=true");
    let configs = client.configs(To::Any, (TOPIC, "_schemas")).await.unwrap();
    let copied = configs
        .iter()
        .filter(|config| config.config_source < 4 && !config.read_only);
    let copied: Vec<&str> = copied.map(|config| config.name.as_str()).collect();
    assert!(copied.contains(&"cleanup.policy"), "{copied:?}");
    assert!(
        !copied.contains(&"durable.acks") && !copied.contains(&"schema.registry.writable"),
        "{copied:?}"
    );
}
