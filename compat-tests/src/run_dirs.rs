//! Deletes the directories of brokers and clusters, except those of a failed test.
//!
//! A broker is dropped before its test's outcome is known, so the deletion waits for the end of the test.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow};

thread_local! {
    /// The directories that the test on this thread has finished with.
    static DISCARDED: RefCell<Option<Vec<PathBuf>>> = const { RefCell::new(None) };
}

static KEEPS_ALL: AtomicBool = AtomicBool::new(false);

/// From now on, keeps the directories that are discarded outside a test, such as those of the shared broker or of a long-running command.
pub fn keep_all() {
    KEEPS_ALL.store(true, Ordering::Relaxed);
}

pub fn discard(dir: &Path) {
    DISCARDED.with_borrow_mut(|discarded| match discarded {
        Some(dirs) => dirs.push(dir.to_owned()),
        None if KEEPS_ALL.load(Ordering::Relaxed) || std::thread::panicking() => {
            eprintln!("kept: {}", dir.display());
        }
        None => drop(fs::remove_dir_all(dir)),
    });
}

/// Runs a test. If it fails, its directories are kept, and the error lists them.
pub fn keeping_on_failure(test: impl FnOnce() -> Result<()>) -> Result<()> {
    DISCARDED.set(Some(Vec::new()));
    let outcome = test();
    let dirs = DISCARDED.take().unwrap_or_default();
    if let Err(error) = outcome {
        let kept = dirs.iter().map(|dir| format!("\nkept: {}", dir.display()));
        return Err(anyhow!("{error:#}{}", String::from_iter(kept)));
    }
    for dir in dirs {
        let _ = fs::remove_dir_all(dir);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;

    use super::*;

    #[test]
    fn only_a_failed_test_keeps_its_directories() {
        let parent = tempfile::tempdir().unwrap();
        let run = |name: &str, passes: bool| {
            let dir = parent.path().join(name);
            fs::create_dir(&dir).unwrap();
            let outcome = keeping_on_failure(|| {
                discard(&dir);
                ensure!(passes, "failed");
                Ok(())
            });
            (outcome, dir)
        };
        let (outcome, failed) = run("failed", false);
        let (_, later) = run("later", true);
        assert!(failed.exists() && !later.exists());
        let error = outcome.unwrap_err().to_string();
        assert_eq!(error, format!("failed\nkept: {}", failed.display()));
    }
}
