//! The task that deletes redundant strays. `dohle_partition_logic::stray_check` decides. A broker without strays does no work here.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::Replicas;
use dohle_base::types::{LeaderEpoch, NodeId, Offset};
use dohle_controller::MetadataImage;
use dohle_host::log_limit::LogLimit;
use dohle_host::task::spawn_blocking;
use dohle_log::{LogManager, ReplicaStore, Stray};
use dohle_partition_logic::stray_check::{Review, is_continued, review};
use dohle_partition_logic::truncation_check::LogEnd;
use dohle_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use dohle_protocol::messages::{BrokerId, OffsetForLeaderEpochRequest, StrBytes, TopicName};

const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
/// The strays that one review reads from the disk. A shutdown waits for these reads.
const MAX_READS: usize = 32;
const MAX_STRAYS_PER_REQUEST: usize = 1000;

/// The ends of the strays that wait for a response, so that each is read once.
type Ends = HashMap<PathBuf, LogEnd>;

struct Candidate {
    stray: Stray,
    end: LogEnd,
    leader_epoch: LeaderEpoch,
}

pub async fn run(replicas: Arc<Replicas>, mut shutdown: watch::Receiver<bool>) {
    let reviewing = async {
        let mut ends = Ends::new();
        loop {
            tokio::time::sleep(REVIEW_INTERVAL).await;
            let logs = Arc::clone(replicas.partitions.logs());
            if logs.dirs().iter().all(|dir| dir.stray_count() == 0) {
                continue;
            }
            let image = replicas.cluster.metadata();
            let found = spawn_blocking(move || find_candidates(&logs, &image, &ends));
            let by_leader = found.await.unwrap_or_default();
            let all = by_leader.values().flatten();
            ends = all.map(|one| (one.stray.path.clone(), one.end)).collect();
            for (leader, candidates) in by_leader {
                for some in candidates.chunks(MAX_STRAYS_PER_REQUEST) {
                    compare(&replicas, leader, some).await;
                }
            }
        }
    };
    tokio::select! {
        () = reviewing => {}
        // A dropped sender also means shutdown.
        _ = shutdown.wait_for(|stopping| *stopping) => {}
    }
}

/// `None` for a stray that is left to the operator, whatever the metadata says.
pub(super) fn review_stray(image: &MetadataImage, stray: &Stray) -> Option<Review> {
    let topic = stray.topic_id.filter(|_| !stray.is_kept)?;
    Some(review(image, topic, stray.name.partition))
}

fn warn_of(store: &ReplicaStore, error: &io::Error) {
    static LINES: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);
    if let Some(unlogged) = LINES.admit(Instant::now()) {
        dohle_base::warn!(dir = %store.dir().path().display(), %error, unlogged, "cannot review stray logs; retrying");
    }
}

/// Blocks on the disk.
fn find_candidates(
    logs: &LogManager,
    image: &MetadataImage,
    ends: &Ends,
) -> BTreeMap<NodeId, Vec<Candidate>> {
    let (mut by_leader, mut reads) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for store in logs.stores().iter().filter(|store| store.dir().is_online()) {
        if let Err(error) = store.refresh_strays() {
            warn_of(store, &error);
        }
        for stray in store.strays() {
            let Some(Review::Compare(leader, leader_epoch)) = review_stray(image, &stray) else {
                continue;
            };
            let end = match ends.get(&stray.path) {
                Some(end) => Ok(Some(*end)),
                None if reads == MAX_READS => continue,
                None => {
                    reads += 1;
                    store.stray_end(&stray.path)
                }
            };
            match end {
                Ok(Some(end)) => by_leader.entry(leader).or_default().push(Candidate {
                    stray,
                    end,
                    leader_epoch,
                }),
                Ok(None) => settle(store, &stray, false),
                Err(error) => warn_of(store, &error),
            }
        }
    }
    by_leader
}

/// Skips the strays for which the leader returns an error.
async fn compare(replicas: &Replicas, leader: NodeId, candidates: &[Candidate]) {
    let topics = candidates.iter().map(|candidate| {
        let name = &candidate.stray.name;
        let partition = OffsetForLeaderPartition::default()
            .with_partition(name.partition.0)
            .with_current_leader_epoch(candidate.leader_epoch.0)
            .with_leader_epoch(candidate.end.0.0);
        OffsetForLeaderTopic::default()
            .with_topic(TopicName(StrBytes::from_string(name.topic.to_string())))
            .with_partitions(vec![partition])
    });
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id(BrokerId(replicas.cluster.id.0))
        .with_topics(topics.collect());
    let Ok(response) = replicas.cluster.call_broker(leader, &request).await else {
        return;
    };
    let (image, mut verdicts) = (replicas.cluster.metadata(), Vec::new());
    for (candidate, topic) in candidates.iter().zip(response.topics) {
        let Candidate { stray, end, .. } = candidate;
        // The request has only the topic's name, so the metadata must still give that name to the stray's id.
        let is_current = review_stray(&image, stray)
            == Some(Review::Compare(leader, candidate.leader_epoch))
            && image.topic_id(topic.topic.as_str()) == stray.topic_id;
        if let [found] = &topic.partitions[..]
            && found.error_code == 0
            && found.partition == stray.name.partition.0
            && is_current
        {
            let leaders = (LeaderEpoch(found.leader_epoch), Offset(found.end_offset));
            verdicts.push((stray.clone(), is_continued(*end, leaders)));
        }
    }
    let logs = Arc::clone(replicas.partitions.logs());
    let settled = spawn_blocking(move || {
        for (stray, is_redundant) in verdicts {
            if let Ok(store) = logs.store_of(&stray.path) {
                settle(store, &stray, is_redundant);
            }
        }
    });
    settled.await.unwrap_or_default();
}

fn settle(store: &ReplicaStore, stray: &Stray, is_redundant: bool) {
    let dir = stray.path.display();
    let settled = match is_redundant {
        true => store.delete_stray(stray).map(|()| {
            dohle_base::info!(%dir, bytes = stray.bytes, "deleted a stray log, because the in-sync replicas have its records");
        }),
        false => store.keep_stray(&stray.path).map(|()| {
            dohle_base::warn!(%dir, bytes = stray.bytes, "keeping a stray log, because it may have records that its partition lacks");
        }),
    };
    if let Err(error) = settled {
        warn_of(store, &error);
    }
}
