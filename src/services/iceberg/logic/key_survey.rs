//! Collects the facts about a table's keys that their hashes do not keep.

use serde::{Deserialize, Serialize};

use crate::environment::KeyPartitioner;
use crate::key_changes::key_hash;

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct KeySurvey {
    /// One bit for each of `Host::partitioners` that would have sent some key to another partition.
    ruled_out: u32,
    /// A hash of the first key schema.
    schema: Option<u32>,
    pub has_several_schemas: bool,
}

impl KeySurvey {
    /// `counts` has the partition counts that the producer may have seen.
    pub(crate) fn add_placement(
        &mut self,
        partitioners: &[KeyPartitioner],
        counts: &[i32],
        key: &[u8],
        partition: i32,
    ) {
        for (bit, partitioner) in partitioners.iter().enumerate() {
            if self.ruled_out & (1 << bit) == 0
                && !counts
                    .iter()
                    .rev()
                    .any(|count| partitioner(key, *count).is_none_or(|found| found == partition))
            {
                self.ruled_out |= 1 << bit;
            }
        }
    }

    pub(crate) fn add_schema(&mut self, schema: Option<&[u8]>) {
        self.add_all(Self {
            schema: schema.map(|bytes| key_hash(0, bytes) as u32),
            ..Self::default()
        });
    }

    pub(crate) fn add_all(&mut self, other: Self) {
        self.ruled_out |= other.ruled_out;
        self.has_several_schemas |=
            other.has_several_schemas || self.schema.zip(other.schema).is_some_and(|(a, b)| a != b);
        self.schema = self.schema.or(other.schema);
    }

    /// Whether one partitioner accounts for all keys. A key then changes its partition only with the partition count.
    pub(crate) fn is_hashed(self, partitioners: &[KeyPartitioner]) -> bool {
        (self.ruled_out.count_ones() as usize) < partitioners.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_randomly_placed_key_rules_out_no_partitioner() {
        let partitioners: [KeyPartitioner; 1] = [|key, _| (!key.is_empty()).then_some(0)];
        let mut survey = KeySurvey::default();
        for (key, is_hashed) in [("", true), ("k", false)] {
            survey.add_placement(&partitioners, &[3], key.as_bytes(), 2);
            assert_eq!(survey.is_hashed(&partitioners), is_hashed);
        }
    }
}
