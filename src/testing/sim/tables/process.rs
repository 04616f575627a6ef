//! A committer's process: its clock, permits, key index and requests to the partition leaders.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::audit::Author;
use super::mutation::Mutation;
use super::topic::{Log, View};
use super::world::{BROKERS, MAIN, START_MS, World};
use dohle_iceberg_logic::job::{self, Job, JobOutput};
use dohle_iceberg_logic::rows::{SchemaId, SchemaLookup};
use dohle_iceberg_logic::{
    Committer, ErrorKind, Host, IndexValue, KeyHash, KeyIndex, KeyPartitioner, Permit, Result,
    Settings, Source as _, TableError, Workers, take_over,
};

#[derive(Clone)]
pub(super) struct Process {
    pub world: World,
    pub owner: String,
    broker: usize,
    is_operator: bool,
    /// A clone of an element is that broker's only permit, so a nested wait deadlocks.
    permits: Arc<[Arc<()>; BROKERS]>,
    views: Arc<Mutex<BTreeMap<i32, Arc<[Log]>>>>,
}

impl Process {
    /// Starts a committer, and returns the task of its predecessor, which continues with stale settings.
    pub(super) fn start(world: &World) -> u64 {
        let settings = world.state().settings.clone();
        let process = Self {
            world: world.clone(),
            owner: settings.identity.owner.clone(),
            broker: world.below(BROKERS as i64) as usize,
            is_operator: false,
            permits: Arc::default(),
            views: Arc::default(),
        };
        let task = world.spawn(0, Box::pin(process.drive(settings)));
        std::mem::replace(&mut world.state().committer, task)
    }

    pub(super) fn author(&self) -> Author {
        Author {
            owner: self.owner.clone(),
            is_operator: self.is_operator,
            views: self.views.lock().clone(),
        }
    }

    fn committer(&self) -> Committer {
        let process = Arc::new(self.clone());
        Committer::new(MAIN.to_owned(), process.clone(), process.clone(), process)
    }

    fn is_newest(&self) -> bool {
        let state = self.world.state();
        state.running_task == state.committer
    }

    async fn drive(self, mut settings: Settings) {
        let (world, mut committer) = (&self.world, self.committer());
        loop {
            if self.is_newest() {
                settings.clone_from(&world.state().settings);
            }
            let wait_ms = committer.step(&settings).await;
            world.state().count("step");
            if self.is_newest() {
                world.state().report = committer.report().clone();
            }
            if let Some(error) = committer.report().error.clone() {
                world.state().note("failed step", &error);
                match error.kind {
                    ErrorKind::Invalid if !settings.allows_stale_rows => {}
                    ErrorKind::Invalid => world.state().require(Err(error.message)),
                    ErrorKind::NotOwner if self.is_newest() && world.below(2) == 0 => {
                        let operator = Self {
                            is_operator: true,
                            ..self.clone()
                        };
                        let outcome = take_over(&operator, &operator, MAIN, &settings).await;
                        world.state().note("takeover", outcome);
                    }
                    ErrorKind::Rejected if world.has(Mutation::ForgetFailedCommit) => {
                        committer = self.committer()
                    }
                    _ => {}
                }
            }
            if world.has(Mutation::PollCatalog) {
                committer.invalidate();
            }
            world.sleep(wait_ms).await;
        }
    }
}

impl Host for Process {
    fn partitioners(&self) -> &'static [KeyPartitioner] {
        &[]
    }

    fn now_ms(&self) -> i64 {
        let state = self.world.state();
        START_MS + state.now_ms + state.clock_errors_ms[self.broker]
    }

    fn random(&self) -> u64 {
        self.world.state().chance.next()
    }

    fn permit_bytes(&self) -> usize {
        self.world.state().permit_bytes
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.world.sleep(1).await;
        })
    }

    fn permit(&self) -> BoxFuture<'_, Permit> {
        Box::pin(async move {
            while Arc::strong_count(&self.permits[self.broker]) > 1 {
                self.world.sleep(20).await;
            }
            Box::new(Arc::clone(&self.permits[self.broker])) as Permit
        })
    }

    fn new_key_index(&self) -> Box<dyn KeyIndex> {
        Box::new(Index {
            world: self.world.clone(),
            rows: Some(BTreeMap::new()),
        })
    }
}

impl Workers for Process {
    fn end_offsets<'a>(
        &'a self,
        broker: i32,
        partitions: &'a [i32],
    ) -> BoxFuture<'a, Result<Vec<(i32, i64)>>> {
        Box::pin(async move {
            let mut partitions = partitions.to_vec();
            let response = self.world.call("offset request", 1, move |state| {
                partitions.retain(|index| state.settings.leaders[*index as usize] == Some(broker));
                let end = |index| (index, state.logs[index as usize].stable());
                Ok(partitions.into_iter().map(end).collect())
            });
            response.await
        })
    }

    fn schema(&self, id: SchemaId) -> BoxFuture<'_, Result<SchemaLookup>> {
        let view = View {
            world: self.world.clone(),
            logs: Arc::default(),
        };
        Box::pin(async move { view.schema(id).await })
    }

    fn run(&self, broker: i32, job: Job) -> BoxFuture<'_, Result<JobOutput>> {
        Box::pin(async move {
            self.world.state().count("job");
            let logs: Arc<[Log]> = self.world.state().logs.as_slice().into();
            for (partition, _) in &job.partitions {
                self.views.lock().insert(*partition, Arc::clone(&logs));
            }
            let view = View {
                world: self.world.clone(),
                logs,
            };
            let host = Self {
                broker: broker as usize,
                ..self.clone()
            };
            let work = async move { job::run(&host, &host.world, &view, &job).await };
            let output = self.world.request(6, Box::pin(work)).await?;
            match self.world.state().outage.loses_job_outputs {
                true => Err(TableError::unavailable("the job timed out")),
                false => Ok(output),
            }
        })
    }
}

struct Index {
    world: World,
    /// `None` after an error.
    rows: Option<BTreeMap<KeyHash, IndexValue>>,
}

impl Index {
    fn access(&mut self) -> Result<&mut BTreeMap<KeyHash, IndexValue>> {
        assert!(self.rows.is_some(), "the index was used after an error");
        self.rows.take_if(|_| self.world.state().is_faulty(1));
        self.rows
            .as_mut()
            .ok_or_else(|| TableError::unavailable("disk error"))
    }
}

impl KeyIndex for Index {
    fn get(&mut self, keys: &[KeyHash]) -> Result<Vec<Option<IndexValue>>> {
        assert!(keys.is_sorted_by(|a, b| a < b));
        let rows = self.access()?;
        Ok(keys.iter().map(|key| rows.get(key).copied()).collect())
    }

    fn set(&mut self, entries: &[(KeyHash, Option<IndexValue>)]) -> Result<()> {
        assert!(entries.is_sorted_by(|a, b| a.0 < b.0));
        let is_stale = self.world.has(Mutation::StaleKeyIndex);
        let rows = self.access()?;
        for &(key, row) in entries {
            let kept = rows.remove(&key).filter(|_| is_stale);
            rows.extend(kept.or(row).map(|row| (key, row)));
        }
        Ok(())
    }
}
