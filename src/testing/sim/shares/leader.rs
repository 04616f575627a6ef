//! The share partition on its leader, from loading until the leadership term ends. This driver replaces the tasks of
//! `coordinators/driver/share_partitions`. It has one write in flight at a time, and responds to workers once their acknowledgements are stored.

use std::sync::Arc;

use tokio::sync::oneshot::Sender;

use super::coordinator::{Call, Coordinators};
use super::history::{History, LeaderNumber, Visit, WorkerAck};
use super::mutation::Mutation;
use dohle_base::disk::storage::read_exact_at;
use dohle_base::error::ErrorCode;
use dohle_base::state_machine::Tick;
use dohle_base::types::{LeaderEpoch, Offset};
use dohle_group::share::coordinator::{Answer, Reply, StateOperation, Write, merged};
use dohle_group::share::partition::{
    AcknowledgeType, Acknowledgement, AcquiredRecords, Limits, ReadBatch, SharePartition, Wanted,
};
use dohle_partition_driver::partition::{Isolation, Partition, ReadRequest};
use dohle_protocol::record_batch::Batches;

/// The maximum time to write dead letters.
const BURIAL_MS: u64 = 400;

/// The records that a worker has acquired. Empty for an acknowledgement.
pub(super) type WorkerResponse = Result<Vec<AcquiredRecords>, ErrorCode>;

/// The environment that all leaders share.
pub(super) struct LeaderContext {
    pub(super) coordinators: Coordinators,
    pub(super) history: History,
    pub(super) limits: Limits,
    pub(super) mutation: Mutation,
}

impl LeaderContext {
    fn now(&self) -> u64 {
        self.coordinators.cluster.now
    }
}

/// A worker's acknowledgements, and the channel for the response.
struct PendingAcks(Vec<WorkerAck>, Sender<WorkerResponse>);

impl PendingAcks {
    fn answer(self, outcome: Result<(), ErrorCode>, history: &mut History) -> Result<(), String> {
        let PendingAcks(words, back) = self;
        if outcome.is_ok() {
            words
                .into_iter()
                .try_for_each(|word| history.confirm(word))?;
        }
        // The worker may have disconnected.
        let _ = back.send(outcome.map(|()| Vec::new()));
        Ok(())
    }
}

pub(super) struct Leader {
    number: LeaderNumber,
    partition: Arc<Partition>,
    reign: LeaderEpoch,
    /// `None` while it loads.
    pub(super) machine: Option<SharePartition>,
    /// Set if loading failed or the leader is fenced. The next request reloads the share partition.
    is_over: bool,
    state_epoch: i32,
    /// The version of the coordinators' metadata that this leader knows.
    knows: usize,
    /// The pending load or write.
    call: Option<Call>,
    /// The number of the write in flight, and the acknowledgements that wait for it.
    writing: (u64, Vec<PendingAcks>),
    /// The acknowledgements that wait for the next write.
    pending_acks: Vec<PendingAcks>,
    /// The completion time and offset ranges of the pending dead-letter write.
    burial: Option<(u64, Vec<(i64, i64)>)>,
}

impl Leader {
    pub(super) fn load(
        number: LeaderNumber,
        partition: Arc<Partition>,
        reign: LeaderEpoch,
        around: &LeaderContext,
    ) -> Self {
        let leader_epoch = match around.mutation {
            Mutation::LoadWithoutEpoch => -1,
            _ => reign.0,
        };
        Self {
            number,
            partition,
            reign,
            machine: None,
            is_over: false,
            state_epoch: 0,
            knows: 0,
            call: Some(Call::new(
                StateOperation::Read { leader_epoch },
                around.now(),
            )),
            writing: (0, Vec::new()),
            pending_acks: Vec::new(),
            burial: None,
        }
    }

    pub(super) fn serves(&self) -> bool {
        !self.is_over && self.partition.reign() == Ok(self.reign)
    }

    /// Whether the group has finished all records below `end`, and nothing is in flight.
    pub(super) fn has_finished(&self, end: i64) -> bool {
        let machine = self.machine.as_ref();
        machine.is_some_and(|machine| machine.start() == end) && self.burial.is_none()
    }

    /// Runs the leader's background work.
    pub(super) fn step(&mut self, around: &mut LeaderContext) -> Result<(), String> {
        let call = self.call.as_mut();
        let reply = call.and_then(|call| call.poll(&mut around.coordinators, &mut self.knows));
        if let Some(reply) = reply {
            self.call = None;
            self.on_reply(reply, around)?;
        }
        let now = around.now();
        let Some(machine) = &mut self.machine else {
            return Ok(());
        };
        if around.mutation != Mutation::LockForEver {
            machine.expire(&around.limits, Tick(now));
        }
        if self.call.is_none()
            && let Some(write) = machine.take_write()
        {
            let operation = StateOperation::Write(Write {
                state_epoch: self.state_epoch,
                leader_epoch: self.reign.0,
                start_offset: match around.mutation {
                    Mutation::StoreWhatWasGiven => machine.next_fetch_offset(),
                    _ => write.start,
                },
                complete: write.complete,
                batches: merged(&write.batches),
            });
            self.call = Some(Call::new(operation, now));
            self.writing = (write.number, std::mem::take(&mut self.pending_acks));
        }
        self.bury(around)
    }

    fn on_reply(&mut self, reply: Reply, around: &mut LeaderContext) -> Result<(), String> {
        let Some(machine) = &mut self.machine else {
            let Ok(Answer::State(state)) = reply else {
                self.is_over = true;
                return Ok(());
            };
            self.state_epoch = state.state_epoch;
            self.machine = Some(match state.start_offset {
                -1 => SharePartition::begin(0),
                start => SharePartition::load(start, &state.batches)
                    .map_err(|error| format!("{state:?} cannot be loaded: {error}"))?,
            });
            return Ok(());
        };
        let outcome = reply.map(|_| ()).map_err(|refused| refused.error);
        let (number, waiters) = std::mem::take(&mut self.writing);
        machine.written(number, outcome.is_ok(), &around.limits, Tick(around.now()));
        self.is_over = outcome == Err(ErrorCode::FencedLeaderEpoch);
        let mut waiters = waiters.into_iter();
        waiters.try_for_each(|waiter| waiter.answer(outcome, &mut around.history))
    }

    fn bury(&mut self, around: &mut LeaderContext) -> Result<(), String> {
        let (now, Some(machine)) = (around.now(), &mut self.machine) else {
            return Ok(());
        };
        if let Some((_, dead)) = self.burial.take_if(|(until, _)| *until <= now) {
            for (first, last) in dead {
                (first..=last).try_for_each(|offset| around.history.bury(offset))?;
                machine.buried(first, last);
            }
        }
        if self.burial.is_none() && machine.to_bury().next().is_some() {
            let dead = machine.to_bury().map(|(first, last, _)| (first, last));
            let dead: Vec<(i64, i64)> = dead.collect();
            if around.mutation == Mutation::ArchiveBeforeBurial {
                for (first, last) in &dead {
                    machine.buried(*first, *last);
                }
            }
            let takes = around.coordinators.cluster.chance.below(BURIAL_MS);
            self.burial = Some((now + takes, dead));
        }
        Ok(())
    }

    /// `is_moved_away` is set if the leader has not learned that its replica was reassigned.
    pub(super) fn fetch(
        &mut self,
        request: &Wanted,
        is_moved_away: bool,
        around: &mut LeaderContext,
    ) -> Result<WorkerResponse, String> {
        if let Err(error) = self.partition.with_leader_log(LeaderEpoch::UNKNOWN, |_| ()) {
            return Ok(Err(error));
        }
        let machine = self.machine.as_mut();
        let Some(machine) = machine.filter(|machine| machine.can_acquire(&around.limits)) else {
            return Ok(Ok(Vec::new()));
        };
        let (from, now) = (machine.next_fetch_offset(), around.now());
        let read = batches(&self.partition, from);
        let given = machine.acquire(from, &read, request, &around.limits, Tick(now));
        let visit = self.visit(&request.member, now);
        for part in &given {
            for offset in part.first..=part.last {
                around
                    .history
                    .give(visit, offset, part.deliveries, is_moved_away)?;
            }
        }
        Ok(Ok(given))
    }

    pub(super) fn acknowledge(
        &mut self,
        worker: &Arc<str>,
        back: Sender<WorkerResponse>,
        acks: &[Acknowledgement],
        around: &mut LeaderContext,
    ) -> Result<(), String> {
        let visit = self.visit(worker, around.now());
        let Some(machine) = &mut self.machine else {
            let _ = back.send(Err(ErrorCode::NotLeaderOrFollower));
            return Ok(());
        };
        let mut heard = acks.to_vec();
        if around.mutation == Mutation::ForgetRenewals {
            heard.retain(|one| one.types != [AcknowledgeType::Renew]);
        }
        if let Err(refused) = machine.acknowledge(worker, &heard, &around.limits, Tick(visit.now)) {
            let _ = back.send(Err(refused.error));
            return Ok(());
        }
        let each = acks.iter().flat_map(|ack| {
            let kinds = ack.types.iter().cycle();
            (ack.first..=ack.last).zip(kinds)
        });
        let words =
            each.filter_map(|(offset, kind)| around.history.acknowledge(visit, offset, *kind));
        let acks = PendingAcks(words.collect(), back);
        if !machine.has_news() || around.mutation == Mutation::ConfirmBeforeStoring {
            return acks.answer(Ok(()), &mut around.history);
        }
        self.pending_acks.push(acks);
        Ok(())
    }

    /// Releases a worker's records after its connection has closed.
    pub(super) fn release(&mut self, worker: &Arc<str>, around: &mut LeaderContext) {
        if let Some(machine) = &mut self.machine {
            machine.release(worker, &around.limits);
            let visit = self.visit(worker, around.now());
            around.history.leave(visit);
        }
    }

    fn visit<'a>(&self, worker: &'a Arc<str>, now: u64) -> Visit<'a> {
        let leader = self.number;
        Visit {
            leader,
            worker,
            now,
        }
    }
}

/// Reads a few committed batches, starting at `from`.
fn batches(partition: &Partition, from: i64) -> Vec<ReadBatch> {
    let read = partition.read(ReadRequest::new(
        Offset(from),
        400,
        Isolation::ReadUncommitted,
    ));
    let Some(slice) = read.ok().and_then(|read| read.slice) else {
        return Vec::new();
    };
    let mut bytes = vec![0; slice.len as usize];
    read_exact_at(&*slice.file, &mut bytes, slice.position).unwrap();
    let whole = Batches::new(&bytes).map_while(Result::ok);
    let read = whole.map(|(header, _)| ReadBatch {
        first: header.base_offset.0,
        last: header.last_offset().0,
        is_aborted: false,
    });
    read.collect()
}
