//! `dohle completions` and `dohle man-pages`: generates shell completions and man pages from the command definitions.

use std::path::Path;

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;

use super::{Cli, print_text};

fn command() -> Command {
    Cli::command().name("dohle")
}

pub fn completions(shell: Shell) -> Result<(), String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "dohle", &mut script);
    print_text(&String::from_utf8_lossy(&script));
    Ok(())
}

/// `dohle.1` and one page for each command.
pub fn man_pages(dir: &Path) -> Result<(), String> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command(), dir))
        .map_err(|error| format!("{}: {error}", dir.display()))
}
