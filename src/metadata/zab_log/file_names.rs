//! The file names of segments and snapshots, which encode a generation and a zxid.
//!
//! Installing a leader's snapshot starts a new generation. Only the files of the newest generation with a snapshot are valid. Files of
//! older generations, which a crash may leave behind, are ignored.

use dohle_base::types::Zxid;

/// Ordered so that a later history sorts after the one that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryPosition {
    pub(crate) generation: u32,
    pub(crate) zxid: Zxid,
}

impl HistoryPosition {
    /// The name omits the first generation, which most nodes never leave.
    pub(crate) fn name(self, prefix: &str) -> String {
        let Self { generation, zxid } = self;
        match generation {
            0 => format!("{prefix}{:016x}", zxid.0),
            _ => format!("{prefix}{:016x}.{generation:08x}", zxid.0),
        }
    }

    pub(crate) fn of_name(name: &str, prefix: &str) -> Option<Self> {
        let digits = name.strip_prefix(prefix)?;
        let (zxid, generation) = digits.split_once('.').unwrap_or((digits, "00000000"));
        let place = Self {
            generation: u32::from_str_radix(generation, 16).ok()?,
            zxid: Zxid(u64::from_str_radix(zxid, 16).ok()?),
        };
        (place.name(prefix) == name).then_some(place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_determines_its_directory() {
        let place = |generation, zxid| HistoryPosition {
            generation,
            zxid: Zxid(zxid),
        };
        let table = [
            (place(0, 0x3_0000_000a), "log.000000030000000a"),
            (place(1, 0x3_0000_0004), "log.0000000300000004.00000001"),
            (place(0xabc, 1), "log.0000000000000001.00000abc"),
        ];
        for (place, name) in table {
            assert_eq!(place.name("log."), name);
            assert_eq!(HistoryPosition::of_name(name, "log."), Some(place));
            assert_eq!(HistoryPosition::of_name(name, "snapshot."), None);
        }
        for other in [
            "log.000000030000000A",
            "log.00000003",
            "log.000000030000000a.tmp",
            "log.000000030000000a.00000000",
            "log.000000030000000a.1",
            "log.+00000030000000a",
            "log.",
        ] {
            assert_eq!(HistoryPosition::of_name(other, "log."), None, "{other}");
        }
        assert!(place(0, 9) < place(1, 3));
    }
}
