//! The routes that write records. All records are encoded and checked before the first is written.
//!
//! Confluent's proxy reports a failed record with status 200, which clients such as Fluent Bit take for success. Here, 200 means that all
//! records were written.
//!
//! Fluent Bit reads 4 KiB of a response, and repeats the request if there is more. It also prints no error message.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::error::{INVALID_PAYLOAD, INVALID_SCHEMA, KEY_SCHEMA_MISSING, ProxyError};
use super::error::{RETRIABLE_KAFKA_ERROR, SCHEMA_MISMATCH, UNAUTHORIZED, VALUE_SCHEMA_MISSING};
use super::format::{self, Format};
use super::{Call, metadata, parse};
use crate::admission::quota;
use crate::admission::viewer::Viewer;
use crate::records::decoding::{Registry, SchemaError};
use crate::records::produce::require_writable;
use crate::records::{memory, webhook, writer};
use dohle_base::internal_topics;
use dohle_base::memory::{Purpose, budget};
use dohle_client::record_json::OwnedRecord;
use dohle_host::log_limit::LogLimit;
use dohle_host::task::spawn_blocking;
use dohle_net::http_audit;
use dohle_pages::response::PageError;
use dohle_registry_client::{Field, RegistryError};
use dohle_registry_formats::{Format as SchemaFormat, Schema, wire};
use dohle_security::authorizer::CLUSTER;
use dohle_security::quota::QuotaKey;
use dohle_security::{Operation, ResourceType};

/// Limits the body, and also the encoded records, which a schema's defaults can make larger than the body.
const MAX_BYTES: usize = 16 << 20;
const NEW_TOPIC_TIMEOUT: Duration = Duration::from_secs(30);
const NEW_TOPIC_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProduceRequest {
    records: Vec<Record>,
    key_schema: Option<String>,
    key_schema_id: Option<i32>,
    value_schema: Option<String>,
    value_schema_id: Option<i32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    key: Option<Box<RawValue>>,
    value: Option<Box<RawValue>>,
    partition: Option<i32>,
}

/// Converts the keys or the values of a request to bytes.
struct Encoder {
    field: Field,
    format: Format,
    schema: Option<(i32, Arc<Schema>)>,
    /// Whether this request has registered the schema.
    is_new: bool,
}

pub(super) async fn produce(call: &Call, body: Body) -> Result<Response, ProxyError> {
    static LINES: LazyLock<LogLimit> = LazyLock::new(LogLimit::seldom);
    let mut has_changed = false;
    let served = write(call, body, &mut has_changed).await;
    if let Err(error) = &served
        && is_fluent_bit(call)
        && let Some(unlogged) = LINES.admit(Instant::now())
    {
        dohle_base::warn!(topic = ?call.segment("topic"), error = ?error.message, unlogged, "rejected records from Fluent Bit");
    }
    // The audit log records a write as an access to the topic. Only a new topic or schema is a change.
    if !has_changed {
        http_audit::declare_no_change();
    }
    served
}

async fn write(call: &Call, body: Body, has_changed: &mut bool) -> Result<Response, ProxyError> {
    let (viewer, name) = (&call.viewer, call.segment("topic"));
    let is_missing = is_creatable(viewer, name)?;
    if !is_missing {
        require_writable(viewer.state(), viewer, name)?;
    }
    let format = Format::from_media_type(call.header(header::CONTENT_TYPE)).ok_or_else(|| {
        ProxyError::new(415, "Content-Type must be application/vnd.kafka.FORMAT.v2+json, with the format binary, json, avro, protobuf or jsonschema. To write any body as one record, use /topics/TOPIC/records")
    })?;
    if !matches!(call.header(header::CONTENT_ENCODING), "" | "identity") {
        return Err(ProxyError::new(
            415,
            "this route does not accept a compressed body",
        ));
    }
    let in_path = call
        .path
        .contains_key("partition")
        .then(|| metadata::partition_number(call));
    let in_path = in_path.transpose()?;
    let body = call.read(body, MAX_BYTES).await?;
    let (_lease, body_bytes) = (memory::lease_json_lines(&body).await?, body.len());
    let request = blocking(move || parse::<ProduceRequest>(&body)).await?;
    let request = request.filter(|request| !request.records.is_empty());
    let request = request.ok_or_else(|| ProxyError::new(422, "the request has no records"))?;
    let key_schema = (request.key_schema_id, request.key_schema);
    let key = Encoder::new(viewer, name, (Field::Key, format), key_schema).await?;
    *has_changed |= key.is_new;
    let value_schema = (request.value_schema_id, request.value_schema);
    let value = Encoder::new(viewer, name, (Field::Value, format), value_schema).await?;
    *has_changed |= value.is_new;
    let ids = [&key, &value].map(|encoder| encoder.schema.as_ref().map(|(id, _)| *id));
    let (max_record_bytes, records) = (webhook::max_bytes(viewer, name)?, request.records);
    let records =
        blocking(move || encode_all(records, [key, value], in_path, max_record_bytes)).await?;
    // The quota and the lease have counted the body.
    let encoded_bytes: usize = records.iter().map(writer::payload_bytes).sum();
    let growth = encoded_bytes.saturating_sub(body_bytes);
    let _growth = budget().charge(Purpose::Console, 2 * growth);
    quota::wait(viewer, QuotaKey::ProducerByteRate, growth).await;
    if is_missing {
        *has_changed = true;
        create_topic(viewer, name).await?;
    }
    let topic = metadata::find_topic(viewer, name)?;
    for partition in records.iter().filter_map(|record| record.partition) {
        metadata::find_partition(&topic, partition)?;
    }
    let (positions, failure) = writer::write_each(viewer, &topic, records).await;
    let failure = failure.map(ProxyError::from);
    match is_fluent_bit(call) {
        true => failure.map_or_else(|| Ok(respond(&[], ids, None)), Err),
        false => Ok(respond(&positions, ids, failure)),
    }
}

fn is_fluent_bit(call: &Call) -> bool {
    call.header(header::USER_AGENT) == "Fluent-Bit"
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ProxyError> + Send + 'static,
) -> Result<T, ProxyError> {
    spawn_blocking(work)
        .await
        .map_err(|_| PageError::Internal)?
}

/// Whether the topic is missing, and the caller's Kafka producer would create it.
fn is_creatable(viewer: &Viewer, topic: &str) -> Result<bool, ProxyError> {
    let node = viewer.state().node()?;
    Ok(node.metadata().topic(topic).is_none()
        && node.config().auto_create_topics_enable
        && internal_topics::find(topic).is_none()
        && dohle_controller::topics::validate_name(topic).is_ok()
        && viewer.may_write(topic)
        && (viewer.may(Operation::Create, ResourceType::Topic, topic)
            || viewer.may(Operation::Create, ResourceType::Cluster, CLUSTER)))
}

/// Returns when this node knows the topic.
async fn create_topic(viewer: &Viewer, topic: &str) -> Result<(), ProxyError> {
    let (node, client) = (viewer.state().node()?, viewer.client()?);
    let partitions = usize::try_from(node.config().num_partitions).unwrap_or(1);
    quota::wait(viewer, QuotaKey::ControllerMutationRate, partitions).await;
    let created = async {
        client.topic_soon(topic).await?;
        while node.metadata().topic(topic).is_none() {
            tokio::time::sleep(NEW_TOPIC_INTERVAL).await;
        }
        Ok(())
    };
    let late = |_| {
        Err(ProxyError::new(
            RETRIABLE_KAFKA_ERROR,
            format!("topic {topic} was not created in time; nothing was written"),
        ))
    };
    tokio::time::timeout(NEW_TOPIC_TIMEOUT, created)
        .await
        .unwrap_or_else(late)
}

fn encode_all(
    records: Vec<Record>,
    [key, value]: [Encoder; 2],
    in_path: Option<i32>,
    max_record_bytes: usize,
) -> Result<Vec<OwnedRecord>, ProxyError> {
    let mut total_bytes = 0;
    let mut encode = |record: Record| {
        let encoded = OwnedRecord {
            key: key.encode(record.key.as_deref())?,
            value: value.encode(record.value.as_deref())?,
            partition: record.partition.or(in_path),
            ..OwnedRecord::default()
        };
        let bytes = writer::payload_bytes(&encoded);
        total_bytes += bytes;
        if writer::is_too_large(bytes, max_record_bytes) {
            let message = format!(
                "the record is larger than the topic's max.message.bytes of {max_record_bytes}"
            );
            return Err(ProxyError::new(413, message));
        }
        if total_bytes > MAX_BYTES {
            let message = format!(
                "the encoded records are larger than {MAX_BYTES} bytes; send fewer at a time"
            );
            return Err(ProxyError::new(413, message));
        }
        Ok(encoded)
    };
    let encoded = records.into_iter().enumerate().map(|(index, record)| {
        encode(record).map_err(|ProxyError { code, message }| {
            ProxyError::new(code, format!("records[{index}]: {message}"))
        })
    });
    encoded.collect()
}

impl Encoder {
    /// Registers the schema if it is given as text, and its subject does not have it.
    async fn new(
        viewer: &Viewer,
        topic: &str,
        (field, format): (Field, Format),
        (id, text): (Option<i32>, Option<String>),
    ) -> Result<Self, ProxyError> {
        let mut encoder = Self {
            field,
            format,
            schema: None,
            is_new: false,
        };
        let (Format::Schema(expected), subject) = (format, field.subject(topic)) else {
            return Ok(encoder);
        };
        let id = match (id, text) {
            (None, None) => return Ok(encoder),
            (Some(id), _) => id,
            (None, Some(text)) => {
                let id;
                (id, encoder.is_new) = schema_id(viewer, &subject, expected, &text).await?;
                id
            }
        };
        let registry = Registry::open(viewer.state(), viewer).await;
        let schema = blocking(move || Ok(registry.schema_for_writing(&subject, id)?)).await?;
        if schema.format() != expected {
            let (found, expected) = (schema.format().name(), expected.name());
            let message =
                format!("schema {id} has the type {found}, but Content-Type names {expected}");
            return Err(ProxyError::new(INVALID_SCHEMA, message));
        }
        encoder.schema = Some((id, schema));
        Ok(encoder)
    }

    fn encode(&self, json: Option<&RawValue>) -> Result<Option<Vec<u8>>, ProxyError> {
        let Some(json) = json.map(RawValue::get) else {
            return Ok(None);
        };
        let (name, schema_missing) = match self.field {
            Field::Key => ("key", KEY_SCHEMA_MISSING),
            Field::Value => ("value", VALUE_SCHEMA_MISSING),
        };
        let bytes = match (self.format, &self.schema) {
            (Format::Json, _) => format::compact(json),
            (Format::Binary, _) => {
                let text = serde_json::from_str::<String>(json).ok();
                let bytes = text.and_then(|text| STANDARD_PAD_INDIFFERENT.decode(text).ok());
                bytes.ok_or_else(|| {
                    ProxyError::new(
                        INVALID_PAYLOAD,
                        format!("the {name} is not a string in Base64"),
                    )
                })?
            }
            (Format::Schema(_), Some((id, schema))) => {
                let mismatch = |error| {
                    ProxyError::new(
                        SCHEMA_MISMATCH,
                        format!("the {name} does not match schema {id}: {error}"),
                    )
                };
                wire::frame(*id, &schema.encode_standard(json).map_err(mismatch)?)
            }
            (Format::Schema(_), None) => {
                let message = format!("the {name} needs {name}_schema or {name}_schema_id");
                return Err(ProxyError::new(schema_missing, message));
            }
        };
        Ok(Some(bytes))
    }
}

/// Also returns whether the schema was registered now.
async fn schema_id(
    viewer: &Viewer,
    subject: &str,
    format: SchemaFormat,
    text: &str,
) -> Result<(i32, bool), ProxyError> {
    let (state, body) = (
        viewer.state(),
        json!({"schemaType": format.name(), "schema": text}).to_string(),
    );
    let registry = Registry::open(state, viewer).await;
    let is_built_in = matches!(registry, Registry::BuiltIn(_));
    let (name, wanted) = (subject.to_owned(), body.clone());
    if let Some(id) = blocking(move || Ok(registry.id_of(&name, &wanted)?)).await? {
        return Ok((id, false));
    }
    // The node's login to an external registry may have permissions that the caller lacks.
    if !is_built_in {
        let message = format!(
            "the subject {subject} does not have this schema; register it in the registry of schema.registry.url"
        );
        return Err(ProxyError::new(INVALID_SCHEMA, message));
    }
    let registered = state
        .services
        .registry
        .register(state.node()?, viewer.caller(), subject, &body)
        .await;
    Ok((registered.map_err(SchemaError::from)?, true))
}

impl From<SchemaError> for ProxyError {
    fn from(error: SchemaError) -> Self {
        let status = match &error {
            SchemaError::BuiltIn(error) => error.status(),
            SchemaError::Unauthorized => 403,
            SchemaError::Unavailable(_) | SchemaError::External(RegistryError::Unavailable(_)) => {
                503
            }
            _ => 422,
        };
        let code = match status {
            403 => UNAUTHORIZED,
            429 | 500.. => 503,
            _ => INVALID_SCHEMA,
        };
        Self::new(code, error.to_string())
    }
}

/// After a failure, the response has the fields of an error, and also shows which records were written.
fn respond(
    positions: &[Option<(i32, i64)>],
    [key_id, value_id]: [Option<i32>; 2],
    failure: Option<ProxyError>,
) -> Response {
    let code = failure.as_ref().map(|error| error.code);
    // A tree of JSON values would take several times the memory of the records.
    let offsets = positions.iter().map(|position| match position {
        Some((partition, offset)) => format!(
            r#"{{"partition":{partition},"offset":{offset},"error_code":null,"error":null}}"#
        ),
        None => format!(
            r#"{{"partition":null,"offset":null,"error_code":{},"error":"not acknowledged"}}"#,
            Value::from(code)
        ),
    });
    let offsets = Vec::from_iter(offsets).join(",");
    let error = failure.as_ref().map_or_else(String::new, |error| {
        format!(
            r#""error_code":{},"message":{},"#,
            error.code,
            Value::from(error.message.as_str())
        )
    });
    let (key_id, value_id) = (Value::from(key_id), Value::from(value_id));
    let body = format!(
        r#"{{{error}"offsets":[{offsets}],"key_schema_id":{key_id},"value_schema_id":{value_id}}}"#
    );
    let status = failure.map(|error| error.status()).unwrap_or_default();
    (status, [(header::CONTENT_TYPE, super::MEDIA_TYPE)], body).into_response()
}
