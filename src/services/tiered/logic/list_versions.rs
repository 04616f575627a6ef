//! Finds and loads the versions of a partition's segment list, for a reader whose metadata does not name the right one.
//!
//! At a takeover, the new owner stores the previous owner's list as `previous-END-ID.list`. This *kept list* is a root without pages. It stays until the
//! log start offset reaches `END`. Releases that do not know this name ignore the object.

use std::cmp::Reverse;

use crate::layout::{self, INDEXES, ROOT};
use crate::list::{self, Root, Segment};
use crate::objects::Objects;
use crate::{ObjectId, TierError, sealed};
use dohle_base::cold::ColdSort;
use dohle_base::types::Offset;

/// Sorts after `layout::LIST_PREFIX`, so a listing of the lists includes the kept ones.
const KEPT_PREFIX: &str = "previous-";
const KEPT_SUFFIX: &str = ".list";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) id: ObjectId,
    /// The end offset of a kept list; `None` for a root.
    pub(crate) kept_end: Option<Offset>,
}

fn kept_key(directory: &str, id: ObjectId, end: Offset) -> String {
    format!("{directory}{KEPT_PREFIX}{:020}-{id}{KEPT_SUFFIX}", end.0)
}

/// The versions among `keys`, newest first. A kept list precedes its original.
pub(crate) fn find(directory: &str, keys: &[String]) -> Vec<Version> {
    let found = keys.iter().filter_map(|key| Version::parse(directory, key));
    let mut versions: Vec<Version> = found.collect();
    versions.cold_sort_by_key(|version| Reverse(*version));
    versions.dedup();
    versions
}

/// `keys` is the sorted listing of `directory`.
pub(crate) fn has_table(directory: &str, keys: &[String], segment: &Segment) -> bool {
    let key = layout::segment_key(directory, segment.start, segment.id, INDEXES);
    keys.binary_search(&key).is_ok()
}

impl Version {
    pub(crate) fn parse(directory: &str, key: &str) -> Option<Self> {
        if key.trim_end_matches(".copy").ends_with(ROOT) {
            let id = layout::parse(directory, key)?.id;
            return Some(Self { id, kept_end: None });
        }
        let name = key.strip_prefix(directory)?.strip_prefix(KEPT_PREFIX)?;
        let (end, id) = name.strip_suffix(KEPT_SUFFIX)?.split_once('-')?;
        Some(Self {
            id: ObjectId::parse(id)?,
            kept_end: Some(Offset(end.parse().ok()?)),
        })
    }

    pub(crate) fn is_kept(self) -> bool {
        self.kept_end.is_some()
    }

    /// `keys` is the sorted listing of `directory`. A kept list omits the first segments if a later owner has deleted them.
    pub(crate) async fn load(
        self,
        store: &impl Objects,
        directory: &str,
        keys: &[String],
    ) -> Result<WholeList, TierError> {
        let mut root: Root = match self.kept_end {
            Some(end) => {
                let key = kept_key(directory, self.id, end);
                sealed::open(&key, &store.get(&key).await?)?
            }
            None => list::load_root(store, directory, self.id).await?,
        };
        if self.is_kept() {
            let is_deleted = |segment: &&Segment| !has_table(directory, keys, segment);
            let deleted = root.tail.iter().take_while(is_deleted).count();
            let last = root.tail.drain(..deleted).next_back();
            root.start = last.map_or(root.start, |last| last.end.max(root.start));
        }
        let mut segments = Vec::new();
        for page in &root.pages {
            segments.extend(list::load_page(store, directory, page.id).await?);
        }
        segments.extend(&root.tail);
        Ok(WholeList {
            version: self,
            root,
            segments,
        })
    }
}

/// A list with the segments of all its pages.
#[derive(Debug, Clone)]
pub(crate) struct WholeList {
    pub(crate) version: Version,
    pub(crate) root: Root,
    pub(crate) segments: Vec<Segment>,
}

impl WholeList {
    pub(crate) fn end(&self) -> Offset {
        let last = self.segments.last();
        last.map_or(self.root.start, |last| last.end)
    }

    pub(crate) fn era(&self) -> u32 {
        self.version.id.era()
    }

    pub(crate) fn segment_at(&self, offset: Offset) -> Option<ObjectId> {
        let next = list::segments_after(&self.segments, offset).first();
        next.filter(|next| next.start <= offset).map(|next| next.id)
    }

    /// Stores this list as a kept list.
    pub(crate) async fn keep(
        &self,
        store: &impl Objects,
        directory: &str,
    ) -> Result<(), TierError> {
        let root = Root {
            start: self.root.start,
            pages: Vec::new(),
            tail: self.segments.clone(),
        };
        let key = kept_key(directory, self.version.id, self.end());
        store.put(&key, sealed::seal(&root)).await
    }
}
