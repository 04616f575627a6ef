//! The object store. Every leader always has something to upload, and does so once its `Proof` allows it.

use super::cluster::Cluster;
use super::procedures::MachineId;
use super::runs::Mutation;
use crate::runner::count;
use dohle_base::config::scope;
use dohle_base::state_machine::Tick;
use dohle_controller::vetting::store::{self, StoreCheck};
use dohle_tiered_logic::sharing::{self, Proof, Reader, Verdict};

pub(super) const STORE: &str =
    "remote.log.storage.system.enable=true remote.log.storage.url=file:///share";
/// How long after its start a process cannot read the store.
const STARTUP_MS: u64 = 1_000;

pub(super) struct StoreClient {
    pub is_mounted: bool,
    is_reported: bool,
    started_at: u64,
    proof: Proof,
    /// When the probe that awaits a verdict was written.
    written: Option<Tick>,
}

impl StoreClient {
    pub fn new(is_mounted: bool, now: u64) -> Self {
        Self {
            is_mounted,
            is_reported: false,
            started_at: now,
            proof: Proof::default(),
            written: None,
        }
    }
}

impl Cluster {
    /// The store of a process that is ready to read it.
    fn store_of(&self, reader: &Reader) -> Option<&StoreClient> {
        let store = &self.running(reader.0)?.store;
        (self.now >= store.started_at + STARTUP_MS).then_some(store)
    }

    pub fn report_store(&mut self, at: MachineId) {
        let node = self.process(at).node;
        if self.process(at).store.is_reported {
            return;
        }
        let readers = sharing::readers(&self.image, node, scope::STORE);
        let finds = |reader| self.store_of(reader).is_some_and(|store| store.is_mounted);
        let (error, others) = ("not found", &Vec::from_iter(readers.iter().map(finds)));
        let check =
            match self.process(at).store.is_mounted || self.mutation == Mutation::TrustEveryStore {
                true => StoreCheck::Passed,
                false => StoreCheck::Failed { error, others },
            };
        match store::report(&self.image, node, check) {
            Some(command) => drop(self.submit(command)),
            None => self.process(at).store.is_reported = matches!(check, StoreCheck::Passed),
        }
    }

    pub fn upload(&mut self, at: MachineId) {
        let (node, now) = (self.process(at).node, Tick(self.now));
        if !self
            .partitions()
            .into_iter()
            .any(|one| self.state(one).leader == node)
        {
            return;
        }
        let (readers, is_mounted) = (
            sharing::readers(&self.image, node, scope::STORE),
            self.process(at).store.is_mounted,
        );
        let read = |reader: &Reader| {
            let theirs = self.store_of(reader);
            (*reader, theirs.map(|store| store.is_mounted && is_mounted))
        };
        let reads = Vec::from_iter(readers.iter().map(read));
        let ignores_silence = self.mutation == Mutation::UploadWithoutResponse;
        let store = &mut self.process(at).store;
        if store.proof.is_due(&readers, now) {
            let written = store.written.take().unwrap_or(now);
            match store.proof.on_reads(&reads, written, now) {
                Ok(Verdict::Write) => {}
                Ok(Verdict::AskAgain) if ignores_silence => {}
                Ok(Verdict::AskAgain) => return store.written = Some(written),
                Err(_) => return count("refused uploads", 1),
            }
        }
        if !is_mounted && !readers.is_empty() {
            self.misdirected.insert(node);
        }
    }
}
