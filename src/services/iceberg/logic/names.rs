//! File names. Each contains the table's UUID and the round in which the file was written, which is the only round that can commit it.

use serde::{Deserialize, Serialize};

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

    pub(crate) fn data(&self, random: u64, extension: &str) -> String {
        format!("{}{}.{extension}", self.data_directory(), self.stem(random))
    }

    pub(crate) fn metadata(&self, prefix: &str, random: u64, extension: &str) -> String {
        format!(
            "{}{prefix}{}.{extension}",
            self.metadata_directory(),
            self.stem(random)
        )
    }

    /// `None` unless dohle wrote the file for this table.
    pub(crate) fn round_of(&self, path: &str) -> Option<u64> {
        let (_, rest) = file_name(path).split_once(&self.tag)?;
        rest.split_once('-')?.0.parse().ok()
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
    Names::new(base, round).metadata(&format!("{version:010}-"), random, "metadata.json")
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
            names.data(255, "parquet"),
            names.metadata("snap-", 255, "avro"),
            metadata_path(&table, 3, 255),
        ];
        let expected = [
            "s3://b/t/data/dohle/dohle-ab12-0000000007-00000000000000ff.parquet",
            "s3://b/t/metadata/snap-dohle-ab12-0000000007-00000000000000ff.avro",
            "s3://b/t/metadata/0000000003-dohle-ab12-0000000007-00000000000000ff.metadata.json",
        ];
        assert_eq!(paths, expected);
        for path in expected {
            assert_eq!(
                (names.round_of(path), other.round_of(path)),
                (Some(7), None)
            );
        }
        for path in [
            "t/00001-7-a.parquet",
            "dohle-ab12-7-a/b.avro",
            "t/dohle-ab12-x-1.avro",
        ] {
            assert_eq!(names.round_of(path), None, "{path}");
        }
    }
}
