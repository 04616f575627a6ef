//! Writes a share group's undeliverable records to its dead letter queue (KIP-1191), each with its origin and the reason.
//!
//! The records are archived afterward. While the queue is unreachable, missing or misconfigured, they stay unfinished, and the write is retried.
//! Interrupted writes are repeated, so the queue may contain duplicates.

use std::sync::Arc;
use std::time::Duration;

use super::ShareOptions;
use super::dead_letter_records::{self, Copies, Copy};
use super::share_partition::LedShare;
use crate::ShareContext;
use crate::internal_topics::{creatable_topic, make_topic};
use dohle_base::config::topic;
use dohle_base::error::ErrorCode;
use dohle_client::{Client, ClientError, NewRecord, Producer, ProducerOptions};
use dohle_controller::command::{ApiError, ConfigEntry};
use dohle_controller::configs::defaults;
use dohle_controller::records::ConfigResourceType;
use dohle_protocol::record::Header;

/// After this timeout, the write restarts with the current group config and brokers.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The approximate limits on the size and record count of a batch of dead letters.
const BATCH_BYTES: usize = 128 << 10;
const BATCH_LETTERS: i64 = 1_000;
/// The topic config that a dead letter queue must enable.
const IS_QUEUE: &str = "errors.deadletterqueue.group.enable";

/// A range of records with the same delivery count: first offset, last offset and that count.
pub(super) type Dead = (i64, i64, i16);

#[derive(Debug, thiserror::Error)]
enum DeadLetterError {
    #[error("invalid dead letter queue {0}: the name must not start with __")]
    Internal(String),
    #[error(
        "invalid dead letter queue {0}: the name must start with {1} (errors.deadletterqueue.topic.name.prefix)"
    )]
    Prefix(String, String),
    #[error(
        "dead letter queue {0} does not exist, and automatic creation is disabled (errors.deadletterqueue.auto.create.topics.enable)"
    )]
    Missing(String),
    #[error("topic {0} is not a dead letter queue: {IS_QUEUE} is not set")]
    NoQueue(String),
    #[error("cannot create dead letter queue {0}: {1}")]
    CreateFailed(String, ApiError),
    #[error("cannot connect to the other brokers: {0}")]
    NoClient(String),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("cannot read the original records: {0}")]
    Unread(ErrorCode),
    #[error("timed out")]
    TooLong,
}

/// The outcome for a record that was bound for the dead-letter queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DeadLetterOutcome {
    Written,
    /// The dead letter only has the record's location, because the record is gone or too large to copy.
    WithoutRecord,
    /// The write is retried. This outcome counts attempts, and not records.
    Failed,
}

impl DeadLetterOutcome {
    pub(super) const ALL: [Self; 3] = [Self::Written, Self::WithoutRecord, Self::Failed];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Written => "written",
            Self::WithoutRecord => "without_record",
            Self::Failed => "failed",
        }
    }
}

/// The dead letter for one record.
struct DeadLetter {
    offset: i64,
    context: [(&'static str, String); 6],
    copy: Option<Copy>,
    /// A copy of the record was wanted, but is unavailable.
    lacks_copy: bool,
}

/// A partition of the dead letter queue.
struct Queue<'a> {
    producer: Producer<'a>,
    partition: i32,
    /// The largest batch that the topic accepts.
    max_bytes: usize,
}

impl Queue<'_> {
    /// Sends the dead letters as one batch.
    async fn send(&mut self, letters: &[DeadLetter], has_copies: bool) -> Result<(), ClientError> {
        for letter in letters {
            let copy = letter.copy.as_ref().filter(|_| has_copies);
            let own = copy.into_iter().flat_map(|copy| &copy.headers);
            let own = own.map(|(key, value)| Header {
                key,
                value: value.as_deref(),
            });
            let ours = letter.context.iter().map(|(key, value)| Header {
                key: key.as_bytes(),
                value: Some(value.as_bytes()),
            });
            let headers: Vec<Header<'_>> = own.chain(ours).collect();
            self.producer.add(&NewRecord {
                key: copy.and_then(|copy| copy.key.as_deref()),
                value: copy.and_then(|copy| copy.value.as_deref()),
                headers: &headers,
                timestamp: None,
                partition: Some(self.partition),
            })?;
        }
        self.producer.flush(&mut Vec::new()).await
    }

    /// Returns `None` if the dead letters must be sent in smaller batches, so that one rejected record does not fail the others.
    async fn take(
        &mut self,
        letters: &[DeadLetter],
    ) -> Result<Option<DeadLetterOutcome>, ClientError> {
        let copies = letters.iter().filter_map(|letter| letter.copy.as_ref());
        let bytes: usize = copies.map(Copy::bytes).sum();
        let are_several = letters.len() > 1;
        if bytes <= self.max_bytes && !(are_several && bytes > BATCH_BYTES) {
            let Err(error) = self.send(letters, true).await else {
                return Ok(Some(DeadLetterOutcome::Written));
            };
            match error.code() {
                Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) => {}
                // A compacted topic rejects records without a key.
                Some(ErrorCode::InvalidRecord) => {}
                _ => return Err(error),
            }
        }
        if are_several {
            return Ok(None);
        }
        self.send(letters, false).await?;
        Ok(Some(DeadLetterOutcome::WithoutRecord))
    }
}

impl LedShare {
    /// Writes dead letters for the records. Any that remain are retried on the next call.
    pub(super) async fn write_dead_letters(&self, context: &Arc<ShareContext>, dead: Vec<Dead>) {
        let options = context.share_options(&self.key.group);
        // The group's dead letter queue was unset after the records were marked for it.
        if options.config.errors_deadletterqueue_topic_name.is_empty() {
            for (first, last, _) in dead {
                self.archive(first, last);
            }
            return;
        }
        let written = tokio::time::timeout(TIMEOUT, self.write_letters(context, &options, &dead));
        let group = &*self.key.group;
        match written.await.unwrap_or(Err(DeadLetterError::TooLong)) {
            Ok(()) => {}
            Err(error) => {
                let failed = DeadLetterOutcome::Failed;
                *context.shares.letters.lock().entry(failed).or_default() += 1;
                if let Some(unlogged) = context
                    .shares
                    .dead_letter_log_limit
                    .admit(std::time::Instant::now())
                {
                    dohle_base::warn!(group, partition = %self.partition, %error, unlogged, "cannot write undeliverable records to the share \
                     group's dead letter queue; retrying");
                }
                context.shares.carrier.lock().take();
                tokio::time::sleep(RETRY_AFTER).await;
                // The group may have been deleted meanwhile.
                self.end_if_stale(context).await;
            }
        }
    }

    /// Returns how many of the records were still waiting to be archived. If the partition has moved, its new leader writes their dead letters.
    fn archive(&self, first: i64, last: i64) -> u64 {
        let count = self.with(|machine| {
            let waiting = machine.to_bury();
            let waiting = waiting.map(|(from, to, _)| to.min(last) - from.max(first) + 1);
            let count = waiting.filter_map(|count| u64::try_from(count).ok()).sum();
            machine.buried(first, last);
            count
        });
        self.look_again();
        count.ok().flatten().unwrap_or(0)
    }

    fn on_dead_letters_written(
        &self,
        context: &ShareContext,
        first: i64,
        last: i64,
        outcome: DeadLetterOutcome,
    ) {
        let count = self.archive(first, last);
        *context.shares.letters.lock().entry(outcome).or_default() += count;
    }

    async fn write_letters(
        &self,
        context: &Arc<ShareContext>,
        options: &ShareOptions,
        dead: &[Dead],
    ) -> Result<(), DeadLetterError> {
        let name = queue(context, &options.config.errors_deadletterqueue_topic_name).await?;
        let image = context.cluster.metadata();
        let partitions = image
            .topic(&name)
            .map_or(1, |topic| topic.partition_count());
        let own = image.configs(ConfigResourceType::Topic, &name);
        let max_bytes = topic::resolve(&context.cluster.config(), own).max_message_bytes;
        let client = carrier(context)?;
        let mut queue = Queue {
            producer: Producer::without_id(&client, &name, ProducerOptions::default()).await?,
            partition: self.key.partition % i32::try_from(partitions).unwrap_or(1).max(1),
            max_bytes: usize::try_from(max_bytes).unwrap_or(0),
        };
        let wants_copies = options.config.errors_deadletterqueue_copy_record_enable;
        let (mut letters, mut bytes) = (Vec::new(), 0);
        for (first, last, deliveries) in dead.iter().copied() {
            let reason = match self.with(|machine| machine.is_rejected(first, &options.limits)) {
                Ok(Some(true)) => "Offset rejected by client.",
                Ok(Some(false)) => "Offset delivery count exceeded the threshold.",
                // The share partition's new owner writes the dead letters.
                Ok(None) | Err(_) => return Ok(()),
            };
            let mut next = first;
            while next <= last {
                let last = last.min(next + BATCH_LETTERS - 1);
                let mut records = match wants_copies {
                    true => {
                        let read =
                            dead_letter_records::read(&self.partition, next, last, queue.max_bytes);
                        read.await.map_err(DeadLetterError::Unread)?
                    }
                    false => Copies::default(),
                };
                bytes += records.copies.values().map(Copy::bytes).sum::<usize>();
                let until = records.until.unwrap_or(last + 1);
                letters.extend((next..until).map(|offset| DeadLetter {
                    offset,
                    context: self.context(offset, deliveries, reason),
                    lacks_copy: wants_copies && !records.copies.contains_key(&offset),
                    copy: records.copies.remove(&offset),
                }));
                if bytes >= BATCH_BYTES || letters.len() as i64 >= BATCH_LETTERS {
                    self.post(context, &mut queue, &letters).await?;
                    (letters, bytes) = (Vec::new(), 0);
                }
                next = until;
            }
        }
        Ok(self.post(context, &mut queue, &letters).await?)
    }

    /// Sends the dead letters in order, and archives each record as soon as its dead letter is written.
    async fn post(
        &self,
        context: &ShareContext,
        queue: &mut Queue<'_>,
        letters: &[DeadLetter],
    ) -> Result<(), ClientError> {
        let mut parts = Vec::new();
        parts.extend(Some(letters).filter(|letters| !letters.is_empty()));
        while let Some(part) = parts.pop() {
            let Some(outcome) = queue.take(part).await? else {
                let (front, back) = part.split_at(part.len() / 2);
                parts.extend([back, front]);
                continue;
            };
            for row in
                part.chunk_by(|a, b| a.offset + 1 == b.offset && a.lacks_copy == b.lacks_copy)
            {
                if let (Some(first), Some(last)) = (row.first(), row.last()) {
                    let outcome = match outcome {
                        DeadLetterOutcome::Written if first.lacks_copy => {
                            DeadLetterOutcome::WithoutRecord
                        }
                        outcome => outcome,
                    };
                    self.on_dead_letters_written(context, first.offset, last.offset, outcome);
                }
            }
        }
        Ok(())
    }

    fn context(&self, offset: i64, deliveries: i16, reason: &str) -> [(&'static str, String); 6] {
        [
            ("__dlq.errors.topic", self.partition.topic.to_string()),
            ("__dlq.errors.partition", self.key.partition.to_string()),
            ("__dlq.errors.offset", offset.to_string()),
            ("__dlq.errors.group", self.key.group.to_string()),
            ("__dlq.errors.delivery.count", deliveries.to_string()),
            ("__dlq.errors.message", reason.to_owned()),
        ]
    }
}

fn carrier(context: &ShareContext) -> Result<Arc<Client>, DeadLetterError> {
    let mut kept = context.shares.carrier.lock();
    if let Some(client) = &*kept {
        return Ok(Arc::clone(client));
    }
    let client = context.cluster.client();
    let client = client.map_err(|error| DeadLetterError::NoClient(error.to_string()))?;
    Ok(Arc::clone(kept.insert(Arc::new(client))))
}

/// Validates the dead letter topic, and creates it if that is allowed.
async fn queue(context: &ShareContext, name: &str) -> Result<String, DeadLetterError> {
    let name = name.to_owned();
    let config = context.cluster.config();
    if name.starts_with("__") {
        return Err(DeadLetterError::Internal(name));
    }
    let prefix = &config.errors_deadletterqueue_topic_name_prefix;
    if !name.starts_with(prefix.as_str()) {
        return Err(DeadLetterError::Prefix(name, prefix.clone()));
    }
    let image = context.cluster.metadata();
    if image.topic(&name).is_some() {
        let own = image.configs(ConfigResourceType::Topic, &name);
        return match topic::resolve(&config, own).errors_deadletterqueue_group_enable {
            true => Ok(name),
            false => Err(DeadLetterError::NoQueue(name)),
        };
    }
    if !config.errors_deadletterqueue_auto_create_topics_enable {
        return Err(DeadLetterError::Missing(name));
    }
    let mut topic = creatable_topic(&context.cluster, &name);
    topic.configs.push(ConfigEntry {
        name: IS_QUEUE.into(),
        value: Some("true".into()),
    });
    let created = make_topic(&context.replicas, topic).await;
    created.map_err(|error| DeadLetterError::CreateFailed(name.clone(), error))?;
    if let Some(command) = defaults::convert(&context.cluster.metadata(), &name, &[IS_QUEUE])
        && let Err(error) = context.replicas.submit_soon(command).await
    {
        dohle_base::warn!(topic = name, %error, "failed to store the topic defaults of a dead letter queue");
    }
    Ok(name)
}
