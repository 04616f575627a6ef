//! The public process key of a dedicated active controller, which has no broker registration to hold it.
//!
//! The controller needs the key to request load reports. Brokers accept it only while its node is the active controller.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::command::Command;
use crate::image::MetadataImage;
use crate::records::services::ServiceRecord;
use dohle_base::types::NodeId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ControllerKey {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub public_key: ByteVec,
}

impl ServiceRecord for ControllerKey {
    const NAME: &'static str = "controller.key";
    type Key = ();
}

impl ControllerKey {
    pub fn of(image: &MetadataImage, active_controller: NodeId) -> Option<Self> {
        let stored: Self = image.service_record(&()).ok()??;
        (stored.node == active_controller).then_some(stored)
    }

    /// The command that stores this key. `None` if it is stored already, or if the node is a broker.
    pub fn publish(&self, image: &MetadataImage) -> Option<Command> {
        let is_needed =
            image.broker(self.node).is_none() && Self::of(image, self.node).as_ref() != Some(self);
        is_needed.then(|| image.replace_service_record(&(), Some(self)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, run};

    #[test]
    fn only_the_latest_key_of_the_active_controller_is_valid() {
        let mut image = cluster_of(&[(1, None)]);
        let key = |node, byte: u8| ControllerKey {
            node: NodeId(node),
            public_key: vec![byte].into(),
        };
        assert_eq!(key(1, 1).publish(&image), None);
        for process in [key(7, 1), key(7, 2)] {
            let command = process.publish(&image).unwrap();
            run(&mut image, command);
            assert_eq!(process.publish(&image), None);
            assert_eq!(ControllerKey::of(&image, NodeId(7)), Some(process));
            assert_eq!(ControllerKey::of(&image, NodeId(8)), None);
        }
    }
}
