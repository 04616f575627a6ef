//! The segment list of a partition: an immutable root with the newest segments, and immutable pages with the older ones.
//!
//! A change rewrites the root and at most a few pages, so its cost hardly depends on the length of the history. Segments are ordered and do not overlap.
//! Every list object is stored twice, because the segments cannot be found without it.

use futures_util::future::join_all;
use minicbor::{Decode, Encode};

use crate::layout::{self, PAGE, ROOT};
use crate::objects::Objects;
use crate::{ListSummary, ObjectId, TierError, TierHead, sealed};
use dohle_base::types::{LeaderEpoch, Offset, TimestampMs};

pub const PAGE_SEGMENTS: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Segment {
    #[n(0)]
    pub id: ObjectId,
    #[n(1)]
    pub start: Offset,
    /// The offset after the segment.
    #[n(2)]
    pub end: Offset,
    #[n(3)]
    pub bytes: u64,
    /// The largest record timestamp.
    #[n(4)]
    pub max_timestamp: TimestampMs,
    /// The time from which `retention.ms` counts. It differs from `max_timestamp` if the records have no timestamps.
    #[n(5)]
    pub retention_timestamp: TimestampMs,
    #[n(6)]
    pub first_epoch: LeaderEpoch,
    #[n(7)]
    pub last_epoch: LeaderEpoch,
    /// The size of the segment table, at the start of the `.indexes` object.
    #[n(8)]
    pub table_bytes: u32,
}

/// The totals of one page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PageSummary {
    #[n(0)]
    pub id: ObjectId,
    #[n(1)]
    pub first: Segment,
    #[n(2)]
    pub end: Offset,
    #[n(3)]
    pub bytes: u64,
    #[n(4)]
    pub segments: u64,
    #[n(5)]
    pub max_timestamp: TimestampMs,
}

impl PageSummary {
    fn of(id: ObjectId, segments: &[Segment]) -> Option<Self> {
        Some(Self {
            id,
            first: *segments.first()?,
            end: segments.last()?.end,
            bytes: segments.iter().map(|segment| segment.bytes).sum(),
            segments: segments.len() as u64,
            max_timestamp: segments.iter().map(|segment| segment.max_timestamp).max()?,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct Root {
    /// The log start offset when the root was written. It may lie within the first segment.
    #[n(0)]
    pub start: Offset,
    #[n(1)]
    pub pages: Vec<PageSummary>,
    /// The newest segments. Empty only if the whole list is.
    #[n(2)]
    pub tail: Vec<Segment>,
}

impl Root {
    pub fn first(&self) -> Option<&Segment> {
        let paged = self.pages.first().map(|page| &page.first);
        paged.or(self.tail.first())
    }

    /// The page with the first segment that ends after `offset`; `None` if that segment can only be in the tail.
    pub fn page_at(&self, offset: Offset) -> Option<&PageSummary> {
        self.pages
            .get(self.pages.partition_point(|page| page.end <= offset))
    }

    /// `None` if the list is empty.
    pub fn summary(&self, id: ObjectId) -> Option<ListSummary> {
        let tail = PageSummary::of(id, &self.tail)?;
        let parts = || self.pages.iter().chain([&tail]);
        Some(ListSummary {
            id,
            start: self.start,
            end: tail.end,
            bytes: parts().map(|part| part.bytes).sum(),
            segments: parts().map(|part| part.segments).sum(),
            first_epoch: self.first()?.first_epoch,
            last_epoch: self.tail.last()?.last_epoch,
            max_timestamp: parts().map(|part| part.max_timestamp).max()?,
        })
    }
}

/// The segments that end after `offset`.
pub fn segments_after(segments: &[Segment], offset: Offset) -> &[Segment] {
    let first = segments.partition_point(|segment| segment.end <= offset);
    segments.split_at(first).1
}

async fn load<T: for<'a> Decode<'a, ()>>(
    store: &impl Objects,
    [key, copy]: [String; 2],
) -> Result<T, TierError> {
    let loaded = store.get(&key).await;
    match loaded.and_then(|bytes| sealed::open(&key, &bytes)) {
        Err(error) if error.is_loss() => match store.get(&copy).await {
            Ok(bytes) => sealed::open(&copy, &bytes),
            Err(second) if second.is_loss() => Err(error),
            Err(second) => Err(second),
        },
        result => result,
    }
}

pub async fn load_root(
    store: &impl Objects,
    directory: &str,
    id: ObjectId,
) -> Result<Root, TierError> {
    load(store, layout::list_keys(directory, id, ROOT)).await
}

pub async fn load_page(
    store: &impl Objects,
    directory: &str,
    id: ObjectId,
) -> Result<Vec<Segment>, TierError> {
    load(store, layout::list_keys(directory, id, PAGE)).await
}

/// The segments that end after `offset`, up to the end of the first one's page.
pub async fn load_segments(
    store: &impl Objects,
    directory: &str,
    root: &Root,
    offset: Offset,
) -> Result<Vec<Segment>, TierError> {
    Ok(match root.page_at(offset) {
        Some(page) => segments_after(&load_page(store, directory, page.id).await?, offset).to_vec(),
        None => segments_after(&root.tail, offset).to_vec(),
    })
}

/// The next version of a segment list, before it is stored.
#[derive(Debug)]
pub struct ListEdit {
    directory: String,
    root: Root,
    /// The ids of new objects count up from here.
    next_id: ObjectId,
    new_pages: Vec<(ObjectId, Vec<Segment>)>,
    /// The keys of the list objects that this version replaces.
    obsolete: Vec<String>,
}

/// A list that is in the bucket, but not yet in the metadata.
#[derive(Debug)]
pub struct StoredList {
    pub root: Root,
    pub summary: Option<ListSummary>,
    /// To be deleted after the list is published.
    pub obsolete: Vec<String>,
    /// To be deleted if the topic turns out to be deleted.
    pub written: Vec<String>,
}

impl ListEdit {
    /// `root` is the list of `head`.
    pub fn new(head: &TierHead, root: Root, random: u64) -> Self {
        let keys = |list: ListSummary| layout::list_keys(&head.directory, list.id, ROOT);
        Self {
            directory: head.directory.clone(),
            root,
            next_id: ObjectId {
                revision: head.revision,
                random,
            },
            new_pages: Vec::new(),
            obsolete: head.list.into_iter().flat_map(keys).collect(),
        }
    }

    fn new_id(&mut self) -> ObjectId {
        self.next_id.random = self.next_id.random.wrapping_add(1);
        self.next_id
    }

    fn new_page(&mut self, segments: Vec<Segment>) -> Option<PageSummary> {
        let summary = PageSummary::of(self.new_id(), &segments)?;
        self.new_pages.push((summary.id, segments));
        Some(summary)
    }

    pub fn append(&mut self, segment: Segment) {
        if self.root.tail.len() >= PAGE_SEGMENTS {
            let full = std::mem::take(&mut self.root.tail);
            let page = self.new_page(full);
            self.root.pages.extend(page);
        }
        self.root.tail.push(segment);
    }

    /// Removes the segments that end at or before `start`. This must be the first change of the edit.
    pub async fn trim(&mut self, store: &impl Objects, start: Offset) -> Result<(), TierError> {
        self.root.start = start;
        let expired = self.root.pages.partition_point(|page| page.end <= start);
        for page in self.root.pages.drain(..expired) {
            self.obsolete
                .extend(layout::list_keys(&self.directory, page.id, PAGE));
        }
        if self.root.first().is_none_or(|first| first.end > start) {
            return Ok(());
        }
        let remove = |segments: &mut Vec<Segment>| segments.retain(|segment| segment.end > start);
        self.change_page(store, start, remove).await
    }

    /// Replaces the segment with the same end offset. If the old segment has earlier records, it stays in the list to serve them. This must be the
    /// only change of the edit.
    pub async fn replace(&mut self, store: &impl Objects, new: Segment) -> Result<(), TierError> {
        let log_start = self.root.start;
        let replace = |segments: &mut Vec<Segment>| {
            let Some(at) = segments.iter().position(|old| old.end == new.end) else {
                return;
            };
            let old = segments.remove(at);
            segments.insert(at, new);
            if old.start.max(log_start) < new.start {
                let earlier = Segment {
                    end: new.start,
                    bytes: old.bytes.saturating_sub(new.bytes),
                    ..old
                };
                segments.insert(at, earlier);
            }
        };
        self.change_page(store, new.start, replace).await
    }

    /// `change` must leave at least one segment in a page.
    async fn change_page(
        &mut self,
        store: &impl Objects,
        offset: Offset,
        change: impl FnOnce(&mut Vec<Segment>),
    ) -> Result<(), TierError> {
        let Some(old) = self.root.page_at(offset).map(|page| page.id) else {
            change(&mut self.root.tail);
            return Ok(());
        };
        let mut segments = load_page(store, &self.directory, old).await?;
        change(&mut segments);
        let new = self.new_page(segments);
        if let (Some(page), Some(new)) = (
            self.root
                .pages
                .iter_mut()
                .find(|root_page| root_page.id == old),
            new,
        ) {
            *page = new;
            self.obsolete
                .extend(layout::list_keys(&self.directory, old, PAGE));
        }
        Ok(())
    }

    /// Writes the pages before the root, so that a root in the bucket never names a page that was not written.
    pub async fn store(mut self, store: &impl Objects) -> Result<StoredList, TierError> {
        let id = self.new_id();
        let (summary, mut written) = (self.root.summary(id), Vec::new());
        let pages = self.new_pages.iter();
        let pages = pages.map(|(id, segments)| (*id, PAGE, sealed::seal(segments)));
        let mut objects: Vec<_> = pages.collect();
        objects.extend(summary.map(|_| (id, ROOT, sealed::seal(&self.root))));
        for (id, suffix, bytes) in objects {
            let keys = layout::list_keys(&self.directory, id, suffix);
            let [key, copy] = &keys;
            let results = join_all([store.put(key, bytes.clone()), store.put(copy, bytes)]).await;
            results.into_iter().collect::<Result<(), _>>()?;
            written.extend(keys);
        }
        Ok(StoredList {
            root: self.root,
            summary,
            obsolete: self.obsolete,
            written,
        })
    }
}

#[cfg(test)]
mod tests;
