//! Puts a broker on probation when it registers without replicas, and remembers the log directories of unregistered brokers.
//!
//! A broker on probation gets no existing partition, and is no witness. The first witness that connects to
//! it ends the probation, unless there is another objection.

use minicbor::{Decode, Encode};

use super::Objection;
use super::reachability::Reachability;
use super::store::StoreReport;
use crate::command::{Command, RegisterBroker};
use crate::configs::previous_release::RetentionOptions;
use crate::image::MetadataImage;
use crate::records::services::ServiceRecord;
use crate::records::{DirectoryId, Record};
use crate::static_options::StaticOptions;
use dohle_base::types::NodeId;

/// Beyond this number, the oldest removed directories are forgotten.
const MAX_REMOVED_DIRECTORIES: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Probation {
    /// Only an operator can end this probation.
    #[n(0)]
    pub was_removed: bool,
}

impl ServiceRecord for Probation {
    const NAME: &'static str = "broker.probation";
    type Key = NodeId;
}

#[derive(Debug, Default, Encode, Decode)]
struct RemovedDirectories(#[n(0)] Vec<DirectoryId>);

impl ServiceRecord for RemovedDirectories {
    const NAME: &'static str = "removed.directories";
    type Key = ();
}

fn stored<R: ServiceRecord>(image: &MetadataImage, key: &R::Key) -> Option<R> {
    image.service_record(key).ok().flatten()
}

/// The records that follow from the records that were `decided` for a command.
pub(crate) fn records(image: &MetadataImage, command: &Command, decided: &[Record]) -> Vec<Record> {
    match command {
        Command::RegisterBroker(command) if !decided.is_empty() => {
            Vec::from_iter(on_registration(image, command))
        }
        Command::UnregisterBroker(id) if !decided.is_empty() => on_removal(image, *id),
        Command::MarkBrokers(command) if command.draining == Some(false) => {
            let was_removed = |id: &&NodeId| {
                stored::<Probation>(image, id).is_some_and(|probation| probation.was_removed)
            };
            let pardoned = Probation { was_removed: false };
            let ids = command.ids.iter().filter(was_removed);
            let removed = ids.map(|id| Probation::to_record(id, Some(&pardoned)));
            // This objection comes last, so the broker has passed the other checks.
            let lacks_options =
                |id: &&NodeId| matches!(image.objection(**id), Some(Objection::LacksOptions(_)));
            let accepted = command.ids.iter().filter(lacks_options);
            removed
                .chain(accepted.map(|id| Probation::to_record(id, None)))
                .collect()
        }
        _ => Vec::new(),
    }
}

fn on_registration(image: &MetadataImage, command: &RegisterBroker) -> Option<Record> {
    let before: Option<Probation> = stored(image, &command.id);
    let existing = image.broker(command.id);
    if existing.is_some_and(|broker| broker.incarnation == command.incarnation || before.is_some())
    {
        return None;
    }
    // The cluster still counts on a broker that has replicas, even if it was unregistered.
    let is_empty = image.load(command.id).replicas == 0 && command.observes != Some(true);
    let RemovedDirectories(removed) = stored(image, &()).unwrap_or_default();
    let was_removed =
        existing.is_none() && command.directories.iter().any(|dir| removed.contains(dir));
    // Only a broker that has published its options can end the probation.
    let can_be_proved = image.service_keys::<StaticOptions>().next().is_some();
    let has_something_to_lose = image.partition_count() > 0 && (can_be_proved || was_removed);
    let probation = (is_empty && has_something_to_lose).then_some(Probation { was_removed });
    (probation != before).then(|| Probation::to_record(&command.id, probation.as_ref()))
}

fn on_removal(image: &MetadataImage, id: NodeId) -> Vec<Record> {
    fn removal<R: ServiceRecord<Key = NodeId>>(
        image: &MetadataImage,
        id: NodeId,
    ) -> Option<Record> {
        image
            .has_service_record::<R>(&id)
            .then(|| R::to_record(&id, None))
    }
    let RemovedDirectories(mut removed) = stored(image, &()).unwrap_or_default();
    let directories = image
        .broker(id)
        .map_or(&[][..], |broker| &broker.directories);
    removed.retain(|dir| !directories.contains(dir));
    removed.extend(directories);
    removed.drain(..removed.len().saturating_sub(MAX_REMOVED_DIRECTORIES));
    let records = [
        Some(RemovedDirectories::to_record(
            &(),
            Some(&RemovedDirectories(removed)),
        )),
        removal::<Probation>(image, id),
        removal::<Reachability>(image, id),
        removal::<RetentionOptions>(image, id),
        removal::<StaticOptions>(image, id),
        removal::<StoreReport>(image, id),
    ];
    records.into_iter().flatten().collect()
}
