//! Broker registration, fencing, controlled shutdown and removal. Error codes and messages follow Kafka's `ClusterControlManager`.
//! Failure detection is in `sessions`.

pub mod capacity;
pub(crate) mod directories;
pub mod disk_health;
pub mod lease;
pub mod request_target;
pub mod sessions;
pub mod stored_state;
pub mod vetting;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::features::METADATA_VERSION;
use crate::command::{ApiError, ChangeBroker, MarkBrokers, RegisterBroker};
use crate::decide::Settings;
use crate::image::{BrokerRegistration, MetadataImage};
use crate::partitions::durability::PreviousIncarnation;
use crate::partitions::elections::{Event, on_event};
use crate::partitions::replay_on_scratch;
use crate::records::{
    BrokerChangeRecord, DirectoryId, Record, RegisterBrokerRecord, UnregisterBrokerRecord,
};
use dohle_base::cold::CollectMap;
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, Zxid};

/// Registers a new broker process, or updates the registration of the same process.
pub fn register(
    image: &MetadataImage,
    command: &RegisterBroker,
    settings: &Settings,
) -> Result<Vec<Record>, ApiError> {
    check_registration(image, command)?;
    let existing = image.broker(command.id);
    let same = existing.filter(|existing| existing.incarnation == command.incarnation);
    let mut record = RegisterBrokerRecord {
        id: command.id,
        incarnation: command.incarnation,
        epoch: None,
        endpoints: command.endpoints.clone(),
        rack: command.rack.clone(),
        fenced: command.fenced,
        in_controlled_shutdown: false,
        features: command.features.clone(),
        directories: command.directories.clone(),
        cordoned_directories: command.cordoned_directories.clone(),
        draining: existing.and_then(|existing| existing.draining.then_some(true)),
        unsettled: is_unsettled(image, command).then_some(true),
        observes: command.observes.filter(|observes| *observes),
        reads: command.reads,
        durable_acks: command.durable_acks,
        process_key: command.process_key.clone(),
        ensemble_certificate: command.ensemble_certificate.clone(),
        lease_ms: command.lease_ms,
        disk_health: same.map(|same| same.disk_health.clone()),
    };
    if let Some(same) = same {
        record.epoch = Some(same.epoch);
        // A failed directory stays offline until the process restarts.
        let online = |directory: &DirectoryId| same.directories.contains(directory);
        record.directories.retain(online);
        if let Some(reports) = &mut record.disk_health {
            reports.retain(|(directory, _)| record.directories.contains(directory));
        }
        let cordoned = record.cordoned_directories.take();
        record.cordoned_directories = cordoned.or_else(|| Some(same.cordoned_directories.clone()));
        record.fenced = same.fenced;
        record.in_controlled_shutdown = same.in_controlled_shutdown;
        return Ok(vec![Record::RegisterBroker(record)]);
    }
    let mut records = vec![Record::RegisterBroker(record)];
    let mut after = image.clone();
    replay_on_scratch(&mut after, &records);
    let before = existing.map_or(&[][..], |existing| existing.directories.as_slice());
    if let Some(missing) = before.iter().find(|dir| !command.directories.contains(dir)) {
        let assigned = directories::assign_last_copies(&after, command.id, *missing);
        replay_on_scratch(&mut after, &assigned);
        records.extend(assigned);
    }
    let past = PreviousIncarnation::of(existing.map(Arc::as_ref), command);
    let event = match before.iter().any(|dir| command.directories.contains(dir)) {
        true => Event::Restarted(command.id, past),
        false => Event::Emptied(command.id, past),
    };
    records.extend(on_event(&after, event, settings));
    Ok(records)
}

/// A broker that is new or has changed racks should get its share of the existing replicas.
fn is_unsettled(image: &MetadataImage, command: &RegisterBroker) -> bool {
    if command.observes == Some(true) {
        return false;
    }
    match image.broker(command.id) {
        Some(existing) => existing.unsettled || existing.rack != command.rack,
        None => image.partition_count() > 0,
    }
}

fn check_registration(image: &MetadataImage, command: &RegisterBroker) -> Result<(), ApiError> {
    if command.cluster_id != image.cluster_id() {
        return Err(ApiError::new(
            ErrorCode::InconsistentClusterId,
            format!(
                "Expected cluster ID {}, but got cluster ID {}",
                image.cluster_id(),
                command.cluster_id
            ),
        ));
    }
    let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidRegistration, reason));
    if command.directories.is_empty() {
        return invalid("No directories specified in request".into());
    }
    if command.directories.iter().any(|dir| dir.is_reserved()) {
        return invalid("Reserved directory ID in request".into());
    }
    let directories: BTreeSet<_> = command.directories.iter().collect_set();
    if directories.len() != command.directories.len() {
        return invalid("Duplicate directory ID in request".into());
    }
    let mut others = image.brokers().filter(|broker| broker.id != command.id);
    let taken = others.find_map(|broker| {
        let mut theirs = broker.directories.iter();
        let both = theirs.find(|theirs| directories.contains(theirs))?;
        Some((broker.id, both.0))
    });
    if let Some((broker, directory)) = taken {
        return invalid(format!(
            "Broker {broker} is already registered with directory {}",
            dohle_base::types::TopicId(directory)
        ));
    }
    check_features(image, command)
}

fn check_features(image: &MetadataImage, command: &RegisterBroker) -> Result<(), ApiError> {
    if !command.features.iter().any(|f| f.name == METADATA_VERSION) {
        return Err(ApiError::new(
            ErrorCode::InvalidRegistration,
            "Request features do not contain 'metadata.version'",
        ));
    }
    for (name, level) in image.features() {
        let supported = command.features.iter().find(|f| f.name == name);
        let (min, max) = supported.map_or((0, 0), |f| (f.min, f.max));
        if !(min..=max).contains(&level) {
            return Err(ApiError::new(
                ErrorCode::UnsupportedVersion,
                format!(
                    "Unable to register because the broker does not support finalized version {level} of {name}. The broker wants a version between {min} and {max}, inclusive."
                ),
            ));
        }
    }
    Ok(())
}

/// Handles fencing, unfencing, controlled shutdown, and failed or cordoned directories.
pub fn change(
    image: &MetadataImage,
    command: &ChangeBroker,
    settings: &Settings,
) -> Result<Vec<Record>, ApiError> {
    let broker = check_epoch(image, command.id, command.epoch)?;
    let was_active = broker.is_active();
    let differs = |new: Option<bool>, old: bool| new.filter(|new| *new != old);
    let failed: Vec<DirectoryId> = command
        .offline_directories
        .iter()
        .flatten()
        .filter(|failed| broker.directories.contains(failed))
        .copied()
        .collect();
    let online = broker.directories.iter();
    let online: Vec<_> = online
        .filter(|dir| !failed.contains(dir))
        .copied()
        .collect();
    // If the last directory has failed, the process exits. Keep the list of directories in that case, because it shows whether the next process has the same
    // disk.
    let remains = !failed.is_empty() && !online.is_empty();
    let cordoned = command.cordoned_directories.as_ref();
    let cordoned = cordoned.unwrap_or(&broker.cordoned_directories);
    let reports = command.disk_health.as_ref();
    let mut reports = reports.unwrap_or(&broker.disk_health).clone();
    reports.retain(|(directory, _)| online.contains(directory));
    let is_changed = *cordoned != broker.cordoned_directories || reports != broker.disk_health;
    let record = BrokerChangeRecord {
        id: command.id,
        epoch: command.epoch,
        fenced: differs(command.fenced, broker.fenced),
        in_controlled_shutdown: differs(
            command.in_controlled_shutdown,
            broker.in_controlled_shutdown,
        ),
        directories: remains.then_some(online),
        cordoned_directories: is_changed.then(|| cordoned.clone()),
        disk_health: is_changed.then_some(reports),
        draining: None,
        unsettled: None,
    };
    if record.fenced.is_none()
        && record.in_controlled_shutdown.is_none()
        && failed.is_empty()
        && record.cordoned_directories.is_none()
    {
        return Ok(Vec::new());
    }
    let fenced = record.fenced.unwrap_or(broker.fenced);
    let leaving = record
        .in_controlled_shutdown
        .unwrap_or(broker.in_controlled_shutdown);
    let is_active = !fenced && !leaving;
    let mut records = vec![Record::BrokerChange(record)];
    let mut after = image.clone();
    replay_on_scratch(&mut after, &records);
    let gone_with = command.gone_with.as_deref().unwrap_or_default();
    let event = match (was_active, is_active) {
        // The broker loses all leaderships, regardless of directory.
        (true, false) => Event::Left(command.id, gone_with),
        (false, true) => Event::Returned(command.id),
        _ => Event::DirectoriesFailed(command.id, &failed),
    };
    records.extend(on_change(after, event, settings));
    Ok(records)
}

/// Returns the partition changes for the event, followed by the changes that disk health requires.
fn on_change(mut after: MetadataImage, event: Event<'_>, settings: &Settings) -> Vec<Record> {
    let mut records = on_event(&after, event, settings);
    if disk_health::any_impaired(&after) {
        replay_on_scratch(&mut after, &records);
        records.extend(disk_health::reroute(&after, settings));
    }
    records
}

/// Marks brokers as draining, or as unsettled, which means that they do not have their share of replicas yet.
pub fn mark(image: &MetadataImage, command: &MarkBrokers) -> Result<Vec<Record>, ApiError> {
    let mut records = Vec::new();
    for id in &command.ids {
        let broker = registered(image, *id)?;
        let draining = command.draining.filter(|new| *new != broker.draining);
        // A broker that returns to service needs its share of replicas again.
        let refill = (draining == Some(false)).then_some(true);
        let unsettled = command.unsettled.or(refill);
        let unsettled = unsettled.filter(|new| *new != broker.unsettled);
        if draining.is_some() || unsettled.is_some() {
            records.push(Record::BrokerChange(BrokerChangeRecord {
                id: *id,
                epoch: broker.epoch,
                fenced: None,
                in_controlled_shutdown: None,
                directories: None,
                cordoned_directories: None,
                disk_health: None,
                draining,
                unsettled,
            }));
        }
    }
    Ok(records)
}

fn registered(image: &MetadataImage, id: NodeId) -> Result<&BrokerRegistration, ApiError> {
    let broker = image.broker(id).ok_or_else(|| {
        ApiError::new(
            ErrorCode::BrokerIdNotRegistered,
            format!("Broker ID {id} is not currently registered"),
        )
    })?;
    Ok(broker)
}

pub fn unregister(
    image: &MetadataImage,
    id: NodeId,
    settings: &Settings,
) -> Result<Vec<Record>, ApiError> {
    let broker = registered(image, id)?;
    let mut records = on_event(image, Event::Left(id, &[]), settings);
    records.push(Record::UnregisterBroker(UnregisterBrokerRecord {
        id,
        epoch: broker.epoch,
    }));
    Ok(records)
}

/// Returns the broker's registration if the broker epoch matches.
pub(crate) fn check_epoch(
    image: &MetadataImage,
    id: NodeId,
    epoch: Zxid,
) -> Result<&BrokerRegistration, ApiError> {
    let stale = |reason: String| ApiError::new(ErrorCode::StaleBrokerEpoch, reason);
    let broker = image
        .broker(id)
        .ok_or_else(|| stale(format!("No broker registration found for broker id {id}")))?;
    if broker.epoch != epoch {
        return Err(stale(format!(
            "Expected broker epoch {}, but got broker epoch {epoch}",
            broker.epoch
        )));
    }
    Ok(broker)
}

#[cfg(test)]
mod tests;
