//! One semaphore per application.
//!
//! A first-in, first-out queue serves applications in turn if each waiter holds its application's only permit.
//! Each runtime has its own semaphores, so a paused broker of a test cluster cannot block the other brokers in its process.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Application;

#[derive(Debug)]
pub struct Permits {
    per_application: usize,
    /// Each semaphore with the number of its holders and waiters. The last of them removes the entry.
    semaphores: Mutex<BTreeMap<Application, (Arc<Semaphore>, usize)>>,
}

/// Released on drop.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    permits: &'static Permits,
    application: Application,
    granted: Option<OwnedSemaphorePermit>,
}

impl Permits {
    pub const fn new(per_application: usize) -> Self {
        Self {
            per_application,
            semaphores: Mutex::new(BTreeMap::new()),
        }
    }

    pub async fn acquire(&'static self, application: Application) -> Permit {
        let (mut permit, semaphore) = self.register(application);
        // The semaphore is never closed.
        permit.granted = semaphore.acquire_owned().await.ok();
        permit
    }

    pub fn try_acquire(&'static self, application: Application) -> Option<Permit> {
        let (mut permit, semaphore) = self.register(application);
        permit.granted = Some(semaphore.try_acquire_owned().ok()?);
        Some(permit)
    }

    fn register(&'static self, application: Application) -> (Permit, Arc<Semaphore>) {
        let application = application.part(Handle::try_current().ok().map(|runtime| runtime.id()));
        let semaphore = {
            let mut semaphores = self.semaphores.lock();
            let (semaphore, users) = semaphores
                .entry(application)
                .or_insert_with(|| (Arc::new(Semaphore::new(self.per_application)), 0));
            *users += 1;
            Arc::clone(semaphore)
        };
        let permit = Permit {
            permits: self,
            application,
            granted: None,
        };
        (permit, semaphore)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        drop(self.granted.take());
        let mut semaphores = self.permits.semaphores.lock();
        match semaphores.get_mut(&self.application) {
            Some((_, users)) if *users > 1 => *users -= 1,
            _ => drop(semaphores.remove(&self.application)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn numbered_instances_share_a_permit_and_leave_no_entry_behind() {
        static PERMITS: Permits = Permits::new(1);
        let acquire = |id| {
            PERMITS
                .acquire(Application::new([127, 0, 0, 1].into(), "", id))
                .now_or_never()
        };
        let permits = ["producer-1", "producer-2", "shop"].map(acquire);
        assert_eq!(permits.map(|permit| permit.is_some()), [true, false, true]);
        assert!(PERMITS.semaphores.lock().is_empty());
    }
}
