//! The version of each request that the replicas and the coordinators send to other brokers.

use super::broker_connection::Asks;
use dohle_protocol::messages;

impl Asks for messages::AddPartitionsToTxnRequest {
    const VERSION: i16 = 5;
}

impl Asks for messages::DeleteShareGroupStateRequest {
    const VERSION: i16 = 0;
}

impl Asks for messages::DescribeClusterRequest {
    const VERSION: i16 = 0;
}

impl Asks for messages::FetchRequest {
    const VERSION: i16 = 17;
}

impl Asks for messages::InitializeShareGroupStateRequest {
    const VERSION: i16 = 0;
}

impl Asks for messages::ListOffsetsRequest {
    const VERSION: i16 = 11;
}

impl Asks for messages::ReadShareGroupStateRequest {
    const VERSION: i16 = 0;
}

impl Asks for messages::ReadShareGroupStateSummaryRequest {
    const VERSION: i16 = 1;
}

impl Asks for messages::ShareGroupDescribeRequest {
    const VERSION: i16 = 1;
}

impl Asks for messages::WriteShareGroupStateRequest {
    const VERSION: i16 = 1;
}

impl Asks for messages::WriteTxnMarkersRequest {
    const VERSION: i16 = 2;
}
