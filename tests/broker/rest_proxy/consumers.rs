//! The REST proxy's consumer instances.

use std::collections::BTreeSet;

use dohle::Embedded;
use dohle_controller::command::CreatableTopic;
use dohle_testkit::wait;
use serde_json::{Value, json};

use super::{OPTIONS, Proxy, sorted_values, start};
use crate::http_names::await_text;

fn first_partition() -> Value {
    json!({"partitions": [{"topic": "t", "partition": 0}]})
}

fn offset(offset: i64) -> Value {
    json!({"offsets": [{"topic": "t", "partition": 0, "offset": offset}]})
}

async fn committed(proxy: &Proxy, instance: &str) -> Value {
    let response = proxy
        .ok(&format!("GET {instance}/offsets"), first_partition())
        .await;
    response["offsets"][0]["offset"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_automatic_commit_covers_only_earlier_responses() {
    let (_broker, proxy) = start(&[], &[]).await;
    proxy.write("t/partitions/0", 0..3).await;
    let topics = json!({"topics": ["t"]});
    let first = proxy
        .subscriber("g", json!({"name": "a b"}), topics.clone())
        .await;
    assert_eq!(first, "/consumers/g/instances/a%20b");
    assert_eq!(proxy.get(&format!("{first}/subscription")).await, topics);
    assert_eq!(sorted_values(&proxy.read(&first, 3).await), [0, 1, 2]);
    assert!(committed(&proxy, &first).await.as_i64() <= Some(0));
    proxy.write("t/partitions/0", [3]).await;
    assert_eq!(sorted_values(&proxy.read(&first, 1).await), [3]);
    assert_eq!(committed(&proxy, &first).await, 3);
    proxy.ok(&format!("DELETE {first}"), Value::Null).await;
    proxy
        .fails(&format!("GET {first}/records"), Value::Null, 40403)
        .await;
    proxy.write("t/partitions/0", [4]).await;
    let second = proxy.subscriber("g", json!({}), topics).await;
    assert_eq!(sorted_values(&proxy.read(&second, 1).await), [4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_assigned_instance_seeks_and_commits() {
    let (_broker, proxy) = start(&[], &[]).await;
    proxy.write("t/partitions/0", 0..5).await;
    let instance = proxy
        .instance("g", json!({"auto.commit.enable": "false"}))
        .await;
    let post = async |path: &str, body| proxy.ok(&format!("POST {instance}/{path}"), body).await;
    post("assignments", first_partition()).await;
    assert_eq!(
        proxy.get(&format!("{instance}/assignments")).await,
        first_partition()
    );
    let limited = format!("{instance}/records?max_bytes=2&timeout=60000");
    for expected in [[0, 1], [2, 3]] {
        assert_eq!(
            sorted_values(proxy.get(&limited).await.as_array().unwrap()),
            expected
        );
    }
    assert_eq!(committed(&proxy, &instance).await, Value::Null);
    post("offsets", Value::Null).await;
    assert_eq!(committed(&proxy, &instance).await, 4);
    post("offsets", offset(1)).await;
    assert_eq!(committed(&proxy, &instance).await, 2);
    post("offsets", json!({"partitions": offset(3)["offsets"]})).await;
    assert_eq!(committed(&proxy, &instance).await, 3);
    post("offsets", json!({"partitions": []})).await;
    assert_eq!(committed(&proxy, &instance).await, 4);
    let time = json!({"timestamps": [{"topic": "t", "partition": 0, "timestamp": "2020-01-01T00:00:00Z"}]});
    // An offset that is out of range is reset.
    for (path, body, from) in [
        ("positions", offset(3), 3),
        ("positions/beginning", first_partition(), 0),
        ("positions", time, 0),
        ("positions", offset(99), 0),
    ] {
        post(path, body).await;
        assert_eq!(
            sorted_values(&proxy.read(&instance, 1).await),
            Vec::from_iter(from..5)
        );
    }
    post("positions", offset(0)).await;
    post("positions/end", first_partition()).await;
    proxy.write("t/partitions/0", [5]).await;
    assert_eq!(sorted_values(&proxy.read(&instance, 1).await), [5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn misuse_of_an_instance_has_confluents_error_codes() {
    let (_broker, proxy) = start(&[], &[]).await;
    let instance = proxy.instance("g", json!({"name": "a"})).await;
    let (records, subscribe) = (
        format!("GET {instance}/records"),
        format!("POST {instance}/subscription"),
    );
    for (request, body, code) in [
        ("POST /consumers/g", json!({"name": "a"}), 40902),
        ("POST /consumers/g", json!({"format": "xml"}), 42204),
        (
            "POST /consumers/g",
            json!({"auto.offset.reset": "first"}),
            42204,
        ),
        ("DELETE /consumers/other/instances/a", Value::Null, 40403),
        (&records, Value::Null, 40903),
        (
            &subscribe,
            json!({"topics": ["t"], "topic_pattern": "t"}),
            40903,
        ),
        (&subscribe, json!({"topic_pattern": "("}), 422),
        (&format!("POST {instance}/positions"), offset(0), 40903),
        (&format!("POST {instance}/offsets"), offset(i64::MAX), 422),
    ] {
        proxy.fails(request, body, code).await;
    }
    proxy
        .ok(&format!("POST {instance}/assignments"), first_partition())
        .await;
    proxy
        .fails(&subscribe, json!({"topics": ["t"]}), 40903)
        .await;
    proxy
        .with_format("avro")
        .fails(&records, Value::Null, 40601)
        .await;
    // The records are `1`, `x` and `2`.
    let values = json!({"records": [{"value": "MQ=="}, {"value": "eA=="}, {"value": "Mg=="}]});
    proxy
        .with_format("binary")
        .ok("POST /topics/t/partitions/0", values)
        .await;
    assert_eq!(sorted_values(&proxy.read(&instance, 1).await), [1]);
    let error = proxy
        .fails(&format!("{records}?timeout=60000"), Value::Null, 50002)
        .await;
    assert!(
        error["message"]
            .as_str()
            .unwrap()
            .contains("offset 1 of t-0")
    );
    proxy
        .ok(&format!("POST {instance}/positions"), offset(2))
        .await;
    assert_eq!(sorted_values(&proxy.read(&instance, 1).await), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_matches_new_topics() {
    let (_broker, proxy) = start(&[], &[]).await;
    proxy.write("log-a", [1]).await;
    proxy.write("other-log-a", [9]).await;
    let instance = proxy
        .subscriber("g", json!({}), json!({"topic_pattern": "log-\\w+"}))
        .await;
    assert_eq!(sorted_values(&proxy.read(&instance, 1).await), [1]);
    proxy.write("log-b", [2]).await;
    assert_eq!(sorted_values(&proxy.read(&instance, 1).await), [2]);
    let subscription = proxy.get(&format!("{instance}/subscription")).await;
    assert_eq!(subscription, json!({"topics": ["log-a", "log-b"]}));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_instance_expires_and_commits_nothing() {
    let (broker, proxy) = start(&["rest.proxy.consumer.idle.ms=3000"], &[]).await;
    proxy.write("t/partitions/0", [1]).await;
    let topics = json!({"topics": ["t"]});
    let idle = proxy.subscriber("g", json!({}), topics.clone()).await;
    proxy.read(&idle, 1).await;
    await_text(&broker, "/groups/g", "", "Empty").await;
    proxy
        .fails(&format!("GET {idle}/records"), Value::Null, 40403)
        .await;
    let next = proxy.subscriber("g", json!({}), topics).await;
    assert_eq!(sorted_values(&proxy.read(&next, 1).await), [1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn instances_on_two_brokers_share_a_topic_and_survive_a_crash() {
    let mut cluster: Embedded = crate::builder(&OPTIONS, &[]).brokers(3).start().unwrap();
    let mut topic = CreatableTopic::with_defaults("t");
    (topic.num_partitions, topic.replication_factor) = (3, 3);
    crate::create_topics(cluster.broker(1).unwrap(), vec![topic]).await;
    await_text(cluster.broker(2).unwrap(), "/topics/t", "", "200 OK").await;
    let mut members = Vec::new();
    for id in [1, 2] {
        let proxy = Proxy::at(cluster.broker(id).unwrap().rest_proxy.unwrap());
        let instance = proxy
            .subscriber("g", json!({}), json!({"topics": ["t"]}))
            .await;
        members.push((proxy, instance));
    }
    wait::until_some("a shared assignment", async || {
        let mut counts = BTreeSet::new();
        for (proxy, instance) in &members {
            proxy.poll(instance).await;
            let assignment = proxy.get(&format!("{instance}/assignments")).await;
            counts.insert(assignment["partitions"].as_array().unwrap().len());
        }
        (counts == BTreeSet::from([1, 2])).then_some(())
    })
    .await;
    for round in [0, 1] {
        for partition in 0..3 {
            let (path, value) = (format!("t/partitions/{partition}"), 3 * round + partition);
            members[0].0.write(&path, [value]).await;
        }
        let (mut records, expected) = (Vec::new(), [0, 1, 2].map(|n| i64::from(3 * round + n)));
        wait::until_some("the round's records", async || {
            for (proxy, instance) in &members {
                records.extend(proxy.poll(instance).await);
            }
            let values = sorted_values(&records);
            expected
                .iter()
                .all(|value| values.contains(value))
                .then_some(())
        })
        .await;
        // After the crash, records can be returned again.
        if round == 0 {
            assert_eq!(sorted_values(&records), expected);
            cluster.kill(3).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_resumes_before_its_session_expires_after_other_brokers_restart() {
    let options = ["offsets.topic.replication.factor=3"];
    let mut cluster: Embedded = crate::builder(&OPTIONS, &options)
        .brokers(3)
        .start()
        .unwrap();
    cluster.control().create_topic("t", 1, &[]).unwrap();
    for id in 1..=3 {
        await_text(cluster.broker(id).unwrap(), "/topics/t", "", "200 OK").await;
    }
    // One of the two instances outlives the restart of its coordinator.
    for (stays, restarts) in [(1, [2, 3]), (2, [1, 3])] {
        let proxy = Proxy::at(cluster.broker(stays).unwrap().rest_proxy.unwrap());
        let topics = json!({"topics": ["t"]});
        let instance = proxy
            .subscriber(&format!("g{stays}"), json!({}), topics)
            .await;
        proxy.write("t", [stays]).await;
        proxy.read(&instance, 1).await;
        for id in restarts {
            cluster.stop(id).unwrap();
            cluster.restart(id).unwrap();
        }
        let (restarted, value) = (std::time::Instant::now(), 10 + stays);
        proxy.write("t", [value]).await;
        wait::until_some("the new record", async || {
            let values = sorted_values(&proxy.poll(&instance).await);
            values.contains(&value.into()).then_some(())
        })
        .await;
        // The session timeout is 45 s.
        assert!(restarted.elapsed().as_secs() < 40);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_advertised_url_replaces_the_clients_host() {
    let (_broker, proxy) = start(&["rest.proxy.advertised.url=https://one.example/"], &[]).await;
    let created = proxy.ok("POST /consumers/g", json!({"name": "a"})).await;
    let uri = "https://one.example/consumers/g/instances/a";
    assert_eq!(created, json!({"instance_id": "a", "base_uri": uri}));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_instance_starts_anew_in_a_topic_that_was_created_again() {
    let (broker, proxy) = start(&[], &[]).await;
    proxy.write("t/partitions/0", 0..2).await;
    let instance = proxy.instance("g", json!({})).await;
    proxy
        .ok(&format!("POST {instance}/assignments"), first_partition())
        .await;
    assert_eq!(sorted_values(&proxy.read(&instance, 2).await), [0, 1]);
    let id = broker.node.metadata().topic("t").unwrap().id;
    let delete = dohle_controller::command::Command::DeleteTopics(vec![id]);
    broker.node.submit_while_led(delete).await.unwrap();
    crate::console_records::create_topic(&broker, &[]).await;
    proxy.write("t/partitions/0", 5..8).await;
    assert_eq!(sorted_values(&proxy.read(&instance, 1).await), [5, 6, 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_take_turns_although_the_fetcher_is_replaced() {
    let (_broker, proxy) = start(&[], &[]).await;
    proxy.write("t/partitions/0", [0; 5]).await;
    proxy.write("t/partitions/1", [1; 5]).await;
    let instance = proxy.instance("g", json!({})).await;
    let partitions =
        json!({"partitions": [{"topic": "t", "partition": 0}, {"topic": "t", "partition": 1}]});
    for expected in [0, 1, 0] {
        // An assignment stops the fetcher, as a pause does.
        proxy
            .ok(&format!("POST {instance}/assignments"), partitions.clone())
            .await;
        let records = proxy
            .get(&format!("{instance}/records?max_bytes=1&timeout=60000"))
            .await;
        assert_eq!(sorted_values(records.as_array().unwrap()), [expected]);
    }
}
