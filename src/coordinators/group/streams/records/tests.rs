use crate::records::{Decoded, Record};
use crate::streams::StreamsRecord;
use crate::streams::task::Role;

/// Keys and values that Apache Kafka 4.4.0 wrote while it answered `conformance/scripts/streams_group.txt`.
const OF_KAFKA: &str = "
0011000167 000000000002000000000000000001011902156e756d2e7374616e6462792e7265706c69636173023000
0011000167 0000000000062c679772bf7faf9402000400000000013a03156e756d2e7374616e6462792e7265706c696361730231001b7261636b2e61776172652e61737369676e6d656e742e74616773057a6f6e6500
0013000167000162 0000000272077363726970740b2f3132372e302e302e310000753000000000056f662d62ff02057a6f6e65027a0000
0013000173000161 0000026900077363726970740b2f3132372e302e302e31000075300000000002700102681f90000100
0014000167 000000000006010008000001a2ae8ae7e4
0015000167000161 000003023002000000000002310200000000000202310200000001000100
0016000167000161 000000000004000000040203023002000000000100050200000004023102000000000100050200000004010103023002000000010100050200000004023102000000010100050200000004010100
0016000167000161 0000000000060000000501030230020000000001000502000000040231020000000001000502000000040202310200000001000101010100
0016000167000162 00000000000700000006010302300300000000000000010100090300000007000000050231030000000000000001010009030000000700000005010101010100
0017000167 0000000000000302300203696e010102056f7665720101000231010102046c6f67000000000001020f636c65616e75702e706f6c69637908636f6d7061637400000102056f7665720000000000000100010000";

fn hex(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap()
}

#[test]
fn kafkas_records_are_read_and_written_alike_and_none_that_ends_early_is_read() {
    let mut read = Vec::new();
    for line in OF_KAFKA.trim().lines() {
        let (key, value) = line.split_once(' ').unwrap();
        let (key, value) = (hex(key), hex(value));
        let Ok(Decoded::Record(record)) = Record::decode(Some(&key), Some(&value)) else {
            panic!("{line}");
        };
        for length in 0..value.len() {
            assert!(Record::decode(Some(&key), Some(&value[..length])).is_err());
        }
        assert_eq!(record.encode(), (key, Some(value)), "{line}");
        let Record::Streams { record, .. } = record else {
            panic!("{line}");
        };
        read.push(record);
    }
    let StreamsRecord::Current(_, Some(current)) = &read[8] else {
        panic!("{:?}", read[8]);
    };
    assert!(current.assigned.values().eq(&[7, 5, 7, 5]));
    assert!(current.assigned.keys().all(|duty| duty.0 == Role::Active));
    let StreamsRecord::Topology(Some(topology)) = &read[9] else {
        panic!("{:?}", read[9]);
    };
    assert_eq!(&*topology.reader_of("over").unwrap().id, "1");
}
