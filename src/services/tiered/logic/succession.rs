//! Continues a tier from a segment list that is newer than the cluster's metadata: in a copy of the cluster, or after a restore from a snapshot.
//!
//! An owner never truncates a tier, so a newer list of the same era has the same records below the end of the head. The list's later records are
//! adopted only if the local log has no different records at their offsets. A list of a later era may have a different history. The cluster then uses
//! the kept list of its own era (`list_versions`).

use std::ops::Range;

use crate::layout::LIST_PREFIX;
use crate::leader::Environment;
use crate::list::{self, ListEdit, Root, Segment, StoredList};
use crate::list_versions::{self, Version, WholeList, has_table};
use crate::objects::{Objects, list_after};
use crate::{ErrorKind, ObjectId, TierChange, TierError, TierHead};
use dohle_base::types::Offset;
use dohle_protocol::record_batch::{BatchHeader, Batches};

/// A former owner cannot reach a revision that is this far ahead.
const SKIPPED_REVISIONS: u64 = 1 << 32;

/// The versions of the list in `directory`, newest first.
async fn versions(store: &impl Objects, directory: &str) -> Result<Vec<Version>, TierError> {
    let keys = list_after(store, directory, format!("{directory}{LIST_PREFIX}")).await?;
    Ok(list_versions::find(directory, &keys))
}

/// Whether `version` is a root that was written after the list of `head`.
fn is_newer_root(version: &Version, head: &TierHead) -> bool {
    !version.is_kept() && version.id.revision >= head.revision
}

/// Whether `version` is the list `own`, or a later one of the same owner.
fn is_same_history(version: &Version, own: ObjectId) -> bool {
    version.id.era() == own.era() && version.id.revision >= own.revision
}

/// Loads the root with the id `id`, which `head` names. If it is missing, loads the newest root that has the same records, which can start and end
/// later than `head`.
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
    let mut versions = versions(store, directory).await?;
    let is_kept =
        |version: &Version| is_same_history(version, id) && version.kept_end >= Some(head.end());
    let kept = versions.iter().copied().find(is_kept);
    if let Some(kept) = kept {
        let keys = list_after(store, directory, directory.clone()).await?;
        return Ok(kept.load(store, directory, &keys).await?.root);
    }
    versions.retain(|version| is_newer_root(version, head));
    for Version { id, .. } in versions {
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

/// The first of `versions` that reaches `end`. A version whose segments all exist is preferred, because the others were never published.
async fn newest_list(
    store: &impl Objects,
    directory: &str,
    keys: &[String],
    versions: &[Version],
    end: Offset,
) -> Result<Option<WholeList>, TierError> {
    let mut incomplete = None;
    for version in versions {
        match version.load(store, directory, keys).await {
            Ok(found) if found.end() < end => {}
            Ok(found)
                if found
                    .segments
                    .iter()
                    .all(|segment| has_table(directory, keys, segment)) =>
            {
                return Ok(Some(found));
            }
            Ok(found) => incomplete = incomplete.or(Some(found)),
            Err(error) if error.is_loss() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(incomplete)
}

#[derive(Debug, Default)]
struct Lists {
    /// The list of the last owner.
    newest: Option<WholeList>,
    /// The newest list that has the records of the head.
    base: Option<WholeList>,
}

impl Lists {
    async fn load(
        store: &impl Objects,
        head: &TierHead,
        versions: &[Version],
    ) -> Result<Self, TierError> {
        let (directory, end) = (head.directory.as_str(), head.end());
        let own = head.live_list().map(|list| list.id);
        let (mut roots, mut history) = (versions.to_vec(), versions.to_vec());
        roots.retain(|version| is_newer_root(version, head));
        roots.extend(own.map(|id| Version { id, kept_end: None }));
        if roots.is_empty() {
            return Ok(Self::default());
        }
        let keys = list_after(store, directory, directory.to_owned()).await?;
        let newest = newest_list(store, directory, keys.as_slice(), &roots, Offset::ZERO).await?;
        let base = match &newest {
            Some(newest) if newest.end() < end => {
                newest_list(store, directory, keys.as_slice(), &roots, end).await?
            }
            newest => newest.clone(),
        };
        let Some(own) = own.filter(|own| base.as_ref().is_none_or(|base| base.era() > own.era()))
        else {
            return Ok(Self { newest, base });
        };
        history.retain(|version| is_same_history(version, own));
        let last = end.plus(-1);
        let base = match (
            base,
            newest_list(store, directory, keys.as_slice(), &history, end).await?,
        ) {
            (Some(later), Some(own)) => {
                let found = later.segment_at(last);
                let has_diverged = found.is_some() && found != own.segment_at(last);
                Some(if has_diverged { own } else { later })
            }
            (later, own) => later.or(own),
        };
        Ok(Self { newest, base })
    }

    /// The offsets of the segments that a later owner has added to a history that differs from that of `base`.
    fn foreign_offsets(&self) -> Option<Range<Offset>> {
        let (newest, base) = self.newest.as_ref().zip(self.base.as_ref())?;
        let mut segments = newest.segments.iter();
        let first = segments.find(|segment| segment.id.era() > base.era())?;
        Some(first.start..newest.end())
    }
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
pub enum ListRelation {
    /// The head for that list.
    Continues(TierHead),
    /// This cluster has different records at some of these offsets, so it adopts none of them.
    Diverges(Range<Offset>),
}

/// Compares the newest list in the bucket with `log`; `None` if that is the list of `head`. Writes nothing.
pub async fn newer_head(
    store: &impl Objects,
    head: &TierHead,
    log: &impl StoppedLog,
) -> Result<Option<ListRelation>, TierError> {
    let versions = versions(store, &head.directory).await?;
    if !versions.iter().any(|version| is_newer_root(version, head)) {
        return Ok(None);
    }
    let lists = Lists::load(store, head, &versions).await?;
    if let Some(offsets) = lists.foreign_offsets() {
        return Ok(Some(ListRelation::Diverges(offsets)));
    }
    let Some(found) = lists.base.filter(|base| is_newer_root(&base.version, head)) else {
        return Ok(None);
    };
    if !continues(log, head, &found.segments).await? {
        let start = head.end().max(found.root.start);
        return Ok(Some(ListRelation::Diverges(start..found.end())));
    }
    Ok(Some(ListRelation::Continues(TierHead {
        revision: found.version.id.revision + 1,
        start: head.start_with(found.root.start),
        list: found.root.summary(found.version.id),
        ..head.clone()
    })))
}

/// Whether `segments` have the same records as `log` after the end of `head`. Only the last offset that both have is compared.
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

/// Whether the local log, which ends at `log_end`, and `segments` have different records after the end of `head`. Diverged histories never converge
/// again, so only the last offset that both have is compared.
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
    /// The end offset of the former owner's records that the list omits, because the local log has different records at their offsets.
    pub(crate) omitted_end: Option<Offset>,
}

/// Stores the previous owner's list as a kept list. Returns the log start offset and the segments from which the owner in `era` can continue.
///
/// No list remains if the previous owner has deleted or truncated the topic. The tier then starts again, provided that `local` has all of its offsets.
async fn inherit(
    store: &impl Objects,
    head: &TierHead,
    era: u32,
    versions: &[Version],
    local: Range<Offset>,
) -> Result<(Offset, Vec<Segment>), TierError> {
    let directory = &head.directory;
    let lists = match head.is_retired {
        true => Lists::default(),
        false => Lists::load(store, head, versions).await?,
    };
    // A list of this era comes from an interrupted attempt, which has already stored the previous owner's list as a kept list.
    if let Some(previous) = lists.newest.filter(|newest| newest.era() < era) {
        previous.keep(store, directory).await?;
    }
    match lists.base {
        Some(found) => Ok((head.start_with(found.root.start), found.segments)),
        None if head.live_list().is_none() => Ok((head.start, Vec::new())),
        None if local.start <= head.start && local.end >= head.end() => {
            Ok((head.start, Vec::new()))
        }
        None => {
            let message = format!(
                "{directory} has no segment list that reaches offset {}, and the local log starts at offset {}; check remote.log.storage.url, \
                 and recover the list-* objects from the bucket's versions",
                head.end(),
                local.start
            );
            Err(TierError::new(ErrorKind::Missing, message))
        }
    }
}

/// Stores the list with which the owner in `era` continues the tier. The local log starts at `local_start`.
pub(crate) async fn succeed(
    env: &impl Environment,
    head: &TierHead,
    era: u32,
    local_start: Offset,
) -> Result<Succession, TierError> {
    let (directory, log_end) = (&head.directory, env.log_end());
    let versions = versions(env, directory).await?;
    let newer = versions.iter().find(|version| is_newer_root(version, head));
    let newest = newer.map_or(head.revision, |version| version.id.revision);
    let (mut start, mut segments) =
        inherit(env, head, era, &versions, local_start..log_end).await?;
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
