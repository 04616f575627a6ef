//! Simulated clients. Each has one request at a time, sends it to any node, and retries at another node after a timeout.
//!
//! A write keeps its id across retries. Each retry of a read after SYNC is a new read, which must see everything that any node had delivered
//! when it was sent.

use super::app::{self};
use crate::app::request_of;
use crate::history::{Floor, Observation, RequestId, Violation};
use crate::runner::count;
use crate::server::ClientRequest;
use crate::world::{Event, NO_WORDS, World};
use dohle_base::types::NodeId;
use dohle_zab::Request;

#[derive(Debug, Clone, Default)]
pub(crate) struct Client {
    operation: Option<ClientOperation>,
    /// Counts attempts across all of the client's requests.
    attempt: u64,
    /// When the current attempt times out.
    deadline: u64,
    /// The client stops after one request.
    is_content: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientOperation {
    Write(RequestId),
    Read(Floor),
}

impl Client {
    pub(crate) fn is_waiting(&self) -> bool {
        self.operation.is_some()
    }
}

impl World {
    /// Wakes a client.
    pub(crate) fn client(&mut self, client: usize) -> Result<(), Violation> {
        let now = self.now;
        match self.clients[client].operation {
            Some(_) if now < self.clients[client].deadline => {
                let deadline = self.clients[client].deadline;
                self.schedule(deadline, Event::Client(client));
                return Ok(());
            }
            None if self.faults_over || self.clients[client].is_content => return Ok(()),
            None => {
                let operation = self.next_operation();
                self.clients[client].operation = Some(operation);
            }
            Some(_) => {}
        }
        let nodes = self.nodes();
        let node = self.chance.pick(&nodes).expect("there are servers");
        self.send_request(client, node)
    }

    fn next_operation(&mut self) -> ClientOperation {
        if self.chance.permille(200) {
            return ClientOperation::Read(self.history.floor());
        }
        let request = self.next_request;
        self.next_request += 1;
        ClientOperation::Write(request)
    }

    /// Sends one last write to every node after the faults have ended.
    pub(crate) fn write_to_all_nodes(&mut self) -> Result<(), Violation> {
        for node in self.nodes() {
            self.submit_write(node)?;
        }
        Ok(())
    }

    /// Adds a client with a single request, which it first sends to `node`.
    pub(crate) fn submit_write(&mut self, node: NodeId) -> Result<RequestId, Violation> {
        let client = self.clients.len();
        let request = self.next_request;
        self.next_request += 1;
        self.clients.push(Client {
            operation: Some(ClientOperation::Write(request)),
            is_content: true,
            ..Client::default()
        });
        self.send_request(client, node)?;
        Ok(request)
    }

    fn send_request(&mut self, client: usize, node: NodeId) -> Result<(), Violation> {
        let patience = self.plan.settings.timeout_ms * 1000 * self.chance.between(1, 3);
        let floor = self.history.floor();
        let state = &mut self.clients[client];
        state.attempt += 1;
        state.deadline = self.now + patience;
        if let Some(ClientOperation::Read(before)) = state.operation.as_mut() {
            *before = floor;
        }
        let Some(operation) = state.operation else {
            return Ok(());
        };
        let (attempt, deadline) = (state.attempt, state.deadline);
        self.schedule(deadline, Event::Client(client));
        let request = ClientRequest {
            client,
            attempt,
            operation,
        };
        self.deliver_request(node, request)
    }

    /// Delivers a request to a node. A busy node receives it later, and a node that is down never does.
    pub(crate) fn deliver_request(
        &mut self,
        node: NodeId,
        pending: ClientRequest,
    ) -> Result<(), Violation> {
        let server = &self.servers[&node];
        if server.running.is_some() && server.is_busy(self.now) {
            let at = server.paused_until.max(self.now + self.plan.disk_latency);
            self.schedule(at, Event::Request(node, pending));
            return Ok(());
        }
        let ClientRequest {
            client,
            attempt,
            operation,
        } = pending;
        self.note(|| format!("client {client} asks {node} for {operation:?}"));
        let padding = self.chance.between(0, self.plan.padding) as usize;
        // A globally unique id for the attempt.
        let seq = (client as u64) << 32 | attempt;
        let Some(running) = self.running(node) else {
            return Ok(());
        };
        running.pending.insert(seq, pending);
        let sent = match operation {
            ClientOperation::Write(request) => {
                running.peer.request(seq, app::payload(request, padding))
            }
            ClientOperation::Read(_) => running.peer.sync(seq),
        };
        if sent.is_err() {
            // The client gets an error, and later retries at another node.
            running.pending.remove(&seq);
        }
        self.settle(node)
    }

    /// Proposes a request at the leader, unless it is a duplicate.
    pub(crate) fn lead(&mut self, node: NodeId, request: Request) -> Result<(), Violation> {
        let Request { from, seq, payload } = request;
        let (Some(id), Some(running)) = (request_of(&payload), self.running(node)) else {
            return Ok(());
        };
        let before = running.app.done(id);
        let after = match before.or_else(|| running.proposed.get(&id).copied()) {
            Some(zxid) => zxid,
            None => match running.peer.propose(payload.clone()) {
                Ok(zxid) => {
                    running.proposed.insert(id, zxid);
                    zxid
                }
                // The client will retry.
                Err(_) => return Ok(()),
            },
        };
        if let Some(running) = self.running(node) {
            running.peer.answer(from, seq, after, NO_WORDS);
        }
        Ok(())
    }

    /// A response must be correct even if its attempt has timed out.
    pub(crate) fn answered(
        &mut self,
        node: NodeId,
        pending: ClientRequest,
    ) -> Result<(), Violation> {
        match pending.operation {
            ClientOperation::Write(request) => {
                self.observe(Observation::Acknowledged { request })?
            }
            ClientOperation::Read(floor) => {
                count("reads", 1);
                self.observe(Observation::Read { node, floor })?;
            }
        }
        let client = &mut self.clients[pending.client];
        if client.attempt == pending.attempt {
            client.operation = None;
            let at = self.now + self.chance.latency(self.plan.think_time);
            self.schedule(at, Event::Client(pending.client));
        }
        Ok(())
    }
}
