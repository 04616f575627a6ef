//! The metadata format, which tells the kinds of commands and records that a node can read.
//!
//! A node skips unknown fields, but cannot read unknown kinds. Each broker therefore registers its format, and a new kind may be used only if
//! `cluster_format` has reached the format that adds it.

use crate::image::MetadataImage;

/// The format that every running node can read. A registration with a lower one belongs to a process that has stopped.
pub(crate) const OLDEST: u32 = 11;
/// The newest format that this node can read.
pub const NEWEST: u32 = 11;

impl MetadataImage {
    /// The newest format that every broker can read. A dedicated controller has no registration, and announces its format to its peers instead.
    pub fn cluster_format(&self) -> u32 {
        let formats = self.brokers().map(|broker| broker.reads.max(OLDEST));
        formats.min().unwrap_or(OLDEST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, RegisterBroker};
    use crate::testing::{cluster_of, registration, run};

    #[test]
    fn the_cluster_format_is_the_lowest_that_a_running_broker_can_have() {
        let mut image = cluster_of(&[]);
        for (id, reads, expected) in [(1, Some(13), 13), (2, Some(12), 12), (3, None, OLDEST)] {
            let broker = RegisterBroker {
                reads,
                ..registration(id, None)
            };
            run(&mut image, Command::RegisterBroker(broker));
            assert_eq!(image.cluster_format(), expected);
        }
    }
}
