//! Shared by the tests of damaged files: the faults, stopping a node, and `dohle log` commands.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Context as _, Result};
use dohle_testkit::wait;
use rustix::process::Signal;

use crate::broker::run_dohle;
use crate::ensemble::{Cluster, Nodes as _};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Flipped,
    Truncated,
    Missing,
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::Flipped, Self::Truncated, Self::Missing];

    /// Flips a bit in the middle of the file, or truncates the file there. Returns false if there is nothing to damage.
    pub fn apply(self, path: &Path) -> Result<bool> {
        if path.is_dir() {
            fs::remove_dir_all(path)?;
            return Ok(true);
        }
        let Ok(bytes) = fs::read(path) else {
            return Ok(false);
        };
        // A preallocated file ends in zeroes that nothing reads.
        let used = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        match self {
            Self::Missing => fs::remove_file(path)?,
            _ if used == 0 => return Ok(false),
            Self::Flipped => flip(path, used / 2)?,
            Self::Truncated => fs::write(path, &bytes[..used / 2])?,
        }
        Ok(true)
    }
}

/// Keeps the modification time, as a failing disk would.
pub fn flip(path: &Path, position: usize) -> Result<()> {
    use std::os::unix::fs::FileExt as _;
    let file = fs::File::options().read(true).write(true).open(path)?;
    let (modified, mut byte) = (file.metadata()?.modified()?, [0]);
    file.read_exact_at(&mut byte, position as u64)?;
    file.write_all_at(&[byte[0] ^ 1], position as u64)?;
    Ok(file.set_modified(modified)?)
}

/// Flips a bit of `text` in the segment that has it, and returns that segment.
pub fn flip_text(folder: &Path, text: &str) -> Result<PathBuf> {
    for segment in files(folder, ".log") {
        let bytes = fs::read(&segment)?;
        if let Some(position) = bytes
            .windows(text.len())
            .position(|found| found == text.as_bytes())
        {
            flip(&segment, position)?;
            return Ok(segment);
        }
    }
    anyhow::bail!("no segment in {} has {text}", folder.display())
}

/// The files with `part` in their name, in order.
pub fn files(folder: &Path, part: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let matching = entries.filter(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.contains(part) && !name.ends_with(".deleted")
    });
    let mut paths: Vec<PathBuf> = matching.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

pub fn stop(cluster: &Cluster, node: u16, signal: Signal) -> Result<()> {
    let process = PathBuf::from(format!("/proc/{}", cluster.pid(node)?.as_raw_nonzero()));
    cluster.signal(node, signal)?;
    wait::soon("the node exits", || Ok(!process.exists()))
}

/// The result of a command.
pub struct Outcome {
    pub is_success: bool,
    pub text: String,
}

/// Whether a command succeeded, and its complete output.
pub fn outcome(output: &Output) -> Outcome {
    let text = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    Outcome {
        is_success: output.status.success(),
        text: text.concat(),
    }
}

/// Runs `dohle log …` with a node's options.
pub fn log_command(cluster: &Cluster, node: u16, words: &str) -> Result<Outcome> {
    let args = format!("log {words} --config dohle.toml");
    let args: Vec<String> = args.split(' ').map(str::to_owned).collect();
    Ok(outcome(&run_dohle(&cluster.node_dir(node), &args)?))
}

pub fn metric(metrics: &str, name: &str) -> Result<f64> {
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value
        .with_context(|| format!("no metric {name}"))?
        .parse()?)
}
