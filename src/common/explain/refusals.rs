//! Leaders that refuse clients although the metadata names them. A broker lists its own in a tagged field of DescribeCluster, as JSON.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The tagged field. A request has a topic name, or is empty for all topics. The response is a list of `RefusingLeader`.
pub const TAG: i32 = 9436;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusingLeader {
    pub topic: String,
    pub partition: i32,
    /// The name of the Kafka error that clients get.
    pub error: String,
    pub reason: String,
    /// Only producers are refused.
    pub serves_consumers: bool,
}

impl fmt::Display for RefusingLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let refused = match self.serves_consumers {
            true => "producers",
            false => "clients",
        };
        write!(f, "{refused} get {}: {}", self.error, self.reason)
    }
}
