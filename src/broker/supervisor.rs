//! Notifies systemd (`Type=notify`) when the node is ready, why it is still waiting, and when it is stopping.

use sd_notify::NotifyState;

/// Units that wait for this one begin now.
pub fn started(status: &str) {
    tell(&[NotifyState::Ready, NotifyState::Status(status)]);
}

pub fn stopping() {
    tell(&[NotifyState::Stopping, NotifyState::Status("stopping")]);
}

/// Nobody hears it where no supervisor asked to be told.
fn tell(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        dohle_base::warn!(%error, "cannot notify systemd of this node's state");
    }
}
