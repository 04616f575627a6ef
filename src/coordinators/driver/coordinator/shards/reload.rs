//! Runs a shard's task, and loads the shard from its partition again after a panic has discarded its state.
//!
//! The reloads are paced, but have no limit. A client's request can cause the panic, and would cause it on the next coordinator too, so stopping the
//! node would not help. A panic during the load does stop the node.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::{LedShards, Shard, ShardMachine, State};
use dohle_base::types::PartitionId;

const TASK: &str = "coordinator-shard";
const RELOAD_DELAY: Duration = Duration::from_secs(1);

impl<M: ShardMachine> LedShards<M> {
    pub(super) fn start_task(self: &Arc<Self>, index: PartitionId, shard: &Arc<Shard<M>>) {
        let (shards, shard) = (Arc::downgrade(self), Arc::clone(shard));
        let run = async move {
            let outcome = AssertUnwindSafe(Arc::clone(&shard).run_task())
                .catch_unwind()
                .await;
            if !shard.is_discarded() {
                outcome.unwrap_or_else(|panic| resume_unwind(panic));
            } else if let Some(shards) = shards.upgrade() {
                shards.reload(index, &shard);
            }
        };
        self.runtime
            .spawn(self.partitions.supervisor().until_done(TASK, run));
    }

    fn reload(self: Arc<Self>, index: PartitionId, discarded: &Arc<Shard<M>>) {
        let mut slots = self.slots.write();
        let slot = slots.get_mut(&index).filter(
            |slot| matches!(&slot.state, State::Active(shard) if Arc::ptr_eq(shard, discarded)),
        );
        // Otherwise, the leadership term has ended.
        let Some(slot) = slot else {
            return;
        };
        slot.state = State::Loading(self.metadata.lock().iter().cloned().collect());
        let term_epoch = slot.reign;
        drop(slots);
        dohle_base::error!(topic = M::TOPIC, partition = %index.0, "coordinator panicked (this is a bug); loading its partition again");
        self.partitions.supervisor().count_restart(TASK);
        self.load_when(index, term_epoch, RELOAD_DELAY, Box::new(|| true));
    }
}
