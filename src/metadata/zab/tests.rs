//! Transcripts of each phase of the state machine, and known bugs of other implementations.

use super::*;
use crate::testing::*;

mod alone;
mod broadcast;
mod bugs;
mod chaos;
mod election;
mod founding;
mod reconfiguration;
mod synchronization;
