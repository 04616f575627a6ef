//! `kafka-metadata-quorum`: describes the ensemble's voters and observers, and adds and removes voters.

use std::fmt::Write as _;

use dohle_base::config;
use dohle_base::types::TopicId;
use dohle_client::{Client, Refusal, To};
use dohle_protocol::messages::add_raft_voter_request::Listener as VoterListener;
use dohle_protocol::messages::describe_quorum_request::{PartitionData as Asked, TopicData};
use dohle_protocol::messages::describe_quorum_response::{Node, PartitionData, ReplicaState};
use dohle_protocol::messages::{
    AddRaftVoterRequest, DescribeQuorumRequest, RemoveRaftVoterRequest, StrBytes, TopicName,
};
use jiff::Timestamp;

use super::flags::{Given, Takes};
use super::table::tabs;
use super::{Ended, ask, client, joined};
use crate::{print_text, println_line};

pub const FLAGS: &[(&str, Takes)] = &[
    ("bootstrap-server", Takes::Value),
    ("bootstrap-controller", Takes::Value),
    ("command-config", Takes::Value),
    ("status", Takes::Nothing),
    ("replication", Takes::Nothing),
    ("human-readable", Takes::Nothing),
    ("dry-run", Takes::Nothing),
    ("controller-id", Takes::Value),
    ("i", Takes::Value),
    ("controller-directory-id", Takes::Value),
    ("d", Takes::Value),
];

/// How long a new controller may take to catch up.
const WITHIN_MS: i32 = 30_000;

pub fn run(given: &Given) -> Result<(), Ended> {
    if !["bootstrap-server", "bootstrap-controller"]
        .iter()
        .any(|name| given.has(name))
    {
        return Err(Ended::usage(
            "kafka-metadata-quorum: error: one of the arguments --bootstrap-server --bootstrap-controller is required",
        ));
    }
    match given.words.as_slice() {
        [command] if command == "describe" => describe(given),
        [command] if command == "add-controller" => add(given),
        [command] if command == "remove-controller" => remove(given),
        _ => Err(Ended::usage(
            "kafka-metadata-quorum: error: expected one of describe, add-controller, remove-controller",
        )),
    }
}

/// The leader's description of the quorum.
async fn quorum(client: &Client) -> Result<(PartitionData, Vec<Node>), Ended> {
    let topic = TopicName(StrBytes::from_static_str("__cluster_metadata"));
    let topic = TopicData::default().with_topic_name(topic);
    let topic = topic.with_partitions(vec![Asked::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    let answer = client.ask(To::Any, &request).await?;
    let refused = Refusal::of(answer.error_code, answer.error_message.as_deref());
    let mut partitions = answer.topics.into_iter().flat_map(|topic| topic.partitions);
    let partition = partitions.next().unwrap_or_default();
    let of_partition = || Refusal::of(partition.error_code, partition.error_message.as_deref());
    match refused.or_else(of_partition) {
        Some(refusal) => Err(refusal.about("the ensemble").into()),
        None => Ok((partition, answer.nodes)),
    }
}

fn describe(given: &Given) -> Result<(), Ended> {
    let told = match ["status", "replication", "human-readable"].map(|name| given.has(name)) {
        [true, true, _] => {
            "Only one of --status or --replication should be specified with describe sub-command"
        }
        [false, false, _] => {
            "One of --status or --replication must be specified with describe sub-command"
        }
        [true, _, true] => "The option --human-readable is only supported along with --replication",
        _ => "",
    };
    if !told.is_empty() {
        return Err(Ended::failed(told));
    }
    let client = client(given)?;
    ask(async {
        if given.has("replication") {
            let (state, _) = quorum(&client).await?;
            let now = given.has("human-readable").then(Timestamp::now);
            print_text(&replication(&state, now.map(Timestamp::as_millisecond)));
            return Ok(());
        }
        let cluster = client.metadata(Some(&[]), false).await?.cluster_id;
        let (state, nodes) = quorum(&client).await?;
        let cluster = cluster.as_ref().map_or("null", |id| id.as_str());
        println_line(&status(cluster, &state, &nodes));
        Ok(())
    })
}

fn leader(state: &PartitionData) -> Option<&ReplicaState> {
    let mut voters = state.current_voters.iter();
    voters.find(|voter| voter.replica_id == state.leader_id)
}

/// If `now` is set, times are shown relative to it.
fn replication(state: &PartitionData, now: Option<i64>) -> String {
    let end = leader(state).map_or(0, |leader| leader.log_end_offset);
    let time = |ms: i64| match now {
        Some(now) if ms >= 0 => format!("{} ms ago", now.saturating_sub(ms).max(0)),
        _ => ms.to_string(),
    };
    let row = |replica: &ReplicaState, status: &str| {
        vec![
            replica.replica_id.0.to_string(),
            TopicId(replica.replica_directory_id).to_string(),
            replica.log_end_offset.to_string(),
            (end - replica.log_end_offset).to_string(),
            time(replica.last_fetch_timestamp),
            time(replica.last_caught_up_timestamp),
            status.to_owned(),
        ]
    };
    let followers = state.current_voters.iter();
    let followers = followers.filter(|voter| voter.replica_id != state.leader_id);
    let rows = leader(state)
        .into_iter()
        .map(|leader| row(leader, "Leader"));
    let rows = rows.chain(followers.map(|voter| row(voter, "Follower")));
    let rows = rows.chain(state.observers.iter().map(|one| row(one, "Observer")));
    let head = [
        "NodeId",
        "DirectoryId",
        "LogEndOffset",
        "Lag",
        "LastFetchTimestamp",
        "LastCaughtUpTimestamp",
        "Status",
    ];
    tabs(&head, &rows.collect::<Vec<_>>())
}

fn status(cluster: &str, state: &PartitionData, nodes: &[Node]) -> String {
    let slowest = state.current_voters.iter();
    let slowest = slowest.min_by_key(|voter| voter.log_end_offset);
    let (lag, lag_ms) = match (leader(state), slowest) {
        (Some(leader), Some(slowest)) => {
            let lag = leader.log_end_offset - slowest.log_end_offset;
            let [ours, theirs] = [leader, slowest].map(|voter| voter.last_caught_up_timestamp);
            match leader.replica_id == slowest.replica_id {
                true => (lag, 0),
                false if ours >= 0 && theirs >= 0 => (lag, ours - theirs),
                false => (lag, -1),
            }
        }
        _ => (0, -1),
    };
    format!(
        "ClusterId:              {cluster}\n\
         LeaderId:               {}\n\
         LeaderEpoch:            {}\n\
         HighWatermark:          {}\n\
         MaxFollowerLag:         {lag}\n\
         MaxFollowerLagTimeMs:   {lag_ms}\n\
         CurrentVoters:          [{}]\n\
         CurrentObservers:       [{}]",
        state.leader_id.0,
        state.leader_epoch,
        state.high_watermark,
        replicas(&state.current_voters, nodes),
        replicas(&state.observers, nodes),
    )
}

fn endpoint(name: &str, host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("{name}://[{host}]:{port}"),
        false => format!("{name}://{host}:{port}"),
    }
}

fn replicas(replicas: &[ReplicaState], nodes: &[Node]) -> String {
    let shown = replicas.iter().map(|replica| {
        let mut text = format!("{{\"id\": {}", replica.replica_id.0);
        let directory = TopicId(replica.replica_directory_id);
        if directory != TopicId::ZERO {
            let _ = write!(text, ", \"directoryId\": \"{directory}\"");
        }
        let node = nodes.iter().find(|node| node.node_id == replica.replica_id);
        let listeners = node.map_or(&[][..], |node| node.listeners.as_slice());
        let endpoints = listeners.iter().map(|listener| {
            let (name, host) = (listener.name.as_str(), listener.host.as_str());
            format!("\"{}\"", endpoint(name, host, listener.port))
        });
        let endpoints = joined(endpoints, ", ");
        if !endpoints.is_empty() {
            let _ = write!(text, ", \"endpoints\": [{endpoints}]");
        }
        text + "}"
    });
    joined(shown, ", ")
}

/// The node to add as a voter, as described by its own config file.
struct Controller {
    id: i32,
    directory: TopicId,
    listeners: Vec<VoterListener>,
}

impl Controller {
    fn of(path: &str) -> Result<Self, Ended> {
        let pairs = config::client_options(path.as_ref());
        let pairs = pairs.map_err(|error| Ended::failed(error.to_string()))?;
        let option = |name: &str| {
            let mut pairs = pairs.iter().rev();
            pairs
                .find(|(known, _)| known == name)
                .map(|(_, value)| value.trim())
        };
        let valid = "Is this a valid controller configuration file?";
        let id = option("node.id").and_then(|id| id.parse().ok());
        let id = id.ok_or_else(|| {
            Ended::failed(format!("node.id not found in configuration file. {valid}"))
        })?;
        if !option("process.roles").is_some_and(|roles| roles.contains("controller")) {
            return Err(Ended::failed(format!(
                "process.roles did not contain 'controller' in configuration file. {valid}"
            )));
        }
        let dir = option("metadata.log.dir").or_else(|| option("log.dirs")?.split(',').next());
        let dir = dir.ok_or_else(|| {
            Ended::failed(format!(
                "Neither metadata.log.dir nor log.dirs were found. {valid}"
            ))
        })?;
        Ok(Self {
            id,
            directory: directory_id(dir)?,
            listeners: listeners(&option)?,
        })
    }
}

fn directory_id(dir: &str) -> Result<TopicId, Ended> {
    let path = std::path::Path::new(dir).join("meta.properties");
    let unreadable = || Ended::failed(format!("Unable to read meta.properties from {dir}"));
    let pairs = config::client_options(&path).map_err(|_| unreadable())?;
    let mut pairs = pairs.iter();
    let id = pairs.find(|(name, _)| name == "directory.id");
    let id = id.and_then(|(_, id)| id.parse().ok());
    id.ok_or_else(|| Ended::failed(format!("No directory id found in {dir}")))
}

/// The endpoints at which the other controllers reach the new one.
fn listeners<'a>(option: &impl Fn(&str) -> Option<&'a str>) -> Result<Vec<VoterListener>, Ended> {
    let names = option("controller.listener.names").ok_or_else(|| {
        Ended::failed(
            "controller.listener.names was not found. Is this a valid controller configuration file?",
        )
    })?;
    let names = names.split(',').map(str::trim);
    let all = ["advertised.listeners", "listeners"].map(|name| option(name).unwrap_or_default());
    let listeners = names.map(|name| {
        let mut all = all.iter().flat_map(|list| list.split(','));
        let found = all.find_map(|listener| {
            let (known, address) = listener.trim().split_once("://")?;
            let (host, port) = address.rsplit_once(':')?;
            let host = host.trim_matches(['[', ']']);
            let host = if host.is_empty() { "localhost" } else { host };
            known
                .eq_ignore_ascii_case(name)
                .then_some((host, port.parse().ok()?))
        });
        let missing = || {
            Ended::failed(format!(
                "Cannot find information about controller listener name: {name}"
            ))
        };
        let (host, port) = found.ok_or_else(missing)?;
        let listener = VoterListener {
            name: StrBytes::from_string(name.to_uppercase()),
            host: StrBytes::from_string(host.to_owned()),
            port,
            ..VoterListener::default()
        };
        Ok(listener)
    });
    listeners.collect()
}

fn add(given: &Given) -> Result<(), Ended> {
    let path = given.text("command-config").ok_or_else(|| {
        Ended::failed(
            "You must supply the configuration file of the controller you are adding when using add-controller.",
        )
    })?;
    let Controller {
        id,
        directory,
        listeners,
    } = Controller::of(path)?;
    let endpoints = listeners.iter().map(|listener| {
        endpoint(
            listener.name.as_str(),
            listener.host.as_str(),
            listener.port,
        )
    });
    let endpoints = joined(endpoints, ", ");
    let done = match given.has("dry-run") {
        true => "DRY RUN of adding",
        false => "Added",
    };
    let told =
        format!("{done} controller {id} with directory id {directory} and endpoints: {endpoints}");
    if given.has("dry-run") {
        println_line(&told);
        return Ok(());
    }
    let request = AddRaftVoterRequest {
        cluster_id: None,
        timeout_ms: WITHIN_MS,
        voter_id: id,
        voter_directory_id: directory.0,
        listeners,
        ..AddRaftVoterRequest::default()
    };
    let client = client(given)?;
    ask(async {
        let answer = client.ask(To::Any, &request).await?;
        if let Some(refusal) = Refusal::of(answer.error_code, answer.error_message.as_deref()) {
            return Err(refusal.about(format!("controller {id}")).into());
        }
        println_line(&told);
        Ok(())
    })
}

fn remove(given: &Given) -> Result<(), Ended> {
    let id: Option<i32> = given.number("controller-id")?.or(given.number("i")?);
    let directory = given.text("controller-directory-id").or(given.text("d"));
    let (Some(id), Some(text)) = (id, directory) else {
        return Err(Ended::usage(
            "kafka-metadata-quorum: error: --controller-id/-i and --controller-directory-id/-d are required",
        ));
    };
    if id < 0 {
        return Err(Ended::failed(format!(
            "Invalid negative --controller-id: {id}"
        )));
    }
    let directory: TopicId = text
        .parse()
        .map_err(|_| Ended::failed(format!("Failed to parse --controller-directory-id: {text}")))?;
    let is_tried = given.has("dry-run");
    let done = if is_tried {
        "DRY RUN of removing "
    } else {
        "Removed "
    };
    let told = format!("{done} KRaft controller {id} with directory id {directory}");
    let client = client(given)?;
    ask(async {
        if !is_tried {
            let request = RemoveRaftVoterRequest::default()
                .with_cluster_id(None)
                .with_voter_id(id)
                .with_voter_directory_id(directory.0);
            let answer = client.ask(To::Any, &request).await?;
            if let Some(refusal) = Refusal::of(answer.error_code, answer.error_message.as_deref()) {
                return Err(refusal.about(format!("controller {id}")).into());
            }
        }
        println_line(&told);
        Ok(())
    })
}
