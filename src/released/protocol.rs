//! `dohle::protocol` of release 0.1.

pub mod batch_builder {
    pub use dohle_protocol::batch_builder::BatchBuilder;
}

pub mod compression {
    pub use dohle_protocol::compression::{
        CodecLevel, Compression, DecompressError, compress, decompress, decompress_into,
    };
}

pub mod compressor {
    pub use dohle_protocol::compressor::Compressor;
}

pub mod current_leader {
    pub use dohle_protocol::current_leader::{CurrentLeader, NodeEndpoint};
}

pub mod decompressor {
    pub use dohle_protocol::decompressor::{Decompressor, STEP_BYTES};
}

pub mod end_txn_marker {
    pub use dohle_protocol::end_txn_marker::EndTxnMarker;
}

pub mod fetch {
    pub use dohle_protocol::fetch::{
        AbortedTransaction, DivergingEpoch, FetchPartition, FetchPartitionResponse, FetchRequest,
        FetchResponse, FetchTopic, FetchTopicResponse, ForgottenTopic, HasLength, KEY, Part,
        SnapshotId,
    };
}

pub mod frame {
    pub use dohle_protocol::frame::{
        FrameError, LENGTH_BYTES, encode_response, frame_length, sniff,
    };
}

pub mod guard {
    pub use dohle_protocol::guard::{
        GuardError, Reason, check, error_codes, place_of, throttle_time,
    };
}

pub mod header {
    pub use dohle_protocol::header::{API_VERSIONS, HeaderError, RequestHeader};
}

pub mod kraft {
    pub use dohle_controller::kraft::{KraftPartition, KraftRecord, KraftScram, Unreadable};
}

pub mod messages {
    pub use dohle_protocol::messages::{
        AddRaftVoterRequest, AddRaftVoterResponse, ApiVersionsRequest, ApiVersionsResponse,
        DeleteGroupsRequest, DeleteGroupsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
        DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ListOffsetsRequest,
        ListOffsetsResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
        OffsetFetchResponse, ReadShareGroupStateSummaryRequest, ReadShareGroupStateSummaryResponse,
        ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
        StrBytes, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
        StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
        StreamsGroupTopologyDescriptionUpdateRequest,
        StreamsGroupTopologyDescriptionUpdateResponse, TxnOffsetCommitRequest,
        TxnOffsetCommitResponse, UnregisterControllerRequest, UnregisterControllerResponse,
        WriteShareGroupStateRequest, WriteShareGroupStateResponse, WriteTxnMarkersRequest,
        WriteTxnMarkersResponse,
    };
    pub use kafka_protocol::messages::*;

    pub mod add_raft_voter_request {
        pub use dohle_protocol::messages::add_raft_voter_request::{AddRaftVoterRequest, Listener};
    }

    pub mod add_raft_voter_response {
        pub use dohle_protocol::messages::add_raft_voter_response::AddRaftVoterResponse;
    }

    pub mod api_versions_request {
        pub use dohle_protocol::messages::api_versions_request::ApiVersionsRequest;
    }

    pub mod api_versions_response {
        pub use dohle_protocol::messages::api_versions_response::{
            ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
        };
    }

    pub mod delete_groups_request {
        pub use dohle_protocol::messages::delete_groups_request::DeleteGroupsRequest;
    }

    pub mod delete_groups_response {
        pub use dohle_protocol::messages::delete_groups_response::{
            DeletableGroupResult, DeleteGroupsResponse,
        };
    }

    pub mod describe_log_dirs_request {
        pub use dohle_protocol::messages::describe_log_dirs_request::{
            DescribableLogDirTopic, DescribeLogDirsRequest,
        };
    }

    pub mod describe_log_dirs_response {
        pub use dohle_protocol::messages::describe_log_dirs_response::{
            DescribeLogDirsPartition, DescribeLogDirsResponse, DescribeLogDirsResult,
            DescribeLogDirsTopic,
        };
    }

    pub mod describe_share_group_offsets_request {
        pub use dohle_protocol::messages::describe_share_group_offsets_request::{
            DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
            DescribeShareGroupOffsetsRequestTopic,
        };
    }

    pub mod describe_share_group_offsets_response {
        pub use dohle_protocol::messages::describe_share_group_offsets_response::{
            DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup,
            DescribeShareGroupOffsetsResponsePartition, DescribeShareGroupOffsetsResponseTopic,
        };
    }

    pub mod list_offsets_request {
        pub use dohle_protocol::messages::list_offsets_request::{
            ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
        };
    }

    pub mod list_offsets_response {
        pub use dohle_protocol::messages::list_offsets_response::{
            ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
        };
    }

    pub mod offset_commit_request {
        pub use dohle_protocol::messages::offset_commit_request::{
            OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
        };
    }

    pub mod offset_commit_response {
        pub use dohle_protocol::messages::offset_commit_response::{
            OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
        };
    }

    pub mod offset_fetch_request {
        pub use dohle_protocol::messages::offset_fetch_request::{
            OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic,
            OffsetFetchRequestTopics,
        };
    }

    pub mod offset_fetch_response {
        pub use dohle_protocol::messages::offset_fetch_response::{
            OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
            OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
        };
    }

    pub mod read_share_group_state_summary_request {
        pub use dohle_protocol::messages::read_share_group_state_summary_request::{
            PartitionData, ReadShareGroupStateSummaryRequest, ReadStateSummaryData,
        };
    }

    pub mod read_share_group_state_summary_response {
        pub use dohle_protocol::messages::read_share_group_state_summary_response::{
            PartitionResult, ReadShareGroupStateSummaryResponse, ReadStateSummaryResult,
        };
    }

    pub mod share_acknowledge_request {
        pub use dohle_protocol::messages::share_acknowledge_request::{
            AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
        };
    }

    pub mod share_acknowledge_response {
        pub use dohle_protocol::messages::share_acknowledge_response::{
            LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeResponse,
            ShareAcknowledgeTopicResponse,
        };
    }

    pub mod share_fetch_request {
        pub use dohle_protocol::messages::share_fetch_request::{
            AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
        };
    }

    pub mod share_fetch_response {
        pub use dohle_protocol::messages::share_fetch_response::{
            AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchResponse,
            ShareFetchableTopicResponse,
        };
    }

    pub mod streams_group_describe_request {
        pub use dohle_protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
    }

    pub mod streams_group_describe_response {
        pub use dohle_protocol::messages::streams_group_describe_response::{
            Assignment, DescribedGroup, Endpoint, KeyValue, Member, StreamsGroupDescribeResponse,
            Subtopology, TaskIds, TaskOffset, TopicInfo, Topology, TopologyDescription,
            TopologyDescriptionGlobalStore, TopologyDescriptionNode,
            TopologyDescriptionSubtopology,
        };
    }

    pub mod streams_group_heartbeat_request {
        pub use dohle_protocol::messages::streams_group_heartbeat_request::{
            CopartitionGroup, Endpoint, KeyValue, StreamsGroupHeartbeatRequest, Subtopology,
            TaskIds, TaskOffset, TopicInfo, Topology,
        };
    }

    pub mod streams_group_heartbeat_response {
        pub use dohle_protocol::messages::streams_group_heartbeat_response::{
            Endpoint, EndpointToPartitions, Status, StreamsGroupHeartbeatResponse, TaskIds,
            TopicPartition,
        };
    }

    pub mod streams_group_topology_description_update_request {
        pub use dohle_protocol::messages::streams_group_topology_description_update_request::{
            StreamsGroupTopologyDescriptionUpdateRequest, TopologyDescription,
            TopologyDescriptionGlobalStore, TopologyDescriptionNode,
            TopologyDescriptionSubtopology,
        };
    }

    pub mod streams_group_topology_description_update_response {
        pub use dohle_protocol::messages::streams_group_topology_description_update_response::StreamsGroupTopologyDescriptionUpdateResponse;
    }

    pub mod txn_offset_commit_request {
        pub use dohle_protocol::messages::txn_offset_commit_request::{
            TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
        };
    }

    pub mod txn_offset_commit_response {
        pub use dohle_protocol::messages::txn_offset_commit_response::{
            TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
        };
    }

    pub mod unregister_controller_request {
        pub use dohle_protocol::messages::unregister_controller_request::UnregisterControllerRequest;
    }

    pub mod unregister_controller_response {
        pub use dohle_protocol::messages::unregister_controller_response::UnregisterControllerResponse;
    }

    pub mod write_share_group_state_request {
        pub use dohle_protocol::messages::write_share_group_state_request::{
            PartitionData, StateBatch, WriteShareGroupStateRequest, WriteStateData,
        };
    }

    pub mod write_share_group_state_response {
        pub use dohle_protocol::messages::write_share_group_state_response::{
            PartitionResult, WriteShareGroupStateResponse, WriteStateResult,
        };
    }

    pub mod write_txn_markers_request {
        pub use dohle_protocol::messages::write_txn_markers_request::{
            WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
        };
    }

    pub mod write_txn_markers_response {
        pub use dohle_protocol::messages::write_txn_markers_response::{
            WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
            WritableTxnMarkerTopicResult, WriteTxnMarkersResponse,
        };
    }
}

pub mod otlp {
    pub use dohle_protocol::otlp::{Malformed, Point, points};
}

pub mod produce {
    pub use dohle_protocol::produce::{
        KEY, ProducePartition, ProducePartitionResponse, ProduceRequest, ProduceResponse,
        ProduceTopic, ProduceTopicResponse, RecordError,
    };
}

pub mod rebuilt_batch {
    pub use dohle_protocol::rebuilt_batch::{RebuildError, RebuiltBatch};
}

pub mod record {
    pub use dohle_protocol::record::{Header, Headers, Record, RecordIter, Records};
}

pub mod record_batch {
    pub use dohle_protocol::record_batch::{
        BatchBuilder, BatchError, BatchHeader, Batches, CRC_COVERS_FROM, HEADER_BYTES, Header,
        Headers, LOG_OVERHEAD, MAGIC, NO_SEQUENCE, Record, Records, TimestampType, compute_crc,
        ensure_crc, increment_sequence, is_transactional, next_batch, set_max_timestamp,
        single_batch, stored_prefix, validate_base_offset, validate_batch_header, verify_crc,
    };
}

pub mod record_walk {
    pub use dohle_protocol::record_walk::{
        MAX_DECOMPRESSED_BYTES, RecordHead, RecordShape, RecordSink, walk_records,
    };
}

pub mod schema {
    pub use dohle_protocol::schema::{Api, Field, Kind, Message, Struct, Versions, api, apis};
}

pub mod varint {
    pub use dohle_protocol::varint::{
        read_i32, read_i64, read_u32, read_u64, size_i32, size_i64, size_u32, size_u64, write_i32,
        write_i64, write_u32, write_u64,
    };
}
