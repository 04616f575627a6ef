//! The topics whose records a restored topic continues. Tables and other clusters' mirrors know a topic by its id, and follow it by this record.

use minicbor::{Decode, Encode};

use crate::image::MetadataImage;
use crate::records::services::ServiceRecord;
use dohle_base::types::{Offset, TopicId};

/// A follower that has missed more restores of one topic needs an operator.
const MAX_ANCESTORS: usize = 8;

/// The records of one partition that a restored topic has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Inheritance {
    /// Their end in the earlier topic.
    #[n(0)]
    pub end: Offset,
    /// Added to their offsets.
    #[n(1)]
    pub shift: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Ancestor {
    #[n(0)]
    pub id: TopicId,
    #[n(1)]
    pub partitions: Vec<Inheritance>,
    /// The batches have their original offsets and leader epochs.
    #[n(2)]
    pub is_identical: bool,
}

/// The key is the id of the restored topic. The nearest ancestors come first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Lineage(#[n(0)] pub Vec<Ancestor>);

impl ServiceRecord for Lineage {
    const NAME: &'static str = "restored.from";
    type Key = TopicId;
}

impl Lineage {
    pub fn of(image: &MetadataImage, topic: TopicId) -> Self {
        image
            .service_record(&topic)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// Adds the ancestors of `parents`, as far as those have passed their records on.
    pub fn with_ancestors(image: &MetadataImage, parents: Vec<Ancestor>) -> Self {
        let mut all = parents.clone();
        for parent in &parents {
            let earlier = Self::of(image, parent.id).0.into_iter();
            all.extend(earlier.map(|ancestor| ancestor.through(parent)));
        }
        all.truncate(MAX_ANCESTORS);
        Self(all)
    }

    pub fn ancestor(&self, id: TopicId) -> Option<&Ancestor> {
        self.0.iter().find(|ancestor| ancestor.id == id)
    }
}

impl Ancestor {
    fn through(self, parent: &Self) -> Self {
        let both = self.partitions.iter().zip(&parent.partitions);
        let partitions = both.map(|(own, parent)| Inheritance {
            end: own.end.min(parent.end.plus(-own.shift)),
            shift: own.shift + parent.shift,
        });
        Self {
            id: self.id,
            partitions: partitions.collect(),
            is_identical: self.is_identical && parent.is_identical,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster_of, commit};

    fn ancestor(id: u128, end: i64, shift: i64) -> Ancestor {
        let end = Offset(end);
        Ancestor {
            id: TopicId(uuid::Uuid::from_u128(id)),
            partitions: vec![Inheritance { end, shift }],
            is_identical: shift == 0,
        }
    }

    #[test]
    fn a_second_restore_continues_what_it_has_of_the_first() {
        let mut image = cluster_of(&[(1, None)]);
        let (first, parent) = (
            vec![ancestor(1, 100, 0), ancestor(2, 30, 100)],
            ancestor(3, 110, 0),
        );
        commit(
            &mut image,
            &[Lineage::to_record(&parent.id, Some(&Lineage(first)))],
        );
        let second = Lineage::with_ancestors(&image, vec![parent.clone()]);
        assert_eq!(
            second.0,
            [parent, ancestor(1, 100, 0), ancestor(2, 10, 100)]
        );
    }
}
