//! Tasks that share one copy of tokio's task code, which is otherwise compiled again for every future or closure type.
//!
//! They cost extra allocations, so the path of a produce or fetch uses tokio directly.

use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll};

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
