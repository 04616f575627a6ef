//! Starts and stops a task for each table that this broker commits. On one broker, it also maintains the tables' metadata records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::engine::Engine;
use crate::records::TableRecord;
use crate::table_task::TableTask;
use crate::topic::{TopicTable, committer_of};
use crate::{Tables, retention};
use dohle_base::types::TopicId;
use dohle_controller::{MetadataDelta, MetadataImage};
use dohle_host::task::boxed;
use dohle_iceberg_logic::TableError;

/// A slower pass over the records continues in the background, and the next one skips its table.
const SLOW_PASS: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const OWNER_INTERVAL: Duration = Duration::from_secs(1);
/// Maintaining the records visits every table, so a burst of changes shares one pass.
const MIN_RECORDS_INTERVAL: Duration = Duration::from_millis(100);

/// The metadata changes that the supervisor has not seen yet.
#[derive(Default)]
pub(crate) struct Changes {
    pending: Mutex<Pending>,
    for_tasks: Notify,
    for_records: Notify,
}

#[derive(Default)]
struct Pending {
    image: Option<Arc<MetadataImage>>,
    enabled: BTreeSet<TopicId>,
    topics: BTreeSet<TopicId>,
    /// The tables whose records have changed.
    tables: BTreeSet<String>,
}

impl Changes {
    pub(crate) fn on_metadata(&self, image: &Arc<MetadataImage>, delta: &MetadataDelta) {
        let configured = delta
            .configs
            .iter()
            .filter_map(|resource| image.topic_id(&resource.name));
        let mut pending = self.pending.lock();
        for id in delta.topics.keys().copied().chain(configured) {
            if TopicTable::of(image, id).is_some() {
                pending.enabled.insert(id);
                pending.topics.insert(id);
            } else if pending.enabled.remove(&id) {
                pending.topics.insert(id);
            }
            self.for_records.notify_one();
        }
        pending
            .tables
            .extend(delta.service_records::<TableRecord>());
        if !pending.topics.is_empty() || !pending.tables.is_empty() {
            pending.image = Some(Arc::clone(image));
            self.for_tasks.notify_one();
        }
    }

    fn take(&self) -> Option<(Arc<MetadataImage>, BTreeSet<TopicId>, BTreeSet<String>)> {
        let mut pending = self.pending.lock();
        Some((
            pending.image.take()?,
            std::mem::take(&mut pending.topics),
            std::mem::take(&mut pending.tables),
        ))
    }
}

struct Running {
    topic: Arc<str>,
    table: String,
    changed: Arc<Notify>,
    task: JoinHandle<()>,
}

/// Waits for the cluster's first table, and then starts the service's threads.
pub(crate) async fn run(tables: Tables) {
    tables.changes.for_tasks.notified().await;
    let engine = loop {
        match tables.engine.get() {
            Ok(engine) => break engine,
            Err(error) => dohle_base::warn!(%error, "cannot start the table service; retrying"),
        }
        sleep(RETRY_INTERVAL).await;
    };
    let (supervisor, runtime) = (engine.node.supervisor(), &engine.runtime);
    if engine.ownership.uses_token() {
        // A committer needs the token before it creates a table.
        while engine.ownership.refresh(false).await.is_err() {
            sleep(OWNER_INTERVAL).await;
        }
        runtime.spawn(supervisor.until_shutdown("tables-owner", keep_owner(Arc::clone(&engine))));
    }
    let records = keep_records(Arc::clone(&engine), Arc::clone(&tables.changes));
    runtime.spawn(supervisor.until_shutdown("tables-records", records));
    let tasks = keep_tasks(Arc::clone(&engine), tables);
    runtime.spawn(supervisor.until_shutdown("tables", tasks));
}

async fn keep_owner(engine: Arc<Engine>) {
    loop {
        sleep(OWNER_INTERVAL).await;
        // Brokers race to update the record. The tables of an unconfirmed broker report the error.
        let _ = engine.ownership.refresh(false).await;
    }
}

async fn keep_tasks(engine: Arc<Engine>, tables: Tables) {
    let mut running = BTreeMap::<TopicId, Running>::new();
    loop {
        let Some((image, topics, records)) = tables.changes.take() else {
            tables.changes.for_tasks.notified().await;
            continue;
        };
        let own = |id| {
            TopicTable::of(&image, id).filter(|_| committer_of(&image, id) == Some(engine.node.id))
        };
        // Stop first, because a re-created topic has the status entry of its predecessor.
        for id in &topics {
            let name = own(*id).map(|table| table.name);
            if running.get(id).map(|old| &old.table) != name.as_ref()
                && let Some(old) = running.remove(id)
            {
                old.task.abort();
                let _ = old.task.await;
                tables.statuses.remove(&old.topic);
            }
        }
        for (id, entry) in &running {
            if topics.contains(id) || records.contains(&entry.table) {
                entry.changed.notify_one();
            }
        }
        for table in topics.into_iter().filter_map(own) {
            running
                .entry(table.topic.id)
                .or_insert_with(|| start_table(&engine, &tables, table));
        }
    }
}

/// After a panic, a new task resumes from the catalog, as it does on another broker.
fn start_table(engine: &Arc<Engine>, tables: &Tables, table: TopicTable) -> Running {
    let (topic, name) = (Arc::clone(&table.topic.name), table.name.clone());
    let changed = Arc::<Notify>::default();
    let start = {
        let (engine, statuses, changed) = (
            Arc::clone(engine),
            Arc::clone(&tables.statuses),
            Arc::clone(&changed),
        );
        move || TableTask::new(&engine, &statuses, &table).run(Arc::clone(&changed))
    };
    Running {
        topic,
        table: name,
        changed,
        task: tokio::spawn(engine.node.supervisor().restarting("table", start)),
    }
}

async fn keep_records(engine: Arc<Engine>, changes: Arc<Changes>) {
    let mut last_removal_error = None;
    let last_error = Arc::new(Mutex::new(None));
    loop {
        engine
            .isolation
            .retain(|id| engine.node.metadata().topic_by_id(id).is_some());
        let first = engine
            .node
            .metadata()
            .brokers()
            .filter(|broker| broker.is_active())
            .map(|broker| broker.id)
            .min();
        if first == Some(engine.node.id) {
            log_new(
                retention::remove_stale(&engine.node).await.err(),
                &mut last_removal_error,
            );
            let pass = tokio::spawn(boxed(update_records(
                Arc::clone(&engine),
                Arc::clone(&last_error),
            )));
            if timeout(SLOW_PASS, pass).await.is_err() {
                continue;
            }
        }
        sleep(MIN_RECORDS_INTERVAL).await;
        let _ = timeout(RETRY_INTERVAL, changes.for_records.notified()).await;
    }
}

async fn update_records(engine: Arc<Engine>, last_error: Arc<Mutex<Option<TableError>>>) {
    let error = engine.catalogs.drop_deleted().await.err();
    log_new(error, &mut last_error.lock());
}

fn log_new(error: Option<TableError>, last_error: &mut Option<TableError>) {
    if let Some(error) = error.as_ref().filter(|_| error != *last_error) {
        dohle_base::warn!(%error, "cannot apply topic changes to tables; retrying");
    }
    *last_error = error;
}
