//! Reads the producer state at the end of a tier, for a leader or a restore that starts a log there.

use bytes::Bytes;
use serde_json::Value;

use crate::objects::Objects;
use crate::{TierError, TierHead, layout, list, succession};

/// The producer snapshot of the last segment, followed by its earlier batches. It is empty if the tier has no segments, or the uploader had no snapshot. The snapshot has its own checksum.
pub async fn load_snapshot(store: &impl Objects, head: &TierHead) -> Result<Bytes, TierError> {
    let Some(summary) = head.live_list() else {
        return Ok(Bytes::new());
    };
    let directory = &head.directory;
    let root = succession::load_root_or_newer(store, head, summary.id).await?;
    let segments = list::load_segments(store, directory, &root, summary.end.plus(-1)).await?;
    let Some(last) = segments.first().filter(|last| last.end == summary.end) else {
        return Ok(Bytes::new());
    };
    load_segment_snapshot(store, directory, last).await
}

/// The producer state at the end of a segment.
pub async fn load_segment_snapshot(
    store: &impl Objects,
    directory: &str,
    segment: &list::Segment,
) -> Result<Bytes, TierError> {
    let [_, indexes_key, manifest_key] = layout::segment_keys(directory, segment.start, segment.id);
    let manifest = store.get(&manifest_key).await?;
    let indexes = store.get(&indexes_key).await?;
    snapshot_in(&manifest, &indexes)
        .ok_or_else(|| TierError::damaged(&manifest_key, "it does not locate a producer snapshot"))
}

fn snapshot_in(manifest: &[u8], indexes: &[u8]) -> Option<Bytes> {
    let manifest: Value = serde_json::from_slice(manifest).ok()?;
    let places = manifest.get("segmentIndexes")?;
    let field = |path: &str| usize::try_from(places.pointer(path)?.as_u64()?).ok();
    let start = field("/producerSnapshot/position")?;
    let end = start.checked_add(field("/producerSnapshot/size")?)?;
    // The earlier batches fill the space up to the next index.
    let next = field("/leaderEpoch/position").unwrap_or(end);
    let snapshot = indexes.get(start..end.max(next))?;
    Some(Bytes::copy_from_slice(snapshot))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;
    use crate::builder::{SegmentBuilder, SegmentFacts};
    use crate::testing::{DIRECTORY, TestStore, run, segment};
    use dohle_base::types::{LeaderEpoch, NodeId, TimestampMs, TopicId, TopicPartition};

    #[test]
    fn the_snapshot_of_the_last_segment_is_loaded() {
        let (store, _) = TestStore::with_list(3);
        let load = || run(load_snapshot(&store, &store.head())).map_err(|error| error.kind);
        assert_eq!(load(), Err(ErrorKind::Missing));
        let last = segment(2, 0);
        store.put_segment(last);
        assert_eq!(load(), Err(ErrorKind::Damaged));

        let built = SegmentBuilder::new(last.start..last.end).finish(&SegmentFacts {
            id: last.id,
            partition: TopicPartition::new("t", 0),
            topic_id: TopicId::ZERO,
            broker: NodeId(1),
            now: TimestampMs(1),
            written: TimestampMs(1),
            last_epoch: LeaderEpoch(0),
            aborted: Vec::new(),
            producer_snapshot: b"snapshot".to_vec(),
            earlier_batches: b", batches".to_vec(),
        });
        let [_, indexes, manifest] = layout::segment_keys(DIRECTORY, last.start, last.id);
        run(store.put(&indexes, built.indexes)).unwrap();
        run(store.put(&manifest, built.manifest)).unwrap();
        assert_eq!(load(), Ok(Bytes::from_static(b"snapshot, batches")));
    }
}
