//! `dohle brokers replace`: previews the steps of `plan`, and then performs the first remaining step until none is left.
//!
//! The command stores nothing, and reads the cluster's state again before each step. It moves replicas with a drain, not with its own
//! reassignments, so the balancer's throttle and its rules for racks and disk space apply, and no partition counts as manually placed.

pub(super) mod copy_progress;
mod plan;

use std::time::{Duration, Instant};

use clap::Args;
use dohle_base::cold::CollectMap;
use dohle_base::config::HostPort;
use dohle_base::error::ErrorCode;
use dohle_base::types::TopicPartition;
use dohle_base::units::counted;
use dohle_broker::membership::{Drain, Membership, QueryError};
use dohle_client::{Client, ClientError, To, reassignments};
use dohle_command::terminal::output::{OutputArgs, Rows, print_result};
use dohle_command::terminal::progress_bar::{Phase, ProgressBar};
use dohle_command::terminal::{is_json, print_error, print_warning, println_line};
use dohle_protocol::messages::elect_leaders_request::TopicPartitions;
use dohle_protocol::messages::{
    BrokerId, ElectLeadersRequest, StrBytes, TopicName, UnregisterBrokerRequest,
};
use serde_json::json;

use super::membership::rules::{Obstacle, VoterSet, caught_up, names};
use super::membership::{
    self, MembershipError, POLL_INTERVAL, REQUEST_TIMEOUT_MS, RETRY_TIMEOUT, check_response,
};
use copy_progress::CopyProgress;
use plan::{Plan, Replacement, Step, plan};

/// After this time without progress, the command prints a warning.
pub(super) const STALL_WARNING: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// The id of the node that is down
    old: i32,
    /// The id of the running node that takes its place. After a change of the disk, the same id
    #[arg(long = "with", value_name = "NEW")]
    new: i32,
    /// The address at which the other nodes reach a new voter [default: from its ensemble.listener, or from ensemble.voters]
    #[arg(long, value_name = "HOST:PORT", value_parser = super::membership::peer_address)]
    peer_address: Option<HostPort>,
    /// Continue although some records were only on the old node. The preview names their partitions
    #[arg(long)]
    accept_data_loss: bool,
    /// Check and show the steps, but do not perform them
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

pub(super) async fn run(client: &Client, args: &ReplaceArgs) -> Result<(), MembershipError> {
    let mut replacement = Replacement {
        old: args.old,
        new: args.new,
        ..Replacement::default()
    };
    let checked = membership::checked(client, Some(args.old), |cluster| {
        replacement.has_seen_vote = VoterSet::of(cluster).contains(args.old);
        // Consent covers only the partitions in the preview, not those that lose their leader later.
        if args.accept_data_loss {
            let leaderless = cluster.replicas.leaderless.iter();
            replacement.accepted_losses = leaderless.map(plan::name).collect_set();
        }
        plan(&replacement, cluster)
    });
    let (cluster, first) = checked.await?;
    let mut command = Command {
        client,
        replacement,
        address: args.peer_address.clone(),
    };
    if first.steps.contains(&Step::AddVoter) {
        command.address = Some(command.find_address(&cluster).await?);
    }
    command.preview(&cluster, &first, is_json());
    if args.dry_run || first.steps.is_empty() {
        return Ok(());
    }
    // Waiting changes nothing, so it needs no confirmation.
    membership::confirm(args.yes || first.steps.iter().all(is_wait))?;
    let finished = command.perform_all().await;
    let voters = finished.inspect_err(|_| {
        print_error("the replacement is incomplete; repeat the command to continue");
    })?;
    println_line(&match args.old == args.new {
        true => format!("node {} has recovered", args.new),
        false => format!("node {} has replaced node {}", args.new, args.old),
    });
    if first.steps.contains(&Step::AddVoter) {
        println_line(&format!("voters: {voters}"));
        println_line(
            "Unless `dohle init` has created the cluster, update ensemble.voters on each node before its next planned restart.",
        );
    }
    Ok(())
}

fn is_wait(step: &Step) -> bool {
    matches!(
        step,
        Step::AwaitVote | Step::AwaitDrain(_) | Step::AwaitInSync(_)
    )
}

/// Whether the error may end by itself once the steps have begun. Any obstacle may, because a controller failover disconnects all nodes.
pub(super) fn is_retriable(error: &MembershipError) -> bool {
    match error {
        MembershipError::Client(ClientError::Other(_)) | MembershipError::Obstacle(_) => true,
        MembershipError::Client(error) => error.is_retriable(),
        MembershipError::Query(error) => {
            matches!(error, QueryError::NoController | QueryError::Unavailable(_))
        }
        _ => false,
    }
}

pub(super) fn replicas(count: usize) -> String {
    counted(count, "replica")
}

/// The name of a step in JSON.
fn action(step: &Step) -> &'static str {
    match step {
        Step::RemoveVoter => "remove_voter",
        Step::AddVoter => "add_voter",
        Step::AwaitVote => "await_vote",
        Step::AssignEmpty(_) => "assign_empty",
        Step::ElectUncleanly(_) => "elect_uncleanly",
        Step::Drain => "drain",
        Step::AwaitDrain(_) => "await_drain",
        Step::AwaitInSync(_) => "await_in_sync",
        Step::Unregister => "unregister",
    }
}

struct Command<'a> {
    client: &'a Client,
    replacement: Replacement,
    /// The new voter's peer address.
    address: Option<HostPort>,
}

impl Command<'_> {
    fn describe(&self, step: &Step) -> String {
        let Replacement { old, new, .. } = self.replacement;
        match step {
            Step::RemoveVoter => format!("remove node {old} from the voters"),
            Step::AddVoter => match &self.address {
                Some(address) => format!("add node {new} as a voter at {address}"),
                None => format!("add node {new} as a voter"),
            },
            Step::AwaitVote => format!("wait until node {new} votes with its new disk"),
            Step::AssignEmpty(partitions) => format!(
                "give broker {new} an empty replica of {}",
                names(partitions, usize::MAX)
            ),
            Step::ElectUncleanly(partitions) => format!(
                "elect unclean leaders, and LOSE the records that only node {old} had, in {}",
                names(partitions, usize::MAX)
            ),
            Step::Drain => format!("drain broker {old}"),
            Step::AwaitDrain(count) => {
                format!("wait for {} to leave broker {old}", replicas(*count))
            }
            Step::AwaitInSync(count) => {
                format!("wait for {} of broker {new} to catch up", replicas(*count))
            }
            Step::Unregister => format!("unregister broker {old}"),
        }
    }

    fn preview(&self, cluster: &Membership, plan: &Plan, json: bool) {
        let Replacement { old, new, .. } = self.replacement;
        let rack = |id| cluster.member(id).and_then(|member| member.rack.as_deref());
        if let Some(old_rack) = rack(old).filter(|old_rack| rack(new) != Some(old_rack)) {
            print_warning(&format!(
                "node {new} is not in rack {old_rack}, as broker {old} was, so partitions may span fewer racks afterward"
            ));
        }
        let steps = (1..).zip(&plan.steps);
        if json {
            let mut rows = Rows::new(&["step", "action", "description"]);
            for (number, step) in steps {
                let description = self.describe(step);
                rows.push(vec![json!(number), json!(action(step)), json!(description)]);
            }
            return rows.print(OutputArgs { json });
        }
        if plan.steps.is_empty() {
            println_line(&match old == new {
                true => format!("node {new} is running and in sync; nothing to do"),
                false => format!("node {old} is not in the cluster; nothing to replace"),
            });
            return println_line(&format!("voters: {}", plan.voters));
        }
        for (number, step) in steps {
            println_line(&format!("{number}. {}", self.describe(step)));
        }
        if old != new {
            println_line(&format!("voters afterward: {}", plan.voters));
        }
    }

    /// Returns the voters at the end.
    async fn perform_all(&self) -> Result<VoterSet, MembershipError> {
        let (mut succeeded_at, mut progressed_at) = (Instant::now(), Some(Instant::now()));
        let (mut previous, mut bar, mut copies) =
            (None, ProgressBar::start(), CopyProgress::default());
        loop {
            let Plan { steps, voters } = match self.perform_next().await {
                Ok(plan) => plan,
                Err(error) if is_retriable(&error) && succeeded_at.elapsed() < RETRY_TIMEOUT => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            succeeded_at = Instant::now();
            let Some(step) = steps.into_iter().next() else {
                return Ok(voters);
            };
            if matches!(step, Step::AwaitDrain(_) | Step::AwaitInSync(_)) {
                let Replacement { old, new, .. } = self.replacement;
                let bytes = copies.bytes(self.client, old, old == new).await;
                bar.update(&Phase::bytes("copying replicas", bytes));
            }
            if previous.as_ref() != Some(&step) {
                let state = if is_wait(&step) { "now" } else { "done" };
                bar.clear();
                let line = format!("{state}: {}", self.describe(&step));
                print_result(&line, json!({"action": action(&step), "state": state}));
                (previous, progressed_at) = (Some(step), Some(succeeded_at));
                continue;
            }
            if progressed_at
                .take_if(|at| at.elapsed() >= STALL_WARNING)
                .is_some()
            {
                bar.clear();
                print_warning(
                    "this step has not advanced for a minute; `dohle balance` shows the progress of the copies, and `dohle explain` any problem",
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the plan whose first step it has performed.
    async fn perform_next(&self) -> Result<Plan, MembershipError> {
        let (client, old) = (self.client, self.replacement.old);
        let cluster = membership::describe(client, Some(old)).await?;
        let plan = plan(&self.replacement, &cluster)?;
        match plan.steps.first() {
            None | Some(Step::AwaitVote | Step::AwaitDrain(_) | Step::AwaitInSync(_)) => {}
            Some(Step::RemoveVoter) => {
                let member = cluster.member(old).ok_or(Obstacle::NotConnected(old))?;
                membership::remove_voter(client, member).await?;
            }
            Some(Step::AddVoter) => {
                let address = self.find_address(&cluster).await?;
                let member = caught_up(&cluster, self.replacement.new)?;
                membership::add_voter(client, member, &address).await?;
            }
            Some(Step::AssignEmpty(partitions)) => {
                assign(client, partitions, self.replacement.new).await?;
            }
            Some(Step::ElectUncleanly(partitions)) => elect_uncleanly(client, partitions).await?,
            Some(Step::Drain) => membership::query(client, To::Any, &Drain { broker: old }).await?,
            Some(Step::Unregister) => unregister(client, old).await?,
        }
        Ok(plan)
    }

    async fn find_address(&self, cluster: &Membership) -> Result<HostPort, MembershipError> {
        let member = caught_up(cluster, self.replacement.new)?;
        membership::find_address(self.client, cluster, member, self.address.as_ref()).await
    }
}

async fn assign(
    client: &Client,
    partitions: &[TopicPartition],
    broker: i32,
) -> Result<(), MembershipError> {
    let targets = partitions.iter();
    let targets = targets.map(|partition| (partition.clone(), Some(vec![broker])));
    let rejected = reassignments::alter(client, &targets.collect_map(), true).await?;
    match rejected.into_iter().next() {
        Some((partition, refusal)) => Err(refusal.about(partition).into()),
        None => Ok(()),
    }
}

async fn elect_uncleanly(
    client: &Client,
    partitions: &[TopicPartition],
) -> Result<(), MembershipError> {
    const UNCLEAN: i8 = 1;
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic);
    let topics = topics.filter_map(|partitions| {
        let name = StrBytes::from_string(partitions.first()?.topic.to_string());
        let indexes = partitions.iter().map(|partition| partition.partition.0);
        let topic = TopicPartitions::default().with_topic(TopicName(name));
        Some(topic.with_partitions(indexes.collect()))
    });
    let request = ElectLeadersRequest::default()
        .with_election_type(UNCLEAN)
        .with_topic_partitions(Some(topics.collect()))
        .with_timeout_ms(REQUEST_TIMEOUT_MS);
    let response = client.call(To::Any, &request).await?;
    check_response("the election".to_owned(), response.error_code, None)?;
    for topic in &response.replica_election_results {
        for result in &topic.partition_result {
            if result.error_code != ErrorCode::ElectionNotNeeded.code() {
                let subject = format!("{}-{}", topic.topic.as_str(), result.partition_id);
                check_response(subject, result.error_code, result.error_message.as_deref())?;
            }
        }
    }
    Ok(())
}

pub(super) async fn unregister(client: &Client, broker: i32) -> Result<(), MembershipError> {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(broker));
    let response = client.call(To::Any, &request).await?;
    let subject = format!("unregistering broker {broker}");
    let message = response.error_message.as_deref();
    check_response(subject, response.error_code, message)
}
