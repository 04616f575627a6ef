//! Short forms of methods, for tests.

use crate::peer::Peer;
use crate::reconfig::{AbsentVoter, Change, ReconfigError, VoterChangeError};
use dohle_base::types::Zxid;

impl Peer {
    /// Like `change_voters`. If the change would cost the quorum, the error is `NotUpToDate` with a voter that does not count.
    pub fn reconfigure(&mut self, change: Change) -> Result<Zxid, ReconfigError> {
        self.change_voters(change).map_err(|error| match error {
            VoterChangeError::Invalid(error) => error,
            VoterChangeError::NoQuorum { absent, .. } => match absent.first() {
                Some(AbsentVoter::Silent(node) | AbsentVoter::OtherDisk(node)) => {
                    ReconfigError::NotUpToDate(*node)
                }
                None => ReconfigError::NotLeading,
            },
        })
    }
}
