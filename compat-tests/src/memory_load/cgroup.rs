//! A memory cgroup (v1 or v2) for one broker.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::paths;

pub struct Cgroup {
    pub dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    /// The default parent is this process's v1 cgroup. In v2, a cgroup with processes cannot have children with limits.
    pub fn create(parent: Option<&Path>, limit_bytes: u64) -> Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let own = own.lines().find_map(|line| line.split_once(":memory:/"));
        let own = own.map(|(_, path)| Path::new("/sys/fs/cgroup/memory").join(path));
        let parent = parent
            .or(own.as_deref())
            .context("with cgroup v2, pass a delegated cgroup as --cgroup")?;
        let dir = parent.join(paths::unique("dohle"));
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let cgroup = Self {
            is_v1: dir.join("memory.limit_in_bytes").exists(),
            dir,
        };
        let set = |file: &str, bytes: u64| fs::write(cgroup.dir.join(file), bytes.to_string());
        if cgroup.is_v1 {
            set("memory.limit_in_bytes", limit_bytes)?;
            // v1 counts socket buffers separately, and only if they have a limit. This one is never reached.
            set("memory.kmem.tcp.limit_in_bytes", 1 << 40)?;
        } else {
            set("memory.max", limit_bytes)?;
        }
        Ok(cgroup)
    }

    /// Moves a process here. Its earlier allocations stay in its old cgroup.
    pub fn add(&self, process_id: u32) -> std::io::Result<()> {
        fs::write(self.dir.join("cgroup.procs"), process_id.to_string())
    }

    /// The bytes of anonymous memory, and of socket buffers.
    pub fn usage(&self) -> Result<(u64, u64)> {
        let read = |file: &str, key: &str| -> Result<u64> {
            let text = fs::read_to_string(self.dir.join(file))?;
            Ok(text
                .lines()
                .find_map(|line| line.strip_prefix(key))
                .with_context(|| format!("no {key}in {file}"))?
                .parse()?)
        };
        Ok(match self.is_v1 {
            true => (
                read("memory.stat", "rss ")?,
                read("memory.kmem.tcp.usage_in_bytes", "")?,
            ),
            false => (read("memory.stat", "anon ")?, read("memory.stat", "sock ")?),
        })
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}
