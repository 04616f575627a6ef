//! Argument parsing and result reporting for the long-running test commands.

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use serde::Serialize;

/// Calls `take` with each argument's name and a function that reads its value. Fails if `take` does not recognize the name.
pub fn arguments(
    usage: &'static str,
    mut take: impl FnMut(&str, &mut dyn FnMut() -> Result<String>) -> Result<bool>,
) -> Result<()> {
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        if !take(&arg, &mut || args.next().context(usage))? {
            bail!(usage);
        }
    }
    Ok(())
}

/// Prints the summary as JSON to stdout. A failure is reported on stderr and in the exit code.
pub fn outcome(summary: &impl Serialize, found: Result<()>) -> Result<ExitCode> {
    println!("{}", serde_json::to_string(summary)?);
    Ok(match found {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    })
}
