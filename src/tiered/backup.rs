//! The task that keeps the backup in the bucket current. Each broker backs up the partitions that it leads, and one broker backs up the metadata.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::store::{Operation, Store, blocking};
use crate::uploader::Uploader;
use dohle_base::config::topic::resolve;
use dohle_base::disk::storage::read_exact_at;
use dohle_base::metrics::{Samples, table};
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs, TopicId};
use dohle_controller::records::ConfigResourceType;
use dohle_controller::tiers::cluster_directory;
use dohle_controller::{MetadataImage, TopicImage};
use dohle_replication::link_lifecycle::is_coordinator;
use dohle_runtime::Node;
use dohle_runtime::monitoring::log_limit::Repeated;
use dohle_tiering::backup::heartbeat::Heartbeat;
use dohle_tiering::backup::metadata::{self, SavedMetadata};
use dohle_tiering::backup::writer::{Source, Writer};
use dohle_tiering::{ErrorKind, TierError, TierKey, backup};

const MIN_INTERVAL_MS: u64 = 100;
/// A new leader starts, and a failed backup is retried, after this fraction of the interval.
const TICKS_PER_INTERVAL: u32 = 10;
const MAX_TICK: Duration = Duration::from_secs(30);
const MAX_CONCURRENT_PARTITIONS: usize = 8;
/// The backups of deleted topics are deleted in this many rounds, because an upload can complete after the deletion.
const PURGE_ROUNDS: u32 = 3;

/// The times up to which the parts of the backup that this broker writes are current.
#[derive(Debug, Default)]
pub(crate) struct BackupStatus {
    metadata: Mutex<Option<TimestampMs>>,
    partitions: Mutex<Option<TimestampMs>>,
    logged: Repeated,
}

impl BackupStatus {
    pub(crate) fn collect(&self, now: TimestampMs, samples: &mut Samples) {
        for (data, time) in [
            ("metadata", &self.metadata),
            ("partitions", &self.partitions),
        ] {
            let time = *time.lock();
            if let Some(time) = time {
                samples.push(
                    table::REMOTE_BACKUP_AGE,
                    &[data],
                    (now.0 - time.0).max(0) as f64 / 1000.0,
                );
            }
        }
    }

    fn log_failure(&self, directory: &str, error: &TierError) {
        if error.kind == ErrorKind::NotCommitted {
            dohle_base::debug!(directory, %error, "backup postponed");
        } else if let Some(suppressed) = self
            .logged
            .admit(&format!("{:?}", error.kind), Instant::now())
        {
            dohle_base::warn!(directory, %error, suppressed, "backup to the object store failed; retrying");
        }
    }
}

impl Source for Uploader {
    async fn read(&self, offset: Offset) -> Result<Vec<u8>, TierError> {
        let uploader = self.clone();
        let data = blocking(move || {
            let Some(slice) = uploader.read_local(offset)? else {
                return Ok(Vec::new());
            };
            let mut data = vec![0; slice.len as usize];
            match read_exact_at(&*slice.file, &mut data, slice.position) {
                Ok(()) => Ok(data),
                Err(error) => Err(TierError::new(
                    ErrorKind::Local,
                    format!("cannot read the local log: {error}"),
                )),
            }
        })
        .await?;
        self.store.wait_for_copy_quota(data.len()).await;
        Ok(data)
    }
}

/// A covered partition that this broker leads.
struct Term {
    reign: LeaderEpoch,
    /// Distinguishes the term from earlier ones, whose rounds may still be running.
    zxid: u64,
    /// `None` while a round is running.
    writer: Option<Writer>,
    /// When the last successful round began; `None` before the first one.
    saved_at: Option<Instant>,
    current_until: TimestampMs,
}

/// The outcome of a round.
struct Round {
    key: TierKey,
    zxid: u64,
    writer: Writer,
    saved: Option<(Instant, TimestampMs)>,
}

#[derive(Default)]
struct MetadataState {
    saved: Option<SavedMetadata>,
    saved_at: Option<Instant>,
    /// The directories of the covered partitions.
    covered: Option<BTreeSet<String>>,
    purges: u32,
}

#[derive(Clone)]
pub(crate) struct Backup {
    node: Arc<Node>,
    store: Arc<Store>,
    status: Arc<BackupStatus>,
    tick: Duration,
    /// The time after which a round is due. It leaves one tick for noticing that.
    period: Duration,
}

impl Backup {
    /// `None` if the backup is disabled.
    pub(crate) fn new(
        node: &Arc<Node>,
        store: &Arc<Store>,
        status: &Arc<BackupStatus>,
    ) -> Option<Self> {
        let interval_ms =
            u64::try_from(node.config().services().remote_log_backup_interval_ms).ok()?;
        let interval = Duration::from_millis(interval_ms.max(MIN_INTERVAL_MS));
        let tick = (interval / TICKS_PER_INTERVAL).min(MAX_TICK);
        Some(Self {
            node: Arc::clone(node),
            store: Arc::clone(store),
            status: Arc::clone(status),
            tick,
            period: interval.saturating_sub(tick),
        })
    }

    /// Runs until the service's runtime stops.
    pub(crate) async fn run(self) {
        futures_util::future::join(self.run_metadata(), self.run_partitions()).await;
    }

    fn is_due(&self, saved_at: Option<Instant>) -> bool {
        saved_at.is_none_or(|at| at.elapsed() >= self.period)
    }

    /// Waits for the next tick at which the cluster has a mark, and thus its final directory.
    async fn next_image(&self) -> Arc<MetadataImage> {
        loop {
            tokio::time::sleep(self.tick).await;
            let image = self.node.metadata();
            if image.founding().is_some() {
                return image;
            }
        }
    }

    fn covered_topics(&self, image: &MetadataImage) -> Vec<Arc<TopicImage>> {
        let config = self.node.config();
        let covered = image.topics().filter(|topic| {
            let overrides = image.configs(ConfigResourceType::Topic, &topic.name);
            backup::covers(&topic.name, &resolve(&config, overrides))
        });
        covered.cloned().collect()
    }

    async fn run_metadata(&self) {
        let mut state = MetadataState::default();
        loop {
            let image = self.next_image().await;
            if !is_coordinator(&image, self.node.id) {
                state = MetadataState::default();
                *self.status.metadata.lock() = None;
            } else if self.is_due(state.saved_at) {
                let started = Instant::now();
                // Neither failure prevents the other upload.
                let heartbeat = self.save_heartbeat(&image).await;
                match self.save_metadata(&mut state, &image).await.and(heartbeat) {
                    Ok(()) => state.saved_at = Some(started),
                    Err(error) => self
                        .status
                        .log_failure(&backup::directory(&cluster_directory(&image)), &error),
                }
            }
        }
    }

    async fn save_heartbeat(&self, image: &MetadataImage) -> Result<(), TierError> {
        let heartbeat = Heartbeat {
            time: self.node.now(),
            interval_ms: self.node.config().services().remote_log_backup_interval_ms,
        };
        let cluster = cluster_directory(image);
        heartbeat.store(&*self.store, &cluster).await
    }

    async fn save_metadata(
        &self,
        state: &mut MetadataState,
        image: &MetadataImage,
    ) -> Result<(), TierError> {
        let (cluster, applied, now) =
            (cluster_directory(image), image.applied().0, self.node.now());
        self.status.metadata.lock().get_or_insert(now);
        let saved = SavedMetadata::of(image).with_defaults(&self.node.config());
        if state.saved.as_ref() != Some(&saved) {
            state.saved = None;
            metadata::store(&*self.store, &cluster, &saved, (applied, now)).await?;
            state.saved = Some(saved);
        }
        *self.status.metadata.lock() = Some(now);
        let mut covered = BTreeSet::from([metadata::directory(&cluster)]);
        for topic in self.covered_topics(image) {
            for (index, _) in topic.partitions() {
                covered.insert(backup::partition_directory(&cluster, (topic.id, index)));
            }
        }
        if state.covered.as_ref() != Some(&covered) {
            (state.covered, state.purges) = (Some(covered.clone()), PURGE_ROUNDS);
        }
        if state.purges > 0 {
            let listing = self.store.bucket.list(&backup::directory(&cluster)).await;
            for directory in self.store.count(Operation::List, listing)?.directories {
                if !covered.contains(&directory) {
                    backup::purge(&*self.store, &directory, applied).await?;
                }
            }
            state.purges -= 1;
        }
        Ok(())
    }

    async fn run_partitions(&self) {
        let mut terms: HashMap<TierKey, Term> = HashMap::new();
        let mut rounds: JoinSet<Round> = JoinSet::new();
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_PARTITIONS));
        loop {
            let image = self.next_image().await;
            while let Some(joined) = rounds.try_join_next() {
                let Ok(round) = joined else { continue };
                if let Some(term) = terms
                    .get_mut(&round.key)
                    .filter(|term| term.zxid == round.zxid)
                {
                    term.writer = Some(round.writer);
                    if let Some((at, time)) = round.saved {
                        (term.saved_at, term.current_until) = (Some(at), time);
                    }
                }
            }
            terms = self.start_rounds(&image, terms, &mut rounds, &permits);
            *self.status.partitions.lock() = terms.values().map(|term| term.current_until).min();
        }
    }

    /// Returns the current terms.
    fn start_rounds(
        &self,
        image: &MetadataImage,
        mut previous: HashMap<TierKey, Term>,
        rounds: &mut JoinSet<Round>,
        permits: &Arc<Semaphore>,
    ) -> HashMap<TierKey, Term> {
        let covered = self.covered_topics(image).into_iter();
        let covered: HashMap<TopicId, Arc<TopicImage>> =
            covered.map(|topic| (topic.id, topic)).collect();
        let (cluster, mut terms) = (cluster_directory(image), HashMap::new());
        for partition in self.node.partitions.all() {
            let key = partition.tier_key();
            let state = covered.get(&key.0).and_then(|topic| topic.partition(key.1));
            let Some(reign) = state
                .filter(|state| state.leader == self.node.id)
                .map(|state| state.reign())
            else {
                continue;
            };
            let known = previous.remove(&key).filter(|term| term.reign == reign);
            let mut term = known.unwrap_or_else(|| Term {
                reign,
                zxid: image.applied().0,
                writer: Some(Writer::new(
                    backup::partition_directory(&cluster, key),
                    image.applied().0,
                )),
                saved_at: None,
                current_until: self.node.now(),
            });
            let is_due = self.is_due(term.saved_at);
            if let Some(writer) = term.writer.take_if(|_| is_due) {
                let uploader = Uploader {
                    node: Arc::clone(&self.node),
                    store: Arc::clone(&self.store),
                    partition,
                    leader_epoch: reign,
                };
                let round = Round {
                    key,
                    zxid: term.zxid,
                    writer,
                    saved: None,
                };
                rounds.spawn(run_round(
                    round,
                    uploader,
                    Arc::clone(permits),
                    Arc::clone(&self.status),
                ));
            }
            terms.insert(key, term);
        }
        terms
    }
}

async fn run_round(
    mut round: Round,
    uploader: Uploader,
    permits: Arc<Semaphore>,
    status: Arc<BackupStatus>,
) -> Round {
    let _permit = permits.acquire().await;
    let started = Instant::now();
    let Some(view) = uploader.partition.backup_view(uploader.node.now()) else {
        return round;
    };
    match round.writer.run(&uploader, &view).await {
        Ok(()) => round.saved = Some((started, view.now)),
        Err(error) => status.log_failure(round.writer.directory(), &error),
    }
    round
}
