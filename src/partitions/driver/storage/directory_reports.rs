//! Reports to the controller which log directory holds each replica, and which directories have failed or are cordoned
//! (AssignReplicasToDirs and the heartbeat's `OfflineLogDirs` from KIP-858, and KIP-1066).
//!
//! One task sends the updates in batches: after a log is created, and before a moved log is swapped in. Failures are reported first. A node
//! with a single log directory has nothing to report.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::directory_assignments::NotAssigned;
use crate::Replicas;
use dohle_base::types::{NodeId, Zxid};
use dohle_controller::command::{AssignReplicasToDirs, Command, DirectoryAssignment, Reply};

/// The pause after the controller has rejected a report.
const BACKOFF: Duration = Duration::from_millis(500);

/// Resolves once the controller has recorded the assignments.
pub async fn assign(
    replicas: &Replicas,
    assignments: Vec<DirectoryAssignment>,
) -> Result<(), NotAssigned> {
    submit(replicas, |broker, broker_epoch| {
        Command::AssignReplicasToDirs(AssignReplicasToDirs {
            broker,
            broker_epoch,
            assignments,
        })
    })
    .await
}

/// Reports failed and cordoned directories. On failure, the changes are requeued.
async fn report_dir_changes(replicas: &Replicas) -> Result<(), NotAssigned> {
    let assignments = replicas.partitions.assignments();
    let Some(mut change) = assignments.take_dir_changes(replicas.cluster.id, Zxid::ZERO) else {
        return Ok(());
    };
    let result = submit(replicas, |_, epoch| {
        change.epoch = epoch;
        let mut change = change.clone();
        let cordoned = change.cordoned_directories.as_ref();
        change.disk_health = cordoned.map(|_| super::disk_monitor::reports(replicas));
        Command::ChangeBroker(change)
    });
    let result = result.await;
    if result.is_err() {
        assignments.requeue_dir_changes(change);
    }
    result
}

async fn submit(
    replicas: &Replicas,
    command: impl FnOnce(NodeId, Zxid) -> Command,
) -> Result<(), NotAssigned> {
    let Some(epoch) = replicas
        .cluster
        .metadata()
        .broker(replicas.cluster.id)
        .map(|broker| broker.epoch)
    else {
        return Err(NotAssigned("this broker is not registered".into()));
    };
    match replicas.submit(command(replicas.cluster.id, epoch)).await {
        Ok(Reply::AssignReplicasToDirs(Ok(())) | Reply::ChangeBroker(Ok(()))) => Ok(()),
        Ok(Reply::AssignReplicasToDirs(Err(error)) | Reply::ChangeBroker(Err(error))) => {
            Err(NotAssigned(error.to_string()))
        }
        Ok(_) => Err(NotAssigned("unexpected response type".into())),
        Err(error) => Err(NotAssigned(error.to_string())),
    }
}

pub async fn run(replicas: Arc<Replicas>, mut shutdown: watch::Receiver<bool>) {
    let reporting = async {
        let assignments = replicas.partitions.assignments();
        loop {
            if let Err(error) = report_dir_changes(&replicas).await {
                dohle_base::warn!(%error, "cannot report failed log directories to the controller; retrying");
                tokio::time::sleep(BACKOFF).await;
                continue;
            }
            let batch = assignments.take_batch();
            if batch.is_empty() {
                assignments.added.notified().await;
            } else if let Err(error) = assign(&replicas, batch.clone()).await {
                dohle_base::warn!(%error, "cannot report the log directories of replicas to the controller; retrying");
                assignments.requeue(batch);
                tokio::time::sleep(BACKOFF).await;
            }
        }
    };
    tokio::select! {
        () = reporting => {}
        // A dropped sender also means shutdown.
        _ = shutdown.wait_for(|stopping| *stopping) => {}
    }
}
