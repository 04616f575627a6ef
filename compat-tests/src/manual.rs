//! Tests the manual. The commands in the README and in each page of `docs/` run in order on simulated machines, and must print the
//! output that the page shows.

pub mod kafka_scripts;
mod machines;
mod page;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use self::kafka_scripts::Scripts;
use self::machines::Machines;
use self::page::{Block, CTRL_C, blocks, hosts};
use crate::scenarios::{Test, tools};
use crate::{binary, netns, paths};

/// Programs that pages use, but that may not be installed.
const PROGRAMS: &[&str] = &["curl", "kcat", "openssl", "keytool", "krb5kdc"];

/// A stub for `cargo`. The binary under test is already built, so `cargo run` only starts it.
const CARGO: &str = r#"#!/bin/sh
case "$1 $2" in "run ") exec dohle;; "run --") shift 2; exec dohle "$@";; install* | test*) exit 0;; esac
echo "cargo $*: not tried here" >&2; exit 1
"#;

/// Read-only commands. They are retried until their output matches the page.
const LOOKS: &[&str] = &[
    "--describe",
    "describe --status",
    "--list",
    "--verify",
    "dohle topics describe",
    "dohle status",
    "dohle cluster status",
    "dohle balance",
    "dohle health",
    "curl",
];
const LOOK_FOR: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The repository root.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The README and the pages of `docs/`, by their paths.
fn pages() -> Result<Vec<(String, String)>> {
    let mut files = vec![root().join("README.md")];
    for entry in fs::read_dir(root().join("docs"))? {
        files.push(entry?.path());
    }
    // The directory also holds images.
    files.retain(|file| file.extension().is_some_and(|extension| extension == "md"));
    files.sort();
    let pages = files.into_iter().map(|file| {
        let name = file.strip_prefix(root())?.display().to_string();
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {name}"))?;
        Ok((name, text))
    });
    pages.collect()
}

/// One test for each page that has commands.
pub fn listed() -> Vec<Test> {
    let pages = match pages() {
        Ok(pages) => pages,
        // An empty list would let the suite pass without testing the manual.
        Err(error) => {
            return vec![Test::new("manual::pages_are_readable", move |_| Err(error)).ours_only()];
        }
    };
    let tests = pages.into_iter().filter_map(|(name, text)| {
        // A page that cannot be parsed becomes a failing test.
        let typed = blocks(&text).map_or_else(|_| text.clone(), |blocks| typed(&blocks));
        if typed.is_empty() {
            return None;
        }
        let mut needed: Vec<&str> = PROGRAMS.to_vec();
        needed.retain(|program| typed.contains(&format!("{program} ")));
        if calls_scripts(&typed) {
            needed.extend(tools::NEEDS);
        }
        needed.push("ip");
        let title = format!("manual::{}", name.trim_end_matches(".md"));
        let mut test = Test::new(title, move |_| read(&name, &text))
            .needs(&needed)
            .ours_only();
        if test.missing.is_none() {
            test.forbidden = netns::forbidden();
        }
        Some(test)
    });
    tests.collect()
}

fn typed(blocks: &[(usize, Block)]) -> String {
    let typed = blocks.iter().filter_map(|(_, block)| match block {
        Block::Typed { commands, .. } => Some(commands.as_str()),
        _ => None,
    });
    typed.collect()
}

fn calls_scripts(typed: &str) -> bool {
    let mut names = kafka_scripts::NAMES.iter();
    names.any(|(name, _)| typed.contains(name))
}

/// Runs the commands of a page and checks their output.
fn read(name: &str, text: &str) -> Result<()> {
    let blocks = blocks(text).with_context(|| name.to_owned())?;
    let title = name.trim_end_matches(".md").replace('/', "-");
    let dir = paths::work_dir().join("run").join(paths::unique(&title));
    fs::create_dir_all(&dir)?;
    let programs = dir.join("programs");
    fs::create_dir(&programs)?;
    std::os::unix::fs::symlink(binary::dohle()?.canonicalize()?, programs.join("dohle"))?;
    machines::script(&programs, "cargo", CARGO)?;
    let mut machines = Machines::new(dir.clone(), hosts(&blocks), programs.clone())?;
    let scripts = calls_scripts(&typed(&blocks)).then(|| Scripts::put_into(&programs, &machines));
    let scripts = scripts.transpose()?;
    let outcome = read_on(&blocks, &mut machines)
        .and_then(|()| machines.stop())
        .with_context(|| format!("{name}: what was written is in {}", dir.display()));
    drop(scripts);
    drop(machines);
    crate::run_dirs::discard(&dir);
    outcome
}

fn read_on(blocks: &[(usize, Block)], machines: &mut Machines) -> Result<()> {
    let mut last = None;
    for (at, (line, block)) in blocks.iter().enumerate() {
        let outcome = match block {
            Block::Typed { on, commands } => {
                let shown = blocks.get(at + 1).and_then(|(_, next)| match next {
                    Block::Printed(shown) => Some(shown.as_str()),
                    _ => None,
                });
                let typed = type_all(machines, &machines.find(on), commands, shown);
                typed.map(|typed| last = typed)
            }
            Block::Printed(shown) => check(machines, last.as_ref(), shown),
            Block::Options { .. } => Ok(()),
        };
        outcome.with_context(|| format!("line {line}"))?;
    }
    Ok(())
}

/// The index of a machine, and a command that ran on it.
type Typed = (usize, String);

/// Runs a block and returns its last command.
fn type_all(
    machines: &mut Machines,
    on: &[usize],
    block: &str,
    shown: Option<&str>,
) -> Result<Option<Typed>> {
    // If the page shows an error, the last command must fail.
    let fails = shown.is_some_and(|shown| shown.lines().any(|line| line.starts_with("dohle: ")));
    // `dohle explain` has its own exit status for a problem.
    let has_problem = shown.is_some_and(|shown| shown.contains("  next: "));
    let commands = commands(block)?;
    let mut last = None;
    for (at, command) in commands.iter().enumerate() {
        if command.starts_with(CTRL_C) {
            on.iter()
                .try_for_each(|machine| machines.press_ctrl_c(*machine))?;
            continue;
        }
        let has_to_fail = fails && at + 1 == commands.len();
        for (machine, status) in on.iter().zip(machines.enter(on, command)?) {
            let is_expected = |status| match has_problem && command.starts_with("dohle explain") {
                true => status == 3,
                false => (status != 0) == has_to_fail,
            };
            if status.is_some_and(|status| !is_expected(status)) {
                let (text, _) = machines.last_words(*machine, "")?;
                bail!("{command}\nends with {status:?}:\n{text}");
            }
            last = Some((*machine, command.clone()));
        }
    }
    Ok(last)
}

/// Checks the last command's output against the page. A read-only command is retried until it matches.
fn check(machines: &mut Machines, last: Option<&Typed>, shown: &str) -> Result<()> {
    let (machine, command) = last.context("nothing was typed that could print this")?;
    let until = Instant::now() + LOOK_FOR;
    loop {
        let (text, is_shown) = machines.last_words(*machine, shown)?;
        if is_shown {
            return Ok(());
        }
        let looks = LOOKS.iter().any(|looks| command.contains(looks));
        if !looks || Instant::now() > until {
            bail!("{command}\nprints\n{text}\nand not\n{shown}");
        }
        std::thread::sleep(LOOK_EVERY);
        machines.enter(&[*machine], command)?;
    }
}

/// Splits a block into complete shell commands, which may span lines. Drops comments, except those that request Ctrl-C.
fn commands(block: &str) -> Result<Vec<String>> {
    let mut commands = Vec::new();
    let mut command = String::new();
    for line in block.lines() {
        if command.is_empty() && line.starts_with(CTRL_C) {
            commands.push(line.to_owned());
            continue;
        }
        if command.is_empty() && (line.trim().is_empty() || line.starts_with('#')) {
            continue;
        }
        command += line;
        if is_whole(&command)? {
            commands.push(std::mem::take(&mut command));
        } else {
            command.push('\n');
        }
    }
    ensure!(command.is_empty(), "this command has no end:\n{command}");
    Ok(commands)
}

/// Whether the command is complete, so that the shell would not wait for another line.
fn is_whole(command: &str) -> Result<bool> {
    if command.ends_with('\\') {
        return Ok(false);
    }
    let read = std::process::Command::new("bash")
        .args(["-n", "-c", command])
        .output()?;
    // An unterminated here-document causes only a warning.
    Ok(read.status.success() && read.stderr.is_empty())
}

#[cfg(test)]
mod tests;
