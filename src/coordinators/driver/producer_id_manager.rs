//! Allocates producer ids to this broker's clients from blocks issued by the controller (KIP-730). One metadata flush covers a thousand
//! ids.

use tokio::sync::Mutex;

use dohle_base::error::ErrorCode;
use dohle_base::types::ProducerId;
use dohle_controller::command::{AllocateProducerIds, ApiError, Command, Reply};
use dohle_controller::producer_ids::is_obsolete;
use dohle_metadata_driver::zab_peer::SubmitError;
use dohle_partition_driver::Replicas;

/// The producer ids that this broker may assign.
#[derive(Debug, Default)]
pub struct ProducerIdManager {
    left: Mutex<std::ops::Range<i64>>,
}

impl ProducerIdManager {
    /// Returns an unused id. If there is no quorum to allocate the next block, fails with COORDINATOR_LOAD_IN_PROGRESS, the only error on which
    /// older clients retry.
    pub async fn generate(&self, replicas: &impl AsRef<Replicas>) -> Result<ProducerId, ErrorCode> {
        let replicas = replicas.as_ref();
        // Holding the lock makes concurrent callers wait for the same block.
        let mut left = self.left.lock().await;
        let image = replicas.cluster.metadata();
        let mut own = left.by_ref().skip_while(|id| is_obsolete(&image, *id));
        if let Some(id) = own.next() {
            return Ok(ProducerId(id));
        }
        let registration = image.broker(replicas.cluster.id).map(|broker| broker.epoch);
        let command = Command::AllocateProducerIds(AllocateProducerIds {
            broker: replicas.cluster.id,
            broker_epoch: registration.ok_or(ErrorCode::CoordinatorLoadInProgress)?,
        });
        let block = match replicas.submit_soon(command).await {
            Ok(Reply::ProducerIds(block)) => block.map_err(|error| error.error)?,
            Ok(_) => return Err(ErrorCode::UnknownServerError),
            Err(SubmitError::TimedOut | SubmitError::Closed) => {
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
            Err(error) => return Err(ApiError::from(error).error),
        };
        *left = block.first.0..block.first.0 + i64::from(block.len);
        let id = left.next().ok_or(ErrorCode::UnknownServerError)?;
        Ok(ProducerId(id))
    }
}
