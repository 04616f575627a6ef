//! `dohle::replication` of release 0.1.

pub mod cutover {
    pub use dohle_links_logic::cutover::{Progress, QUIET_MS, Seen, SourceEnd, is_held_back, look};
}

pub mod diverging {
    pub use dohle_partition_logic::diverging::{LeadersEpoch, truncation};
}

pub mod fetch_session {
    pub use dohle_partition_logic::fetch_session::{
        Begun, EVICTION_MS, FINAL_EPOCH, FetchKey, FetchPartition, FetchSession, FetchTopic,
        FetchedState, INITIAL_EPOCH, SessionCache, SessionKind, SessionRequest,
    };
}

pub mod fetcher {
    pub use dohle_partition_logic::fetcher::{Fetcher, FollowedPartition, NextFetch, Position};
}

pub mod high_watermark {
    pub use dohle_partition_logic::high_watermark::{ReplicaProgress, advance};
}

pub mod mirrored_offsets {
    pub use dohle_links_logic::mirrored_offsets::{Offsets, Owner, has_arrived, take_over};
}

pub mod mirroring {
    pub use dohle_links_logic::mirroring::{Allowance, Next, Offsets, Outside, next, outside};
}

pub mod pace {
    pub use dohle_partition_logic::pace::{Pace, Paced, Sent};
}

pub mod quota {
    pub use dohle_base::rate_windows::Windows;
    pub use dohle_partition_logic::quota::{Exceeded, Limits, Quotas, Side, Throttled};
}

pub mod replicas {
    pub use dohle_partition_logic::replicas::{FollowerFetch, LeaderLog, Replicas};
}

pub mod returning {
    pub use dohle_links_logic::reverse_link::{Translation, Written, producer, sequence};

    /// A record's offset, and a hash of its contents.
    pub type Digest = (i64, u64);

    /// The position up to which the source's records after `noted` equal the local ones, or `None` if the first ones differ.
    pub fn recognize(noted: Written, source: &[Digest], local: &[Digest]) -> Option<Written> {
        let pairs = source.iter().zip(local).zip(noted.there..);
        let equal = pairs.take_while(|((theirs, ours), there)| **theirs == (*there, ours.1));
        equal.last().map(|((_, ours), there)| Written {
            here: ours.0 + 1,
            there: there + 1,
        })
    }

    pub fn translation(
        offset: i64,
        (own_from, written): (i64, Written),
        last: Option<Written>,
        is_compacted: bool,
    ) -> Translation {
        dohle_links_logic::reverse_link::translation(offset, own_from, written, last, is_compacted)
    }
}

pub mod trust {
    pub use dohle_partition_logic::released::Doubt;
    pub use dohle_partition_logic::trust::{Elected, Trust};
}
