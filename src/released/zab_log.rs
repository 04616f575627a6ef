//! `dohle::zab_log` of release 0.1.

pub use dohle_zab_log::{Opened, SnapshotWriter, ZabLog, ZabLogError, newest_voters};

pub mod recovery {
    pub use dohle_zab_log::recovery::{Opened, ZabLogError};
}

pub mod segment {
    pub use dohle_zab_log::segment::{
        HEADER_LEN, Header, HeaderError, MAX_BODY_LEN, Scanned, Stamp, Tail, crc_of, cut,
        encode_batch, scan, u32_at, u64_at,
    };
}

pub mod snapshot {
    pub use dohle_zab_log::snapshot::SnapshotWriter;
}
