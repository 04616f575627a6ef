//! Tasks that share one copy of tokio's task code, which is otherwise compiled again for every future or closure type.
//!
//! They cost extra allocations, so the path of a produce or fetch uses tokio directly.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use tokio::task::{JoinError, JoinHandle};

pub(crate) type AnyOutput = Box<dyn Any + Send>;

pub(crate) fn downcast<T: 'static>(output: AnyOutput) -> T {
    match output.downcast::<T>() {
        Ok(output) => *output,
        Err(_) => unreachable!("the task returns a `T`"),
    }
}

/// Erases the type of a future that is about to be spawned.
pub fn boxed<T>(
    future: impl Future<Output = T> + Send + 'static,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

/// Like `tokio::task::spawn_blocking`: the work starts immediately, and continues if the returned task is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    BlockingTask {
        handle: spawn_erased(Box::new(move || -> AnyOutput { Box::new(work()) })),
        downcast: downcast::<T>,
    }
}

fn spawn_erased(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(work)
}

#[derive(Debug)]
pub struct BlockingTask<T> {
    handle: JoinHandle<AnyOutput>,
    downcast: fn(AnyOutput) -> T,
}

impl<T> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.handle).poll(cx).map_ok(self.downcast)
    }
}

/// Waits for a rare event, such as a shutdown, in a task that is polled often. A poll of `event` takes a lock, so it is repeated only if `has_happened`
/// returns true.
pub async fn wait_for_rare<F: Future>(event: F, has_happened: impl Fn() -> bool) -> F::Output {
    // Without its budget, the future would not register the waker.
    let mut event = std::pin::pin!(tokio::task::coop::unconstrained(event));
    let mut registered: Option<Waker> = None;
    std::future::poll_fn(|cx| {
        let is_known = |waker: &Waker| waker.will_wake(cx.waker());
        if registered.as_ref().is_some_and(is_known) && !has_happened() {
            return Poll::Pending;
        }
        registered = Some(cx.waker().clone());
        event.as_mut().poll(cx)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blocking_task_returns_its_output_or_its_panic() {
        assert_eq!(spawn_blocking(|| 7).await.unwrap(), 7);
        let failed = spawn_blocking(|| -> u8 { panic!("expected by the test") });
        assert!(failed.await.unwrap_err().is_panic());
    }
}
