//! `dohle completions` and `dohle man-pages`: generates shell completions and man pages from the command definitions.

use std::path::Path;

use clap_complete::Shell;

use super::command_line::definition;
use super::print_text;

pub fn completions(shell: Shell) -> Result<(), String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition(), "dohle", &mut script);
    print_text(&String::from_utf8_lossy(&script));
    Ok(())
}

/// `dohle.1` and one page for each command.
pub fn man_pages(dir: &Path) -> Result<(), String> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(definition(), dir))
        .map_err(|error| format!("{}: {error}", dir.display()))
}
