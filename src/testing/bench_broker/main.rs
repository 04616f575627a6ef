//! A broker without services or commands, for the edit-and-measure loop of `benches/README.md`.
//!
//! It accepts `--set NAME=VALUE`, and stops cleanly on SIGTERM.

use std::error::Error;

use tokio::signal::unix::{SignalKind, signal};

fn main() -> Result<(), Box<dyn Error>> {
    let mut settings = Vec::new();
    let mut arguments = std::env::args().skip(1);
    while let Some(flag) = arguments.next() {
        match (flag.as_str(), arguments.next()) {
            ("--set", Some(setting)) => settings.push(setting),
            _ => return Err("usage: [--set NAME=VALUE]...".into()),
        }
    }
    let config = dohle_base::config::load(None, &settings)?;
    let log_levels = dohle_base::logging::init(&config.log_level, config.log_format)?;
    let runtime = dohle_node::build(usize::try_from(config.worker_threads).unwrap_or(0))?;
    let outcome = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let broker = dohle_assembly::start(config, log_levels).await?;
        terminate.recv().await;
        broker.stop().await?;
        Ok(())
    });
    runtime.shutdown_background();
    outcome
}
