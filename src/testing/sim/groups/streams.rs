//! Simulates a streams group whose coordinator crashes and moves. Threads join, commit offsets for their tasks, close tasks slowly, lose responses
//! and stop sending heartbeats.
//!
//! No task may be assigned to two threads in one epoch. Nor may a task move to a new thread while the previous owner still runs it and cannot have
//! been removed from the group. Once a task has moved, the previous owner's commits must be rejected. At the end, every task has one owner.
//!
//! The stateful variant has several subtopologies, with ids both below and above 10. Their internal topics were created under the classic protocol.
//! The threads of this variant do not know the end offsets of their warm-up tasks. At the end, the tasks must also be balanced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use super::coordinator::{Coordinators, TOPIC};
use super::mutation::Mutation;
use super::world::SESSION_MS;
use crate::chance::Chance;
use crate::replication::cluster::Cluster;
use crate::replication::mutation::Mutation as ClusterMutation;
use crate::runner::{Simulation, count, soak_and_replay};
use dohle_base::error::ErrorCode;
use dohle_base::types::{NodeId, Offset};
use dohle_controller::testing::{cluster_of, make, topic};
use dohle_group::command::{OffsetCommit, OffsetCommitTopic, Reply, Request};
use dohle_group::streams::command::{StreamsHeartbeat, StreamsReply, StreamsRequest};
use dohle_group::streams::task::{Role, Task};
use dohle_group::streams::topology::{CopartitionGroup, InternalTopic, Subtopology, Topology};

const TASKS: i32 = 7;
const THREADS: u64 = 4;
const STEPS: u64 = 15_000;
/// A task's number is `subtopology * PER_SUBTOPOLOGY + partition`.
const PER_SUBTOPOLOGY: i32 = 100;
/// The additional topics of the stateful variant, and the additional tasks that result from them.
const STATEFUL_TOPICS: [(&str, i32); 6] = [
    ("changelog", TASKS),
    ("purchases", 2),
    ("customers", 1),
    ("by-customer", 1),
    ("by-country", 2),
    ("counts", 2),
];
const STATEFUL_TASKS: [i32; 5] = [900, 901, 1000, 1100, 1101];

#[derive(Debug, Default)]
struct Thread {
    id: u64,
    epoch: i32,
    owned: BTreeSet<i32>,
    /// The assigned tasks. The thread keeps any other task until it has closed it.
    assigned: BTreeSet<i32>,
    warming: BTreeSet<i32>,
    /// Neither the thread's session timeout nor its rebalance timeout can expire before this time.
    sure_until: u64,
    /// The metadata version that this thread knows.
    knows: usize,
    silent_until: u64,
    call: Option<Call>,
}

#[derive(Debug)]
struct Call {
    since: u64,
    /// Whether the call commits for a task that was already known to belong to another thread.
    is_late: bool,
    /// The thread's tasks when it sent the request. The coordinator does not know which tasks the thread has closed since then.
    owned: BTreeSet<i32>,
    warming: BTreeSet<i32>,
    reply: Receiver<Reply>,
}

struct World {
    cluster: Cluster,
    coordinators: Coordinators,
    threads: Vec<Thread>,
    born: u64,
    /// The thread that was assigned each task in each epoch.
    owners: BTreeMap<(i32, i32), u64>,
    is_stateful: bool,
}

impl World {
    fn new(seed: u64, mutation: Mutation, is_stateful: bool) -> Self {
        let cluster = Cluster::new(Chance::new(seed), true, ClusterMutation::None);
        let mut image = cluster_of(&[(1, None)]);
        make(&mut image, vec![topic(TOPIC, TASKS, 1)]);
        if is_stateful {
            let topics = STATEFUL_TOPICS.map(|(name, partitions)| topic(name, partitions, 1));
            make(&mut image, topics.into());
        }
        let threads = (0..THREADS).map(|id| Thread {
            id,
            ..Thread::default()
        });
        Self {
            coordinators: Coordinators::new(cluster.nodes.len(), image, mutation),
            cluster,
            threads: threads.collect(),
            born: THREADS,
            owners: BTreeMap::new(),
            is_stateful,
        }
    }

    fn run(&mut self) -> Result<(), String> {
        for _ in 0..STEPS {
            self.step()?;
        }
        self.cluster.is_calm = true;
        let more = STATEFUL_TASKS.into_iter().filter(|_| self.is_stateful);
        let tasks: Vec<i32> = (0..TASKS).chain(more).collect();
        let mut failure = "";
        for _ in 0..60_000 {
            self.step()?;
            let owned = self.threads.iter().flat_map(|thread| &thread.owned);
            let mut owned: Vec<i32> = owned.copied().collect();
            owned.sort_unstable();
            let has_share = |thread: &Thread| thread.owned.len() >= tasks.len() / THREADS as usize;
            failure = if owned != tasks {
                "not every task has one owner"
            } else if self.is_stateful && !self.threads.iter().all(has_share) {
                "the tasks are not balanced"
            } else {
                return Ok(());
            };
        }
        Err(format!("{failure}: {:#?}", self.threads))
    }

    fn step(&mut self) -> Result<(), String> {
        self.coordinators.step_cluster(&mut self.cluster);
        let at = self.cluster.chance.below(THREADS) as usize;
        let mut thread = std::mem::take(&mut self.threads[at]);
        match self.cluster.chance.below(1_500) {
            _ if self.cluster.is_calm => {}
            0 => {
                self.born += 1;
                thread = Thread {
                    id: self.born,
                    ..Thread::default()
                };
            }
            1 | 2 => thread.silent_until = self.cluster.now + 2 * SESSION_MS as u64,
            _ => {}
        }
        if self.cluster.chance.permille(50) {
            thread.owned.clone_from(&thread.assigned);
        }
        let acted = match thread.call.take() {
            Some(call) => self.listen(&mut thread, call),
            None => {
                if thread.silent_until <= self.cluster.now && self.cluster.chance.permille(300) {
                    self.send_heartbeat(&mut thread);
                }
                Ok(())
            }
        };
        self.threads[at] = thread;
        acted
    }

    fn send_heartbeat(&mut self, thread: &mut Thread) {
        let leader = self.cluster.versions[thread.knows].state.leader;
        let owned: Vec<i32> = thread.owned.range(..TASKS).copied().collect();
        let task = self.cluster.chance.pick(&owned);
        let task = task.filter(|_| self.cluster.chance.permille(500));
        let is_late = task.is_some_and(|task| {
            let mut later = self.owners.range((task, thread.epoch + 1)..(task + 1, 0));
            later
                .next_back()
                .is_some_and(|(_, owner)| *owner != thread.id)
        });
        let request = match task {
            Some(task) => self.commit(thread, task),
            None => heartbeat(thread, self.is_stateful),
        };
        let to = (leader != NodeId::NONE).then(|| leader.0 as usize - 1);
        let to = to.filter(|to| !self.cluster.is_paused(*to));
        match to.and_then(|to| self.coordinators.submit(to, request).ok()) {
            Some(reply) => {
                count("late commits", u64::from(is_late));
                let since = self.cluster.now;
                thread.call = Some(Call {
                    since,
                    is_late,
                    owned: thread.owned.clone(),
                    warming: thread.warming.clone(),
                    reply,
                });
            }
            None => thread.knows = self.cluster.refresh_metadata(thread.knows),
        }
    }

    fn commit(&self, thread: &Thread, partition: i32) -> Request {
        Request::OffsetCommit(OffsetCommit {
            group_id: "streams".into(),
            generation: thread.epoch,
            member_id: thread.id.to_string().into(),
            group_instance_id: None,
            retention_time_ms: -1,
            topics: vec![OffsetCommitTopic::single(
                TOPIC,
                self.coordinators.topic().id,
                partition,
                Offset(1),
            )],
            supports_group_id_not_found: true,
        })
    }

    fn listen(&mut self, thread: &mut Thread, mut call: Call) -> Result<(), String> {
        let is_lost = !self.cluster.is_calm && self.cluster.chance.permille(5);
        let error = match call.reply.try_recv() {
            _ if is_lost || self.cluster.now > call.since + SESSION_MS as u64 => {
                ErrorCode::RequestTimedOut
            }
            Err(TryRecvError::Empty) => {
                thread.call = Some(call);
                return Ok(());
            }
            Ok(Reply::OffsetCommit(topics)) => match topics[0].partitions[0].1 {
                ErrorCode::None if call.is_late => {
                    return Err(format!("{thread:?} has committed for another's task"));
                }
                error => error,
            },
            Ok(Reply::Streams(reply)) => match *reply {
                StreamsReply::Heartbeat(Ok(reply)) => {
                    thread.epoch = reply.member_epoch;
                    if let Some(duties) = reply.assignment {
                        let of_role = |role| {
                            let duties = duties.iter().filter(|(its, _)| *its == role);
                            duties.map(|(_, task)| number(task)).collect()
                        };
                        thread.assigned = of_role(Role::Active);
                        thread.warming = of_role(Role::Warmup);
                        thread.owned.extend(&thread.assigned);
                    }
                    if call.owned.is_subset(&thread.assigned)
                        && call.warming.is_subset(&thread.warming)
                    {
                        thread.sure_until = call.since + SESSION_MS as u64;
                    }
                    return self.note(thread);
                }
                StreamsReply::Heartbeat(Err(refusal)) => refusal.error,
                other => return Err(format!("{other:?}")),
            },
            _ => ErrorCode::NotCoordinator,
        };
        match error {
            ErrorCode::None | ErrorCode::StaleMemberEpoch => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => {
                (thread.epoch, thread.owned, thread.assigned) = Default::default();
                thread.warming.clear();
            }
            _ => thread.knows = self.cluster.refresh_metadata(thread.knows),
        }
        Ok(())
    }

    fn note(&mut self, thread: &Thread) -> Result<(), String> {
        let is_sure = |thread: &&Thread| thread.sure_until > self.cluster.now;
        let mut others = self.threads.iter().filter(is_sure);
        let other = others.find(|other| !other.owned.is_disjoint(&thread.owned));
        if let Some(other) = other.filter(|_| is_sure(&thread)) {
            return Err(format!("{thread:?} gets what {other:?} still runs"));
        }
        for task in &thread.owned {
            let before = self.owners.insert((*task, thread.epoch), thread.id);
            if before.is_some_and(|before| before != thread.id) {
                return Err(format!("{before:?} has task {task}, and so has {thread:?}"));
            }
        }
        Ok(())
    }
}

fn number(task: &Task) -> i32 {
    task.subtopology.parse::<i32>().unwrap() * PER_SUBTOPOLOGY + task.partition
}

fn task(number: i32) -> Task {
    Task {
        subtopology: (number / PER_SUBTOPOLOGY).to_string().into(),
        partition: number % PER_SUBTOPOLOGY,
    }
}

fn topology(is_stateful: bool) -> Topology {
    let reading = |id: &str, topics: &[&str]| Subtopology {
        id: id.into(),
        source_topics: topics.iter().map(|name| (*name).into()).collect(),
        ..Subtopology::default()
    };
    if !is_stateful {
        return Topology::new(0, vec![reading("0", &[TOPIC])]);
    }
    let internal = |name: &str| {
        vec![InternalTopic {
            name: name.into(),
            ..InternalTopic::default()
        }]
    };
    let subtopologies = vec![
        Subtopology {
            changelog_topics: internal("changelog"),
            ..reading("0", &[TOPIC])
        },
        Subtopology {
            repartition_sink_topics: vec!["by-customer".into()],
            ..reading("9", &["purchases"])
        },
        Subtopology {
            repartition_source_topics: internal("by-customer"),
            repartition_sink_topics: vec!["by-country".into()],
            copartition_groups: vec![CopartitionGroup {
                source_topics: vec![0],
                repartition_source_topics: vec![0],
            }],
            ..reading("10", &["customers"])
        },
        Subtopology {
            repartition_source_topics: internal("by-country"),
            changelog_topics: internal("counts"),
            ..reading("11", &[])
        },
    ];
    Topology::new(0, subtopologies)
}

fn heartbeat(thread: &Thread, is_stateful: bool) -> Request {
    let active = thread.owned.iter().map(|at| (Role::Active, task(*at)));
    let warming = thread.warming.iter().map(|at| (Role::Warmup, task(*at)));
    let report = |offset: i64| {
        let offsets = thread.warming.iter().map(|at| (task(*at), offset));
        is_stateful.then(|| offsets.collect())
    };
    let id: Arc<str> = thread.id.to_string().into();
    let heartbeat = StreamsHeartbeat {
        group_id: "streams".into(),
        member_id: id.clone(),
        member_epoch: thread.epoch,
        rebalance_timeout_ms: SESSION_MS,
        topology: (thread.epoch == 0).then(|| Arc::new(topology(is_stateful))),
        owned: Some(active.chain(warming).collect()),
        process_id: Some(id),
        offsets: report(0),
        end_offsets: report(i64::MAX),
        ..StreamsHeartbeat::default()
    };
    Request::Streams(StreamsRequest::Heartbeat(Box::new(heartbeat)))
}

static SIMULATION: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| World::new(seed, mutation, false).run());
static STATEFUL: Simulation<Mutation> =
    Simulation::new(&|seed, mutation| World::new(seed, mutation, true).run());
static MIXED: Simulation =
    Simulation::new(&|seed, ()| World::new(seed, Mutation::None, seed % 2 == 1).run());
soak_and_replay!(MIXED);

#[test]
fn a_task_has_one_owner_across_coordinator_changes() {
    SIMULATION.cover(1..=8, &[("late commits", 1), ("coordinator loads", 17)]);
}

#[test]
fn stateful_tasks_are_balanced_although_their_lag_is_unknown() {
    STATEFUL.cover(1..=4, &[]);
    STATEFUL.detect(&[(Mutation::UnknownEndIsLag, 1, "not balanced")]);
}

/// A thread closes a task while its heartbeat is in flight, stops sending heartbeats, and is removed from the group for not releasing that task.
#[test]
fn a_task_counts_as_given_back_when_the_coordinator_hears_of_it() {
    SIMULATION.check([7_000_050]);
}

#[test]
fn known_mistakes_are_found() {
    SIMULATION.detect(&[
        (Mutation::AnswerBeforeLoad, 10, "has task"),
        (Mutation::AssignBeforeRevocation, 1, "still runs"),
    ]);
}
