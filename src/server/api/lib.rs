//! The single table of APIs: the advertised versions, the handlers, and request dispatch.
//!
//! `ApiVersions`, dispatch and metric labels are all derived from `APIS`. To add an API, add a file to the directory of its area and a row to the
//! table, and declare in `services/audit/events/kafka.rs` how it is audited. A handler is an async function; the code before its first wait runs in the order in which the connection's requests arrived.

mod access;
mod audit;
pub mod cluster;
mod configs;
mod context;
mod faults;
mod groups;
mod hooks;
mod legacy;
mod long_requests;
mod records;
mod released;
mod response;
mod share_groups;
mod submit;
mod topics;
mod transactions;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};

use dohle_base::error::ErrorCode;
use dohle_base::metrics::Metrics;
use dohle_protocol::frame::encode_response;
use dohle_protocol::guard::{self, GuardError};
use dohle_protocol::schema;

pub use audit::log_start as audit_log_start;
pub use cluster::broker_hosts::{BrokerHosts, ConnectionEndpoint, advertised_listener};
pub use context::{RequestContext, Unsettled};
pub use records::flush_report::apply_flush_report;
pub use records::list_offsets::{is_searched_for, search_follower};
pub use records::refused_batches::RefusedBatches;
pub use response::{FileRange, Response, ResponsePart};

/// A request in progress. `Ok(None)` means that it needs no response (`acks=0`).
pub type ServedRequest =
    Pin<Box<dyn Future<Output = Result<Option<Response>, RequestError>> + Send>>;

/// An error that closes the connection without a response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("{0}")]
    Guard(#[from] GuardError),
    #[error("the {api} v{version} request cannot be decoded: {reason}")]
    Decode {
        api: &'static str,
        version: i16,
        reason: String,
    },
    /// A bug in dohle: the response cannot be encoded in this version.
    #[error("the {api} v{version} response cannot be encoded: {reason}")]
    Encode {
        api: &'static str,
        version: i16,
        reason: String,
    },
    /// An `acks=0` request has no response, so closing the connection is the only way to report an error.
    #[error("a produce request with acks=0 failed: {0}")]
    UnansweredProduce(ErrorCode),
    #[error("API key {key} is not supported")]
    UnknownApi { key: i16 },
    #[error("{api} v{version} is not supported")]
    UnsupportedVersion { api: &'static str, version: i16 },
}

/// Which requests of a connection may start while a request of this API waits for replicas or the disk. Kafka allows none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overlap {
    /// No request may start, so the next one sees the effects of this one.
    Nothing,
    /// Other requests of the same API may start. Each request is queued behind the earlier ones before it waits, so it sees their effects.
    Alike,
    /// Any request may start, because this one takes effect before it waits.
    Anything,
}

/// An entry in the table of APIs.
pub struct Api {
    pub key: i16,
    pub name: &'static str,
    pub min_version: i16,
    pub max_version: i16,
    /// The minimum version in `ApiVersions`. It is below the supported minimum only for Produce, because old librdkafka releases look for version 0.
    pub advertised_min_version: i16,
    /// Whether the request guard validates the raw body before it is decoded.
    guarded: bool,
    pub overlap: Overlap,
    serve: fn(RequestContext, Bytes) -> ServedRequest,
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} {}..={}",
            self.name, self.min_version, self.max_version
        )
    }
}

/// Builds a row of the table. A `message` handler takes a decoded request, and the row encodes its response.
macro_rules! row {
    ($key:literal, $name:ident, $min:literal, $max:literal, $handle:path, message) => {
        row!($key, $name, $min, $max, $handle, message, Nothing)
    };
    ($key:literal, $name:ident, $min:literal, $max:literal, $handle:path, alike message) => {
        row!($key, $name, $min, $max, $handle, message, Alike)
    };
    ($key:literal, $name:ident, $min:literal, $max:literal, $handle:path, message, $overlap:ident) => {
        Api {
            key: $key,
            name: stringify!($name),
            min_version: $min,
            max_version: $max,
            advertised_min_version: $min,
            guarded: true,
            overlap: Overlap::$overlap,
            serve: |ctx, body| {
                Box::pin(async move {
                    const NAME: &str = stringify!($name);
                    let request_info = RequestInfo::of(&ctx, NAME, $key);
                    let request = decode(NAME, ctx.version, body)?;
                    request_info.reply(&$handle(ctx, request).await)
                })
            },
        }
    };
    // The handler takes a body that has passed the guard, and encodes its own response frame.
    ($key:literal, $name:ident, $min:literal, $max:literal, $handle:path, guarded bytes) => {
        Api {
            guarded: true,
            ..row!($key, $name, $min, $max, $handle, bytes)
        }
    };
    // The handler also validates the raw bytes itself.
    ($key:literal, $name:ident, $min:literal, $max:literal, $handle:path, bytes) => {
        row!($key, $name, $min, $max, $handle, bytes, $min, Nothing)
    };
    ($key:literal, $name:ident, $min:literal, $max:literal, $handle:path, overlapping bytes) => {
        row!($key, $name, $min, $max, $handle, bytes, 0, Anything)
    };
    ($key:literal, $name:ident, $min:literal, $max:literal, $handle:path, bytes, $advertised:literal, $overlap:ident) => {
        Api {
            key: $key,
            name: stringify!($name),
            min_version: $min,
            max_version: $max,
            advertised_min_version: $advertised,
            guarded: false,
            overlap: Overlap::$overlap,
            serve: |ctx, body| Box::pin($handle(ctx, body)),
        }
    };
}

macro_rules! apis {
    ($($key:literal $name:ident $min:literal..=$max:literal $area:ident::$module:ident: $($kind:ident)+;)*) => {
        /// All supported APIs, ordered by key.
        pub static APIS: &[Api] = &[
            $(row!($key, $name, $min, $max, $area::$module::handle, $($kind)+),)*
        ];
    };
}

apis! {
    0 Produce 3..=13 records::produce: overlapping bytes;
    1 Fetch 4..=18 records::fetch: bytes;
    2 ListOffsets 1..=11 records::list_offsets: message;
    3 Metadata 0..=13 topics::metadata: guarded bytes;
    8 OffsetCommit 2..=10 groups::offset_commit: alike message;
    9 OffsetFetch 1..=10 groups::offset_fetch: message;
    10 FindCoordinator 0..=6 groups::find_coordinator: message;
    11 JoinGroup 0..=9 groups::join_group: message;
    12 Heartbeat 0..=4 groups::heartbeat: message;
    13 LeaveGroup 0..=5 groups::leave_group: message;
    14 SyncGroup 0..=5 groups::sync_group: message;
    15 DescribeGroups 0..=6 groups::describe_groups: message;
    16 ListGroups 0..=5 groups::list_groups: message;
    17 SaslHandshake 0..=1 access::sasl_handshake: message;
    18 ApiVersions 0..=5 cluster::api_versions: message;
    19 CreateTopics 2..=7 topics::create_topics: alike message;
    20 DeleteTopics 1..=6 topics::delete_topics: message;
    21 DeleteRecords 0..=2 records::delete_records: message;
    22 InitProducerId 0..=5 transactions::init_producer_id: message;
    23 OffsetForLeaderEpoch 2..=4 records::offset_for_leader_epoch: message;
    24 AddPartitionsToTxn 0..=5 transactions::add_partitions_to_txn: message;
    25 AddOffsetsToTxn 0..=4 transactions::add_offsets_to_txn: message;
    26 EndTxn 0..=5 transactions::end_txn: message;
    27 WriteTxnMarkers 1..=2 transactions::write_txn_markers: message;
    28 TxnOffsetCommit 0..=6 transactions::txn_offset_commit: message;
    29 DescribeAcls 1..=3 access::describe_acls: message;
    30 CreateAcls 1..=3 access::create_acls: message;
    31 DeleteAcls 1..=3 access::delete_acls: message;
    32 DescribeConfigs 1..=4 configs::describe_configs: message;
    33 AlterConfigs 0..=2 configs::alter_configs: alike message;
    34 AlterReplicaLogDirs 1..=2 topics::alter_replica_log_dirs: message;
    35 DescribeLogDirs 1..=5 topics::describe_log_dirs: message;
    36 SaslAuthenticate 0..=2 access::sasl_authenticate: message;
    37 CreatePartitions 0..=3 topics::create_partitions: message;
    38 CreateDelegationToken 1..=3 access::create_delegation_token: message;
    39 RenewDelegationToken 1..=2 access::renew_delegation_token: message;
    40 ExpireDelegationToken 1..=2 access::expire_delegation_token: message;
    41 DescribeDelegationToken 1..=3 access::describe_delegation_token: message;
    42 DeleteGroups 0..=3 groups::delete_groups: message;
    43 ElectLeaders 0..=2 topics::elect_leaders: message;
    44 IncrementalAlterConfigs 0..=1 configs::incremental_alter_configs: alike message;
    45 AlterPartitionReassignments 0..=1 topics::alter_partition_reassignments: message;
    46 ListPartitionReassignments 0..=0 topics::list_partition_reassignments: message;
    47 OffsetDelete 0..=0 groups::offset_delete: message;
    48 DescribeClientQuotas 0..=1 configs::describe_client_quotas: message;
    49 AlterClientQuotas 0..=1 configs::alter_client_quotas: message;
    50 DescribeUserScramCredentials 0..=0 access::describe_user_scram_credentials: message;
    51 AlterUserScramCredentials 0..=0 access::alter_user_scram_credentials: message;
    55 DescribeQuorum 0..=2 cluster::describe_quorum: message;
    57 UpdateFeatures 0..=2 cluster::update_features: message;
    60 DescribeCluster 0..=2 cluster::describe_cluster: message;
    61 DescribeProducers 0..=0 records::describe_producers: message;
    64 UnregisterBroker 0..=0 cluster::unregister_broker: message;
    65 DescribeTransactions 0..=0 transactions::describe_transactions: message;
    66 ListTransactions 0..=2 transactions::list_transactions: message;
    68 ConsumerGroupHeartbeat 0..=1 groups::consumer_group_heartbeat: message;
    69 ConsumerGroupDescribe 0..=1 groups::consumer_group_describe: message;
    71 GetTelemetrySubscriptions 0..=0 cluster::get_telemetry_subscriptions: message;
    72 PushTelemetry 0..=0 cluster::push_telemetry: message;
    74 ListConfigResources 0..=1 configs::list_config_resources: message;
    75 DescribeTopicPartitions 0..=0 topics::describe_topic_partitions: message;
    76 ShareGroupHeartbeat 1..=1 share_groups::share_group_heartbeat: message;
    77 ShareGroupDescribe 1..=1 share_groups::share_group_describe: message;
    78 ShareFetch 1..=2 share_groups::share_fetch: guarded bytes;
    79 ShareAcknowledge 1..=2 share_groups::share_acknowledge: message;
    80 AddRaftVoter 0..=1 cluster::add_raft_voter: message;
    81 RemoveRaftVoter 0..=0 cluster::remove_raft_voter: message;
    83 InitializeShareGroupState 0..=0 share_groups::initialize_share_group_state: message;
    84 ReadShareGroupState 0..=0 share_groups::read_share_group_state: message;
    85 WriteShareGroupState 0..=1 share_groups::write_share_group_state: message;
    86 DeleteShareGroupState 0..=0 share_groups::delete_share_group_state: message;
    87 ReadShareGroupStateSummary 0..=1 share_groups::read_share_group_state_summary: message;
    88 StreamsGroupHeartbeat 0..=1 groups::streams_group_heartbeat: message;
    89 StreamsGroupDescribe 0..=1 groups::streams_group_describe: message;
    90 DescribeShareGroupOffsets 0..=1 share_groups::describe_share_group_offsets: message;
    91 AlterShareGroupOffsets 0..=0 share_groups::alter_share_group_offsets: message;
    92 DeleteShareGroupOffsets 0..=0 share_groups::delete_share_group_offsets: message;
    93 StreamsGroupTopologyDescriptionUpdate 0..=0 groups::streams_group_topology_description_update: message;
    94 UnregisterController 0..=0 cluster::unregister_controller: message;
}

/// Returns `None` if the API is not supported.
pub fn find(key: i16) -> Option<&'static Api> {
    APIS.iter().find(|api| api.key == key)
}

/// Starts a request. The key and version come from the client, and the body is not validated yet. Like Kafka, dohle closes the connection of a
/// client that uses an unknown API or version. Only an `ApiVersions` request with a newer version gets a response, in
/// version 0 (KIP-35).
pub fn start(
    key: i16,
    ctx: RequestContext,
    body: Bytes,
) -> Result<(&'static Api, ServedRequest), RequestError> {
    let api = find(key).filter(|api| cluster::controller_port::serves(&ctx, api));
    let (Some(api), Some(schema)) = (api, schema::api(key)) else {
        return Err(RequestError::UnknownApi { key });
    };
    let version = ctx.version;
    if !(api.min_version..=api.max_version).contains(&version) {
        if key == cluster::api_versions::KEY {
            return Ok((api, Box::pin(cluster::api_versions::answer_newer(ctx))));
        }
        return Ok((api, legacy::start(api, ctx, body)?));
    }
    // Produce and Fetch have handwritten decoders that make the same checks.
    if api.guarded {
        guard::check(&schema.request, version, &body)?;
    }
    Ok((api, long_requests::serve(api, ctx, body)))
}

/// Validates and decodes a request that the connection handles itself. An invalid request closes the connection.
pub fn read<M: Decodable>(
    key: i16,
    version: i16,
    body: Bytes,
) -> Result<(&'static Api, M), RequestError> {
    let (Some(api), Some(schema)) = (find(key), schema::api(key)) else {
        return Err(RequestError::UnknownApi { key });
    };
    if !(api.min_version..=api.max_version).contains(&version) {
        return Err(RequestError::UnsupportedVersion {
            api: api.name,
            version,
        });
    }
    guard::check(&schema.request, version, &body)?;
    Ok((api, decode(api.name, version, body)?))
}

/// Encodes the complete response frame for a request that the connection handles itself.
pub fn answer<M: Encodable>(
    api: &'static Api,
    version: i16,
    correlation_id: i32,
    response: &M,
) -> Result<Response, RequestError> {
    encode(api.name, api.key, version, correlation_id, response).map(Response::from)
}

/// The request details that are needed to encode a response.
struct RequestInfo {
    api: &'static str,
    key: i16,
    version: i16,
    correlation_id: i32,
    metrics: Arc<Metrics>,
}

impl RequestInfo {
    fn of(ctx: &RequestContext, api: &'static str, key: i16) -> Self {
        Self {
            api,
            key,
            version: ctx.version,
            correlation_id: ctx.correlation_id,
            metrics: Arc::clone(&ctx.node.metrics),
        }
    }

    /// Encodes the complete frame, and counts its error codes.
    fn reply<M: Encodable>(&self, response: &M) -> Result<Option<Response>, RequestError> {
        let frame = encode(
            self.api,
            self.key,
            self.version,
            self.correlation_id,
            response,
        )?;
        count_errors(&self.metrics, self.key, self.version, &frame);
        Ok(Some(frame.into()))
    }
}

fn decode<M: Decodable>(
    api: &'static str,
    version: i16,
    mut body: Bytes,
) -> Result<M, RequestError> {
    M::decode(&mut body, version).map_err(|error| RequestError::Decode {
        api,
        version,
        reason: error.to_string(),
    })
}

fn encode<M: Encodable>(
    api: &'static str,
    key: i16,
    version: i16,
    correlation_id: i32,
    response: &M,
) -> Result<Bytes, RequestError> {
    let header_version = schema::api(key).map_or(0, |api| api.response_header_version(version));
    encode_response(correlation_id, header_version, response, version)
        .map(BytesMut::freeze)
        .map_err(|error| RequestError::Encode {
            api,
            version,
            reason: error.to_string(),
        })
}

/// Counts the error codes anywhere in a response, using the schema table to find them.
fn count_errors(metrics: &Metrics, key: i16, version: i16, frame: &Bytes) {
    let Some(schema) = schema::api(key) else {
        return;
    };
    let header = 4 + if schema.response_header_version(version) == 0 {
        4
    } else {
        5
    };
    let body = frame.get(header..).unwrap_or_default();
    guard::error_codes(&schema.response, version, body, &mut |code| {
        if code != 0 || metrics.events().sink().is_some() {
            let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
            metrics.replied_error(key, code);
        }
    });
}

#[cfg(any(test, feature = "test-hooks"))]
pub mod testing;

#[cfg(test)]
mod tests;
