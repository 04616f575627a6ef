//! Reports a change of the key's schema where keys have a schema id, but are compared as bytes.
//!
//! That applies to an id in a header, and to a prefix that may be part of a plain binary key. Jobs and the key index sample one key per id,
//! and the committer decodes the samples. The result never affects a row, so the table does not wait for an unavailable registry.

use dohle_registry_formats::wire;
use serde::{Deserialize, Serialize};

use crate::drift::Drifts;
use crate::environment::Workers;
use crate::key_changes::key_hash;
use crate::rows::{KeyDecoder, SchemaId};

const MAX_SCHEMAS: usize = 64;
const MAX_SAMPLE_BYTES: usize = 4096;
const UNDECODED_PREFIX: &str = "the key's schema changed while keys were compared as bytes, so updates and deletes can miss older rows; if producers serialize keys with the registry, register their schema under the subject TOPIC-key, and rebuild the table. Never do so for plain binary keys";
const ID_IN_HEADER: &str = "the key's encoding changed, and keys with a schema id in a header are compared as bytes, so updates and deletes can miss older rows";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct KeySamples(Vec<Sample>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Sample {
    /// The schema id, or the end of a GUID.
    id: u32,
    is_in_header: bool,
    /// A key with its id as a prefix. Empty once it is resolved.
    key: Vec<u8>,
    last_ms: i64,
    /// The encoding and `KeyDecoder::layout`, if the key matches a registered schema.
    #[serde(skip)]
    resolved: Option<(Encoding, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Encoding {
    /// A hash of the record name. Keys with different names never match.
    name: u32,
    is_in_header: bool,
    /// The id of a prefix. For a header, a hash of the fields that ignores widening, which keeps the key's bytes.
    version: u32,
}

impl KeySamples {
    pub(crate) fn add(&mut self, key: &[u8], header: Option<&[u8]>, last_ms: i64) {
        let id = match wire::parse(key, header).map(|framed| framed.id) {
            Some(SchemaId::Id(id)) => id.cast_unsigned(),
            Some(SchemaId::Guid(guid)) => u128::from_be_bytes(guid) as u32,
            None => return,
        };
        let (is_in_header, prefix) = (header.is_some(), header.unwrap_or_default());
        if self.note(id, is_in_header, last_ms) && prefix.len() + key.len() <= MAX_SAMPLE_BYTES {
            self.0.push(Sample {
                id,
                is_in_header,
                key: [prefix, key].concat(),
                last_ms,
                resolved: None,
            });
        }
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        for sample in &other.0 {
            if self.note(sample.id, sample.is_in_header, sample.last_ms) {
                self.0.push(sample.clone());
            }
        }
    }

    /// Returns whether the id needs a sample.
    fn note(&mut self, id: u32, is_in_header: bool, last_ms: i64) -> bool {
        for known in &mut self.0 {
            if (known.id, known.is_in_header) == (id, is_in_header) {
                known.last_ms = known.last_ms.max(last_ms);
                return false;
            }
        }
        self.0.len() < MAX_SCHEMAS
    }

    /// Looks up each id once. After a failure, the next call continues.
    pub(crate) async fn resolve(&mut self, workers: &dyn Workers) {
        for sample in &mut self.0 {
            let mut decoder = KeyDecoder::with_ids(true);
            let Err(id) = decoder.decode(&sample.key) else {
                continue;
            };
            let Ok(lookup) = workers.schema(id).await else {
                return;
            };
            decoder.add_schema(id, lookup);
            sample.resolve(&mut decoder);
        }
    }
}

impl Sample {
    fn resolve(&mut self, decoder: &mut KeyDecoder) {
        let key = std::mem::take(&mut self.key);
        let Ok(Some(decoded)) = decoder.decode(&key) else {
            return;
        };
        let (layout, hash) = (decoder.layout(&key), |text: &str| {
            key_hash(0, text.as_bytes()) as u32
        });
        let fields = decoded.columns.iter().map(|column| {
            format!(
                "{} {} {} {}",
                column.name, column.kind, column.digits, column.is_filled
            )
        });
        let encoding = Encoding {
            name: hash(layout.split('(').next().unwrap_or_default()),
            is_in_header: self.is_in_header,
            version: match self.is_in_header {
                true => hash(&Vec::from_iter(fields).join(",")),
                false => self.id,
            },
        };
        self.resolved = Some((encoding, layout));
    }
}

/// Stored in the table, so it contains no keys.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyEncodings {
    /// Each with the timestamp of its newest record.
    known: Vec<(Encoding, i64)>,
    /// The layout that the newest key would have if the table decoded ids.
    pub undecoded_layout: Option<String>,
}

impl KeyEncodings {
    pub(crate) fn update(&mut self, samples: &KeySamples, decodes_ids: bool, drifts: &mut Drifts) {
        for sample in &samples.0 {
            let Some((encoding, layout)) = &sample.resolved else {
                continue;
            };
            let index = self.known.iter().position(|(known, _)| known == encoding);
            let previous_ms = index.map_or(i64::MIN, |index| self.known.remove(index).1);
            let last_ms = sample.last_ms.max(previous_ms);
            for &(other, other_ms) in &self.known {
                let until_ms = last_ms.min(other_ms);
                // A drift that has ended must not return with every record.
                if other.name != encoding.name || until_ms <= previous_ms {
                    continue;
                }
                if other.is_in_header || encoding.is_in_header {
                    drifts.add(ID_IN_HEADER, until_ms);
                } else if !decodes_ids {
                    drifts.add(UNDECODED_PREFIX, until_ms);
                }
            }
            if !decodes_ids
                && !encoding.is_in_header
                && self.known.iter().all(|known| known.1 <= last_ms)
            {
                self.undecoded_layout = Some(layout.clone());
            }
            self.known.push((*encoding, last_ms));
        }
        self.known
            .drain(..self.known.len().saturating_sub(MAX_SCHEMAS));
    }
}

#[cfg(test)]
mod tests {
    use dohle_registry_formats::{Format, Schema, Strictness};
    use serde_json::json;

    use super::*;
    use crate::rows::SchemaLookup;

    /// Each key is a record name, the type of its field, and whether its id is in a header. A new committer handles each key.
    fn causes(keys: [(&str, &str, bool); 2], payload: &[u8], decodes_ids: bool) -> Vec<String> {
        let (mut encodings, mut drifts) = (KeyEncodings::default(), Drifts::default());
        for (id, (name, kind, is_in_header)) in (1_i32..).zip(keys) {
            let text =
                json!({"type": "record", "name": name, "fields": [{"name": "id", "type": kind}]});
            let schema = Schema::parse(Format::Avro, &text.to_string(), &[], Strictness::New);
            let (mut samples, mut decoder) = (KeySamples::default(), KeyDecoder::with_ids(true));
            decoder.add_schema(
                SchemaId::Id(id),
                SchemaLookup::Found(schema.unwrap().into()),
            );
            match is_in_header {
                true => samples.add(payload, Some(&wire::frame(id, b"")), id.into()),
                false => samples.add(&wire::frame(id, payload), None, id.into()),
            }
            samples.0[0].resolve(&mut decoder);
            encodings.update(&samples, decodes_ids, &mut drifts);
            let mut repeated = Drifts::default();
            encodings.update(&samples, decodes_ids, &mut repeated);
            assert_eq!(repeated, Drifts::default());
        }
        drifts.causes()
    }

    #[test]
    fn a_widened_key_is_reported_unless_it_is_decoded() {
        let keys = [("A", "int", false), ("A", "long", false)];
        assert_eq!(causes(keys, &[2], false), [UNDECODED_PREFIX]);
        assert!(causes(keys, &[2], true).is_empty());
        // Plain longs, and two key types.
        assert!(causes(keys, &[0, 0, 2], false).is_empty());
        assert!(causes([keys[0], ("B", "long", false)], &[2], false).is_empty());
    }

    #[test]
    fn an_id_in_a_header_is_reported_if_the_bytes_change() {
        let old = ("A", "int", true);
        assert!(causes([old, ("A", "long", true)], &[0], true).is_empty());
        for new in [("A", "string", true), ("A", "int", false)] {
            assert_eq!(causes([old, new], &[0], true), [ID_IN_HEADER]);
        }
    }
}
