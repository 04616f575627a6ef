//! Decides whether the broker that a request was sent to can still respond. Pure: `metadata/driver/peers/broker_pool.rs` polls this while it waits.
//!
//! A request goes to one broker process, identified by its broker epoch. A broker that is shutting down keeps responding until it is
//! fenced, and still leads the partitions that no other broker has taken over.

use crate::image::MetadataImage;
use dohle_base::types::{NodeId, Zxid};

/// How often to check whether the target broker is still alive.
pub const POLL_INTERVAL_MS: u64 = 100;

/// The broker process to which a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestTarget {
    id: NodeId,
    /// `None` if the broker was already unavailable when the request was sent.
    epoch: Option<Zxid>,
}

impl RequestTarget {
    pub fn of(image: &MetadataImage, id: NodeId) -> Self {
        let broker = image.broker(id).filter(|broker| !broker.fenced);
        let epoch = broker.map(|broker| broker.epoch);
        Self { id, epoch }
    }

    /// False if the broker is fenced or has restarted. The request must then go to another broker.
    pub fn is_live(self, image: &MetadataImage) -> bool {
        self.epoch.is_some() && Self::of(image, self.id) == self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ChangeBroker, Command};
    use crate::testing::{cluster_of, fence, restarted, run};

    #[test]
    fn a_broker_answers_until_it_is_fenced_or_another_process() {
        let mut image = cluster_of(&[(1, None), (2, None)]);
        let [first, second, unknown] = [1, 2, 3].map(|id| RequestTarget::of(&image, NodeId(id)));
        let stops = ChangeBroker {
            in_controlled_shutdown: Some(true),
            ..ChangeBroker::new(NodeId(2), image.broker(NodeId(2)).unwrap().epoch)
        };
        run(&mut image, Command::ChangeBroker(stops));
        assert!(!image.is_active(NodeId(2)));
        assert!(second.is_live(&image));
        fence(&mut image, 2);
        assert!(!second.is_live(&image));
        assert!(!RequestTarget::of(&image, NodeId(2)).is_live(&image));
        assert!(!unknown.is_live(&image));

        assert!(first.is_live(&image));
        let directories = image.broker(NodeId(1)).unwrap().directories.clone();
        restarted(&mut image, 1, directories);
        assert!(!first.is_live(&image));
        assert!(RequestTarget::of(&image, NodeId(1)).is_live(&image));
    }
}
