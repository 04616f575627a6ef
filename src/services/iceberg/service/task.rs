//! Moves work between the main runtime and the tables' runtime.

use std::any::Any;

use dohle_host::task::boxed;
use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use tokio::runtime::Handle;
use tokio::task::JoinError;

/// Like `Handle::spawn`: the work starts immediately, and continues if the returned future is dropped.
///
/// The output is boxed, because tokio's task code is compiled again for every output type.
pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, Result<T, JoinError>> {
    let erased = work.map(|output| -> Box<dyn Any + Send> { Box::new(output) });
    let task = runtime.spawn(boxed(erased));
    Box::pin(task.map_ok(|output| match output.downcast::<T>() {
        Ok(output) => *output,
        Err(_) => unreachable!("the task returns a `T`"),
    }))
}
