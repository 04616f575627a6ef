//! File names. Each identifies its table and the round in which the file was written, which is the only round that can commit it.
//!
//! The table buckets of SeaweedFS before 4.30 accept manifests and manifest lists only under the names that Iceberg's Java library uses. Those names
//! therefore identify the table by the first half of their UUID. All other names contain the *tag*.

use serde::{Deserialize, Serialize};

use crate::environment::UPLOAD_SUFFIX;
use crate::key_changes::key_hash;
use crate::progress::Progress;
use dohle_iceberg_format::TableMetadata;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    pub location: String,
    /// Distinguishes the files from those of other engines, and of earlier tables at this location.
    tag: String,
    round: u64,
}

impl Names {
    pub(crate) fn new(metadata: &TableMetadata, round: u64) -> Self {
        let digits = metadata
            .table_uuid
            .chars()
            .filter(char::is_ascii_alphanumeric);
        Self {
            location: metadata.location.trim_end_matches('/').to_owned(),
            tag: format!("dohle-{}-", digits.collect::<String>()),
            round,
        }
    }

    pub(crate) fn data_directory(&self) -> String {
        format!("{}/data/dohle/", self.location)
    }

    pub(crate) fn metadata_directory(&self) -> String {
        format!("{}/metadata/", self.location)
    }

    fn stem(&self, random: u64) -> String {
        format!("{}{:010}-{random:016x}", self.tag, self.round)
    }

    /// The first three groups of the UUID in a name: 64 bits that are derived from the table. Stored names depend on this derivation.
    fn uuid_prefix(&self) -> String {
        let hash = key_hash(0, self.tag.as_bytes());
        let (first, second, third) = (hash as u32, (hash >> 32) as u16, (hash >> 48) as u16);
        format!("{first:08x}-{second:04x}-{third:04x}-")
    }

    fn uuid(&self, random: u64) -> String {
        let (fourth, fifth) = (random >> 48, random & 0xffff_ffff_ffff);
        format!("{}{fourth:04x}-{fifth:012x}", self.uuid_prefix())
    }

    pub(crate) fn data(&self, random: u64) -> String {
        format!("{}{}.parquet", self.data_directory(), self.stem(random))
    }

    /// The name has no extension, because SeaweedFS rejects unknown ones.
    pub(crate) fn key_changes(&self, random: u64) -> String {
        format!("{}{}-keys", self.data_directory(), self.stem(random))
    }

    pub(crate) fn manifest(&self, random: u64) -> String {
        let (directory, round) = (self.metadata_directory(), self.round);
        format!("{directory}{}-m{round}.avro", self.uuid(random))
    }

    /// `snapshot_id` must be positive.
    pub(crate) fn manifest_list(&self, snapshot_id: i64, random: u64) -> String {
        let (directory, round) = (self.metadata_directory(), self.round);
        let uuid = self.uuid(random);
        format!("{directory}snap-{snapshot_id}-{round}-{uuid}.avro")
    }

    /// `None` unless dohle wrote the file for this table, or began to write it.
    pub(crate) fn round_of(&self, path: &str) -> Option<u64> {
        let name = file_name(path.strip_suffix(UPLOAD_SUFFIX).unwrap_or(path));
        let round = match name.split_once(&self.tag) {
            Some((_, rest)) => rest.split_once('-')?.0,
            None => match name
                .strip_suffix(".avro")?
                .split_once(&self.uuid_prefix())?
            {
                ("", manifest) => manifest.rsplit_once("-m")?.1,
                (list, _) => list.strip_prefix("snap-")?.split('-').nth(1)?,
            },
        };
        round.parse().ok()
    }
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// The built-in catalog's metadata file for a commit on top of `base`, or for the new table `base`.
pub fn metadata_path(base: &TableMetadata, version: u64, random: u64) -> String {
    let round = Progress::of(base)
        .ok()
        .flatten()
        .map_or(0, |progress| progress.round);
    let names = Names::new(base, round);
    let (directory, stem) = (names.metadata_directory(), names.stem(random));
    format!("{directory}{version:010}-{stem}.metadata.json")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::metadata;

    #[test]
    fn a_name_has_its_table_and_round() {
        let progress = Progress {
            round: 7,
            ..Progress::default()
        };
        let table = metadata("ab-12", &progress);
        let (names, other) = (
            Names::new(&table, 7),
            Names::new(&metadata("ab-1", &progress), 7),
        );
        let paths = [
            names.data(255),
            names.key_changes(255),
            names.manifest(255),
            names.manifest_list(42, 255),
            metadata_path(&table, 3, 255),
        ];
        let expected = [
            "s3://b/t/data/dohle/dohle-ab12-0000000007-00000000000000ff.parquet",
            "s3://b/t/data/dohle/dohle-ab12-0000000007-00000000000000ff-keys",
            "s3://b/t/metadata/b4a9571f-92b9-7d6e-0000-0000000000ff-m7.avro",
            "s3://b/t/metadata/snap-42-7-b4a9571f-92b9-7d6e-0000-0000000000ff.avro",
            "s3://b/t/metadata/0000000003-dohle-ab12-0000000007-00000000000000ff.metadata.json",
        ];
        assert_eq!(paths, expected);
        let of_earlier_releases = [
            "s3://b/t/data/dohle/dohle-ab12-0000000007-00000000000000ff.keys",
            "s3://b/t/metadata/dohle-ab12-0000000007-00000000000000ff.avro",
            "s3://b/t/metadata/snap-dohle-ab12-0000000007-00000000000000ff.avro",
        ];
        for path in expected.into_iter().chain(of_earlier_releases) {
            assert_eq!(
                (names.round_of(path), other.round_of(path)),
                (Some(7), None)
            );
            assert_eq!(names.round_of(&format!("{path}{UPLOAD_SUFFIX}")), Some(7));
        }
        for path in [
            "t/00001-7-a.parquet",
            "dohle-ab12-7-a/b.avro",
            "t/dohle-ab12-x-1.avro",
            "t/123e4567-e89b-42d3-a456-426614174000-m7.avro",
            "t/snap-42-7-123e4567-e89b-42d3-a456-426614174000.avro",
            "t/copy-b4a9571f-92b9-7d6e-0000-0000000000ff-m7.avro",
            "t/b4a9571f-92b9-7d6e-0000-0000000000ff-m7.avro.crc",
        ] {
            assert_eq!(names.round_of(path), None, "{path}");
        }
    }
}
