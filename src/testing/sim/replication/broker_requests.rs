//! Requests from a broker to the partition's leader, such as transaction markers. One request is in flight at a time.
//!
//! A paused node responds when it resumes, and a node that has lost power never responds. A sender must stop waiting once it knows that the leader
//! was replaced, but must not abandon a request to a live leader.

use super::cluster::Cluster;
use super::mutation::Mutation;
use crate::chance::Chance;
use crate::runner::count;
use dohle_base::types::NodeId;
use dohle_controller::request_target::{POLL_INTERVAL_MS, RequestTarget};

/// `request.timeout.ms`
const TIMEOUT_MS: u64 = 30_000;
/// The longest that a broker may keep a client waiting after it learns of the next leader.
const TOLERATED_MS: u64 = 250;

/// A node's index and crash count.
type Process = (usize, u64);

#[derive(Debug)]
struct BrokerRequest {
    from: Process,
    to: Process,
    addressee: RequestTarget,
    /// The sender's metadata version and the time at which it sent the request.
    sent: (usize, u64),
    next_look: u64,
    /// When the sender learned that no response will come.
    in_vain_since: Option<u64>,
}

#[derive(Debug)]
pub(super) struct BrokerRequests {
    /// A separate generator, so that these requests do not affect the cluster's run.
    chance: Chance,
    under_way: Option<BrokerRequest>,
}

impl BrokerRequests {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self {
            chance: Chance::new(cluster.chance.clone().next()),
            under_way: None,
        }
    }

    pub(super) fn step(&mut self, cluster: &Cluster) -> Result<(), String> {
        let Some(mut request) = self.under_way.take() else {
            self.under_way = self.send(cluster);
            return Ok(());
        };
        let lives = |(at, deaths): Process| {
            cluster.nodes[at].is_running && cluster.nodes[at].deaths == deaths
        };
        let answers = lives(request.to) && !cluster.is_paused(request.to.0);
        if !lives(request.from) || answers && self.chance.permille(20) {
            return Ok(());
        }
        if cluster.is_paused(request.from.0) {
            request.in_vain_since = None;
        } else if !request.waits_on(cluster)? {
            count("redirected requests", 1);
            return Ok(());
        }
        self.under_way = Some(request);
        Ok(())
    }

    fn send(&mut self, cluster: &Cluster) -> Option<BrokerRequest> {
        let from = self.chance.below(cluster.nodes.len() as u64) as usize;
        let sender = &cluster.nodes[from];
        let known = &cluster.versions[sender.applied];
        let leader = known.state.leader;
        if !sender.is_running || [NodeId::NONE, NodeId(sender.id)].contains(&leader) {
            return None;
        }
        let to = leader.0 as usize - 1;
        Some(BrokerRequest {
            from: (from, sender.deaths),
            to: (to, cluster.nodes[to].deaths),
            addressee: RequestTarget::of(&known.image, leader),
            sent: (sender.applied, cluster.now),
            next_look: cluster.now + POLL_INTERVAL_MS,
            in_vain_since: None,
        })
    }
}

impl BrokerRequest {
    /// Whether the sender keeps waiting.
    fn waits_on(&mut self, cluster: &Cluster) -> Result<bool, String> {
        let (now, (from, _), (to, _)) = (cluster.now, self.from, self.to);
        let (sender, receiver) = (cluster.nodes[from].id, cluster.nodes[to].id);
        let known = &cluster.versions[cluster.nodes[from].applied].image;
        let images = [&cluster.versions[self.sent.0].image, known];
        let [then, by_now] = images.map(|image| image.broker(NodeId(receiver)).unwrap());
        let is_replaced = then.fenced || by_now.fenced || by_now.incarnation != then.incarnation;
        if now >= self.next_look {
            self.next_look = now + POLL_INTERVAL_MS;
            if cluster.mutation != Mutation::WaitForTheReplaced && !self.addressee.is_live(known) {
                return match is_replaced {
                    true => Ok(false),
                    false => Err(format!(
                        "node {sender} gives up on {receiver}, which is there"
                    )),
                };
            }
        }
        self.in_vain_since = is_replaced.then(|| self.in_vain_since.unwrap_or(now));
        match self.in_vain_since {
            Some(since) if now > since + TOLERATED_MS => Err(format!(
                "node {sender} still waits for node {receiver}, and has known since {since} that it was replaced"
            )),
            _ => Ok(now < self.sent.1 + TIMEOUT_MS),
        }
    }
}
