//! `dohle::client` of release 0.1.

pub use dohle_client::{
    Acks, Client, ClientError, ClientOptions, Committed, DescribedTopic, Enter, Entering, Fetched,
    FoundOffset, FoundOffsets, Group, GroupMember, InvalidOption, ListedGroup, Login, LoginError,
    Member, NewRecord, Placed, Position, Producer, ProducerOptions, Producers, Range, Read, Reader,
    Reads, Refusal, RetryDeadline as Patience, SharePosition, To, When, each_record,
    partition_of_key, servers,
};

pub mod configs {
    pub use dohle_client::configs::{BROKER, TOPIC};
}

pub mod connection {
    pub use dohle_client::connection::{Connection, ConnectionError, Target};
}

pub mod json_text {
    pub use dohle_client::json_text::laid_out;
}

pub mod moment {
    pub use dohle_client::log_position::{Moment, before_now, show};
}

pub mod record_json {
    pub use dohle_client::record_json::{OwnedRecord, object, read, write};

    pub fn write_parts<'a>(
        (topic, partition, offset, timestamp): (&str, i32, i64, i64),
        (key, value): (Option<&[u8]>, Option<&[u8]>),
        headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> String {
        let position = dohle_client::record_json::RecordPosition {
            topic,
            partition,
            offset,
            timestamp,
        };
        dohle_client::record_json::write_parts(position, key, value, headers)
    }
}
