//! The steps that install a release or certificates on a machine, and their lasting effects.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use dohle_testkit::certificates::Authority;

use super::procedures::Release;
use super::trial::{MACHINES, Trial, lines};
use super::verdict::Effect;
use crate::binary;
use crate::swarm::node::Port;

/// The files that every machine has at the beginning.
const FIRST_FILES: &str = "peer-ca.pem=old-ca.pem peer.crt=old-{id}.crt peer.key=old-{id}.key";

pub fn older_binary() -> Result<PathBuf> {
    let path = std::env::var_os("DOHLE_OLDER_BIN");
    let path = path.context("DOHLE_OLDER_BIN=path names the older binary")?;
    fs::canonicalize(path).context("DOHLE_OLDER_BIN")
}

impl Trial<'_> {
    pub(super) fn install(&self, machine: u16, release: Release) -> Result<()> {
        let binary = match release {
            Release::Current => binary::dohle()?,
            Release::Older => older_binary()?,
        };
        self.cluster.with(machine, |node| node.binary = binary);
        Ok(())
    }

    /// Creates an old and a new CA in the cluster's directory, and a certificate from each for every machine.
    pub(super) fn create_peer_certificates(&self) -> Result<()> {
        let dir = &self.cluster.dir;
        for age in ["old", "new"] {
            let authority = Authority::create(&dir.join(format!("{age}-ca.pem")));
            for node in 1..=MACHINES {
                let host = self.cluster.at(Port::Ensemble, node).ip().to_string();
                let identity = authority.issue(&format!("node-{node}"), &[&host], 4000);
                let path = |extension| dir.join(format!("{age}-{node}.{extension}"));
                fs::write(path("crt"), identity.certificate.pem())?;
                fs::write(path("key"), identity.key.serialize_pem())?;
            }
        }
        (1..=MACHINES).try_for_each(|node| self.copy_files(node, FIRST_FILES))
    }

    pub(super) fn copy_files(&self, machine: u16, files: &'static str) -> Result<()> {
        let dir = self.cluster.with(machine, |node| node.dir.clone());
        for (name, sources) in lines(files) {
            let sources = sources.replace("{id}", &machine.to_string());
            let read = |source| fs::read_to_string(self.cluster.dir.join(source));
            let text: Result<String, _> = sources.split('+').map(read).collect();
            fs::write(dir.join(name), text?)?;
        }
        Ok(())
    }

    /// Whether the machine has the old CA and a certificate from it, or the new CA and a certificate from it, or a mixture (`None`).
    fn age_of_peer_files(&self, machine: u16) -> Option<&'static str> {
        let dir = self.cluster.with(machine, |node| node.dir.clone());
        let is_copy = |name, source: String| {
            fs::read(dir.join(name)).ok() == fs::read(self.cluster.dir.join(source)).ok()
        };
        ["old", "new"].into_iter().find(|age| {
            is_copy("peer-ca.pem", format!("{age}-ca.pem"))
                && is_copy("peer.crt", format!("{age}-{machine}.crt"))
        })
    }

    pub(super) fn unfinished_installations(&self, serving: &[u16]) -> Vec<Effect> {
        let mut effects = Vec::new();
        let ages = BTreeSet::from_iter(serving.iter().map(|node| self.age_of_peer_files(*node)));
        if ages.len() > 1 || ages.contains(&None) {
            let description = "the change of the CA is unfinished".to_owned();
            effects.push(Effect::new(description, &["ensemble.tls."]));
        }
        if BTreeSet::from_iter(serving.iter().map(|node| &self.binaries[node])).len() > 1 {
            let description = "the nodes run different releases".to_owned();
            effects.push(Effect::new(description, &["different releases"]));
        }
        effects
    }
}
