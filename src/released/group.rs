//! `dohle::group` of release 0.1.

pub use dohle_group::{
    GroupConfig, GroupCoordinator, GroupCoordinatorShard, GroupCoordinatorState, GroupDecision,
    OffsetAndMetadata, Offsets, Pending, TimerKey, partition_for,
};

pub mod assignor {
    pub use dohle_group::assignor::{Assignment, Assignor, GroupSpec, MemberSpec};

    pub mod simple {
        pub use dohle_group::assignor::simple::assign;
    }
}

pub mod classic {
    pub use dohle_group::classic::{
        AwaitedAssignment, ClassicGroup, ClassicGroupMember, ClassicGroupState, StaticRejoin,
        why_rebalancing,
    };
}

pub mod command {
    pub use dohle_group::command::{
        Command, ConsumerGroupDescription, ConsumerGroupHeartbeat, ConsumerGroupHeartbeatReply,
        ConsumerMemberDescription, DescribeGroups, DescribedGroup, DescribedMember,
        DescribedPartitions, FetchedOffset, Heartbeat, JoinGroup, JoinGroupReply, JoinedMember,
        LeaveGroup, LeaveGroupReply, LeavingMember, LeftMember, ListGroups, ListedGroup,
        OffsetCommit, OffsetCommitPartition, OffsetCommitTopic, OffsetCommitTopicReply,
        OffsetDelete, OffsetDeleteReply, OffsetDeleteTopicReply, OffsetFetch, OffsetFetchReply,
        OffsetFetchTopic, OffsetFetchTopicReply, Protocol, Reply, Request, SyncGroup,
        SyncGroupReply, TxnOffsetCommit, append_error_for_clients, expire_timestamp,
    };
}

pub mod consumer {
    pub use dohle_group::consumer::{
        AssignedPartitions, Cluster, ConsumerGroup, ConsumerGroupConfig, ConsumerRecord,
        GroupSettings, Member, MemberMetadata, MemberTimer, Refusal, Seen, TargetMetadata,
        TopicPartitions, Visibility, fault_of_regex,
    };
}

pub mod record_bytes {
    pub use dohle_protocol::record_bytes::{Malformed, Reader, Writer};
}

pub mod records {
    pub use dohle_group::records::{
        Decoded, GroupMetadataValue, MemberMetadata, OffsetCommitValue, Record, RecordError,
    };
}

pub mod share {
    pub use dohle_group::share::{
        Seen, ShareGroup, ShareGroupConfig, ShareRecord, ShareSettings, limits,
    };

    pub mod command {
        pub use dohle_group::share::command::{
            AlterOffsets, InitializeState, ShareGroupDescription, ShareGroupHeartbeat,
            ShareGroupHeartbeatReply, ShareMemberDescription, ShareReply, ShareRequest,
        };
    }

    pub mod coordinator {
        pub use dohle_group::share::coordinator::{
            Answer, Change, Command, ReadState, Record, RecordError, Refused, Reply, Request,
            ShareCoordinator, ShareCoordinatorConfig, ShareCoordinatorShard, ShareCoordinatorState,
            ShareKey, ShareState, Snapshot, StateOperation as Asked, Summary, Update, Write,
            merged,
        };
    }

    pub mod partition {
        pub use dohle_group::share::partition::{
            AcknowledgeType, Acknowledgement, AcquiredRecords, DeliveryState, Inconsistent, Limits,
            ReadBatch, Refused, SharePartition, StateBatch, Tally, Wanted, Write,
        };
    }

    pub mod records {
        pub use dohle_group::share::records::{
            CURRENT_KEY, CurrentAssignment, GROUP_KEY, MEMBER_KEY, MemberMetadata, NamedPartitions,
            STATE_KEY, ShareRecord, StateTopics, TARGET_KEY, TARGET_METADATA_KEY,
        };
    }

    pub mod session {
        pub use dohle_group::share::session::{
            FINAL_EPOCH, INITIAL_EPOCH, Listed, Place, SessionKey, ShareSessions,
        };
    }
}

pub mod streams {
    pub use dohle_group::streams::{
        ASSIGNOR, MemberTimer, Seen, StreamsGroup, StreamsGroupConfig, StreamsRecord,
    };

    pub mod command {
        pub use dohle_group::streams::command::{
            NamedPartitions, Progress, Served, Status, StatusCode, StreamsGroupDescription,
            StreamsHeartbeat, StreamsHeartbeatReply, StreamsMemberDescription, StreamsReply,
            StreamsRequest, UpdateDescription, plain,
        };
    }

    pub mod description {
        pub use dohle_group::streams::description::{MAX_BYTES, Node, TopologyDescription};
    }

    pub mod records {
        pub use dohle_group::streams::records::{
            CurrentAssignment, Endpoint, GroupValue, MemberMetadata, MemberState, NOT_VALIDATED,
            StreamsRecord,
        };
    }

    pub mod task {
        pub use dohle_group::streams::task::{
            Duties, Duty, HeldDuties, MAX_TASKS, Role, Task, TaskOffsets, by_subtopology,
        };
    }

    pub mod topology {
        pub use dohle_group::streams::topology::{
            CopartitionGroup, InternalTopic, Pairs, Subtopology, Topology,
        };
    }
}
