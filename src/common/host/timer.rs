//! A timer for frequent waits that rarely time out.

use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

/// Stays registered between waits, so its task may be woken once without a reason. A new short timer would interrupt the runtime's `epoll_wait`,
/// which costs two system calls. Postponing a registered timer costs one atomic operation.
#[derive(Debug, Default)]
pub struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Cancel safe.
    pub async fn sleep_until(&mut self, deadline: Instant) {
        let sleep = self
            .0
            .get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        sleep.as_mut().reset(deadline);
        sleep.await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_the_latest_deadline_counts() {
        let (mut timer, hour) = (Timer::default(), Duration::from_secs(3600));
        for _ in 0..2 {
            assert!(
                timer
                    .sleep_until(Instant::now() + hour)
                    .now_or_never()
                    .is_none()
            );
            timer.sleep_until(Instant::now()).await;
        }
    }
}
