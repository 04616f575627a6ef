//! A draft of a decision: a copy of the group, the records applied to it so far, and the cluster state that the decision needs.
//!
//! If the request succeeds, the shard takes over the draft's records and soft state. Otherwise the draft is discarded without effect.

use std::sync::Arc;

use imbl::OrdMap;

use super::command::Progress;
use super::config::StreamsSettings;
use super::description::TopologyDescription;
use super::group::{Member, StreamsGroup};
use super::plan::Plan;
use super::records::{GroupValue, StreamsRecord};
use super::task::Task;
use crate::consumer::records::TargetMetadata;
use crate::consumer::{Cluster, Refusal};
use crate::heartbeats;
use dohle_base::state_machine::{Now, Tick};
use dohle_base::types::TimestampMs;

/// The soft state of a group: the next coordinator does without it.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// The metadata that its topics were last looked up in, and what came of that.
    pub(super) version: u64,
    pub(super) plan: Option<Arc<Plan>>,
    /// When the group last got a new epoch or assignment.
    pub(super) changed_at: Tick,
    /// A group that was empty waits for more members until then.
    pub(super) gathers_until: Tick,
    /// The member that has asked all to stop. It counts until all are gone.
    pub(super) shutdown_by: Option<Arc<str>>,
    /// Another one whenever an endpoint serves something else.
    pub(super) endpoints_epoch: i32,
    /// Of the members that tell it.
    pub(super) progress: OrdMap<Arc<str>, Arc<Progress>>,
    /// Since when tasks are warmed up.
    pub(super) warming: OrdMap<Task, Tick>,
    pub(super) description: Option<Arc<TopologyDescription>>,
    /// No member is asked for it before then.
    pub(super) asks_again_at: Tick,
}

pub struct Draft {
    pub group_id: Arc<str>,
    pub group: StreamsGroup,
    pub seen: Seen,
    pub records: Vec<StreamsRecord>,
    pub now: Now,
    pub cluster: Cluster,
    pub settings: StreamsSettings,
}

impl Draft {
    pub fn emit(&mut self, record: StreamsRecord) {
        self.group.replay(&record);
        self.records.push(record);
    }

    pub fn member(&self, member_id: &str) -> Result<Arc<Member>, Refusal> {
        let member = self.group.member(member_id).cloned();
        member.ok_or_else(|| heartbeats::no_member(member_id, &self.group_id))
    }

    /// The member that a request comes from, which is in the group.
    pub fn sender(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<Arc<Member>, Refusal> {
        let Some(instance_id) = instance_id else {
            return self.member(member_id);
        };
        let Some(member) = self.group.static_member(instance_id, member_id) else {
            return Err(heartbeats::no_instance(instance_id));
        };
        if *member.member_id != *member_id {
            return Err(heartbeats::fenced_instance(
                member_id,
                instance_id,
                &member.member_id,
            ));
        }
        Ok(member.clone())
    }

    /// Begins the next epoch, for what `value` says.
    pub fn begin_epoch(&mut self, value: GroupValue) {
        let epoch = self.group.epoch() + 1;
        let value = Arc::new(GroupValue { epoch, ..value });
        self.emit(StreamsRecord::Group(Some(value)));
        self.seen.changed_at = self.now.tick;
    }

    pub fn endpoints_changed(&mut self) {
        self.seen.endpoints_epoch = self.seen.endpoints_epoch.checked_add(1).unwrap_or(1);
    }

    /// Nothing is left of the member.
    pub fn forget(&mut self, member: &Member) {
        let member_id = &member.member_id;
        self.emit(StreamsRecord::Current(member_id.clone(), None));
        self.emit(StreamsRecord::Target(member_id.clone(), None));
        self.emit(StreamsRecord::Member(member_id.clone(), None));
        self.seen.progress.remove(member_id);
        if member.metadata.endpoint.is_some() {
            self.endpoints_changed();
        }
    }

    /// A member goes; the others get its tasks with their next heartbeats.
    pub fn remove(&mut self, member: &Member) {
        self.forget(member);
        self.begin_epoch(GroupValue::clone(&self.group.value));
        if self.group.is_empty() {
            self.emit(StreamsRecord::TargetMetadata(Some(TargetMetadata {
                epoch: self.group.epoch(),
                timestamp: TimestampMs(0),
            })));
        }
    }
}
