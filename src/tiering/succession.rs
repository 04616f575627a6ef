//! Continues a tier from a segment list that is newer than the cluster's metadata: in a copy of the cluster, or after a restore from a snapshot.
//!
//! A tier is never truncated, so a newer list has the same records below the end of the head. Its later records are adopted only if the local log has
//! no other records at their offsets.

use std::cmp::Reverse;

use crate::layout::{self, LIST_PREFIX, ROOT};
use crate::leader::Environment;
use crate::list::{self, ListEdit, Root, Segment, StoredList};
use crate::objects::{Objects, list_after};
use crate::{ErrorKind, ObjectId, TierChange, TierError, TierHead};
use dohle_base::types::Offset;
use dohle_protocol::record_batch::{BatchHeader, Batches};

/// A former owner cannot reach a revision that is this far ahead.
const SKIPPED_REVISIONS: u64 = 1 << 32;

/// The roots among `keys` that were written after the list of `head`, newest first.
fn newer_roots(head: &TierHead, keys: &[String]) -> Vec<ObjectId> {
    let roots = keys.iter();
    let roots = roots.filter(|key| key.trim_end_matches(".copy").ends_with(ROOT));
    let ids = roots.filter_map(|key| Some(layout::parse(&head.directory, key)?.id));
    let mut ids: Vec<ObjectId> = ids.filter(|id| id.revision >= head.revision).collect();
    ids.sort_by_key(|id| Reverse(*id));
    ids.dedup();
    ids
}

async fn list_keys(store: &impl Objects, directory: &str) -> Result<Vec<String>, TierError> {
    list_after(store, directory, format!("{directory}{LIST_PREFIX}")).await
}

/// The root with the id `id`, which `head` names, or else the newest one. That one can start and end later than `head`.
pub async fn load_root_or_newer(
    store: &impl Objects,
    head: &TierHead,
    id: ObjectId,
) -> Result<Root, TierError> {
    let directory = &head.directory;
    let missing = match list::load_root(store, directory, id).await {
        Err(error) if error.kind == ErrorKind::Missing => error,
        result => return result,
    };
    for id in newer_roots(head, &list_keys(store, directory).await?) {
        match list::load_root(store, directory, id).await {
            Ok(root) if root.summary(id).is_some_and(|list| list.end >= head.end()) => {
                return Ok(root);
            }
            Err(error) if !error.is_loss() => return Err(error),
            _ => {}
        }
    }
    Err(missing)
}

struct Found {
    id: ObjectId,
    root: Root,
    segments: Vec<Segment>,
}

async fn load(store: &impl Objects, directory: &str, id: ObjectId) -> Result<Found, TierError> {
    let (root, mut segments) = (list::load_root(store, directory, id).await?, Vec::new());
    for page in &root.pages {
        segments.extend(list::load_page(store, directory, page.id).await?);
    }
    segments.extend(&root.tail);
    Ok(Found { id, root, segments })
}

/// The newest of the lists `ids` that reaches the end of `head`. One whose segments all exist is preferred, because the others were never published.
async fn newest_list(
    store: &impl Objects,
    head: &TierHead,
    ids: Vec<ObjectId>,
) -> Result<Option<Found>, TierError> {
    let (directory, mut incomplete) = (&head.directory, None);
    if ids.is_empty() {
        return Ok(None);
    }
    let keys = list_after(store, directory, directory.clone()).await?;
    let exists = |one: &Segment| {
        let key = layout::segment_key(directory, one.start, one.id, layout::INDEXES);
        keys.binary_search(&key).is_ok()
    };
    for id in ids {
        match load(store, directory, id).await {
            Ok(found)
                if found
                    .segments
                    .last()
                    .is_none_or(|last| last.end < head.end()) => {}
            Ok(found) if found.segments.iter().all(exists) => return Ok(Some(found)),
            Ok(found) => incomplete = incomplete.or(Some(found)),
            Err(error) if error.is_loss() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(incomplete)
}

/// The batches that `dohle standalone` compares.
pub trait StoppedLog {
    /// The last local batch that starts before `end`.
    fn last_batch_before(
        &self,
        end: Offset,
    ) -> impl Future<Output = Result<Option<BatchHeader>, TierError>>;

    /// The batch of `segment` that contains `offset`.
    fn remote_batch(
        &self,
        directory: &str,
        segment: Segment,
        offset: Offset,
    ) -> impl Future<Output = Result<Option<BatchHeader>, TierError>>;
}

/// How a newer list relates to the local log.
#[derive(Debug, PartialEq, Eq)]
pub enum Newer {
    /// The head for that list.
    Continues(TierHead),
    /// The local log has other records at its offsets.
    Diverges,
}

/// Compares the newest list in the bucket with `log`; `None` if that is the list of `head`. Writes nothing.
pub async fn newer_head(
    store: &impl Objects,
    head: &TierHead,
    log: &impl StoppedLog,
) -> Result<Option<Newer>, TierError> {
    let ids = newer_roots(head, &list_keys(store, &head.directory).await?);
    let Some(found) = newest_list(store, head, ids).await? else {
        return Ok(None);
    };
    if !continues(log, head, &found.segments).await? {
        return Ok(Some(Newer::Diverges));
    }
    Ok(Some(Newer::Continues(TierHead {
        revision: found.id.revision + 1,
        start: head.start_with(found.root.start),
        list: found.root.summary(found.id),
        ..head.clone()
    })))
}

/// Whether `segments` have the records that `log` has after the end of `head`. The last common offset decides.
async fn continues(
    log: &impl StoppedLog,
    head: &TierHead,
    segments: &[Segment],
) -> Result<bool, TierError> {
    let end = segments.last().map_or(head.end(), |last| last.end);
    let Some(local) = log.last_batch_before(end).await? else {
        return Ok(true);
    };
    let last = local.next_offset().min(end).plus(-1);
    match list::segments_after(segments, last).first() {
        _ if last < head.end() => Ok(true),
        Some(segment) if segment.start <= last => {
            Ok(log.remote_batch(&head.directory, *segment, last).await? == Some(local))
        }
        // The owner has deleted these offsets. Records that were written after a restore have a higher epoch than any of the owner's.
        next => Ok(next.is_some_and(|next| local.leader_epoch <= next.first_epoch)),
    }
}

/// The batch of `data` that contains `offset`.
pub fn batch_at(data: &[u8], offset: Offset) -> Option<&[u8]> {
    let mut batches = Batches::new(data).map_while(Result::ok);
    let (header, batch) = batches.find(|(header, _)| header.next_offset() > offset)?;
    (header.base_offset <= offset).then_some(batch)
}

/// Whether the local log, which ends at `log_end`, and `segments` have different records after the end of `head`. Histories never converge again, so
/// the last common offset decides.
async fn has_diverged(
    env: &impl Environment,
    head: &TierHead,
    segments: &[Segment],
    log_end: Offset,
) -> Result<bool, TierError> {
    let common_end = segments.last().map_or(head.end(), |last| last.end);
    let last = common_end.min(log_end).plus(-1);
    if last < head.end() {
        return Ok(false);
    }
    match list::segments_after(segments, last).first() {
        Some(segment) if segment.start <= last => {
            Ok(!env.has_same_batch(&head.directory, *segment, last).await?)
        }
        _ => Ok(true),
    }
}

/// The first list of a new owner.
#[derive(Debug)]
pub(crate) struct Succession {
    pub(crate) stored: StoredList,
    pub(crate) change: TierChange,
    /// The local log must still end here when the change is committed, because the list has records after it.
    pub(crate) log_end: Option<Offset>,
    /// The end of the former owner's records that the list omits, because the local log has others at their offsets.
    pub(crate) omitted_end: Option<Offset>,
}

/// Stores the list with which the owner in `era` continues the tier. The local log starts at `local_start`.
pub(crate) async fn succeed(
    env: &impl Environment,
    head: &TierHead,
    era: u32,
    local_start: Offset,
) -> Result<Succession, TierError> {
    let (directory, log_end) = (&head.directory, env.log_end());
    let keys = list_keys(env, directory).await?;
    let mut ids = newer_roots(head, &keys);
    let newest = ids.first().map_or(head.revision, |id| id.revision);
    ids.extend(head.live_list().map(|list| list.id));
    ids.retain(|_| !head.is_retired);
    let (mut start, mut segments) = match newest_list(env, head, ids).await? {
        Some(found) => (head.start_with(found.root.start), found.segments),
        None if head.live_list().is_none() => (head.start, Vec::new()),
        None => {
            let message = format!(
                "{directory} has no segment list that reaches offset {0}; restore its objects, or delete the records before {0} with `dohle log trim`",
                head.end()
            );
            return Err(TierError::new(ErrorKind::Missing, message));
        }
    };
    let list_end = segments.last().map(|last| last.end);
    let has_diverged = has_diverged(env, head, &segments, log_end).await?;
    let omitted_end = list_end.filter(|_| has_diverged);
    let first_local = local_start.max(head.start);
    // The former owner has deleted records that the local log still has.
    let has_last_copies = first_local < start.min(log_end);
    if has_last_copies && (has_diverged || list_end <= Some(log_end)) {
        (start, segments) = (first_local, Vec::new());
    } else if has_last_copies && env.is_retention_held() {
        let message = format!(
            "{directory} has newer records, but lacks the offsets {first_local} to {start}, which this broker still has; copy those records if you \
             need them. `dohle retention resume` deletes them, and continues from the bucket"
        );
        return Err(TierError::new(ErrorKind::NewerObjects, message));
    } else if has_diverged {
        start = start.min(head.end());
        segments.retain(|segment| segment.start < head.end());
        if let Some(last) = segments.last_mut() {
            last.end = last.end.min(head.end());
        }
    }
    let next = TierHead {
        revision: TierHead::first_revision(era).max(newest + SKIPPED_REVISIONS),
        list: None,
        ..head.clone()
    };
    let root = Root {
        start,
        ..Root::default()
    };
    let mut edit = ListEdit::new(&next, root, env.random());
    for segment in list::segments_after(&segments, start) {
        edit.append(*segment);
    }
    let stored = edit.store(env).await?;
    let is_ahead = stored.summary.is_some_and(|list| list.end > log_end);
    let change = TierChange::Succeed {
        revision: head.revision,
        next_revision: next.revision + 1,
        start,
        list: stored.summary,
    };
    Ok(Succession {
        stored,
        change,
        log_end: is_ahead.then_some(log_end),
        omitted_end,
    })
}

#[cfg(test)]
mod tests;
