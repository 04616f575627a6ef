//! The object store of a run: a directory, or MinIO behind slow links.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use super::plan::{Feature, Plan};
use crate::object_stores::Store;
use crate::object_stores::proxy::{Mode, Proxy};

const LATENCY: Duration = Duration::from_millis(15);
const BYTES_PER_SECOND: u64 = 4 << 20;

pub enum ObjectStore {
    Directory(PathBuf),
    S3 {
        server: Store,
        /// The link of a restore beside the cluster. It can stall while the cluster's backup advances.
        rehearsal_link: Proxy,
    },
}

impl ObjectStore {
    pub fn start(plan: &Plan, dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        if !plan.has(Feature::S3) {
            return Ok(Self::Directory(dir.join("bucket")));
        }
        let server = Store::minio()?;
        let rehearsal_link = server.another_proxy()?;
        for link in [&server.proxy, &rehearsal_link] {
            link.set_delay(LATENCY);
            link.set_bandwidth(BYTES_PER_SECOND);
        }
        Ok(Self::S3 {
            server,
            rehearsal_link,
        })
    }

    /// The directory with the objects. Its subdirectories follow the objects' keys.
    pub fn dir(&self) -> PathBuf {
        match self {
            Self::Directory(dir) => dir.clone(),
            Self::S3 { server, .. } => server.minio_dir(),
        }
    }

    pub fn options(&self, is_rehearsal: bool) -> Vec<String> {
        match self {
            Self::Directory(dir) => {
                vec![format!("remote.log.storage.url=file://{}", dir.display())]
            }
            Self::S3 {
                server,
                rehearsal_link,
            } => {
                let link = if is_rehearsal {
                    rehearsal_link
                } else {
                    &server.proxy
                };
                let options = server.options(link.port).into_iter();
                options
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect()
            }
        }
    }

    pub fn rehearsal_link(&self) -> Option<&Proxy> {
        match self {
            Self::Directory(_) => None,
            Self::S3 { rehearsal_link, .. } => Some(rehearsal_link),
        }
    }

    pub fn begin_outage(&self) -> Result<()> {
        match self {
            Self::Directory(dir) => fs::rename(dir, dir.with_extension("away"))?,
            Self::S3 { server, .. } => server.proxy.set_mode(Mode::Refuse),
        }
        Ok(())
    }

    pub fn end_outage(&self) -> Result<()> {
        match self {
            Self::Directory(dir) => fs::rename(dir.with_extension("away"), dir)?,
            Self::S3 { server, .. } => server.proxy.set_mode(Mode::Forward),
        }
        Ok(())
    }

    /// The bytes on all links, in both directions. A directory cannot count them.
    pub fn transferred_bytes(&self) -> Option<u64> {
        let Self::S3 {
            server,
            rehearsal_link,
        } = self
        else {
            return None;
        };
        let counts = [server.proxy.counts(), rehearsal_link.counts()];
        Some(
            counts
                .iter()
                .map(|link| link.uploaded_bytes + link.downloaded_bytes)
                .sum(),
        )
    }
}
