//! The task that keeps a consumer instance in its group between requests. It leaves the group when its `Membership` is dropped.
//!
//! The task rejoins only on request. A rebalance therefore waits until the client asks for more records, and has processed the earlier ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::error::{ProxyError, RETRIABLE_KAFKA_ERROR};
use crate::state::ConsoleState;
use dohle_base::types::TopicPartition;
use dohle_client::{Client, ClientError, Committed, Member};
use dohle_pages::response::PageError;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// If leaving takes longer, the coordinator removes the member after its session timeout.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type Offsets = BTreeMap<TopicPartition, Committed>;
/// The partition count of each subscribed topic. It is 0 if the topic does not exist.
pub(super) type Topics = BTreeMap<Arc<str>, usize>;
type Assignment = Result<BTreeSet<TopicPartition>, ClientError>;

enum Command {
    Join(Vec<Arc<str>>, oneshot::Sender<Assignment>),
    Commit(Offsets, oneshot::Sender<Result<bool, ClientError>>),
}

pub(super) struct Membership {
    commands: mpsc::Sender<Command>,
    /// Dropping it interrupts the task's current command.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
    is_current: Arc<AtomicBool>,
    /// The topics of the last join.
    topics: Topics,
    joining: Option<oneshot::Receiver<Assignment>>,
}

impl Membership {
    pub(super) fn new(state: &ConsoleState, group: &str) -> Result<Self, PageError> {
        let ((commands, received), (stop, stopped)) = (mpsc::channel(1), oneshot::channel());
        let is_current = Arc::new(AtomicBool::new(false));
        let work = run(
            (state.node_client()?, state.clone()),
            group.to_owned(),
            received,
            stopped,
            Arc::clone(&is_current),
        );
        let task = tokio::spawn(
            state
                .node()?
                .supervisor()
                .until_done("REST proxy member", work),
        );
        Ok(Self {
            commands,
            stop,
            task,
            is_current,
            topics: Topics::new(),
            joining: None,
        })
    }

    /// Whether the last assignment is still valid.
    pub(super) fn is_settled(&self, topics: &Topics) -> bool {
        self.joining.is_none() && self.topics == *topics && self.is_current.load(Ordering::Relaxed)
    }

    /// Starts a join unless one is in progress. Returns `None` at the deadline, and the join continues.
    pub(super) async fn join(&mut self, topics: &Topics, deadline: Instant) -> Option<Assignment> {
        if self.joining.is_none() {
            let (reply, joining) = oneshot::channel();
            let command = Command::Join(topics.keys().cloned().collect(), reply);
            timeout_at(deadline, self.commands.send(command))
                .await
                .ok()?
                .ok()?;
            (self.topics, self.joining) = (topics.clone(), Some(joining));
        }
        let joined = timeout_at(deadline, self.joining.as_mut()?).await.ok()?;
        self.joining = None;
        joined.ok()
    }

    pub(super) async fn commit(&self, offsets: Offsets) -> Result<(), ProxyError> {
        let (reply, outcome) = oneshot::channel();
        // A join in progress would delay the commit until the rebalance ends.
        if self.joining.is_none()
            && self
                .commands
                .send(Command::Commit(offsets, reply))
                .await
                .is_ok()
            && outcome.await.unwrap_or(Ok(false))?
        {
            return Ok(());
        }
        let message = "the offsets were not committed, because the group is rebalancing or its coordinator is unavailable; fetch records, then commit again";
        Err(ProxyError::new(RETRIABLE_KAFKA_ERROR, message))
    }

    pub(super) async fn leave(self) {
        drop(self.stop);
        // The supervisor reports a panic.
        drop(self.task.await);
    }
}

async fn run(
    (client, state): (Arc<Client>, ConsoleState),
    group: String,
    commands: mpsc::Receiver<Command>,
    stopped: oneshot::Receiver<()>,
    is_current: Arc<AtomicBool>,
) {
    let mut member = Member::new(&client, &group);
    tokio::select! {
        () = serve(&mut member, commands, &is_current) => {}
        _ = stopped => {}
    }
    // The member's client cannot log in to a coordinator that has restarted.
    let current = state.node_client().unwrap_or_else(|_| Arc::clone(&client));
    _ = timeout(LEAVE_TIMEOUT, member.leave_through(&current)).await;
}

async fn serve(
    member: &mut Member<'_>,
    mut commands: mpsc::Receiver<Command>,
    is_current: &AtomicBool,
) {
    let mut has_joined = false;
    loop {
        // A reply is lost only if its request was canceled.
        tokio::select! {
            command = commands.recv() => match command {
                Some(Command::Join(topics, reply)) => {
                    let topics = Vec::from_iter(topics.iter().map(|topic| &**topic));
                    let assignment = member.join(&topics).await;
                    has_joined = assignment.is_ok();
                    is_current.store(has_joined, Ordering::Relaxed);
                    drop(reply.send(assignment));
                }
                Some(Command::Commit(offsets, reply)) => drop(reply.send(member.commit(&offsets).await)),
                None => return,
            },
            () = sleep(HEARTBEAT_INTERVAL) => {}
        }
        // Heartbeats continue during a rebalance, so that the session does not expire before the next request.
        if has_joined && !matches!(member.is_current().await, Ok(true)) {
            is_current.store(false, Ordering::Relaxed);
        }
    }
}
