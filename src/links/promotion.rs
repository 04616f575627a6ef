//! Promotes topics and groups once they have been copied completely (`dohle link promote`). One node monitors the pending promotions.
//!
//! A topic waits for its records (`replication::cutover`), then for the offsets of the groups that consume it
//! (`replication::mirrored_offsets`). A group waits until it has no members on the source cluster. Records written to the source after the
//! promotion are not copied, but they are detected and reported for as long as the link exists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

use super::groups::{is_of_link, owner};
use super::offset_lookup::{self, Positions, offset_in};
use super::source::Source;
use super::{LinkState, Part, access, is_first, source_client, submit, topics};
use dohle_base::types::TopicPartition;
use dohle_client::{Client, ClientError, ListedGroup};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::source::{absent, name_is_taken};
use dohle_controller::links::{
    GroupNews, Link, LinkCommand, LinkedTopic, MirrorState, Note, Promote, Promoted,
};
use dohle_replication::cutover::{self, Progress, Seen};
use dohle_replication::mirrored_offsets::{Offsets, Owner, has_arrived};
use dohle_runtime::Node;
use dohle_runtime::monotonic_clock;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Commands that wait for the controller together.
const AT_ONCE: usize = 200;

/// Why a promotion must not begin, as far as only the source can say it: something would be left behind.
pub async fn check(node: &Node, promote: &Promote) -> Result<(), String> {
    let image = node.metadata();
    let link = image.links().link(&promote.link);
    let Some(link) = link.filter(|_| !promote.as_it_is && !promote.cancels) else {
        return Ok(());
    };
    let silent = |error: ClientError| match error.is_retriable() {
        true => {
            format!("{error}\nIf the source cluster is permanently unavailable, use --as-it-is")
        }
        false => error.to_string(),
    };
    let client = source_client(node, &image, link)?;
    let source = Source::look(&client).await.map_err(silent)?;
    let image = node.metadata();
    let absent = absent(&image, link, &source.topics());
    let is_meant = |name: &&String| promote.is_of_everything() || promote.topics.contains(name);
    if let Some(topic) = absent.taken.iter().find(is_meant) {
        return Err(name_is_taken(topic));
    }
    if let Some(topic) = absent.coming.iter().find(is_meant) {
        return Err(format!(
            "mirror topic {topic} has not been created yet; see `dohle link status`"
        ));
    }
    for linked in image.links().topics_of(&link.name) {
        if is_meant(&&linked.name) && linked.state != MirrorState::Own {
            is_at_source(linked, &source)?;
        }
    }
    for name in &promote.groups {
        let (group, _) = client.any_group(name).await.map_err(silent)?;
        let mut read = group.committed.keys().map(|partition| &partition.topic);
        if let Some(topic) = read.find(|topic| !is_of_link(&image, &link.name, topic)) {
            return Err(format!(
                "group {name} also consumes {topic}, which cluster link {} does not mirror. Use --as-it-is to promote the group without that topic",
                link.name
            ));
        }
    }
    Ok(())
}

/// Of a topic that is gone there, or is another one, nobody can say that all of it has come.
pub(super) fn is_at_source(linked: &LinkedTopic, source: &Source) -> Result<(), String> {
    match source.id(&linked.name) {
        Some(id) if !linked.was_made_again(id) => Ok(()),
        _ => Err(format!(
            "{} was deleted on the source cluster, or the link's user is not authorized to see it. Delete the mirror topic, or promote it \
             with --as-it-is",
            linked.name
        )),
    }
}

struct Promotion<'a> {
    node: &'a Node,
    client: &'a Client,
    link: &'a Link,
    /// Of the topics that are being promoted.
    seen: BTreeMap<String, Option<Seen>>,
    /// Where groups were at the source when their topic was first found complete.
    began: BTreeMap<(String, TopicPartition), i64>,
    waits: Vec<String>,
}

/// Where the groups of the source are, there and here.
#[derive(Default)]
struct Compared {
    listed: Vec<ListedGroup>,
    there: BTreeMap<String, Positions>,
    here: BTreeMap<String, Positions>,
}

/// Ends with what does not go away by itself.
pub(super) async fn run(node: &Node, client: &Client, link: &Link) -> ClientError {
    let mut promotion = Promotion {
        node,
        client,
        link,
        seen: BTreeMap::new(),
        began: BTreeMap::new(),
        waits: Vec::new(),
    };
    loop {
        let outcome = promotion.look().await;
        if outcome.is_err() {
            // For how long nobody has written is not known any more.
            promotion.seen.clear();
        }
        let waits = std::mem::take(&mut promotion.waits).into_iter();
        let outcome = outcome.map(|()| waits.map(Note::Waits).collect());
        if let Some(error) = LinkState::of(node).record_outcome(link, Part::Promotion, outcome) {
            return error;
        }
        sleep(LOOK_EVERY).await;
    }
}

impl Promotion<'_> {
    async fn look(&mut self) -> Result<(), ClientError> {
        let (image, link) = (self.node.metadata(), self.link.name.as_str());
        let mut topics: Vec<&LinkedTopic> = Vec::new();
        let mut groups: Vec<&str> = Vec::new();
        if is_first(&image, self.node.id) {
            let all = image.links().topics_of(link);
            let promoting = all.filter(|topic| topic.state == MirrorState::Promoting);
            topics.extend(promoting.map(|topic| &**topic));
            let all = image.links().groups_of(link);
            let promoting = all.filter(|group| group.state == MirrorState::Promoting);
            groups.extend(promoting.map(|group| group.name.as_str()));
        }
        let mut complete = self.complete(&image, &topics).await?;
        let began = &mut self.began;
        began.retain(|(_, partition), _| complete.contains_key(&*partition.topic));
        if complete.is_empty() && groups.is_empty() {
            return Ok(());
        }
        let asked_at = monotonic_clock();
        let compared = self.compare(&image).await?;
        for topic in self.awaited(&image, &complete, &compared) {
            complete.remove(&topic);
        }
        let mut commands = Vec::new();
        for mut promoted in complete.into_values() {
            promoted.closed_ms += monotonic_clock().0.saturating_sub(asked_at.0);
            commands.push(LinkCommand::Promoted(promoted));
        }
        for group in groups {
            match self.has_left(&image, group, &compared) {
                Ok(()) => commands.push(LinkCommand::GroupPromoted(GroupNews {
                    link: link.to_owned(),
                    group: group.to_owned(),
                })),
                Err(why) => self.waits.push(why),
            }
        }
        let mut asked = Vec::new();
        for command in commands {
            asked.push(submit(self.node, command));
        }
        let answers: Vec<_> = stream::iter(asked).buffered(AT_ONCE).collect().await;
        let refused = answers.into_iter().filter_map(Result::err);
        self.waits.extend(refused);
        Ok(())
    }

    /// Those of these topics whose records are all here.
    async fn complete(
        &mut self,
        image: &MetadataImage,
        promoting: &[&LinkedTopic],
    ) -> Result<BTreeMap<String, Promoted>, ClientError> {
        let names: Vec<&str> = promoting.iter().map(|topic| topic.name.as_str()).collect();
        // They are sorted by name.
        let seen = &mut self.seen;
        seen.retain(|name, _| names.binary_search(&name.as_str()).is_ok());
        let mut complete = BTreeMap::new();
        if names.is_empty() {
            return Ok(complete);
        }
        if self.seen.len() < names.len() {
            // What was changed a moment ago comes, too. What cannot is named by those who look regularly.
            topics::follow_options(self.node, self.client, &names).await?;
            access::follow(self.node, self.client, self.link).await?;
        }
        let source = Source::look_at(self.client, &names).await?;
        let there = offset_lookup::at_source(self.client, &source, &names).await?;
        let now = monotonic_clock();
        let partitions = offset_lookup::partitions_of(self.node, names.iter().copied());
        let here = offset_lookup::here(self.node, partitions).await?;
        for linked in promoting {
            let name = linked.name.as_str();
            let seen = self.seen.entry(name.to_owned()).or_default();
            let count = image.topic(name).map_or(0, |topic| topic.partition_count());
            let ends = there.of(name, source.leaders(name).len());
            let progress = is_at_source(linked, &source).and_then(|()| {
                let ends = ends.zip(here.of(name, count));
                let (there, here) = ends.ok_or(format!("a partition of {name} has no leader"))?;
                let progress = cutover::look(seen, &there, &here, now);
                match cutover::is_held_back(&there, &here) {
                    true => Err(format!(
                        "{name} has uncommitted records on the source cluster; a replica there may be lagging"
                    )),
                    false => Ok(progress),
                }
            });
            self.waits.push(match progress {
                Ok(Progress::Complete { ends, closed_ms }) => {
                    let topic = name.to_owned();
                    let promoted = Promoted {
                        topic,
                        ends,
                        closed_ms,
                    };
                    complete.insert(name.to_owned(), promoted);
                    continue;
                }
                // The lag says it.
                Ok(Progress::Copying(_) | Progress::Written) => continue,
                Ok(Progress::Open(_)) => {
                    format!("{name} has an open transaction on the source cluster")
                }
                Ok(Progress::Ahead) => {
                    format!("mirror topic {name} has records that the source cluster has lost")
                }
                Err(why) => why,
            });
        }
        Ok(complete)
    }

    async fn compare(&self, image: &MetadataImage) -> Result<Compared, ClientError> {
        offset_lookup::check_coordinators(self.client).await?;
        let mut compared = Compared {
            listed: offset_lookup::groups(self.client).await?,
            ..Compared::default()
        };
        let (there, mut here) = (compared.listed.clone(), Vec::new());
        for (group, positions) in offset_lookup::positions(self.client, there, true).await {
            let mut positions = positions?;
            positions.retain(|partition, _| is_of_link(image, &self.link.name, &partition.topic));
            if positions.is_empty() {
                continue;
            }
            compared.there.insert(group.group.clone(), positions);
            if let Some(coordinator) = offset_lookup::coordinator_here(self.node, &group.group) {
                here.push(ListedGroup {
                    coordinator,
                    ..group
                });
            }
        }
        let client = offset_lookup::own_client(self.node)?;
        for (group, positions) in offset_lookup::positions(&client, here, false).await {
            // A coordinator that still loads has nothing yet.
            let positions = positions.unwrap_or_default();
            compared.here.insert(group.group, positions);
        }
        Ok(compared)
    }

    /// Complete topics of which the offset of a group has not come yet.
    fn awaited(
        &mut self,
        image: &MetadataImage,
        complete: &BTreeMap<String, Promoted>,
        compared: &Compared,
    ) -> BTreeSet<String> {
        let mut awaited = BTreeSet::new();
        for (group, positions) in &compared.there {
            let owner = owner(image, &self.link.name, group);
            let mut is_awaited = false;
            for (partition, at) in positions {
                let index = usize::try_from(partition.partition.0).unwrap_or(usize::MAX);
                let topic = complete.get(&*partition.topic);
                let Some(&common) = topic.and_then(|topic| topic.ends.get(index)) else {
                    continue;
                };
                let key = (group.clone(), partition.clone());
                let here = compared.here.get(group);
                let here = here.and_then(|here| offset_in(here, partition));
                if let Some(at) = at {
                    self.began.entry(key.clone()).or_insert(at.offset);
                }
                let before = self.began.get(&key).copied();
                // One whose transaction is open now is judged by where it was.
                let source = at
                    .as_ref()
                    .map(|at| at.offset)
                    .or(before.max(here).filter(|_| before.is_some()));
                let offsets = source.map(|source| Offsets {
                    source,
                    before,
                    here,
                    common,
                });
                if !offsets.map_or(owner == Owner::Here, |at| has_arrived(at, owner)) {
                    awaited.insert(partition.topic.to_string());
                    is_awaited = true;
                }
            }
            if is_awaited {
                self.waits.push(not_here_yet(group, owner));
            }
        }
        awaited
    }

    /// Whether a group is gone from the source, and is here where it stopped there.
    fn has_left(
        &self,
        image: &MetadataImage,
        group: &str,
        compared: &Compared,
    ) -> Result<(), String> {
        let listed = compared.listed.iter().find(|of| of.group == group);
        if listed.is_some_and(|listed| !listed.state.eq_ignore_ascii_case("Empty")) {
            return Err(format!(
                "group {group} still has members on the source cluster"
            ));
        }
        let owner = owner(image, &self.link.name, group);
        for (partition, at) in compared.there.get(group).into_iter().flatten() {
            let linked = image.links().topic(&partition.topic);
            let common = linked.and_then(|topic| topic.own_from(partition.partition));
            let here = compared.here.get(group);
            let offsets = at.as_ref().map(|at| Offsets {
                source: at.offset,
                before: None,
                here: here.and_then(|here| offset_in(here, partition)),
                common: common.unwrap_or(i64::MAX),
            });
            // In a promoted topic nobody sets it back.
            let judged_as = if common.is_some() { Owner::Both } else { owner };
            if !offsets.is_some_and(|offsets| has_arrived(offsets, judged_as)) {
                return Err(not_here_yet(group, owner));
            }
        }
        Ok(())
    }
}

fn not_here_yet(group: &str, owner: Owner) -> String {
    match owner {
        Owner::Source => format!("the offsets of group {group} have not been copied yet"),
        Owner::Both | Owner::Here => format!(
            "group {group} is further ahead on the source cluster than on this cluster; stop its members on this cluster, or promote it \
             with --group {group} --as-it-is"
        ),
    }
}
