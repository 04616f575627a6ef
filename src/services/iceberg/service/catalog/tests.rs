use std::path::Path;

use super::*;
use crate::options::tests::config;
use crate::rest_client::tests::{OK, assert_requests, new_table, table_response};
use crate::store::tests::{FakeOwner, owner, s3_options};
use dohle_controller::MetadataDelta;
use dohle_controller::command::{Command, ConfigEntry, CreatableTopic};
use dohle_iceberg_logic::{OWNER, TOPIC_ID};

struct Cluster {
    catalogs: Arc<Catalogs>,
    owner: Arc<FakeOwner>,
    dir: tempfile::TempDir,
}

fn table_of(topic_id: &str) -> NewTable {
    let properties = [(TOPIC_ID, topic_id), (OWNER, "original")];
    NewTable {
        properties: properties
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        ..new_table()
    }
}

fn exists(table: &Loaded) -> bool {
    Path::new(table.metadata_location.strip_prefix("file://").unwrap()).exists()
}

impl Cluster {
    async fn start(options: &str) -> Self {
        let (dir, owner) = (tempfile::tempdir().unwrap(), owner());
        let config = config(&format!(
            "iceberg.warehouse.url={} {options}",
            dir.path().display()
        ));
        let catalogs = Catalogs::with_owner(dohle_node::testing::node(config).await, owner.clone());
        Self {
            catalogs,
            owner,
            dir,
        }
    }

    /// Creates a topic and a table with the same name.
    async fn create(&self, name: &str) -> (TopicId, Arc<dyn Catalog>, Loaded) {
        let node = &self.catalogs.node;
        let enable = if name.ends_with("_dlq") {
            "false"
        } else {
            "true"
        };
        let topic = CreatableTopic {
            replication_factor: 1,
            configs: vec![ConfigEntry {
                name: "iceberg.enable".into(),
                value: Some(enable.into()),
            }],
            ..CreatableTopic::with_defaults(name)
        };
        node.make_topic(topic).await.unwrap();
        let id = node.metadata().topic_id(name).unwrap();
        let catalog = self.catalogs.for_topic(name, id);
        let loaded = catalog
            .create(name, &table_of(&id.to_string()))
            .await
            .unwrap();
        (id, catalog, loaded)
    }

    fn record(&self, table: &str) -> Option<TableRecord> {
        records::get(&self.catalogs.node.metadata(), table).unwrap()
    }

    async fn edit(&self, table: &str, change: impl FnOnce(&mut TableRecord)) {
        let (node, mut record) = (&self.catalogs.node, self.record(table).unwrap_or_default());
        change(&mut record);
        records::replace(node, &node.metadata(), table, Some(&record))
            .await
            .unwrap();
    }
}

async fn failure(catalog: &dyn Catalog, base: &Loaded) -> Option<ErrorKind> {
    let outcome = catalog.commit("t", base, &Commit::default()).await;
    outcome.err().map(|error| error.kind)
}

#[tokio::test]
async fn only_the_owning_topic_commits_and_only_on_the_current_version() {
    let cluster = Cluster::start("").await;
    let (id, catalog, first) = cluster.create("t").await;
    let (other_id, other, _) = cluster.create("u").await;
    assert_eq!(failure(&*other, &first).await, Some(ErrorKind::NotOwner));
    let (a, b) = tokio::join!(failure(&*catalog, &first), failure(&*catalog, &first));
    assert_ne!(a.is_none(), b.is_none());
    assert_eq!(failure(&*catalog, &first).await, Some(ErrorKind::Conflict));
    assert!(
        cluster
            .catalogs
            .take_over("t", "u", other_id)
            .await
            .is_err()
    );
    cluster
        .catalogs
        .node
        .submit(Command::DeleteTopics(vec![id]))
        .await
        .unwrap();
    cluster
        .catalogs
        .take_over("t", "u", other_id)
        .await
        .unwrap();
    let current = other.load("t").await.unwrap().unwrap();
    assert_eq!(failure(&*other, &current).await, None);
}

#[tokio::test]
async fn a_restored_cluster_takes_over_the_newest_version() {
    let cluster = Cluster::start("").await;
    let (id, catalog, first) = cluster.create("t").await;
    let backup = cluster.record("t").unwrap();
    let second = catalog
        .commit("t", &first, &Commit::default())
        .await
        .unwrap();
    cluster.edit("t", |record| *record = backup).await;
    *cluster.owner.0.lock() = "restored";
    assert_eq!(failure(&*catalog, &first).await, Some(ErrorKind::NotOwner));
    cluster.catalogs.take_over("t", "t", id).await.unwrap();
    assert_eq!(failure(&*catalog, &second).await, None);
}

#[tokio::test]
async fn a_drop_without_proof_keeps_the_files() {
    let (original, copy) = (Cluster::start("").await, Cluster::start("").await);
    let (id, _, table) = original.create("t").await;
    let saved = original.record("t").unwrap();
    copy.edit("t", |record| record.clone_from(&saved)).await;
    assert_eq!(
        failure(&*copy.catalogs.for_topic("t", id), &table).await,
        Some(ErrorKind::NotOwner)
    );
    for (cluster, changed) in [
        (&copy, saved.clone()),
        (
            &copy,
            TableRecord {
                is_dropping: true,
                ..saved.clone()
            },
        ),
        (
            &original,
            TableRecord {
                owner: "other".into(),
                is_dropping: true,
                ..saved.clone()
            },
        ),
        (
            &original,
            TableRecord {
                topic_id: "other".into(),
                ..saved.clone()
            },
        ),
        (
            &original,
            TableRecord {
                catalog: Some("other".into()),
                ..saved.clone()
            },
        ),
    ] {
        cluster.edit("t", |record| *record = changed).await;
        assert!(!cluster.catalogs.drop_table("t").await.unwrap());
        assert!(cluster.record("t").is_none() && exists(&table));
    }
}

#[tokio::test]
async fn an_interrupted_drop_resumes_and_includes_the_dead_letters() {
    let cluster = Cluster::start("").await;
    let (id, catalog, table) = cluster.create("t").await;
    catalog
        .create("t_dlq", &table_of(&id.to_string()))
        .await
        .unwrap();
    let file = format!("{}/data/dohle/f", table.metadata.location);
    table.store.put(&file, Bytes::new()).await.unwrap();
    cluster.edit("t", |record| record.is_dropping = true).await;
    assert!(failure(&*catalog, &table).await.is_some());
    table
        .store
        .delete(vec![table.metadata_location.clone()])
        .await
        .unwrap();
    cluster.catalogs.drop_deleted().await.unwrap();
    assert!(records::all(&cluster.catalogs.node.metadata()).is_empty());
    assert_eq!(cluster.dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn the_last_seen_option_protects_a_table_whose_record_is_stale() {
    for saw_option in [false, true] {
        let cluster = Cluster::start("").await;
        let (id, _, table) = cluster.create("t").await;
        let (_, _, neighbor) = cluster.create("t_dlq").await;
        cluster
            .edit("t", |record| record.delete_with_topic = true)
            .await;
        let catalogs = &cluster.catalogs;
        if saw_option {
            let image = catalogs.node.metadata();
            catalogs.on_metadata(&image, &MetadataDelta::whole(&image));
        }
        catalogs
            .node
            .submit(Command::DeleteTopics(vec![id]))
            .await
            .unwrap();
        catalogs.drop_deleted().await.unwrap();
        assert_eq!((exists(&table), exists(&neighbor)), (saw_option, true));
    }
}

#[tokio::test]
async fn an_outside_catalog_drops_only_the_topics_own_table() {
    let id = TopicId::default();
    let own = table_response(&table_of(&id.to_string()), "KEY");
    let foreign = table_response(&new_table(), "KEY");
    let responses = [OK, &own, &foreign, &own, &own, &own, "403 X\r\n\r\n{}", OK];
    let (port, requests) = dohle_http_client::testing::serve(None, false, &responses);
    let cluster = Cluster::start(&format!(
        "iceberg.catalog.url=http://127.0.0.1:{port} {}",
        s3_options(port)
    ))
    .await;
    for expected in [
        &["GET"; 3][..],
        &[
            "GET",
            "GET",
            "GET",
            "DELETE|Requested=true",
            "DELETE|Requested=false",
        ],
    ] {
        cluster.catalogs.for_topic("t", id).load("t").await.unwrap();
        cluster.catalogs.drop_table("t").await.unwrap();
        assert_requests(&requests, expected);
    }
}

#[test]
fn an_option_that_was_set_just_before_the_deletion_applies() {
    use rules::Upkeep;
    for (delete_with_topic, expected) in [
        (false, Upkeep::SetDeleteWithTopic(true)),
        (true, Upkeep::Drop),
    ] {
        let record = TableRecord {
            delete_with_topic,
            ..TableRecord::default()
        };
        assert_eq!(
            rules::decide_upkeep(&record, None, Some(true)),
            Some(expected)
        );
    }
}
