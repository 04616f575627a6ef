//! The version of each request that the replicas and the coordinators send to other brokers.

use super::broker_connection::InterBrokerRequest;
use dohle_protocol::messages;

impl InterBrokerRequest for messages::AddPartitionsToTxnRequest {
    const VERSION: i16 = 5;
}

impl InterBrokerRequest for messages::DeleteShareGroupStateRequest {
    const VERSION: i16 = 0;
}

impl InterBrokerRequest for messages::DescribeClusterRequest {
    const VERSION: i16 = 0;
}

impl InterBrokerRequest for messages::FetchRequest {
    const VERSION: i16 = 17;
}

impl InterBrokerRequest for messages::InitializeShareGroupStateRequest {
    const VERSION: i16 = 0;
}

impl InterBrokerRequest for messages::ListOffsetsRequest {
    const VERSION: i16 = 11;
}

impl InterBrokerRequest for messages::OffsetCommitRequest {
    const VERSION: i16 = 8;
}

impl InterBrokerRequest for messages::ReadShareGroupStateRequest {
    const VERSION: i16 = 0;
}

impl InterBrokerRequest for messages::ReadShareGroupStateSummaryRequest {
    const VERSION: i16 = 1;
}

impl InterBrokerRequest for messages::ShareGroupDescribeRequest {
    const VERSION: i16 = 1;
}

impl InterBrokerRequest for messages::WriteShareGroupStateRequest {
    const VERSION: i16 = 1;
}

impl InterBrokerRequest for messages::WriteTxnMarkersRequest {
    const VERSION: i16 = 2;
}

impl InterBrokerRequest for messages::DeleteRecordsRequest {
    const VERSION: i16 = 2;
}

impl InterBrokerRequest for messages::OffsetForLeaderEpochRequest {
    const VERSION: i16 = 4;
}
