//! Registers the simulated nodes as brokers, and checks that no broker holds a lease while another node has applied its fencing.
//!
//! For the sake of a fast failover, a node takes a closed connection for the exit of its process, and a follower whose connection is reset votes at
//! once. A reset therefore suspends the check for the broker at the other end.

use crate::clients::Purpose;
use crate::history::{Property, Violation, violated};
use crate::run::Run;
use crate::runner::{Simulation, count};
use crate::world::World;
use dohle_base::types::NodeId;
use dohle_controller::command::RegisterBroker;
use dohle_controller::lease::longest_ms;
use dohle_controller::testing::registration;
use dohle_controller::{Command, MetadataImage};
use dohle_member::leader_requests::LeaderRequest;
use dohle_zab::Hello;
use dohle_zab::mutation::Mutation;

impl World {
    /// Does what a broker does once it has joined: it records the cluster id in its log directories, and registers.
    pub(crate) fn after_joining(&mut self, node: NodeId) {
        let lease_ms = longest_ms(self.plan.settings.session_timeout_ms as i64);
        let is_broker = self.plan.brokers.contains(&node) && !self.is_stalled(node);
        let server = self.server(node);
        let Some(running) = server.running.as_ref().filter(|it| it.member.has_joined()) else {
            return;
        };
        let cluster_id = running.member.image().cluster_id();
        server
            .cluster_id
            .get_or_insert_with(|| cluster_id.to_owned());
        let is_registering = || running.open.values().any(|it| *it == Purpose::Registration);
        if is_broker && running.member.registration().is_none() && !is_registering() {
            let command = Command::RegisterBroker(RegisterBroker {
                incarnation: running.identity.hello.incarnation,
                cluster_id: cluster_id.to_owned(),
                lease_ms: Some(lease_ms),
                ..registration(node.0, None)
            });
            self.submit(
                node,
                Some(LeaderRequest::command(command)),
                Purpose::Registration,
            );
        }
    }

    /// Whether this process of a known broker never registers, like one that has become a dedicated controller.
    fn is_stalled(&self, node: NodeId) -> bool {
        self.stalls
            && self.servers[&node].running.as_ref().is_some_and(|running| {
                let own = running.identity.hello.incarnation;
                let registered = running.member.image().broker(node);
                own.as_u128().is_multiple_of(2)
                    && registered.is_some_and(|it| it.incarnation != own)
            })
    }

    pub(crate) fn note_reset(&mut self, of: &Hello) {
        let until = self.now + 2 * self.plan.settings.timeout_ms * 1000;
        let running = self.running(of.node);
        if let Some(running) = running.filter(|it| it.identity.hello.incarnation == of.incarnation)
        {
            running.is_reset_until = until;
        }
    }

    /// Call this when `node` publishes `image`.
    pub(crate) fn check_leases_against(
        &self,
        node: NodeId,
        image: &MetadataImage,
    ) -> Result<(), Violation> {
        let mut fenced = image.brokers().filter(|broker| broker.fenced);
        fenced.try_for_each(|broker| self.check_lease(broker.id, node, image))
    }

    /// Call this when `broker` renews its lease.
    pub(crate) fn check_lease_of(&self, broker: NodeId) -> Result<(), Violation> {
        self.servers.iter().try_for_each(|(node, server)| {
            let image = server.running.as_ref().map(|it| it.member.image());
            image.map_or(Ok(()), |image| self.check_lease(broker, *node, image))
        })
    }

    fn check_lease(
        &self,
        broker: NodeId,
        node: NodeId,
        image: &MetadataImage,
    ) -> Result<(), Violation> {
        let Some(running) = &self.servers[&broker].running else {
            return Ok(());
        };
        let own = running.member.registration().filter(|own| !own.fenced);
        let is_unaware = (own.zip(image.broker(broker)))
            .is_some_and(|(own, theirs)| theirs.fenced && theirs.incarnation == own.incarnation)
            && running.member.image().applied() < image.applied();
        if !is_unaware || self.damages.is_forked {
            return Ok(());
        }
        count("fencings of running brokers", 1);
        if self.clocks(broker).lease >= running.lease_until {
            return Ok(());
        }
        if self.now < running.is_reset_until {
            count("fencings during a lease, after a reset", 1);
            return Ok(());
        }
        let reason = format!("{broker} holds a lease, and {node} has applied its fencing");
        violated(Property::LeaseExcludesFencing, reason)
    }

    /// Call this when the ensemble has been healthy for a while.
    pub(crate) fn check_brokers(&self) -> Result<(), Violation> {
        for &node in &self.plan.brokers {
            let Some(running) = &self.servers[&node].running else {
                continue;
            };
            if self.is_stalled(node) {
                count("stalled brokers", 1);
                let registered = running.member.image().broker(node);
                if registered.is_some_and(|it| !it.fenced) {
                    let reason = format!("the previous process of {node} is not fenced");
                    return violated(Property::Progress, reason);
                }
            } else if running.member.registration().is_none_or(|own| own.fenced)
                || running.lease_until <= self.clocks(node).lease
            {
                let reason = format!("{node} is fenced, or has no lease");
                return violated(Property::Progress, reason);
            }
        }
        Ok(())
    }
}

#[test]
fn a_broker_that_restarts_and_never_registers_is_fenced() {
    let run = |seed, mutation| Run {
        mutation,
        stalls: true,
        ..Run::new(seed, 3)
    };
    let play = |seed, mutation| run(seed, mutation).play();
    let simulation = Simulation::new(&play);
    simulation.cover(1..=80, &[("stalled brokers", 24)]);
    simulation.detect(&[(Mutation::RestartKeepsSession, 20, "is not fenced")]);
}
