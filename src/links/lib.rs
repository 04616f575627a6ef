//! Runs this node's share of the cluster links (`controller/links.rs`): one task for each part of each link in the metadata.
//!
//! A mirrored partition is copied by its leader, and a group's offsets by its coordinator, so the work is distributed like leadership.
//! Cluster-wide work runs on the first live broker (`is_first`). Two brokers can safely do it at once, because the controller decides. A
//! partition's progress is read from its log. A part that fails is restarted while the others continue.

pub mod access;
mod client;
mod commits;
mod copying;
mod groups;
mod http;
mod imported;
mod offset_lookup;
pub mod promotion;
mod reverse_groups;
mod reverse_link;
mod sealing;
mod source;
mod source_broker;
pub mod status;
mod topics;
mod visibility;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub use self::client::connect;
use self::copying::Copying;
use self::groups::Groups;
use dohle_base::metrics::{Samples, table};
use dohle_base::types::{NodeId, TopicPartition};
use dohle_client::{Client, ClientError};
use dohle_controller::command::{Command, Reply};
use dohle_controller::image::MetadataImage;
use dohle_controller::links::{Link, LinkCommand, Note, Notes};
use dohle_net::http::HttpState;
use dohle_net::http_routes::Routes;
use dohle_runtime::Node;
use dohle_service::{Context, Service, Stop, Task};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// After a login that was refused, or a file that cannot be read: somebody has to act.
const CONNECT_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// No more often does a node write its notes into metadata, and no more of one part.
const TELL_EVERY: Duration = Duration::from_millis(500);
const MOST_NOTES: usize = 20;

/// The cluster links service. Its state is in the node; `dohle_runtime::links` explains why.
pub struct ClusterLinks;

impl Service for ClusterLinks {
    fn routes(&self, _: &HttpState) -> Routes {
        http::routes()
    }

    fn start(&self, context: &Context) -> io::Result<Stop> {
        Task(run).start(context)
    }

    fn collect(&self, node: &Node, samples: &mut Samples) {
        let (image, state) = (node.metadata(), LinkState::of(node));
        for link in image.links().links() {
            let mut topics = image.links().topics_of(&link.name);
            let is_failing =
                state.error_of(&link.name).is_some() || topics.any(|topic| topic.has_stopped());
            let failing = f64::from(u8::from(is_failing));
            samples.push(table::LINK_FAILING, &[&link.name], failing);
            for (partition, lag) in state.lags_of(&link.name) {
                let index = partition.partition.to_string();
                let labels: [&str; 3] = [&link.name, &partition.topic, &index];
                samples.push(table::LINK_LAG, &labels, lag as f64);
            }
        }
    }
}

/// The tasks of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Copying,
    Topics,
    Groups,
    Access,
    Promotion,
    Returning,
    ReturningGroups,
}

impl Part {
    const ALL: [Self; 7] = [
        Self::Copying,
        Self::Topics,
        Self::Groups,
        Self::Access,
        Self::Promotion,
        Self::Returning,
        Self::ReturningGroups,
    ];
}

/// This node's in-memory state of its links. Each map is keyed by link name.
#[derive(Default)]
struct LinkState {
    notes: Mutex<BTreeMap<String, BTreeMap<Part, Vec<Note>>>>,
    clients: Mutex<BTreeMap<String, (Link, Arc<Client>)>>,
    /// The lag of each mirror partition that this node leads.
    lags: Mutex<BTreeMap<String, BTreeMap<TopicPartition, i64>>>,
    shown: status::Shown,
}

impl LinkState {
    fn of(node: &Node) -> &Self {
        node.links.state()
    }

    /// The number of records left to copy, as of the source's last response.
    fn lags_of(&self, link: &str) -> Vec<(TopicPartition, i64)> {
        let lags = self.lags.lock();
        let lags = lags.get(link).into_iter().flatten();
        lags.map(|(partition, lag)| (partition.clone(), *lag))
            .collect()
    }

    /// The first error that a task of the link has reported on this node.
    fn error_of(&self, link: &str) -> Option<String> {
        self.notes_of(link).into_iter().find_map(|note| match note {
            Note::Fails(why) => Some(why),
            Note::Waits(_) | Note::Lacks(_) => None,
        })
    }

    /// The notes of all tasks of a link, without duplicates.
    fn notes_of(&self, link: &str) -> Vec<Note> {
        let notes = self.notes.lock();
        let mut all: Vec<Note> = Vec::new();
        let parts = notes.get(link).into_iter().flat_map(BTreeMap::values);
        for note in parts.flatten() {
            if !all.contains(note) {
                all.push(note.clone());
            }
        }
        all
    }

    /// Replaces a task's notes, and logs the failures that are new.
    fn set_notes(&self, link: &Link, part: Part, mut notes: Vec<Note>) {
        if notes.len() > MOST_NOTES {
            let more = notes.split_off(MOST_NOTES).len();
            notes.push(Note::Lacks(format!("and {more} more")));
        }
        let before = self.notes_of(&link.name);
        for note in notes.iter().filter(|note| !before.contains(note)) {
            if let Note::Fails(error) = note {
                dohle_base::warn!(link = link.name, %error, "cluster link failed; retrying");
            }
        }
        let mut all = self.notes.lock();
        all.entry(link.name.clone())
            .or_default()
            .insert(part, notes);
    }

    fn fail(&self, link: &Link, part: Part, error: &dyn fmt::Display) {
        self.set_notes(link, part, vec![Note::Fails(error.to_string())]);
    }

    /// Records the outcome of one round of a task. Returns the error if it is not retriable.
    fn record_outcome(
        &self,
        link: &Link,
        part: Part,
        outcome: Result<Vec<Note>, ClientError>,
    ) -> Option<ClientError> {
        match outcome {
            Ok(notes) => self.set_notes(link, part, notes),
            Err(error) if error.is_retriable() => self.fail(link, part, &error),
            Err(error) => return Some(error),
        }
        None
    }

    fn forget(&self, link: &str) {
        self.lags.lock().remove(link);
        self.notes.lock().remove(link);
        self.clients.lock().remove(link);
    }
}

/// The client that all tasks of a link share.
fn source_client(node: &Node, image: &MetadataImage, link: &Link) -> Result<Arc<Client>, String> {
    let mut clients = LinkState::of(node).clients.lock();
    if let Some((of, client)) = clients.get(&link.name)
        && of.has_source_of(link)
    {
        return Ok(Arc::clone(client));
    }
    let client = Arc::new(node.links.new_client(image, link)?);
    clients.insert(link.name.clone(), (link.clone(), Arc::clone(&client)));
    Ok(client)
}

/// Whether this node is the first live broker, which does the cluster-wide work.
fn is_first(image: &MetadataImage, me: NodeId) -> bool {
    let mut active = image.brokers().filter(|broker| broker.is_active());
    active.next().is_some_and(|broker| broker.id == me)
}

/// The tasks of one link. Dropped, they end.
struct Running {
    link: Arc<Link>,
    files: client::OptionFiles,
    #[expect(dead_code, reason = "held only for its Drop")]
    tasks: JoinSet<()>,
}

impl Running {
    /// The way back begins and ends while it runs.
    fn serves(&mut self, link: &Link) -> bool {
        let known = &self.link;
        known.has_source_of(link)
            && (&known.topics, known.copies_access) == (&link.topics, link.copies_access)
            && !self.files.have_changed(link)
    }
}

/// Starts and stops the tasks of each link as the metadata changes, until `shutdown`.
pub async fn run(node: Arc<Node>, mut shutdown: watch::Receiver<bool>) {
    let mut running: BTreeMap<String, Running> = BTreeMap::new();
    let mut always = JoinSet::new();
    always.spawn(sealing::run(Arc::clone(&node)));
    always.spawn(imported::run(Arc::clone(&node)));
    loop {
        let image = node.metadata();
        let links = image.links();
        running.retain(|name, tasks| {
            let stays = links.link(name).is_some_and(|link| tasks.serves(link));
            if !stays {
                LinkState::of(&node).forget(name);
            }
            stays
        });
        // A server that only votes has nothing to copy.
        for link in links.links().filter(|_| image.broker(node.id).is_some()) {
            if !running.contains_key(&link.name) {
                let files = client::OptionFiles::of(link);
                let mut tasks = JoinSet::new();
                for part in Part::ALL {
                    tasks.spawn(keep_going(Arc::clone(&node), Arc::clone(link), part));
                }
                tasks.spawn(tell(Arc::clone(&node), link.name.clone()));
                let link = Arc::clone(link);
                let name = link.name.clone();
                running.insert(name, Running { link, files, tasks });
            }
        }
        tokio::select! {
            () = sleep(LOOK_EVERY) => {}
            // The sender gone means the same.
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// Runs one task of a link. After a failure, records the error and restarts the task.
async fn keep_going(node: Arc<Node>, link: Arc<Link>, part: Part) {
    loop {
        let error = match source_client(&node, &node.metadata(), &link) {
            Ok(client) => work(&node, &client, &link, part).await.to_string(),
            Err(why) => why,
        };
        LinkState::of(&node).fail(&link, part, &error);
        // The file with the client options may have changed.
        LinkState::of(&node).clients.lock().remove(&link.name);
        sleep(CONNECT_AGAIN_AFTER).await;
    }
}

/// Ends with what does not go away by itself.
async fn work(node: &Arc<Node>, client: &Arc<Client>, link: &Arc<Link>, part: Part) -> ClientError {
    match part {
        Part::Copying => Copying::new(node, client, link).run().await,
        Part::Topics => topics::run(node, client, link).await,
        Part::Groups => Groups::new(node, client, link).run().await,
        Part::Access => access::run(node, client, link).await,
        Part::Promotion => promotion::run(node, client, link).await,
        Part::Returning => reverse_link::run(node, client, link).await,
        Part::ReturningGroups => reverse_groups::run(node, client, link).await,
    }
}

/// Stores this node's notes in the metadata, so that every node can show them.
async fn tell(node: Arc<Node>, link: String) {
    loop {
        sleep(TELL_EVERY).await;
        let notes = LinkState::of(&node).notes_of(&link);
        if node.metadata().links().notes(&link, node.id) != notes {
            let notes = Notes {
                link: link.clone(),
                node: node.id,
                notes,
            };
            if let Err(error) = submit(&node, LinkCommand::Tell(notes)).await {
                dohle_base::debug!(link, %error, "failed to store cluster link status");
            }
        }
    }
}

/// Asks the controller.
async fn submit(node: &Node, command: LinkCommand) -> Result<(), String> {
    match node.submit(Command::Link(command)).await {
        Ok(Reply::Done(Err(error))) => Err(error.to_string()),
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// The link as it is now: the way back may have begun or ended.
fn current(node: &Node, link: &Link) -> Option<Arc<Link>> {
    node.metadata().links().link(&link.name).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_controller::testing::{cluster_of, fence};

    #[test]
    fn one_broker_does_what_is_done_once() {
        let mut image = cluster_of(&[(1, None), (2, None), (3, None)]);
        let first = |image: &MetadataImage| {
            let ids = (1..=3).filter(|id| is_first(image, NodeId(*id)));
            ids.collect::<Vec<_>>()
        };
        assert_eq!(first(&image), [1]);
        fence(&mut image, 1);
        assert_eq!(first(&image), [2]);
    }

    #[test]
    fn a_part_that_gets_on_does_not_hide_one_that_fails() {
        let links = LinkState::default();
        let link = Link {
            name: "old".to_owned(),
            bootstrap: "old:9092".to_owned(),
            command_config: None,
            topics: ".*".to_owned(),
            returns: None,
            copies_access: None,
        };
        links.fail(&link, Part::Returning, &"refused");
        links.set_notes(&link, Part::Copying, Vec::new());
        assert_eq!(links.error_of("old").as_deref(), Some("refused"));
        links.set_notes(&link, Part::Returning, Vec::new());
        assert_eq!(links.error_of("old"), None);
    }
}
