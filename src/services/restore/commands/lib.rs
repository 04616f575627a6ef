//! `dohle topics restore` and `dohle topics purge`. The brokers do the work, so a restore continues without this command.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use clap::Args;
use dohle_base::units::counted;
use dohle_client::Client;
use dohle_client::log_position::{Zone, show};
use dohle_command::admin::configs;
use dohle_command::terminal::output::{OutputArgs, Rows};
use dohle_command::terminal::progress_bar::{Phase, ProgressBar};
use dohle_command::terminal::{
    eprint_text, is_confirmed, plain, print_json, print_warning, println_line,
};
use dohle_explain::{bytes, span};
use dohle_restore::topic_restore::api::{
    PURGE_NOTE, Preview, Refusal, Reply, Request, STALE_BACKUP, State, Status, Wanted,
    parse_deleted_since,
};
use serde_json::json;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The first interval. A restore that copies nothing ends soon.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long the command waits for a cluster that stops responding.
const MAX_OUTAGE: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The topic's name in the backup. Without it, the command lists the topics that can be restored
    topic: Option<String>,
    /// The name of the restored topic [default: the same name]
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    name: Option<String>,
    /// Delete an existing topic of that name, once the backup is verified
    #[arg(long, requires = "topic")]
    replace: bool,
    /// Replace the topic even if it has records that the backup lacks
    #[arg(long, requires = "replace")]
    discard_records: bool,
    /// Keep the records of an existing topic of that name, such as one that a producer has created again. They follow the restored records, at new offsets
    #[arg(long, requires = "topic", conflicts_with = "discard_records")]
    merge: bool,
    /// Bring back the records that were deleted after this time or age, or all of them [default: those of the last accident]
    #[arg(long, value_name = "TIME|all", requires = "topic", value_parser = |text: &str| parse_deleted_since(text, &Zone::local()))]
    deleted_since: Option<i64>,
    /// A topic option that differs from the original, for example retention.ms=7d. May be repeated
    #[arg(long, short = 'c', value_name = "KEY=VALUE", requires = "topic")]
    config: Vec<String>,
    /// The topic's id, if the backup has several topics of that name
    #[arg(
        long,
        value_name = "ID",
        requires = "topic",
        allow_hyphen_values = true
    )]
    id: Option<String>,
    /// Use the backup of another cluster in the same bucket: its id, or the name of its directory
    #[arg(long, value_name = "CLUSTER", allow_hyphen_values = true)]
    cluster: Option<String>,
    /// Restore the remaining records if objects of the backup are missing
    #[arg(long, requires = "topic")]
    skip_missing: bool,
    /// Show what would be restored and what would be lost, and change nothing
    #[arg(long, requires = "topic")]
    dry_run: bool,
    /// Do not ask for confirmation before replacing a topic
    #[arg(long, short = 'y')]
    yes: bool,
    /// Return once the restore has started
    #[arg(long, requires = "topic")]
    no_wait: bool,
    /// Show the running and the recent restores
    #[arg(long, conflicts_with_all = ["topic", "cluster"])]
    status: bool,
    /// Stop the restore of this topic, if it has not created the topic yet
    #[arg(long, value_name = "NAME", conflicts_with_all = ["topic", "cluster", "status"])]
    cancel: Option<String>,
    /// Open this restored topic although some groups' offsets cannot be set. Those groups start at their auto.offset.reset
    #[arg(long, value_name = "NAME", conflicts_with_all = ["topic", "cluster", "status", "cancel"])]
    open: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub struct PurgeArgs {
    /// The name of an existing or a deleted topic
    topic: String,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

async fn send(client: &Client, request: &Request) -> Result<Reply> {
    match request.send(client).await? {
        Some(Ok(reply)) => Ok(reply),
        Some(Err(Refusal::Denied(permission))) => {
            Err(anyhow!("permission denied: you need {permission}"))
        }
        Some(Err(Refusal::Failed(message))) => Err(anyhow!(message)),
        None => Err(anyhow!(
            "the broker cannot restore topics: it runs Apache Kafka, or a dohle without this feature"
        )),
    }
}

async fn statuses(client: &Client, request: &Request) -> Result<Vec<Status>> {
    match send(client, request).await? {
        Reply::Status(statuses) => Ok(statuses),
        _ => Err(unexpected()),
    }
}

fn unexpected() -> anyhow::Error {
    anyhow!("the broker sent an unexpected response")
}

fn confirm(yes: bool, prompt: &str) -> Result<()> {
    match yes || is_confirmed(prompt)? {
        true => Ok(()),
        false => Err(anyhow!("nothing was changed: confirm with --yes")),
    }
}

pub async fn restore(client: &Client, args: RestoreArgs) -> Result<()> {
    let output = args.output;
    let Some(topic) = args.topic else {
        let request = match args
            .cancel
            .map(Request::Cancel)
            .or(args.open.map(Request::Open))
        {
            Some(request) => request,
            None if args.status => Request::Status,
            None => return list(client, args.cluster, output).await,
        };
        print_statuses(&statuses(client, &request).await?, output);
        return Ok(());
    };
    configs::check_units(&args.config)?;
    let configs = args.config.iter().map(|config| configs::pair(config));
    let configs = configs.map(|pair| pair.map(|(key, value)| (key.to_owned(), value)));
    let wanted = Wanted {
        name: args.name.unwrap_or_else(|| topic.clone()),
        topic,
        id: args.id,
        cluster: args.cluster,
        configs: configs.collect::<Result<_, _>>()?,
        replace: args.replace || args.merge,
        merge: args.merge,
        deleted_since: args.deleted_since,
        discard_records: args.discard_records,
        skip_missing: args.skip_missing,
    };
    let mut running = statuses(client, &Request::Status).await?;
    running
        .retain(|own| !own.has_ended() && (&own.name, &own.topic) == (&wanted.name, &wanted.topic));
    let status = match running.pop().filter(|_| !args.dry_run) {
        Some(status) => {
            print_warning(
                "this restore is already running, with the options that it was started with",
            );
            status
        }
        None => {
            let Reply::Preview(preview) = send(client, &Request::Preview(wanted.clone())).await?
            else {
                return Err(unexpected());
            };
            if (wanted.merge || args.deleted_since.is_some()) && preview.undeleted_offsets.is_none()
            {
                bail!("--merge and --deleted-since need 0.5.0 or later on the brokers");
            }
            print_preview(&preview, output, args.dry_run);
            if !preview.obstacles.is_empty() {
                bail!("{}\nnothing was changed", preview.obstacles.join("\n"));
            }
            if args.dry_run {
                return Ok(());
            }
            let prompt = format!("Type yes to replace topic {}:", plain(&wanted.name));
            confirm(args.yes || preview.replaces.is_none(), &prompt)?;
            // The user has seen this topic, and confirmed only a replacement that was shown.
            let (id, replace) = (Some(preview.source.id), preview.replaces.is_some());
            let (wanted, token) = (
                Wanted {
                    id,
                    replace,
                    ..wanted
                },
                rand::random(),
            );
            let started = statuses(client, &Request::Start { wanted, token }).await?;
            started.into_iter().next().ok_or_else(unexpected)?
        }
    };
    let status = if args.no_wait {
        status
    } else {
        follow(client, status).await?
    };
    match (status.state, output.json) {
        (State::Failed, _) if status.is_canceled => bail!("the restore was canceled"),
        (State::Failed, _) => {
            bail!("the restore failed: {}", status.notes.join("\n"));
        }
        (_, true) => print_statuses(&[status], output),
        (State::Complete, _) => {
            status
                .notes
                .iter()
                .for_each(|note| print_warning(&plain(note)));
            println_line(&format!("restored {}", plain(&status.name)));
        }
        _ => println_line("the restore has started; see `dohle topics restore --status`"),
    }
    Ok(())
}

async fn list(client: &Client, cluster: Option<String>, output: OutputArgs) -> Result<()> {
    let mut rows = Rows::new(&[
        "topic",
        "id",
        "partitions",
        "bytes",
        "last_change",
        "deleted",
        "kept_until",
    ]);
    let mut page = Some(String::new());
    while let Some(from) = page.take() {
        let request = Request::List {
            cluster: cluster.clone(),
            from,
            find: String::new(),
        };
        let Reply::List { topics, next } = send(client, &request).await? else {
            return Err(unexpected());
        };
        for topic in topics {
            if let Some(problem) = &topic.problem {
                print_warning(&plain(&format!("topic {}: {problem}", topic.topic)));
            }
            let mut row = vec![
                json!(topic.topic),
                json!(topic.id),
                json!(topic.partitions),
                json!(topic.bytes),
            ];
            row.extend(
                [topic.backup_time, topic.deleted_time, topic.expiry_time]
                    .map(|time| json!(time.map(show))),
            );
            rows.push(row);
        }
        page = next;
    }
    rows.print(output);
    Ok(())
}

fn print_statuses(statuses: &[Status], output: OutputArgs) {
    let mut rows = Rows::new(&[
        "topic",
        "from",
        "state",
        "since",
        "done_bytes",
        "total_bytes",
        "notes",
    ]);
    for status in statuses {
        rows.push(vec![
            json!(status.name),
            json!(status.topic),
            match status.is_canceled {
                true => json!(status.progress()),
                false => json!(status.state),
            },
            json!(show(status.time)),
            json!(status.done_bytes.min(status.total_bytes)),
            json!(status.total_bytes),
            json!(status.notes.join("; ")),
        ]);
    }
    rows.print(output);
}

fn print_preview(preview: &Preview, output: OutputArgs, is_dry_run: bool) {
    preview
        .warnings
        .iter()
        .for_each(|warning| print_warning(&plain(warning)));
    if output.json {
        return print_json(&if is_dry_run {
            format!("{}\n", json!(preview))
        } else {
            String::new()
        });
    }
    let source = &preview.source;
    let deleted = source
        .deleted_time
        .map_or(String::new(), |time| format!(", deleted at {}", show(time)));
    let offsets: i64 = preview.offsets.iter().map(|(start, end)| end - start).sum();
    let offsets = counted(offsets, "offset");
    let configs: Vec<String> = preview
        .configs
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let mut lines = vec![
        format!("from:     {} (id {}{deleted})", source.topic, source.id),
        match preview.reads_files {
            true => format!(
                "files:    {}, {offsets}, kept by the replicas",
                bytes(source.bytes)
            ),
            false => format!(
                "backup:   {}, {offsets}, last changed at {}",
                bytes(source.bytes),
                source.backup_time.map_or("-".to_owned(), show)
            ),
        },
        format!(
            "to:       {}, partition count {}, replication factor {}, {} on disk per replica",
            preview.name,
            preview.partitions.max(source.partitions),
            preview.replicas,
            bytes(preview.local_bytes)
        ),
    ];
    // The preview omits them for a user who may not describe them.
    if !configs.is_empty() {
        lines.push(format!("options:  {}", configs.join(" ")));
    }
    lines.extend(
        preview
            .replaces
            .iter()
            .map(|id| format!("replaces: the existing topic {} (id {id})", preview.name)),
    );
    lines.extend(
        preview
            .groups
            .iter()
            .map(|(group, outcome)| format!("group {group} {outcome}")),
    );
    lines.iter().for_each(|line| println_line(&plain(line)));
}

/// Shows the progress until the restore has ended.
async fn follow(client: &Client, mut status: Status) -> Result<Status> {
    let (mut progress, mut notes) = (ProgressBar::start(), Vec::new());
    let (began, mut seen) = (Instant::now(), Instant::now());
    while !status.has_ended() {
        let phase = match status.state {
            State::Copying => Phase::bytes(
                "loading and verifying the records",
                (status.done_bytes, status.total_bytes),
            ),
            _ => Phase::bytes(status.progress(), (0, 0)),
        };
        if progress.update(&phase) && status.notes != notes {
            progress.clear();
            let new = status.notes.iter().filter(|note| !notes.contains(*note));
            new.for_each(|note| print_warning(&plain(note)));
            notes.clone_from(&status.notes);
        }
        tokio::time::sleep((began.elapsed() / 8).clamp(MIN_POLL_INTERVAL, POLL_INTERVAL)).await;
        // Any broker can fail, or lag behind the one that has started the restore.
        let found = statuses(client, &Request::Status).await.unwrap_or_default();
        match found.into_iter().find(|found| found.id == status.id) {
            Some(found) => (status, seen) = (found, Instant::now()),
            None if seen.elapsed() < MAX_OUTAGE => {}
            None => bail!(
                "the cluster does not report the restore's status. The restore continues; see `dohle topics restore --status`"
            ),
        }
    }
    progress.clear();
    Ok(status)
}

pub async fn purge(client: &Client, PurgeArgs { topic, yes }: PurgeArgs) -> Result<()> {
    let name = plain(&topic);
    confirm(
        yes,
        &format!(
            "The deleted records of topic {name} can then never be restored. Type yes to purge them:"
        ),
    )?;
    let Reply::Purged(deleted) = send(client, &Request::Purge(topic.clone())).await? else {
        return Err(unexpected());
    };
    println_line(&match deleted {
        0 => format!("ended the grace period of the deleted records of {name}"),
        1 => format!("ended the grace period of {name}, including 1 deleted topic"),
        _ => format!("ended the grace period of {name}, including {deleted} deleted topics"),
    });
    eprint_text(&format!("{PURGE_NOTE}\n"));
    match send(client, &Request::OtherCopies(topic)).await {
        Ok(Reply::OtherCopies(copies)) => {
            copies.iter().for_each(|copy| print_warning(&plain(copy)))
        }
        _ => print_warning(
            "the broker does not report whether a backup from before a restore or a takeover has a copy, which stays until you delete it",
        ),
    }
    Ok(())
}

/// Whether a topic that has just been deleted can be restored. `None` if the cluster does not report it.
pub async fn deletion_note(client: &Client, topic: &str) -> Option<String> {
    let Ok(Reply::Remaining(remaining)) = send(client, &Request::Remaining(topic.to_owned())).await
    else {
        return None;
    };
    Some(match remaining {
        Some((ms, is_stale)) => {
            let note = format!(
                "for the next {}, `dohle topics restore {topic}` can restore it",
                span(ms.saturating_add(ms / 1000))
            );
            if is_stale {
                format!("{note}; but {STALE_BACKUP}")
            } else {
                note
            }
        }
        None => {
            "it cannot be restored, because it is an internal topic or log.deletion.grace.ms is 0"
                .to_owned()
        }
    })
}
