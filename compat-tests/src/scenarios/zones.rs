//! Replication through the bucket, and proxies in the client's zone. Each test runs several checks on one cluster.

mod clients;
mod failover;
mod fixture;
mod proxy_requests;
mod store_faults;

use super::Test;
use crate::object_stores::S3_NEEDS;

pub fn listed() -> Vec<Test> {
    let tests = [
        Test::new("zones::unchanged_clients_on_minio", |_| clients::run())
            .needs(S3_NEEDS)
            .needs(&["java", "javac", "mvn", "go"]),
        Test::new("zones::store_faults", |_| store_faults::run()).needs(S3_NEEDS),
        Test::new("zones::proxy_requests", |_| proxy_requests::run()),
        Test::new("zones::switching_and_failover", |_| failover::run()),
    ];
    tests.into_iter().map(Test::ours_only).collect()
}
