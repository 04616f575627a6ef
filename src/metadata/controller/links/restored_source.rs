//! Lets a mirror topic continue after its source topic was restored, which gives that topic a new id.

use minicbor::{Decode, Encode};

use super::{LinkRecord, Trouble, mirrored};
use crate::command::{ApiError, Command};
use crate::image::MetadataImage;
use crate::records::Record;
use dohle_base::types::TopicId;

/// The sender has checked that the source topic `to` has all the batches that were mirrored from `from`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct FollowRestore {
    #[n(0)]
    pub topic: String,
    #[n(1)]
    pub from: TopicId,
    #[n(2)]
    pub to: TopicId,
}

impl FollowRestore {
    /// The controller replies with `Reply::Done`.
    pub fn to_command(&self) -> Command {
        Command::FollowRestore(self.clone())
    }

    pub(crate) fn decide(&self, image: &MetadataImage) -> Result<Vec<Record>, ApiError> {
        let mut linked = (**mirrored(image, &self.topic)?.0).clone();
        if linked.source_id != self.from {
            return Ok(Vec::new());
        }
        linked.source_id = self.to;
        linked
            .troubles
            .retain(|known| known.trouble != Trouble::MadeAgain);
        Ok(vec![Record::Link(LinkRecord::Topic(linked))])
    }
}
