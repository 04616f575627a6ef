//! The randomness, options and measurements that the member of a real node reads.

use std::sync::Arc;
use std::time::Instant;

use uuid::Uuid;

use super::Waiter;
use super::published_state::Watched;
use dohle_base::metrics::Metrics;
use dohle_base::metrics::events::Event;
use dohle_base::types::random_uuid;
use dohle_controller::ConfigSchema;
use dohle_controller::placement::BrokerWeights;
use dohle_member::Host;

pub(super) struct NodeHost {
    pub schema: Arc<dyn ConfigSchema + Send + Sync>,
    pub status: Arc<Watched>,
    pub metrics: Arc<Metrics>,
}

impl Host for NodeHost {
    type Waiter = Waiter;

    fn random(&self) -> u64 {
        rand::random()
    }

    fn new_id(&self) -> Uuid {
        random_uuid()
    }

    fn schema(&self) -> &dyn ConfigSchema {
        &*self.schema
    }

    fn broker_weights(&self) -> Arc<BrokerWeights> {
        self.status.broker_weights.load_full()
    }

    fn measure_decision<R>(&self, decide: impl FnOnce() -> R) -> R {
        let started = Instant::now();
        let decision = decide();
        (self.metrics.events()).emit(|| Event::CommandDecided(started.elapsed()));
        decision
    }
}
