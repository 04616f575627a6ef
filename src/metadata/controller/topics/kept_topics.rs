//! The deletions whose files the replicas keep: for `log.deletion.grace.ms`, or until the backup has their records.
//!
//! A topic's deletion writes its record, so no replica or coordinator sees the topic gone without it. A leader writes the record of a trim before it
//! moves the log start offset. The controller has no wall clock, so a broker dates and ends the periods.

use std::collections::BTreeSet;
use std::ops::Range;

use minicbor::{Decode, Encode};

use super::deleted_topics::{MAX_DELETED_TOPICS, TopicDefinition};
use crate::deleted_records::DeletedRecords;
use crate::image::MetadataImage;
use crate::image::topic_image::{PartitionState, TopicImage};
use crate::quorum::MEMBERS_TO_CONFIRM;
use crate::records::Record;
use crate::records::services::ServiceRecord;
use dohle_base::types::{NodeId, Offset, PartitionId, TimestampMs, TopicId};

pub const DELETION_GRACE_OPTION: &str = "log.deletion.grace.ms";
/// The trims of one partition that have their own time.
const MAX_TRIMS: usize = 32;
/// Beyond this number, a broker ends the periods of the oldest deleted topics. Twice as many can be deleted before it has done so.
pub const MAX_KEPT_TOPICS: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeptPartition {
    #[n(0)]
    pub replicas: Vec<NodeId>,
    /// The replicas that were in sync or eligible, beginning with the leader.
    #[n(1)]
    pub in_sync: Vec<NodeId>,
    /// How many of them together have every committed record.
    #[n(2)]
    pub needed: usize,
    /// The offsets in the remote tier.
    #[n(3)]
    pub tier: Option<Range<Offset>>,
    /// A trim that some replicas may have missed.
    #[n(4)]
    pub trimmed: Option<DeletedRecords>,
}

impl KeptPartition {
    fn of(image: &MetadataImage, key: (TopicId, PartitionId), state: &PartitionState) -> Self {
        let head = image.tier(key).filter(|head| !head.is_retired);
        let others = state.quorum_set().unwrap_or(&state.isr).iter();
        let others = others.chain(state.elr().iter()).copied();
        let leader = Some(state.leader).filter(|leader| *leader != NodeId::NONE);
        let others = others.filter(|node| *node != state.leader);
        let remaining = state.replicas.iter().copied();
        Self {
            replicas: remaining
                .filter(|node| !state.removing_replicas().contains(node))
                .collect(),
            in_sync: leader.into_iter().chain(others).collect(),
            needed: state.quorum_set().map_or(1, |_| MEMBERS_TO_CONFIRM),
            tier: head.map(|head| head.start..head.end()),
            trimmed: DeletedRecords::of(image, key),
        }
    }
}

/// While this record exists, the coordinators keep the groups' offsets in the deleted topic.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeptTopic {
    #[n(0)]
    pub definition: TopicDefinition,
    #[n(1)]
    pub partitions: Vec<KeptPartition>,
    /// How long the replicas keep their files. 0 once that period has ended.
    #[n(2)]
    pub period_ms: i64,
    #[n(3)]
    pub time: Option<TimestampMs>,
    /// The partitions whose last records the backup has yet to copy.
    #[n(4)]
    pub unsaved: BTreeSet<PartitionId>,
}

impl ServiceRecord for KeptTopic {
    const NAME: &'static str = "transient.kept.topic";
    type Key = TopicId;
}

impl KeptTopic {
    pub fn of(image: &MetadataImage, id: TopicId) -> Option<Self> {
        image.service_record(&id).ok().flatten()
    }

    pub fn exists(image: &MetadataImage, id: TopicId) -> bool {
        image.has_service_record::<Self>(&id)
    }

    pub fn partition(&self, index: PartitionId) -> Option<&KeptPartition> {
        self.partitions.get(usize::try_from(index.0).ok()?)
    }

    pub fn needs_files(&self, index: PartitionId) -> bool {
        self.period_ms > 0 || self.unsaved.contains(&index)
    }
}

/// When an operator has purged a deleted topic. A broker that has missed the deletion erases its strays of that topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PurgedTopic(#[n(0)] pub TimestampMs);

impl ServiceRecord for PurgedTopic {
    const NAME: &'static str = "transient.purged.topic";
    type Key = TopicId;
}

impl PurgedTopic {
    /// False if an adoption has brought the id back.
    pub fn erases(image: &MetadataImage, id: TopicId) -> bool {
        image.has_service_record::<Self>(&id) && image.topic_by_id(id).is_none()
    }

    /// The oldest record, if no further one fits.
    pub fn oldest_if_full(image: &MetadataImage) -> Option<TopicId> {
        let is_full = image.service_keys::<Self>().count() >= MAX_DELETED_TOPICS;
        let all = is_full.then(|| image.service_records::<Self>())?;
        all.min_by_key(|(_, purged)| purged.0).map(|(id, _)| id)
    }
}

/// The records that accompany the deletion of these topics.
pub(crate) fn on_deletion(
    image: &MetadataImage,
    ids: &[TopicId],
    is_in_backup: impl Fn(TopicId) -> bool,
) -> Vec<Record> {
    let period_ms = image.longest_period_ms(DELETION_GRACE_OPTION);
    let room = (2 * MAX_KEPT_TOPICS).saturating_sub(image.service_keys::<KeptTopic>().count());
    let topics = ids.iter().filter_map(|id| image.topic_by_id(*id));
    let kept = topics.filter(|topic| {
        (period_ms > 0 || is_in_backup(topic.id)) && !super::is_internal(&topic.name)
    });
    let record = |topic: &TopicImage| {
        let partitions = topic.partitions();
        let partitions =
            partitions.map(|(index, state)| KeptPartition::of(image, (topic.id, index), state));
        let partitions = Vec::from_iter(partitions);
        let indexed = (0..).map(PartitionId).zip(&partitions);
        let unsaved = indexed.filter(|(_, own)| is_in_backup(topic.id) && !own.in_sync.is_empty());
        let kept = KeptTopic {
            definition: TopicDefinition::of(image, topic),
            unsaved: unsaved.map(|(index, _)| index).collect(),
            partitions,
            period_ms,
            time: None,
        };
        KeptTopic::to_record(&topic.id, Some(&kept))
    };
    kept.take(room).map(|topic| record(topic)).collect()
}

/// One DeleteRecords request, several in a row, or a shortened retention.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Trim {
    /// The times of the first and the last request.
    #[n(0)]
    pub times: (TimestampMs, TimestampMs),
    /// A shortened retention continues to delete records, so its range ends at `Trim::OPEN_END`.
    #[n(1)]
    pub offsets: Range<Offset>,
    /// As in `KeptTopic`.
    #[n(2)]
    pub period_ms: i64,
    /// The backup has yet to copy the records.
    #[n(3)]
    pub is_unsaved: bool,
    /// The topic's `delete.retention.ms` then. After that time, a tombstone for one of the records may be gone.
    #[n(4)]
    pub delete_retention_ms: i64,
    /// The leader had not compared its clock with another one yet. The period begins when a broker has corrected `times`.
    #[cbor(n(5), default)]
    pub is_undated: bool,
}

impl Trim {
    pub const OPEN_END: Offset = Offset(i64::MAX);

    pub fn needs_files(&self) -> bool {
        self.period_ms > 0 || self.is_unsaved
    }
}

/// The trims of one partition that are in a grace period, from the oldest. The record outlasts its topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Trims(#[n(0)] pub Vec<Trim>);

impl ServiceRecord for Trims {
    const NAME: &'static str = "transient.trims";
    type Key = (TopicId, PartitionId);
}

impl Trims {
    pub fn of(image: &MetadataImage, key: (TopicId, PartitionId)) -> Self {
        image
            .service_record(&key)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// Beyond the limit, joins the two neighbors that span the shortest time. No records are therefore kept much longer than their period.
    pub fn add(&mut self, trim: Trim) {
        self.0.push(trim);
        let spans = self.0.iter().zip(self.0.iter().skip(1));
        let spans = spans.map(|(first, next)| next.times.1.0.saturating_sub(first.times.0.0));
        let shortest = spans.enumerate().min_by_key(|(_, span)| *span);
        if let Some((at, _)) = shortest.filter(|_| self.0.len() > MAX_TRIMS) {
            let first = self.0.remove(at);
            if let Some(next) = self.0.get_mut(at) {
                next.times.0 = first.times.0;
                next.offsets = first.offsets.start.min(next.offsets.start)
                    ..first.offsets.end.max(next.offsets.end);
                next.period_ms = next.period_ms.max(first.period_ms);
                next.is_unsaved |= first.is_unsaved;
                next.is_undated |= first.is_undated;
                next.delete_retention_ms = next.delete_retention_ms.min(first.delete_retention_ms);
            }
        }
    }

    /// Whether an application trims the partition all the time, as Kafka Streams does with its repartition topics.
    pub fn is_routine(&self) -> bool {
        self.0.len() >= MAX_TRIMS
    }

    /// The offsets from the first to the last record whose files must be kept.
    pub fn kept_offsets(&self) -> Range<Offset> {
        let kept = || self.0.iter().filter(|trim| trim.needs_files());
        let start = kept().map(|trim| trim.offsets.start).min();
        start.unwrap_or_default()
            ..kept()
                .map(|trim| trim.offsets.end)
                .max()
                .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::records::ConfigResourceType;
    use crate::testing::{cluster_of, commit, make, run, store_option, topic};

    #[test]
    fn a_deletion_stores_the_longest_period_and_the_replicas() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        let ids = make(
            &mut image,
            vec![topic("before", 1, 2), topic("after", 1, 2)],
        );
        run(&mut image, Command::DeleteTopics(vec![ids[0].id]));
        store_option(&mut image, DELETION_GRACE_OPTION, "100");
        for (node, ms) in [("2", "500"), ("9", "900")] {
            let own = Record::config(ConfigResourceType::Broker, node, DELETION_GRACE_OPTION, ms);
            commit(&mut image, &[own]);
        }
        let leader = image
            .topic("after")
            .unwrap()
            .partition(PartitionId(0))
            .unwrap()
            .leader;
        run(&mut image, Command::DeleteTopics(vec![ids[1].id]));
        assert!(!KeptTopic::exists(&image, ids[0].id));
        let kept = KeptTopic::of(&image, ids[1].id).unwrap();
        assert_eq!((kept.period_ms, kept.unsaved.len()), (500, 0));
        let in_sync = &kept.partitions[0].in_sync;
        assert_eq!((in_sync.len(), in_sync[0]), (2, leader));
    }

    #[test]
    fn a_purge_erases_only_a_deleted_topic() {
        let mut image = cluster_of(&[(1, None)]);
        let made = make(&mut image, vec![topic("a", 1, 1), topic("b", 1, 1)]);
        let (purged, other) = (made[0].id, made[1].id);
        let record = PurgedTopic::to_record(&purged, Some(&PurgedTopic(TimestampMs(1))));
        commit(&mut image, &[record]);
        assert!(!PurgedTopic::erases(&image, purged));
        run(&mut image, Command::DeleteTopics(vec![purged, other]));
        assert!(PurgedTopic::erases(&image, purged) && !PurgedTopic::erases(&image, other));
        assert_eq!(PurgedTopic::oldest_if_full(&image), None);
    }

    #[test]
    fn frequent_trims_stay_few_and_keep_their_age() {
        let mut trims = Trims::default();
        for second in 0..10_000 {
            trims.add(Trim {
                times: (TimestampMs(second), TimestampMs(second)),
                offsets: Offset(second)..Offset(second + 1),
                period_ms: 1,
                is_unsaved: false,
                delete_retention_ms: 0,
                is_undated: false,
            });
        }
        assert_eq!(trims.0.len(), MAX_TRIMS);
        assert!(trims.is_routine());
        assert_eq!(trims.kept_offsets(), Offset(0)..Offset(10_000));
        assert!(
            trims
                .0
                .iter()
                .all(|trim| trim.times.1.0 - trim.times.0.0 < 1_000)
        );
    }
}
