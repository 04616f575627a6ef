//! Copies the offsets of source cluster groups that this node coordinates, including share groups, in the same way that an administrator
//! would set them. Deletions observed on the source cluster are applied here too.
//!
//! A group that has local members, or whose local offsets another client changes, is marked in the metadata and is never rewound after
//! that. `replication::mirrored_offsets` decides the rest.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::offset_lookup::{self, Positions};
use super::promotion::is_at_source;
use super::source::Source;
use super::{LinkState, Part, current, is_first, reverse_link, submit};
use dohle_base::error::ErrorCode;
use dohle_base::types::{LeaderEpoch, Offset, TopicPartition};
use dohle_client::{Client, ClientError, ListedGroup};
use dohle_controller::command::{Command, CreateTopics};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::{GroupNews, Link, LinkCommand, MirrorState, Note};
use dohle_controller::topics::CONSUMER_OFFSETS;
use dohle_group::command::{
    OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, OffsetDelete, OffsetFetch, Reply,
    Request,
};
use dohle_group::share::command::{ShareReply, ShareRequest};
use dohle_replication::mirrored_offsets::{Offsets, Owner, take_over};
use dohle_runtime::Node;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Of the time that a look takes: many groups are looked at more seldom.
const LOOKING_SHARE: u32 = 4;
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// While a promotion waits.
const HURRY: Duration = Duration::from_millis(100);

/// Offsets by group and partition.
type Known = HashMap<(Arc<str>, TopicPartition), i64>;
/// Up to where both clusters have the same records.
type Common = BTreeMap<TopicPartition, i64>;

pub(super) struct Groups {
    node: Arc<Node>,
    client: Arc<Client>,
    link: Arc<Link>,
    /// What the source last said, and how it has listed these groups.
    there: Known,
    listed: BTreeMap<Arc<str>, ListedGroup>,
    /// What was last seen here, or set by the link. Of share groups apart: they are only seen when they are asked for.
    here: Known,
    shared: Known,
    /// What was here at the look before, and is not seen now.
    missed: Known,
    /// Groups that somebody has moved here, until metadata says so.
    read: BTreeSet<Arc<str>>,
}

/// Who says where a group is, as far as metadata knows.
pub(super) fn owner(image: &MetadataImage, link: &str, group: &str) -> Owner {
    match image.links().group(link, group) {
        Some(known) if known.state == MirrorState::Own => Owner::Here,
        Some(known) if known.is_read => Owner::Both,
        _ => Owner::Source,
    }
}

pub(super) fn is_of_link(image: &MetadataImage, link: &str, topic: &str) -> bool {
    let linked = image.links().topic(topic);
    linked.is_some_and(|topic| topic.link == link)
}

fn is_promoted(image: &MetadataImage, partition: &TopicPartition) -> bool {
    let linked = image.links().topic(&partition.topic);
    linked.is_some_and(|topic| topic.state == MirrorState::Own)
}

/// What goes away by itself is not worth a word.
fn not_taken(group: &str, error: &ClientError) -> Option<Note> {
    let why = format!("cannot copy the offsets of group {group}: {error}");
    (!error.is_retriable()).then_some(Note::Fails(why))
}

impl Groups {
    pub(super) fn new(node: &Arc<Node>, client: &Arc<Client>, link: &Arc<Link>) -> Self {
        Self {
            node: Arc::clone(node),
            client: Arc::clone(client),
            link: Arc::clone(link),
            there: Known::new(),
            listed: BTreeMap::new(),
            here: Known::new(),
            shared: Known::new(),
            missed: Known::new(),
            read: BTreeSet::new(),
        }
    }

    /// Ends with what does not go away by itself.
    pub(super) async fn run(mut self) -> ClientError {
        loop {
            let started = Instant::now();
            // Also while the source is silent.
            self.notice_readers().await;
            let outcome = self.look().await;
            if let Some(error) =
                LinkState::of(&self.node).record_outcome(&self.link, Part::Groups, outcome)
            {
                return error;
            }
            let pause = (started.elapsed() * LOOKING_SHARE).clamp(LOOK_EVERY, LONGEST_PAUSE);
            let until = Instant::now() + pause;
            sleep(HURRY).await;
            while Instant::now() < until && !self.is_waited_for() {
                sleep(HURRY).await;
            }
        }
    }

    fn is_waited_for(&self) -> bool {
        let (image, link) = (self.node.metadata(), &self.link.name);
        let topics = image.links().topics_of(link).map(|topic| topic.state);
        let groups = image.links().groups_of(link).map(|group| group.state);
        topics.chain(groups).any(|is| is == MirrorState::Promoting)
    }

    /// Finds the groups whose offsets here are not what they were.
    async fn notice_readers(&mut self) {
        let image = self.node.metadata();
        let mut before = std::mem::take(&mut self.here);
        let (link, here, read) = (&self.link.name, &mut self.here, &mut self.read);
        self.node.groups.for_each_offset(|group, topic, index, at| {
            if is_of_link(&image, link, topic) {
                let partition = TopicPartition::new(Arc::clone(topic), index.0);
                let key = (Arc::clone(group), partition);
                if before.remove(&key).is_some_and(|known| known != at.0) {
                    read.insert(Arc::clone(group));
                }
                here.insert(key, at.0);
            }
        });
        self.missed = before;
        for group in std::mem::take(&mut self.read) {
            let known = image.links().group(&self.link.name, &group);
            if known.is_some_and(|known| known.is_read) {
                continue;
            }
            let news = LinkCommand::GroupIsRead(GroupNews {
                link: self.link.name.clone(),
                group: group.to_string(),
            });
            if submit(&self.node, news).await.is_err() {
                self.read.insert(group);
            }
        }
    }

    async fn look(&mut self) -> Result<Vec<Note>, ClientError> {
        let image = self.node.metadata();
        let mut notes = Vec::new();
        if image.links().topics_of(&self.link.name).next().is_none() {
            return Ok(notes);
        }
        let groups = offset_lookup::groups(&self.client).await?;
        if !groups.is_empty() && image.topic(CONSUMER_OFFSETS).is_none() {
            return Ok(self.make_offsets_topic(&image).await);
        }
        let ours = self.groups_to_ask_for(groups).await;
        let mut found = Vec::new();
        let mut partitions: BTreeSet<_> = self.there.keys().map(|key| key.1.clone()).collect();
        for (group, positions) in offset_lookup::positions(&self.client, ours, false).await {
            match positions {
                Ok(mut positions) => {
                    positions.retain(|at, _| is_of_link(&image, &self.link.name, &at.topic));
                    partitions.extend(positions.keys().cloned());
                    found.push((group, positions));
                }
                // Its coordinator moves: the next look tells.
                Err(error) if error.is_retriable() => {}
                Err(error @ ClientError::Refused { .. }) => {
                    notes.push(Note::Fails(error.to_string()));
                }
                Err(error) => return Err(error),
            }
        }
        let common = self.common(partitions).await?;
        let mut known: BTreeMap<Arc<str>, Vec<TopicPartition>> = BTreeMap::new();
        for (group, partition) in self.there.keys().cloned() {
            known.entry(group).or_default().push(partition);
        }
        for (group, positions) in found {
            let mut gone = known.remove(group.group.as_str()).unwrap_or_default();
            gone.retain(|partition| !positions.contains_key(partition));
            if !positions.is_empty() || !gone.is_empty() {
                notes.extend(self.take_over(&group, (positions, gone), &common).await);
            }
        }
        Ok(notes)
    }

    /// Those that are coordinated here. One that is not listed any more is asked for by its name: only its coordinator can say that it is deleted.
    async fn groups_to_ask_for(&mut self, mut groups: Vec<ListedGroup>) -> Vec<ListedGroup> {
        let node = &self.node;
        let is_ours = |group: &str| offset_lookup::coordinator_here(node, group) == Some(node.id.0);
        groups.retain(|group| is_ours(&group.group));
        // Of groups that are gone, or another node's by now, nothing is kept.
        self.there.retain(|(group, _), _| is_ours(group));
        self.shared.retain(|key, _| self.there.contains_key(key));
        let known: BTreeSet<&Arc<str>> = self.there.keys().map(|(group, _)| group).collect();
        let mut unlisted = std::mem::take(&mut self.listed);
        unlisted.retain(|name, _| known.contains(name));
        for group in &groups {
            unlisted.remove(group.group.as_str());
            let name = group.group.as_str().into();
            self.listed.insert(name, group.clone());
        }
        if !unlisted.is_empty()
            && offset_lookup::check_coordinators(&self.client)
                .await
                .is_ok()
        {
            for (name, group) in &unlisted {
                if let Ok(coordinator) = self.client.coordinator(name).await {
                    groups.push(ListedGroup {
                        coordinator,
                        ..group.clone()
                    });
                }
            }
        }
        self.listed.append(&mut unlisted);
        groups
    }

    /// Behind a promotion the same offset may be another record at the source, unless that was written back from here.
    async fn common(&self, partitions: BTreeSet<TopicPartition>) -> Result<Common, ClientError> {
        let copied = offset_lookup::here(&self.node, partitions.clone()).await?;
        let returned = match current(&self.node, &self.link).and_then(|link| link.returns) {
            Some(_) => reverse_link::noted(&self.node, &self.client, &self.link).await?,
            None => BTreeMap::new(),
        };
        let mut names: Vec<&str> = partitions.iter().map(|at| &*at.topic).collect();
        names.dedup();
        // Asked after the offsets: those in another topic of the same name would make a group skip records here.
        let source = Source::look_at(&self.client, &names).await?;
        let image = self.node.metadata();
        let common = partitions.into_iter().filter_map(|partition| {
            let linked = image.links().topic(&partition.topic)?;
            is_at_source(linked, &source).ok()?;
            let end = match (linked.state, returned.get(&partition)) {
                (MirrorState::Own, Some(written)) => {
                    let passed = linked.passed_at(partition.partition);
                    passed.map_or(written.there, |at| at.min(written.there))
                }
                (MirrorState::Own, None) => linked.own_from(partition.partition)?,
                // Its offsets there are of other records by now.
                _ if linked.why_stopped().is_some() => return None,
                _ => copied.get(&partition)?,
            };
            Some((partition, end))
        });
        Ok(common.collect())
    }

    /// Else the first group that looks for its coordinator would have it made.
    async fn make_offsets_topic(&self, image: &MetadataImage) -> Vec<Note> {
        if !is_first(image, self.node.id) {
            return Vec::new();
        }
        let create = Command::CreateTopics(CreateTopics {
            topics: vec![self.node.creatable_topic(CONSUMER_OFFSETS)],
            validate_only: false,
        });
        let failed = self.node.submit(create).await.err().into_iter();
        let note = |error| Note::Fails(format!("cannot create {CONSUMER_OFFSETS}: {error}"));
        failed.map(note).collect()
    }

    /// `gone`: where it had an offset at the source, and has none now. Says why it cannot be done, if it cannot.
    async fn take_over(
        &mut self,
        listed: &ListedGroup,
        (positions, gone): (Positions, Vec<TopicPartition>),
        common: &Common,
    ) -> Option<Note> {
        let group: Arc<str> = listed.group.as_str().into();
        let is_shared = offset_lookup::is_share_group(listed);
        // Who cannot say it now would be put back.
        let here = match is_shared {
            true => match self.shared_here(&group).await {
                Ok(here) => here,
                Err(error) => return not_taken(&group, &error),
            },
            false => self.committed_here(&group).await?,
        };
        let image = self.node.metadata();
        if self.was_moved_here(&image, &group, &positions, &here) {
            self.read.insert(Arc::clone(&group));
        }
        if is_shared {
            let seen = here.iter();
            let seen = seen.map(|(partition, at)| ((Arc::clone(&group), partition.clone()), *at));
            self.shared.extend(seen);
        }
        let owner = match owner(&image, &self.link.name, &group) {
            Owner::Source if self.read.contains(&group) => Owner::Both,
            owner => owner,
        };
        let follows = |partition: &&TopicPartition| {
            owner == Owner::Source
                && !is_promoted(&image, partition)
                && common.contains_key(*partition)
                && here.contains_key(*partition)
        };
        let deleted: Vec<&TopicPartition> = gone.iter().filter(follows).collect();
        if self.delete(listed, &deleted, here.len()).await {
            for partition in gone {
                self.there.remove(&(Arc::clone(&group), partition));
            }
        }
        let returns = current(&self.node, &self.link)?.writes_back();
        let mut wanted = Vec::new();
        for (partition, at) in positions {
            let (Some(at), Some(&common)) = (at, common.get(&partition)) else {
                continue;
            };
            let key = (Arc::clone(&group), partition);
            let is_promoted = is_promoted(&image, &key.1);
            let offsets = Offsets {
                source: at.offset,
                before: self.there.insert(key.clone(), at.offset),
                here: here.get(&key.1).copied(),
                common,
            };
            // What moves there is then what this cluster has told it.
            let is_told = returns && reverse_link::is_told(owner, is_promoted);
            if let Some(offset) = take_over(offsets, owner, is_promoted).filter(|_| !is_told) {
                // Epochs of the source mean something here only for what was copied.
                let has_epoch = offset == at.offset && !is_promoted;
                let commit = OffsetCommitPartition {
                    partition: key.1.partition.0,
                    offset: Offset(offset),
                    leader_epoch: LeaderEpoch(if has_epoch { at.leader_epoch } else { -1 }),
                    metadata: at.metadata.as_str().into(),
                };
                wanted.push((key.1, commit));
            }
        }
        match is_shared {
            true => self.set_shared(&group, wanted).await,
            false => self.commit(&image, &group, wanted).await,
        }
    }

    /// Whether somebody else has moved it. To delete its offset in a promoted topic is to set it back.
    fn was_moved_here(
        &self,
        image: &MetadataImage,
        group: &Arc<str>,
        there: &Positions,
        here: &BTreeMap<TopicPartition, i64>,
    ) -> bool {
        here.keys().chain(there.keys()).any(|partition| {
            let key = (Arc::clone(group), partition.clone());
            let seen = [&self.here, &self.shared, &self.missed];
            let known = seen.into_iter().find_map(|seen| seen.get(&key));
            match (known, here.get(partition)) {
                (Some(known), Some(at)) => known != at,
                (Some(_), None) => is_promoted(image, partition),
                (None, _) => false,
            }
        })
    }

    /// Of a group that has `count` offsets here; it goes with the last one. Whether nothing is left to be tried again.
    async fn delete(
        &mut self,
        listed: &ListedGroup,
        partitions: &[&TopicPartition],
        count: usize,
    ) -> bool {
        let group: Arc<str> = listed.group.as_str().into();
        if partitions.is_empty() {
            return true;
        }
        for partition in partitions {
            let key = (Arc::clone(&group), (*partition).clone());
            self.here.remove(&key);
            self.shared.remove(&key);
        }
        let node = &self.node;
        if partitions.len() == count {
            let mut errors = node.delete_states_of_groups(slice::from_ref(&group)).await;
            if errors.is_empty() {
                errors = node.groups.delete(vec![group]).await;
            }
            return errors.iter().all(|(_, error)| !error.is_retriable());
        }
        let topics = partitions.iter().map(|at| Arc::clone(&at.topic));
        if offset_lookup::is_share_group(listed) {
            // It forgets whole topics only, there as here.
            let request = ShareRequest::DeleteOffsets {
                group_id: Arc::clone(&group),
                topics: Some(topics.collect::<BTreeSet<_>>().into_iter().collect()),
            };
            return match node.share_group(&group, request).await {
                ShareReply::DeleteOffsets(Ok(places)) => {
                    let deleted = node.delete_share_state(&group, &places).await;
                    deleted.values().all(Result::is_ok)
                }
                ShareReply::DeleteOffsets(Err(refusal)) => !refusal.error.is_retriable(),
                _ => false,
            };
        }
        let indexes = partitions.iter().map(|at| vec![at.partition.0]);
        let request = Request::OffsetDelete(OffsetDelete {
            group_id: Arc::clone(&group),
            topics: topics.zip(indexes).collect(),
        });
        let reply = node.groups.request(&group, request).await;
        matches!(reply, Reply::OffsetDelete(reply) if !reply.error.is_retriable())
    }

    /// Where a share group is here.
    async fn shared_here(&self, group: &str) -> Result<BTreeMap<TopicPartition, i64>, ClientError> {
        let here = offset_lookup::own_client(&self.node)?;
        here.share_offsets(group, self.node.id.0).await
    }

    async fn set_shared(
        &mut self,
        group: &Arc<str>,
        wanted: Vec<(TopicPartition, OffsetCommitPartition)>,
    ) -> Option<Note> {
        let mut offsets = BTreeMap::new();
        for (partition, commit) in wanted {
            // Until the answer says so, nobody knows where it is.
            self.shared.remove(&(Arc::clone(group), partition.clone()));
            offsets.insert(partition, commit.offset.0);
        }
        if offsets.is_empty() {
            return None;
        }
        let set = async {
            let here = offset_lookup::own_client(&self.node)?;
            here.set_share_offsets(group, &offsets).await
        };
        match set.await {
            Ok(()) => {
                let set = offsets.into_iter();
                let set = set.map(|(partition, at)| ((Arc::clone(group), partition), at));
                self.shared.extend(set);
            }
            // It has members here: they say where it is.
            Err(error) if error.code() == Some(ErrorCode::NonEmptyGroup) => {
                self.read.insert(Arc::clone(group));
            }
            Err(error) => return not_taken(group, &error),
        }
        None
    }

    /// Where the group is here.
    async fn committed_here(&self, group: &str) -> Option<BTreeMap<TopicPartition, i64>> {
        let fetch = Request::OffsetFetch(OffsetFetch {
            group_id: group.into(),
            member: None,
            topics: None,
            require_stable: false,
        });
        let Reply::OffsetFetch(reply) = self.node.groups.request(group, fetch).await else {
            return None;
        };
        if reply.error != ErrorCode::None {
            return None;
        }
        let topics = reply.topics.into_iter().flat_map(|topic| {
            let name = topic.name;
            let partitions = topic.partitions.into_iter();
            partitions.map(move |at| (TopicPartition::new(name.clone(), at.partition), at.offset.0))
        });
        Some(topics.filter(|(_, offset)| *offset >= 0).collect())
    }

    async fn commit(
        &mut self,
        image: &MetadataImage,
        group: &Arc<str>,
        wanted: Vec<(TopicPartition, OffsetCommitPartition)>,
    ) -> Option<Note> {
        let mut topics: Vec<OffsetCommitTopic> = Vec::new();
        let mut offsets = Vec::new();
        for (partition, commit) in wanted {
            let key = (Arc::clone(group), partition);
            // Until the answer says so, nobody knows what is committed.
            self.here.remove(&key);
            let (name, offset) = (Arc::clone(&key.1.topic), commit.offset.0);
            match topics.last_mut() {
                Some(last) if last.name == name => last.partitions.push(commit),
                _ => topics.push(OffsetCommitTopic {
                    topic_id: image.topic_id(&name)?,
                    name,
                    partitions: vec![commit],
                }),
            }
            offsets.push((key, offset));
        }
        if topics.is_empty() {
            return None;
        }
        let commit = Request::OffsetCommit(OffsetCommit {
            group_id: Arc::clone(group),
            generation: -1,
            member_id: "".into(),
            group_instance_id: None,
            retention_time_ms: -1,
            topics,
            supports_group_id_not_found: false,
        });
        let Reply::OffsetCommit(topics) = self.node.groups.request(group, commit).await else {
            return None;
        };
        let results = topics.iter().flat_map(|topic| &topic.partitions);
        match results.map(|(_, error)| *error).find(|e| e.is_error()) {
            None => self.here.extend(offsets),
            // It has members here: they say where it is.
            Some(ErrorCode::UnknownMemberId) => self.read.extend([Arc::clone(group)]),
            Some(error) if error.is_retriable() => {}
            Some(error) => {
                let why = format!("cannot copy the offsets of group {group}: {error}");
                return Some(Note::Fails(why));
            }
        }
        None
    }
}
