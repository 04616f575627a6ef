//! Adds a next step to the error of a command that has probably reached the wrong place: the user has forgotten or misspelled the context.

use std::io::ErrorKind;
use std::path::Path;

use dohle_client::ClientError;
use dohle_client::connection::ConnectionError;

use super::{CONTEXT_VARIABLE, Inputs, Invocation, Kind, contexts_dir};

const MAX_CONTEXTS: usize = 10;
const NODE_FILE: &str = "dohle.toml";
const NO_QUORUM: &str = "a node does not respond while it waits for a quorum or loads its logs; to check that, run `dohle status FILE` on its machine, with its configuration file";

/// The line to print after `error`, if any.
pub fn after_failure(
    invocation: &Invocation,
    error: &anyhow::Error,
    inputs: &dyn Inputs,
) -> Option<String> {
    if error.downcast_ref().is_some_and(is_timeout) {
        return Some(NO_QUORUM.to_owned());
    }
    let is_selected = invocation.names_cluster()
        || !invocation.files.is_empty()
        || !invocation.set.is_empty()
        || invocation.is_offline
        || inputs.variable(CONTEXT_VARIABLE).is_some();
    let contexts = context_names(inputs);
    let names = contexts.iter().take(MAX_CONTEXTS).map(String::as_str);
    let names = Vec::from_iter(names).join(", ");
    let has_file = inputs.exists(Path::new(NODE_FILE));
    let next_step = match (invocation.kind, invocation.contexts.first()) {
        (_, Some(name)) if !contexts.is_empty() && !contexts.contains(name) => {
            return Some(format!("the existing contexts are: {names}"));
        }
        _ if is_selected => return None,
        // A broker's refusal shows that the default address is in use.
        (Kind::Client, _) if !is_unreachable(error) => return None,
        (Kind::Client | Kind::RunningNode, _) if !contexts.is_empty() => {
            format!("add --context with one of these names: {names}")
        }
        (Kind::RunningNode, _) if has_file => {
            format!("for the node in this directory, add {NODE_FILE}")
        }
        _ => return None,
    };
    Some(format!(
        "no cluster was selected, so the command has used the default address; {next_step}"
    ))
}

fn is_unreachable(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Connection { .. }))
}

fn is_timeout(error: &ClientError) -> bool {
    matches!(error, ClientError::Silent { .. })
        || matches!(error, ClientError::Connection { error: ConnectionError::Io(io), .. } if io.kind() == ErrorKind::TimedOut)
}

fn context_names(inputs: &dyn Inputs) -> Vec<String> {
    let entries = contexts_dir(inputs).and_then(|dir| std::fs::read_dir(dir).ok());
    let names = entries.into_iter().flatten().flatten().filter_map(|entry| {
        Some(
            entry
                .file_name()
                .to_str()?
                .strip_suffix(".properties")?
                .to_owned(),
        )
    });
    let mut names = Vec::from_iter(names);
    names.sort();
    names
}
