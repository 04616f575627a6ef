//! Simulated clients. Each has one request at a time, sends it to any node, and retries at another node after a timeout.
//!
//! A write is a controller command that creates a record. It keeps its id across retries, so a retry may change nothing. Each retry of a read after
//! SYNC is a new read, which must see everything that any node had delivered when it was sent.

use std::collections::BTreeMap;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::chance::digest;
use crate::history::{Content, Floor, Observation, Property, RequestId, Violation, violated};
use crate::runner::count;
use crate::world::{Event, World};
use dohle_base::types::NodeId;
use dohle_controller::command::{AlterConfigOp, FeatureUpdate, UpdateFeatures};
use dohle_controller::records::ConfigResourceType;
use dohle_controller::records::services::ServiceRecord;
use dohle_controller::snapshot::decode_records;
use dohle_controller::{Command, ConfigResource, MetadataImage, Record, Reply, features, releases};
use dohle_member::Response;
use dohle_member::leader_requests::{LeaderRequest, LeaderResponse};
use dohle_zab::{Proposal, ProposalKind};

/// The record of a write, with some padding. Its key is the write's id.
#[derive(Encode, Decode)]
struct Written(#[n(0)] ByteVec);

impl ServiceRecord for Written {
    const NAME: &'static str = "w";
    type Key = String;
}

/// Any other command is identified by its process and number.
pub(crate) fn content_of(proposal: &Proposal) -> Content {
    let records = (proposal.kind == ProposalKind::Data).then(|| decode_records(&proposal.payload));
    let records = records.and_then(Result::ok).unwrap_or_default();
    let request = match (
        records.first().and_then(Written::from_record),
        records.last(),
    ) {
        (Some((id, _)), _) => id.parse().ok(),
        (None, Some(Record::Request(it))) => Some(digest(it.seq, it.incarnation.as_bytes())),
        (None, _) => None,
    };
    Content::new(&proposal.payload, request)
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    last_token: u64,
    last_write: RequestId,
    /// How often each write was submitted.
    submissions: BTreeMap<RequestId, u32>,
    /// The replies to the commands of `Purpose::Scenario`.
    pub(crate) replies: Vec<Reply>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client(ClientRequest),
    Registration,
    VoterChange,
    Scenario,
}

/// One attempt of a client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientRequest {
    client: usize,
    attempt: u64,
    operation: ClientOperation,
}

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
enum ClientOperation {
    Write(RequestId),
    Read(Floor),
    DescribeQuorum,
    FinishUpgrade,
    /// A command that changes the metadata each time that it is decided, unless it was the last to do so.
    Overwrite,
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
        let last = self.requests.last_write;
        match self.chance.below(20) {
            0..=3 => ClientOperation::Read(self.history.floor()),
            4 if last % 8 == 7 => ClientOperation::FinishUpgrade,
            4 => ClientOperation::DescribeQuorum,
            8..=10 => ClientOperation::Overwrite,
            5..=7 if last > 0 => ClientOperation::Write(self.chance.between(1, last)),
            _ => ClientOperation::Write(self.next_write()),
        }
    }

    fn next_write(&mut self) -> RequestId {
        self.requests.last_write += 1;
        self.requests.last_write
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
        let request = self.next_write();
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
        if server.running.is_none() {
            return Ok(());
        }
        let ClientRequest {
            client, operation, ..
        } = pending;
        self.note(|| format!("client {client} asks {node} for {operation:?}"));
        let request = match operation {
            ClientOperation::Write(id) => {
                *self.requests.submissions.entry(id).or_default() += 1;
                let padding = vec![0xab; self.chance.between(0, self.plan.padding) as usize];
                let (key, value) = (id.to_string(), Written(padding.into()));
                let command = MetadataImage::default().replace_service_record(&key, Some(&value));
                Some(LeaderRequest::command(command))
            }
            ClientOperation::Overwrite => {
                let resource = ConfigResource::new(ConfigResourceType::Broker, "");
                let set = AlterConfigOp::set("retention.ms", self.now.to_string());
                Some(LeaderRequest::command(Command::alter_configs(
                    resource,
                    vec![set],
                )))
            }
            ClientOperation::FinishUpgrade => {
                let update = FeatureUpdate {
                    name: releases::FEATURE.to_owned(),
                    level: releases::NEWEST as i16,
                    upgrade_type: features::UPGRADE,
                };
                Some(LeaderRequest::command(Command::UpdateFeatures(
                    UpdateFeatures {
                        updates: vec![update],
                        validate_only: false,
                    },
                )))
            }
            ClientOperation::DescribeQuorum => Some(LeaderRequest::DescribeQuorum),
            ClientOperation::Read(_) => None,
        };
        self.submit(node, request, Purpose::Client(pending));
        self.settle_soon(node)
    }

    /// Passes a request, or else a sync, to a node if it is running.
    pub(crate) fn submit(
        &mut self,
        node: NodeId,
        request: Option<LeaderRequest>,
        purpose: Purpose,
    ) {
        self.requests.last_token += 1;
        let (token, now) = (self.requests.last_token, self.clocks(node));
        if let Some(running) = self.running(node).filter(|it| it.member.has_room()) {
            running.open.insert(token, purpose);
            match request {
                Some(request) => running.member.submit(request, token, now),
                None => running.member.sync(token, now),
            }
            self.wake_at(node, self.now);
        }
    }

    pub(crate) fn on_response(
        &mut self,
        node: NodeId,
        token: u64,
        response: Response,
    ) -> Result<(), Violation> {
        let Some(purpose) = self.process(node).open.remove(&token) else {
            let reason = format!("{node} responds to a request twice");
            return violated(Property::AnsweredOnce, reason);
        };
        self.note(|| {
            format!(
                "  {node} responds to {purpose:?}: {:.120}",
                format!("{response:?}")
            )
        });
        match (purpose, response) {
            (Purpose::Client(request), Ok(response)) => self.answered(node, request, response)?,
            (Purpose::Scenario, Ok(Some(LeaderResponse::Reply(reply)))) => {
                self.requests.replies.push(reply);
            }
            _ => {}
        }
        Ok(())
    }

    /// A response must be correct even if its attempt has timed out.
    fn answered(
        &mut self,
        node: NodeId,
        pending: ClientRequest,
        response: Option<LeaderResponse>,
    ) -> Result<(), Violation> {
        match (pending.operation, response) {
            (ClientOperation::Write(request), Some(LeaderResponse::Reply(Reply::Done(done)))) => {
                if done.is_err() && self.requests.submissions[&request] == 1 {
                    let reason = format!("request {request} is decided twice");
                    return violated(Property::AppliedOnce, reason);
                }
                self.observe(Observation::Acknowledged { request })?;
            }
            (ClientOperation::Read(floor), None) => {
                count("reads", 1);
                self.observe(Observation::Read { node, floor })?;
            }
            (ClientOperation::DescribeQuorum, Some(LeaderResponse::Quorum(..)))
            | (
                ClientOperation::Overwrite | ClientOperation::FinishUpgrade,
                Some(LeaderResponse::Reply(_)),
            ) => {}
            (operation, response) => {
                let reason = format!("{node} responds to {operation:?} with {response:?}");
                return violated(Property::AnsweredOnce, reason);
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
