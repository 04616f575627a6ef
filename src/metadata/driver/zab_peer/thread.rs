//! The metadata thread, which runs the driver and the peer connections on a runtime of its own.

use std::thread::JoinHandle;

use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot, watch};

use super::driver::Driver;
use super::{DriverRequest, Message, State};
use crate::zab_link::{LinkError, LinkOptions};

pub(super) struct Channels {
    /// `None` for a node without peer connections.
    pub links: Option<LinkOptions>,
    pub events: mpsc::Sender<Message>,
    pub messages: mpsc::Receiver<Message>,
    pub incoming: mpsc::Receiver<DriverRequest>,
    /// Reports whether the peer connections have started.
    pub linked_sender: oneshot::Sender<Result<(), LinkError>>,
    pub state_sender: watch::Sender<State>,
}

pub(super) fn start(
    runtime: Runtime,
    driver: Driver,
    channels: Channels,
) -> std::io::Result<JoinHandle<()>> {
    let (thread, supervisor) = (
        std::thread::Builder::new().name("zab-peer".into()),
        driver.io.supervisor.clone(),
    );
    thread.spawn(move || supervisor.run_until_done("metadata", || run(runtime, driver, channels)))
}

fn run(runtime: Runtime, mut driver: Driver, channels: Channels) {
    let Channels {
        links,
        events,
        messages,
        incoming,
        linked_sender,
        state_sender,
    } = channels;
    if let Some(links) = links
        && let Err(error) = runtime.block_on(driver.link(links, events))
    {
        // Release the directory before reporting the error.
        drop(driver);
        // Here and below, the caller may have stopped waiting.
        let _ = linked_sender.send(Err(error));
        return;
    }
    let _ = linked_sender.send(Ok(()));
    // Run the driver as a task, like the connection tasks that wake it. If it were the future passed to `block_on`, tokio would poll all
    // sockets each time before resuming it.
    let supervisor = driver.io.supervisor.clone();
    let served = runtime.spawn(supervisor.until_done("metadata", async move {
        let ended = driver.run(messages, incoming).await;
        // The node cannot continue, and the tasks that depend on the metadata now return.
        driver.io.supervisor.begin_shutdown();
        driver.unlink().await;
        (driver, ended)
    }));
    let Ok((driver, ended)) = runtime.block_on(served) else {
        // The supervisor has reported the panic.
        return;
    };
    // Do not wait for pending DNS lookups.
    runtime.shutdown_background();
    let ended = match ended {
        Ok(()) => State::Closed,
        Err(error) => {
            dohle_base::error!("metadata thread failed: {error}");
            State::Failed(error.to_string().into())
        }
    };
    // Finish the queued writes before announcing the exit.
    drop(driver);
    // There may be no receiver left.
    let _ = state_sender.send(ended);
}
