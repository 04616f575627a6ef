//! `dohle link`: topics and groups come from a running Kafka, and become this cluster's own when all of them are here.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use dohle::client::servers;
use dohle::config::BrokerConfig;
use dohle::controller::links::Returns;
use dohle::runtime::links::access::Access;
use dohle::runtime::links::status::{LinkStatus, TopicStatus};
use serde_json::json;

use super::output::{OutputArgs, Rows};
use super::{NodeArgs, ask, print_text, println_line};

const LOOK_EVERY: Duration = Duration::from_millis(150);
const SAY_NEWS_AFTER: Duration = Duration::from_secs(1);
/// What has not changed for so long is said again.
const SAY_AGAIN_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct LinkArgs {
    #[command(subcommand)]
    pub(super) action: Action,
    /// Who asks, with the password in DOHLE_PASSWORD or on the first line of the input
    #[arg(long, value_name = "NAME", global = true)]
    user: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Copy the topics of another cluster from here on, with their offsets, and where its groups are
    Create {
        name: String,
        /// A broker of the other cluster, host:port; several by commas
        #[arg(long, value_name = "HOST:PORT")]
        from: String,
        /// Options of a client, as Kafka's tools take them. The file stays where it is: every server needs it there, and it has to have bootstrap.servers, too
        #[arg(long, value_name = "FILE")]
        command_config: Option<PathBuf>,
        /// Which topics: a regular expression for whole names
        #[arg(long, value_name = "REGEX", default_value = ".*")]
        topics: String,
        /// Leave ACLs and quotas of the other cluster where they are
        #[arg(long)]
        without_access: bool,
        #[command(flatten)]
        options: NodeArgs,
    },
    /// Show how far each topic is, and what would be lost
    Status {
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        options: NodeArgs,
    },
    /// Make topics or groups this cluster's own; ends when they are
    ///
    /// Stop their clients first. A topic waits until everything has come and nobody writes at the other cluster any more. A group waits until it has no members there, and its offsets are here.
    Promote {
        name: String,
        #[command(flatten)]
        what: Promotion,
        #[command(flatten)]
        options: NodeArgs,
    },
    /// Write what promoted topics get here back to the other cluster, so that clients can return to it
    Reverse {
        name: String,
        /// Wait until all records and groups are there, then end it
        #[arg(long, conflicts_with = "stop")]
        finish: bool,
        /// End it at once
        #[arg(long)]
        stop: bool,
        #[command(flatten)]
        options: NodeArgs,
    },
    /// Show which permissions, quotas and users of the other cluster are missing here
    Access {
        name: String,
        /// Make them
        #[arg(long)]
        apply: bool,
        #[command(flatten)]
        options: NodeArgs,
    },
    /// Forget a link whose topics are all this cluster's own
    Delete {
        name: String,
        #[command(flatten)]
        options: NodeArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct Promotion {
    /// One topic; may be repeated [default: everything]
    #[arg(long, value_name = "TOPIC", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    topic: Vec<String>,
    /// One group, which may read here before its topics are promoted; may be repeated
    #[arg(long, value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: Vec<String>,
    /// At once, without what has not come: the other cluster is gone
    #[arg(long, conflicts_with = "cancel")]
    as_it_is: bool,
    /// Call off a promotion that still waits
    #[arg(long)]
    cancel: bool,
}

impl Promotion {
    fn means(&self, topic: &String) -> bool {
        self.topic.is_empty() && self.group.is_empty() || self.topic.contains(topic)
    }
}

impl Action {
    pub(super) fn node(&mut self) -> &mut NodeArgs {
        match self {
            Self::Create { options, .. }
            | Self::Status { options, .. }
            | Self::Promote { options, .. }
            | Self::Reverse { options, .. }
            | Self::Access { options, .. }
            | Self::Delete { options, .. } => options,
        }
    }
}

pub(super) fn run(config: &BrokerConfig, link: LinkArgs) -> Result<(), String> {
    let user = link.user.as_deref();
    match link.action {
        Action::Create {
            name,
            from,
            command_config,
            topics,
            without_access,
            ..
        } => {
            servers(&from).map_err(|why| format!("--from: {why}"))?;
            let file = command_config.as_deref().map(absolute).transpose()?;
            let file = file.map_or(String::new(), |file| {
                format!("&command_config={}", quoted(&file))
            });
            let (from, topics) = (quoted(&from), quoted(&topics));
            let path = format!(
                "PUT /links/{}?from={from}&topics={topics}&access={}{file}",
                quoted(&name),
                !without_access
            );
            ask::changed(config, &path, user)?;
            println_line(&made(&status_of(config, &name), &name));
            Ok(())
        }
        Action::Status { output, .. } => {
            let shown = fetch(config)?;
            rows(&shown).print(output);
            if !output.json {
                print_text(&remarks(&shown));
            }
            Ok(())
        }
        Action::Promote { name, what, .. } => promote(config, &name, &what, user),
        Action::Reverse {
            name, finish, stop, ..
        } => reverse(config, &name, (finish, stop), user),
        Action::Access { name, apply, .. } => access(config, &name, apply, user),
        Action::Delete { name, .. } => {
            let last = status_of(config, &name);
            ask::changed(config, &format!("DELETE /links/{}", quoted(&name)), user)?;
            let troubles = last.topics.iter().flat_map(|topic| &topic.troubles);
            troubles.for_each(|trouble| println_line(trouble));
            println_line(&format!("link {name} is gone; what it has copied stays"));
            Ok(())
        }
    }
}

fn access(
    config: &BrokerConfig,
    name: &str,
    apply: bool,
    user: Option<&str>,
) -> Result<(), String> {
    let path = format!("PUT /links/{}/access?apply={apply}", quoted(name));
    let answer = ask::change(config, &path, user)?;
    if answer.status != 200 {
        return Err(answer.body.trim().to_owned());
    }
    let shown: Access = serde_json::from_str(&answer.body).map_err(|error| error.to_string())?;
    let done = if apply { "made" } else { "missing" };
    for missing in &shown.missing {
        println_line(&format!("{done}: {missing}"));
    }
    for by_hand in &shown.by_hand {
        println_line(&format!("by hand: {by_hand}"));
    }
    if shown == Access::default() {
        println_line("everything is here that the other cluster tells");
    }
    Ok(())
}

/// The servers read it, who run elsewhere.
fn absolute(file: &Path) -> Result<String, String> {
    let found = std::path::absolute(file);
    let found = found.map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(found.display().to_string())
}

/// As a part of a URL.
pub(super) fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                out.push(byte.into())
            }
            byte => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

fn fetch(config: &BrokerConfig) -> Result<Vec<LinkStatus>, String> {
    let http = &config.http_listen;
    let answer = ask::page(config, "/links")?;
    if answer.status != 200 {
        return Err(format!("{http}: the node does not serve yet"));
    }
    serde_json::from_str(&answer.body).map_err(|error| format!("{http}: {error}"))
}

/// For a word beside what a command does. Of a link that is not shown nothing is known.
fn status_of(config: &BrokerConfig, name: &str) -> LinkStatus {
    let mut shown = fetch(config).into_iter().flatten();
    shown.find(|link| link.name == name).unwrap_or_default()
}

/// A link stays though it cannot copy: its source, or its topics, may come later.
fn made(link: &LinkStatus, name: &str) -> String {
    let is_idle = link.topics.is_empty() && link.coming.as_ref().is_some_and(Vec::is_empty);
    let why = match link.errors.first() {
        Some(error) => error.replace("--bootstrap-server", "--from"),
        None if is_idle => format!("no topic that matches {} can come", link.topics_wanted),
        None => return format!("link {name} copies; dohle link status shows how far it is"),
    };
    format!(
        "link {name} is made, but does not copy yet: {why}\nIt goes on trying. To make it anew, run dohle link delete {name}"
    )
}

fn rows(shown: &[LinkStatus]) -> Rows {
    let mut rows = Rows::new(&["link", "topic", "state", "partitions", "lag", "to_return"]);
    for link in shown {
        for topic in &link.topics {
            let state = topic.stopped.as_ref().map_or(&*topic.state, |_| "stopped");
            rows.push(vec![
                json!(link.name),
                json!(topic.name),
                json!(state),
                json!(topic.partitions),
                json!(topic.lag),
                json!(topic.to_return),
            ]);
        }
    }
    rows
}

/// What people have to know beside the table.
fn remarks(shown: &[LinkStatus]) -> String {
    let mut text = String::new();
    for link in shown {
        let mut say = |what: &str| text += &format!("{}: {what}\n", link.name);
        for error in &link.errors {
            say(&error.replace("--bootstrap-server", "--from"));
        }
        match link.coming.as_deref() {
            Some([first, more @ ..]) => {
                say(&format!("{} to come", named(first, more.len(), " still")))
            }
            _ if link.topics.is_empty() => say(&format!("no topic of {} is here yet", link.from)),
            _ => {}
        }
        for group in &link.groups {
            say(&format!("group {}: {}", group.name, group.state));
        }
        for what in &link.waiting {
            say(&format!("waiting: {what}"));
        }
        link.remarks.iter().for_each(|remark| say(remark));
        let troubles = link.topics.iter().flat_map(|topic| &topic.troubles);
        let troubles = troubles.filter(|trouble| !link.errors.contains(trouble));
        troubles.for_each(|trouble| say(trouble));
    }
    text
}

/// A topic and so many others, with the verb that fits and what follows it.
fn named(first: &str, others: usize, rest: &str) -> String {
    match others {
        0 => format!("{first} is{rest}"),
        1 => format!("{first} and 1 other topic are{rest}"),
        _ => format!("{first} and {others} other topics are{rest}"),
    }
}

/// Looks at a link until `waits` finds nothing to wait for, and says meanwhile what it finds.
fn wait(
    config: &BrokerConfig,
    name: &str,
    waits: impl Fn(&LinkStatus) -> Result<Option<String>, String>,
) -> Result<LinkStatus, String> {
    let (mut told, mut told_at) = (String::new(), Instant::now());
    loop {
        let link = fetch(config)?.into_iter().find(|link| link.name == name);
        let link = link.ok_or_else(|| format!("There is no link {name}"))?;
        let Some(what) = waits(&link)? else {
            return Ok(link);
        };
        let pause = if what == told {
            SAY_AGAIN_AFTER
        } else {
            SAY_NEWS_AFTER
        };
        if told.is_empty() || told_at.elapsed() > pause {
            println_line(&format!("waiting: {what}"));
            (told, told_at) = (what, Instant::now());
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

fn promote(
    config: &BrokerConfig,
    name: &str,
    what: &Promotion,
    user: Option<&str>,
) -> Result<(), String> {
    let before = if what.cancel {
        LinkStatus::default()
    } else if what.as_it_is {
        status_of(config, name)
    } else {
        // A link that was just made has not brought its topics yet.
        wait(config, name, |link| {
            let mut coming = link.coming.iter().flatten();
            let topic = coming.find(|topic| what.means(topic) || !what.group.is_empty());
            let topic = topic.filter(|_| link.errors.is_empty());
            Ok(topic.map(|topic| format!("{topic} is not here yet")))
        })?
    };
    let mut path = format!(
        "PUT /links/{}/promotion?topics={}&as_it_is={}&cancel={}",
        quoted(name),
        quoted(&what.topic.join(",")),
        what.as_it_is,
        what.cancel
    );
    for group in &what.group {
        path += &format!("&group={}", quoted(group));
    }
    ask::changed(config, &path, user)?;
    if what.cancel {
        println_line("what is not promoted yet stays mirrored");
        return Ok(());
    }
    let link = wait(config, name, |link| waiting(link, what))?;
    print_text(&promoted((&before, &link), what));
    Ok(())
}

/// What a promotion still waits for, in one line; or why it will not come about.
fn waiting(link: &LinkStatus, what: &Promotion) -> Result<Option<String>, String> {
    let meant = link.topics.iter().filter(|topic| what.means(&topic.name));
    // A topic that is new since the promotion was asked for is no part of it.
    let left: Vec<&TopicStatus> = meant.filter(|topic| topic.state == "promoting").collect();
    if let Some(why) = left.iter().find_map(|topic| topic.stopped.clone()) {
        return Err(why);
    }
    let mut groups = link.groups.iter().filter(|group| group.state != "own");
    let group = groups.find(|group| what.group.contains(&group.name));
    let lag: Option<i64> = left.iter().map(|topic| topic.lag).sum();
    let said = link.waiting.first().or(link.errors.first()).cloned();
    let ours = match (left.split_first(), group) {
        (Some((first, others)), _) => match lag {
            Some(0) => named(
                &first.name,
                others.len(),
                " complete, unless more is written at the other cluster",
            ),
            Some(lag) => format!("{lag} records are still to come"),
            None => "the other cluster does not say how far it is".to_owned(),
        },
        (None, Some(group)) => format!("the offsets of group {} are still to come", group.name),
        (None, None) => return is_complete(link, what).map(|()| None),
    };
    Ok(Some(said.unwrap_or(ours)))
}

/// Nothing is being promoted any more: whether all that was meant is this cluster's own.
fn is_complete(link: &LinkStatus, what: &Promotion) -> Result<(), String> {
    let mut topics = link.topics.iter().filter(|topic| what.means(&topic.name));
    let topic = topics.find(|topic| topic.state != "own");
    let is_own = |name: &&String| link.groups.iter().any(|group| group.name == **name);
    let group = what.group.iter().find(|name| !is_own(name));
    match topic.map(|topic| &topic.name).or(group) {
        Some(name) => Err(format!(
            "{name} is not promoted: it is new at the other cluster, or its promotion was called off"
        )),
        None => Ok(()),
    }
}

fn promoted((before, link): (&LinkStatus, &LinkStatus), what: &Promotion) -> String {
    let mut text = String::new();
    for topic in link.topics.iter().filter(|topic| what.means(&topic.name)) {
        // They are sorted by name.
        let at = before
            .topics
            .binary_search_by(|was| was.name.cmp(&topic.name));
        let was = at.ok().and_then(|at| before.topics.get(at));
        let more = match (was, topic.closed_ms) {
            (Some(was), _) if was.state == "own" => " already".to_owned(),
            (_, Some(ms)) => format!("; nobody could write for {:.1} s", ms as f64 / 1000.0),
            (was, None) => match was.and_then(|was| was.lag).filter(|lag| *lag > 0) {
                Some(lag) => format!("; up to {lag} of its records have not come"),
                None => String::new(),
            },
        };
        text += &format!("{} is this cluster's own{more}\n", topic.name);
        text.extend(topic.troubles.iter().map(|trouble| format!("{trouble}\n")));
    }
    for group in &what.group {
        text += &format!("group {group} is this cluster's own\n");
    }
    if text.is_empty() {
        text = format!("link {} has no topics\n", link.name);
    }
    text
}

fn reverse(
    config: &BrokerConfig,
    name: &str,
    (finish, stop): (bool, bool),
    user: Option<&str>,
) -> Result<(), String> {
    let (on, done) = match (finish, stop) {
        (true, _) => (
            "finish",
            "all records and groups are at the other cluster: clients can return to it",
        ),
        (false, true) => ("false", "nothing more is written back"),
        (false, false) => (
            "true",
            "what promoted topics get is written back; dohle link status shows how far it is",
        ),
    };
    let path = format!("PUT /links/{}/reverse?on={on}", quoted(name));
    ask::changed(config, &path, user)?;
    if finish {
        wait(config, name, returning)?;
    }
    println_line(done);
    Ok(())
}

/// What the end of the way back still waits for.
fn returning(link: &LinkStatus) -> Result<Option<String>, String> {
    let left: i64 = link.topics.iter().filter_map(|topic| topic.to_return).sum();
    let said = link.errors.first().or(link.waiting.first()).cloned();
    match link.returns {
        Some(Returns::Finishing) => Ok(Some(said.unwrap_or_else(|| match left {
            0 => "all records are back, unless more is written here".to_owned(),
            left => format!("{left} records are still to be written back"),
        }))),
        Some(Returns::Stopped) if left == 0 => Ok(None),
        _ => Err(format!(
            "it has not finished: {left} records are left. Stop the producers here, and run it again"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, state: &str, lag: Option<i64>) -> TopicStatus {
        TopicStatus {
            name: name.to_owned(),
            state: state.to_owned(),
            partitions: 2,
            lag,
            to_return: None,
            closed_ms: (state == "own").then_some(1250),
            troubles: Vec::new(),
            stopped: None,
        }
    }

    #[test]
    fn a_promotion_says_what_it_waits_for() {
        let everything = Promotion {
            topic: Vec::new(),
            group: Vec::new(),
            as_it_is: false,
            cancel: false,
        };
        let link = |topics: &[&TopicStatus], error: Option<&str>| LinkStatus {
            topics: topics.iter().map(|topic| (*topic).clone()).collect(),
            errors: error.map(str::to_owned).into_iter().collect(),
            ..LinkStatus::default()
        };
        let behind = topic("a", "promoting", Some(7));
        let whole = topic("b", "promoting", Some(0));
        let unknown = topic("c", "promoting", None);
        let own = topic("d", "own", None);
        let new = topic("e", "mirrored", Some(0));
        let stopped = TopicStatus {
            stopped: Some("f-0 lacks records".to_owned()),
            ..topic("f", "promoting", Some(0))
        };
        let table = [
            (link(&[&behind, &whole], None), Ok("7 records are still")),
            (link(&[&whole, &own], None), Ok("b is complete, unless")),
            (
                link(&[&unknown], None),
                Ok("the other cluster does not say"),
            ),
            (
                link(&[&whole], Some("nobody listens")),
                Ok("nobody listens"),
            ),
            (link(&[&whole, &stopped], None), Err("f-0 lacks records")),
            (link(&[&own, &new], None), Err("e is not promoted")),
        ];
        for (link, expected) in table {
            match (waiting(&link, &everything), expected) {
                (Ok(Some(said)), Ok(part)) | (Err(said), Err(part)) => {
                    assert!(said.starts_with(part), "{said}");
                }
                other => panic!("{other:?}"),
            }
        }
        let done = link(&[&own], Some("nobody listens"));
        assert_eq!(waiting(&done, &everything), Ok(None));
        let given_up = TopicStatus {
            closed_ms: None,
            ..topic("a", "own", None)
        };
        let table = [
            (
                &whole,
                &own,
                "d is this cluster's own; nobody could write for 1.2 s\n",
            ),
            (&own, &own, "d is this cluster's own already\n"),
            (
                &behind,
                &given_up,
                "a is this cluster's own; up to 7 of its records have not come\n",
            ),
        ];
        for (before, now, expected) in table {
            let (before, now) = (link(&[before], None), link(&[now], None));
            assert_eq!(promoted((&before, &now), &everything), expected);
        }
    }

    #[test]
    fn what_is_typed_arrives_as_it_is() {
        assert_eq!(quoted("a.b|c d&e=ü"), "a.b%7Cc%20d%26e%3D%C3%BC");
    }
}
