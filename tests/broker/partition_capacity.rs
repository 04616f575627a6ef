//! A broker process at its partition capacity, and one that restarts with too little memory for its partitions.

use crate::process::{BrokerProcess, free_address};

#[test]
fn a_broker_over_its_capacity_lets_the_operator_delete_topics() {
    let mut broker = BrokerProcess::start(
        "memory.partitions.bytes=140000 offsets.topic.num.partitions=1 group.initial.rebalance.delay.ms=0",
    );
    broker.run("topics create orders -p 1", "created");
    broker.run("topics create wide -p 20", "created");
    broker.run("topics create more -p 5", "memory.partitions.bytes=140000");
    broker.run("explain", "of its partition capacity");
    broker.wait_for("/metrics", "dohle_partition_capacity_bytes 140000");
    broker.run("produce orders kept", "");
    broker.run("produce wide deleted", "");
    broker.run("consume orders --group g", "kept");

    let first_address = std::mem::replace(&mut broker.kafka, free_address());
    broker.restart("memory.partitions.startup.bytes=50000 declared.users=rescuer=secret");
    broker.wait_for("/health/ready", "over partition capacity");
    broker.run("explain memory", "serves only admin requests");
    // ListGroups returns COORDINATOR_NOT_AVAILABLE.
    let code = crate::connect(broker.kafka.parse().unwrap()).error_code(16, 0, b"");
    assert_eq!(code, Some(15));
    broker.run("users list", "rescuer");
    broker.run("topics delete wide", "deleted");
    broker.wait_for("/health/ready", " 200 ");
    broker.wait_for("/health/ready", "\"logs\":2,");
    broker.run("consume orders", "kept");

    // The capacity alone never prevents a start.
    broker.kafka = first_address;
    broker.restart("memory.partitions.bytes=1");
    broker.wait_for("/health/ready", " 200 ");
    broker.run("consume orders", "kept");
}
