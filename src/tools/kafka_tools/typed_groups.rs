//! The parts that `kafka-share-groups` and `kafka-streams-groups` have in common. Each tool acts only on groups of its own type.

use dohle_client::{Client, ListedGroup};
use dohle_command::terminal::{print_text, println_line};

use super::flags::ToolArgs;
use super::{ToolExit, java, joined, table};

const ACTIONS: [&str; 5] = [
    "list",
    "describe",
    "delete",
    "reset-offsets",
    "delete-offsets",
];

pub struct GroupType {
    /// The name of the group type, as in a ListGroups response.
    pub name: &'static str,
    pub states: &'static [&'static str],
}

/// Returns the action. `topic_options` are rejected where the action would ignore them, so that `--delete --topic` deletes no group.
pub fn action(args: &ToolArgs, topic_options: &[&str]) -> Result<&'static str, ToolExit> {
    let action = args.action(&ACTIONS)?;
    args.needs(&["bootstrap-server"])?;
    args.check_exclusive("group", &["all-groups", "list"])?;
    for without_topics in ["list", "describe", "delete"] {
        args.check_exclusive(without_topics, topic_options)?;
    }
    // Reject `--dry-run` for deletions, which have no preview.
    args.check_exclusive("dry-run", &["delete", "delete-offsets"])?;
    let views = ["members", "offsets", "state"].into_iter();
    let views = views.filter(|view| args.has(view)).count();
    let has_state = args.text("state").is_some_and(|state| !state.is_empty());
    let has_topics = topic_options.iter().any(|option| args.has(option));
    let fault = match action {
        "list" => return Ok(action),
        _ if !args.has("group") && !args.has("all-groups") => {
            "takes one of these options: [group], [all-groups]"
        }
        "describe" if views > 1 => {
            "takes at most one of these options: [members], [offsets], [state]"
        }
        "describe" if has_state => "does not take a value for [state]",
        "delete-offsets" if args.all("group").len() != 1 || !has_topics => {
            "takes one group and at least one topic"
        }
        "reset-offsets" if args.has("execute") && args.has("dry-run") => {
            "only accepts one of [execute] and [dry-run]"
        }
        "reset-offsets" if !args.has("execute") && !args.has("dry-run") => {
            "takes the option: [execute] or [dry-run]"
        }
        _ => return Ok(action),
    };
    Err(ToolExit::usage(format!("Option [{action}] {fault}")))
}

/// The `host:port` of a coordinator.
pub async fn address(client: &Client, broker: i32) -> Result<String, ToolExit> {
    let brokers = client.metadata(Some(&[]), false).await?.brokers;
    let found = brokers.iter().find(|node| node.node_id.0 == broker);
    Ok(found.map_or(String::new(), |node| {
        format!("{}:{}", node.host.as_str(), node.port)
    }))
}

pub fn or_dash(number: Option<i64>) -> String {
    number.map_or("-".to_owned(), |number| number.to_string())
}

impl GroupType {
    async fn groups(&self, client: &Client) -> Result<Vec<ListedGroup>, ToolExit> {
        let mut groups = client.groups().await?;
        groups.retain(|group| group.kind.eq_ignore_ascii_case(self.name));
        Ok(groups)
    }

    /// The ids that `--group` or `--all-groups` selects.
    pub async fn selected(
        &self,
        client: &Client,
        args: &ToolArgs,
    ) -> Result<Vec<String>, ToolExit> {
        if !args.has("all-groups") {
            return Ok(args.all("group").to_vec());
        }
        let groups = self.groups(client).await?.into_iter();
        Ok(groups.map(|group| group.group).collect())
    }

    pub async fn list(&self, client: &Client, args: &ToolArgs) -> Result<(), ToolExit> {
        let list = args.text("state").unwrap_or_default();
        let states = list.split(',').map(str::trim);
        let states: Vec<&str> = states.filter(|state| !state.is_empty()).collect();
        if !states.iter().all(|state| is_among(self.states, state)) {
            let valid = self.states.join(", ");
            return Err(ToolExit::usage(format!(
                "Invalid state list '{list}'. Valid states are: {valid}"
            )));
        }
        let mut groups = self.groups(client).await?;
        groups.retain(|group| states.is_empty() || is_among(&states, &group.state));
        if args.has("state") {
            let rows = groups
                .into_iter()
                .map(|listed_group| vec![listed_group.group, listed_group.state]);
            let rows: Vec<Vec<String>> = rows.collect();
            print_text(&table::spaces(&[("GROUP", 15), ("STATE", 0)], &rows));
        } else {
            for group in &groups {
                println_line(&group.group);
            }
        }
        Ok(())
    }

    /// Deletes those of `ids` that have this type, prints the outcome, and returns the ids of the deleted groups.
    pub async fn delete(&self, client: &Client, ids: &[String]) -> Result<Vec<String>, ToolExit> {
        let (kind, groups) = (self.name, self.groups(client).await?);
        let (mut deleted, mut failures) = (Vec::new(), Vec::new());
        for id in ids {
            let outcome = match groups.iter().any(|group| group.group == *id) {
                true => (client.delete_group(id).await).map_err(|error| java::error(&error)),
                false => Err(format!(
                    "java.lang.IllegalArgumentException: Group '{id}' does not exist or is not a {kind} group."
                )),
            };
            match outcome {
                Ok(()) => deleted.push(id.clone()),
                Err(cause) => failures.push(format!(
                    "\n* Group '{id}' could not be deleted due to: {cause}"
                )),
            }
        }
        let quoted = joined(deleted.iter().map(|id| format!("'{id}'")), ", ");
        if failures.is_empty() {
            println_line(&format!(
                "Deletion of requested {kind} groups ({quoted}) was successful."
            ));
            return Ok(deleted);
        }
        let failures = failures.concat();
        println_line(&format!(
            "\nError: Deletion of some {kind} groups failed:{failures}"
        ));
        if !deleted.is_empty() {
            println_line(&format!(
                "\nThese {kind} groups were deleted successfully: {quoted}"
            ));
        }
        Ok(deleted)
    }

    /// Prints a failure on standard output, as Kafka's group tools do, and exits with `status`.
    pub fn report(&self, outcome: Result<(), ToolExit>, status: u8) -> Result<(), ToolExit> {
        match outcome {
            Err(ended) if ended.kind == super::ExitKind::Failed => {
                let (kind, cause) = (self.name, ended.message);
                println_line(&format!(
                    "\nError: Executing {kind} group command failed due to {cause}"
                ));
                Err(ToolExit::quietly(status))
            }
            outcome => outcome,
        }
    }
}

fn is_among(states: &[&str], state: &str) -> bool {
    states.iter().any(|name| name.eq_ignore_ascii_case(state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::share_groups::FLAGS;

    #[test]
    fn ignored_and_missing_options_are_errors() {
        let parse = |line: &str| {
            let line = format!("--bootstrap-server a {line}");
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            action(&ToolArgs::parse(FLAGS, &words).unwrap(), &["topic"])
        };
        assert_eq!(parse("--delete --group g"), Ok("delete"));
        for (line, cause) in [
            ("--delete --group g --topic t", "can't be used with"),
            ("--delete --group g --dry-run", "can't be used with"),
            ("--describe", "[all-groups]"),
            ("--describe --group g --members --state", "at most one"),
            ("--delete-offsets --group g", "at least one topic"),
            ("--reset-offsets --group g --topic t", "[execute] or"),
        ] {
            let error = parse(line).unwrap_err().message;
            assert!(error.contains(cause), "{line}: {error}");
        }
    }
}
