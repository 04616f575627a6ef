//! Collects what an audited request changes, so that its event can show the old and the new values.
//!
//! The code that records the event runs the request in `Trail::follow`. `Node::submit` then compares the metadata before and after each command.
//! Outside a trail, the functions of this module compare nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::audit_subjects::Subject;
use dohle_audit_events::changes::{Changes, Resource, State};
use dohle_base::cold::CollectMap;
use dohle_base::logging::LogLevels;
use dohle_controller::command::Command;
use dohle_controller::image::MetadataImage;
use dohle_metadata_driver::zab_peer::MetadataHandle;

tokio::task_local! {
    static CURRENT: Trail;
}

#[derive(Clone, Default)]
pub struct Trail(Arc<Mutex<Changes>>);

impl Trail {
    pub fn follow<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    pub fn compare(&self, resource: Resource, before: &State, after: &State) {
        self.0.lock().compare(resource, before, after);
    }

    /// Ensures that the request is recorded, even if no comparison shows a difference.
    pub fn mark_uncertain(&self) {
        self.0.lock().is_uncertain = true;
    }

    pub fn take(&self) -> Changes {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Compares a part of the metadata between its creation and its drop.
pub struct Watch<'a> {
    trail: Trail,
    metadata: &'a MetadataHandle,
    before: Arc<MetadataImage>,
    subjects: BTreeSet<Subject>,
}

impl<'a> Watch<'a> {
    pub fn command(metadata: &'a MetadataHandle, command: &Command) -> Option<Self> {
        Self::new(metadata, |image| Subject::of_command(image, command))
    }

    /// For a change that another task submits.
    pub fn topic(metadata: &'a MetadataHandle, name: &str) -> Option<Self> {
        let watch = Self::new(metadata, |_| vec![Subject::Topic(name.to_owned())])?;
        watch.trail.mark_uncertain();
        Some(watch)
    }

    /// Like `topic`, for the replicas of all its partitions.
    pub fn replicas(metadata: &'a MetadataHandle, name: &str) -> Option<Self> {
        let watch = Self::new(metadata, |image| {
            let partitions = image
                .topic(name)
                .into_iter()
                .flat_map(|topic| topic.partitions());
            partitions
                .map(|(index, _)| Subject::Partition(name.to_owned(), index))
                .collect()
        })?;
        watch.trail.mark_uncertain();
        Some(watch)
    }

    fn new(
        metadata: &'a MetadataHandle,
        subjects: impl FnOnce(&MetadataImage) -> Vec<Subject>,
    ) -> Option<Self> {
        let (trail, before) = (Trail::current()?, metadata.image());
        let subjects = subjects(&before).into_iter().collect_set();
        Some(Self {
            trail,
            metadata,
            before,
            subjects,
        })
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let (before, after) = (&self.before, self.metadata.image());
        // Of two proposals, one could have undone the other.
        if self.subjects.is_empty() || after.applied().0.saturating_sub(before.applied().0) > 1 {
            self.trail.mark_uncertain();
        }
        for subject in &self.subjects {
            self.trail.compare(
                subject.resource(),
                &subject.state(before),
                &subject.state(&after),
            );
        }
    }
}

/// Notes the effect of `change` on a logger. The request is always recorded, because it may replace an inherited level with the same one.
pub fn change_log_level<T>(levels: &LogLevels, logger: &str, change: impl FnOnce() -> T) -> T {
    let Some(trail) = Trail::current() else {
        return change();
    };
    let state = || {
        let mut state = State::default();
        if let Some(level) = levels.loggers().get(logger) {
            state.set(logger, level);
        }
        state
    };
    let (before, outcome) = (state(), change());
    trail.compare(("BROKER_LOGGER", String::new()), &before, &state());
    trail.mark_uncertain();
    outcome
}
