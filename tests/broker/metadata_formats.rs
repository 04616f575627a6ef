//! Tests that the features of a metadata format are available only while every node reads that format.

use dohle::Embedded;
use dohle_base::types::NodeId;
use dohle_controller::command::{Command, RegisterBroker};
use dohle_controller::features;
use dohle_controller::records::DirectoryId;
use uuid::Uuid;

use crate::http_rights::ask;

const WITH_RULES: &str = r#"{"schema":"\"string\"","ruleSet":{"domainRules":[{"name":"a","kind":"CONDITION","type":"CEL","mode":"WRITE","expr":"true"}]}}"#;

#[tokio::test(flavor = "multi_thread")]
async fn rule_sets_need_format_8_on_every_node() {
    let builder = Embedded::builder().set("http.listen", "127.0.0.1:0");
    let cluster = builder.start().unwrap();
    let broker = cluster.broker(1).unwrap();
    let plain = r#"{"schema":"\"int\""}"#;
    assert_eq!(
        ask(broker, "POST /subjects/plain/versions", "", plain)
            .await
            .0,
        200
    );
    let image = broker.node.metadata();
    // Node 2 is upgraded, and then rolled back.
    for (start, format, expected) in [(1, 7, 422), (2, 8, 200), (3, 7, 422)] {
        let registration = Command::RegisterBroker(RegisterBroker {
            ensemble_certificate: None,
            lease_ms: None,
            id: NodeId(2),
            incarnation: Uuid::from_u128(start),
            cluster_id: image.cluster_id().to_owned(),
            endpoints: image.broker(NodeId(1)).unwrap().endpoints.clone(),
            rack: None,
            features: features::supported(),
            directories: vec![DirectoryId(Uuid::from_u128(200))],
            fenced: true,
            cordoned_directories: None,
            observes: None,
            reads: Some(format),
            durable_acks: None,
            ended_cleanly: None,
            process_key: None,
        });
        broker.node.submit(registration).await.unwrap();
        let request = format!("POST /subjects/s{start}/versions");
        let (status, response) = ask(broker, &request, "", WITH_RULES).await;
        assert_eq!(status, expected, "{response}");
        assert_eq!(response.contains("node 2 runs an older"), format == 7);
    }
}
