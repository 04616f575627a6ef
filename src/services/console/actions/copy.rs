//! Copies committed records, byte for byte, to another topic or back to their own.
//!
//! The preview pins a range of offsets and its number of matches. Permissions are checked and quotas are charged for every page. A copy is not
//! a transaction: after a failure, the records that were already copied remain.
//!
//! The range is read for the preview, for a recount and for the copy. Only the first read counts against the consume quota.

use std::time::{Duration, Instant};

use maud::{Html, html};

use super::apply::{Change, Effect};
use super::forms::Form;
use super::{audit, topics};
use crate::admission::quota;
use crate::records::cursor::Cursor;
use crate::records::produce::require_writable;
use crate::records::record::StoredRecord;
use crate::records::record_query::{RecordQuery, time_of};
use crate::records::record_source::RecordSource;
use crate::records::scan::{Scan, ScannedPage};
use crate::records::{key_check, writer};
use dohle_base::config::{TopicConfig, topic};
use dohle_base::error::ErrorCode;
use dohle_base::internal_topics;
use dohle_base::units;
use dohle_client::log_position::Moment;
use dohle_client::{NewRecord, Placed, Producer, ProducerOptions, Range};
use dohle_controller::records::ConfigResourceType;
use dohle_net::http_audit;
use dohle_pages::components::{Tone, grouped, preview_or_error, tile, warning};
use dohle_pages::fields::{OFFSETS, VERSION, stale_preview, version_of};
use dohle_pages::response::PageError;
use dohle_protocol::record::Header;
use dohle_security::Operation;
use dohle_security::quota::QuotaKey;

const MAX_RECORDS: usize = 1_000_000;
const PREVIEW_TIME: Duration = Duration::from_secs(30);
/// Limits both the recount before a copy and the copy itself.
const COPY_TIME: Duration = Duration::from_secs(300);

pub(super) struct Plan {
    query: RecordQuery,
    target: String,
    target_partitions: i32,
    target_config: TopicConfig,
    keeps_partitions: bool,
    keeps_timestamps: bool,
    /// False once the range has been charged to the consume quota.
    is_metered: bool,
    /// The versions of both topics.
    topics: [String; 2],
}

#[derive(Default, Hash)]
struct Totals {
    records: usize,
    bytes: usize,
    has_undecoded: bool,
}

#[derive(Default)]
struct Progress {
    acknowledged: i32,
    /// The target partition of each buffered record, with its source partition and offset.
    buffered: Vec<(i32, (i32, i64))>,
    /// The batches of the current flush that were acknowledged.
    placed: Vec<Placed>,
    /// The source partition and offset of the record that the target rejected.
    rejected: Option<(i32, i64)>,
}

impl Progress {
    fn count(&self) -> i32 {
        self.acknowledged + self.placed.iter().map(|batch| batch.count).sum::<i32>()
    }

    async fn flush(&mut self, producer: &mut Producer<'_>) -> Result<(), PageError> {
        if let Err(error) = producer.flush(&mut self.placed).await {
            if matches!(
                error.code(),
                Some(
                    ErrorCode::InvalidRecord
                        | ErrorCode::InvalidTimestamp
                        | ErrorCode::MessageTooLarge
                )
            ) {
                self.rejected = self.find_rejected(producer);
            }
            return Err(error.into());
        }
        *self = Self {
            acknowledged: self.count(),
            ..Self::default()
        };
        Ok(())
    }

    fn find_rejected(&self, producer: &Producer<'_>) -> Option<(i32, i64)> {
        let partition = producer.refused_partition()?;
        let batches = self
            .placed
            .iter()
            .filter(|batch| batch.partition == partition);
        let written = usize::try_from(batches.map(|batch| batch.count).sum::<i32>()).ok()?;
        let mut records = self
            .buffered
            .iter()
            .filter(|(target, _)| *target == partition);
        records
            .nth(written + producer.refused_record())
            .map(|(_, source)| *source)
    }

    fn describe_failure(&self, cause: &str) -> String {
        let position = self
            .rejected
            .map_or_else(String::new, |(partition, offset)| {
                format!(" at offset {offset} of source partition {partition}")
            });
        let written = match self.count() {
            0 => "No records were acknowledged".to_owned(),
            1 => "1 record was acknowledged, and a retry would copy it again".to_owned(),
            count => {
                format!("{count} records were acknowledged, and a retry would copy them again")
            }
        };
        format!("The copy failed{position}. {written}. Cause: {cause}")
    }
}

impl Plan {
    fn parse(form: Form<'_>) -> Result<Self, PageError> {
        let name = form.fields.required("target", "target topic")?;
        if !form.viewer.may_describe(name) {
            http_audit::note_denial();
        }
        if internal_topics::find(name).is_some() {
            return Err(PageError::Disabled(
                "the console does not copy records to an internal topic".to_owned(),
            ));
        }
        require_writable(form.viewer.state(), form.viewer, name)?;
        let (image, source) = (form.image()?, topics::find(form)?);
        let target = image.topic(name).ok_or_else(stale_preview)?;
        let keeps_partitions = form.fields.exact("partitioning") == "keep";
        if keeps_partitions && target.partition_count() < source.partition_count() {
            return Err(PageError::BadRequest(format!(
                "topic {name} has fewer partitions than the source; partition by key"
            )));
        }
        let mut fields = form.fields.values.clone();
        // This is the form's first choice.
        fields
            .entry("case".to_owned())
            .or_insert_with(|| "ignore".to_owned());
        let query = RecordQuery::parse(&fields).map_err(PageError::bad_request)?;
        Ok(Self {
            query: RecordQuery {
                is_read_committed: true,
                // The preview resolves the range to offsets, which the copy must keep.
                to: None,
                ..query
            },
            target: name.to_owned(),
            target_partitions: i32::try_from(target.partition_count())
                .unwrap_or(i32::MAX)
                .max(1),
            target_config: topic::resolve(
                &form.viewer.state().node()?.config(),
                image.configs(ConfigResourceType::Topic, name),
            ),
            keeps_partitions,
            keeps_timestamps: form.fields.exact("timestamps") == "keep",
            is_metered: true,
            topics: [topics::version(&source), topics::version(target)],
        })
    }

    fn scan(&self, form: Form<'_>) -> Scan {
        Scan::new(RecordSource::with_metering(
            form.viewer.state(),
            form.viewer,
            form.name(),
            self.query.clone(),
            self.is_metered,
        ))
    }

    /// Releases the page's memory, and then waits as long as the user's quotas require.
    async fn throttle(&self, form: Form<'_>, page: ScannedPage, is_written: bool) {
        let size = page.records.iter().map(|record| record.stored.size()).sum();
        drop(page);
        // A search has already been charged for everything that it has read.
        for (key, applies) in [
            (
                QuotaKey::ConsumerByteRate,
                self.is_metered && !self.query.is_search(),
            ),
            (QuotaKey::ProducerByteRate, is_written),
        ] {
            if applies {
                tokio::time::sleep(quota::charge(form.viewer, key, size)).await;
            }
        }
    }

    /// Counts the matches. Also returns a version that changes if they or the topics do.
    async fn count(&self, form: Form<'_>, time: Duration) -> Result<(Totals, String), PageError> {
        let (mut scan, mut totals, started) = (self.scan(form), Totals::default(), Instant::now());
        while let Some(page) = scan.next_page().await? {
            (page.records.iter()).try_for_each(|record| self.check(&record.stored))?;
            totals.records += page.records.len();
            totals.bytes += page
                .records
                .iter()
                .map(|record| content_bytes(&record.stored))
                .sum::<usize>();
            totals.has_undecoded |= page.has_undecoded;
            if totals.records > MAX_RECORDS || (!page.is_last && started.elapsed() > time) {
                return Err(PageError::BadRequest(format!(
                    "a copy is limited to {} records, and to a range that can be read in {} s; select a smaller range, or pipe `dohle consume --json` into `dohle produce --json`",
                    grouped(MAX_RECORDS),
                    time.as_secs()
                )));
            }
            self.throttle(form, page, false).await;
        }
        let version = version_of(&(&self.topics, &totals));
        Ok((totals, version))
    }

    /// A record that is certain to stop the copy fails the preview, so that nothing is written.
    fn check(&self, record: &StoredRecord) -> Result<(), PageError> {
        let (target, config) = (&self.target, &self.target_config);
        let cause = if !record.is_whole() {
            "is too large for the console, or has more than 100,000 headers. Copy it with a client"
                .to_owned()
        } else if record.key.is_none() && config.cleanup_policy.compact {
            format!(
                "has no key, which the compacted topic {target} requires. Exclude it with the range or the filter"
            )
        } else if usize::try_from(config.max_message_bytes)
            .is_ok_and(|max| writer::is_too_large(content_bytes(record), max))
        {
            format!(
                "is larger than max.message.bytes of topic {target}. Raise that option, or exclude the record"
            )
        } else {
            return Ok(());
        };
        Err(PageError::Conflict(format!(
            "The record at offset {} of partition {} {cause}.",
            record.offset, record.partition
        )))
    }

    fn add(
        &self,
        producer: &mut Producer<'_>,
        record: &StoredRecord,
        progress: &mut Progress,
    ) -> Result<bool, PageError> {
        self.check(record)?;
        let headers: Vec<Header<'_>> = record
            .headers()
            .map(|(key, value)| Header { key, value })
            .collect();
        let copy = NewRecord {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
            timestamp: self.keeps_timestamps.then_some(record.timestamp),
            // Records without a key stay together, so that they keep their order.
            partition: (self.keeps_partitions || record.key.is_none())
                .then_some(record.partition % self.target_partitions),
        };
        progress.buffered.push((
            producer.partition_of(&copy)?,
            (record.partition, record.offset),
        ));
        Ok(producer.add(&copy)?)
    }

    async fn write(&self, form: Form<'_>, progress: &mut Progress) -> Result<(), PageError> {
        let (client, mut scan) = (form.client()?, self.scan(form));
        let mut producer = Producer::new(&client, &self.target, ProducerOptions::default()).await?;
        while let Some(page) = scan.next_page().await? {
            require_writable(form.viewer.state(), form.viewer, &self.target)?;
            for record in &page.records {
                if self.add(&mut producer, &record.stored, progress)? {
                    progress.flush(&mut producer).await?;
                }
            }
            progress.flush(&mut producer).await?;
            let bytes = page
                .records
                .iter()
                .map(|record| content_bytes(&record.stored));
            quota::count_written(form.viewer, &self.target.as_str().into(), bytes.sum());
            self.throttle(form, page, true).await;
        }
        Ok(())
    }
}

fn preview_key(form: Form<'_>, offsets: &str) -> String {
    version_of(&(form.viewer.name(), form.name(), offsets))
}

/// The size of the key, the value and the headers.
fn content_bytes(record: &StoredRecord) -> usize {
    let headers = record
        .headers()
        .flat_map(|(name, value)| [Some(name), value]);
    let fields = [record.key.as_deref(), record.value.as_deref()];
    let fields = fields.into_iter().chain(headers).flatten();
    fields.map(<[u8]>::len).sum::<usize>() + record.omitted_bytes
}

/// Returns a warning if open transactions hide a part of the range.
async fn transaction_warning(form: Form<'_>, range: &Range) -> Result<Option<String>, PageError> {
    let (client, topics) = (form.client()?, [form.name()]);
    let uncommitted = Range {
        committed: false,
        partitions: range.partitions.clone(),
        ..*range
    };
    let whole = Range {
        to: Some(Moment::End),
        partitions: range.partitions.clone(),
        ..*range
    };
    // In this order, a concurrent write cannot be mistaken for an open transaction.
    let wanted = client.positions(&topics, &uncommitted).await?;
    let stable = client.positions(&topics, &whole).await?;
    let mut stops = Vec::new();
    for (key, position) in stable {
        if wanted
            .get(&key)
            .is_some_and(|wanted| wanted.until > wanted.next.max(position.until))
        {
            stops.push(format!(
                "offset {} of partition {}",
                position.until, key.partition
            ));
        }
    }
    let stops = stops.join(", ");
    Ok((!stops.is_empty()).then(|| format!("An open transaction stops the copy at {stops}. Later records, even non-transactional ones, can be copied only after it ends.")))
}

/// Returns a warning if a copy may go to another partition than the other records with its key.
async fn placement_warning(form: Form<'_>, plan: &Plan) -> Result<Option<String>, PageError> {
    let is_resized =
        usize::try_from(plan.target_partitions) != Ok(topics::find(form)?.partition_count());
    let target = key_check::placement(form.viewer, &plan.target).await;
    if !plan.keeps_partitions {
        let lead = if is_resized {
            "Consider using `dohle produce` instead"
        } else {
            "Consider keeping the original partitions"
        };
        return Ok(target
            .warning(&plan.target, false)
            .map(|text| format!("{lead}: {text}.")));
    }
    let source = key_check::placement(form.viewer, form.name()).await;
    let cause = match source.detected().zip(target.detected()) {
        _ if is_resized => "partition counts",
        Some((source, target)) if source != target => "partitioners",
        _ => return Ok(None),
    };
    Ok(Some(format!(
        "The topics have different {cause}, so the target's producers may write a key to another partition than its copy. Ordering and compaction apply only within a partition."
    )))
}

async fn preview(form: Form<'_>) -> Result<Html, PageError> {
    let (mut plan, client) = (Plan::parse(form)?, form.client()?);
    let zone = form.fields.zone()?;
    let bound = |field: &str, default| match form.fields.trimmed(field) {
        "" | "newest" => Ok(default),
        text => Moment::parse(text, &zone)
            .and_then(Moment::for_change)
            .map_err(|error| PageError::BadRequest(format!("{field}: {error}"))),
    };
    let (from, to) = (bound("from", Moment::Start)?, bound("to", Moment::End)?);
    let range = Range {
        from,
        to: Some(to),
        partitions: Vec::from_iter(plan.query.partition),
        committed: true,
    };
    let lookup = async {
        let held_back = transaction_warning(form, &range).await?;
        let positions = client.exact_positions(&[form.name()], &range).await?;
        Ok::<_, PageError>((held_back, positions))
    };
    let found = tokio::time::timeout(PREVIEW_TIME, lookup).await;
    let (held_back, positions) = found.map_err(|_| {
        PageError::Conflict(
            "timed out while finding the range; retry with offsets or times".to_owned(),
        )
    })??;
    let (mut after, mut before) = (Cursor::default(), Cursor::default());
    for (partition, position) in positions {
        after.0.insert(partition.partition.0, position.next);
        before.0.insert(partition.partition.0, position.until);
    }
    // An age in `from` would select fewer records by the time of the confirmation.
    plan.query.min_timestamp = time_of(from);
    let offsets = format!("{after} {before} {}", time_of(from).unwrap_or(0));
    (plan.query.after, plan.query.before) = (Some(after), Some(before));
    let (totals, version) = plan.count(form, PREVIEW_TIME).await?;
    if totals.records == 0 {
        return Err(PageError::BadRequest(held_back.map_or_else(
            || "no committed record matches".to_owned(),
            |text| format!("No committed record matches. {text}"),
        )));
    }
    let misplaced = placement_warning(form, &plan).await?;
    let previews = &form.viewer.state().charged_previews;
    previews.add(preview_key(form, &offsets));
    let content = html! {
        dl.tiles {
            (tile("records to copy", &grouped(totals.records), Tone::Plain, ""))
            (tile("uncompressed size", &units::bytes(totals.bytes as u64), Tone::Plain, ""))
        }
        @for (label, moment) in [("From ", from), ("Before ", to)] { @if let Moment::Time(ms) = moment { p { (label) strong { (zone.show(ms)) } } } }
        p { "Keys, values and headers are written unchanged to " strong { (plan.target) } ". Its consumers receive them as new records." }
        @if let Some(text) = &held_back { (warning(text)) }
        @if let Some(text) = &misplaced { (warning(text)) }
        @if plan.keeps_timestamps { (warning("The target's retention may soon delete records with old timestamps.")) }
        @if totals.has_undecoded { (warning("Some records could not be decoded with their schema and were searched as bytes.")) }
    };
    Ok(form.confirmation(&[(VERSION, &version), (OFFSETS, &offsets)], content))
}

pub(super) async fn page(form: Form<'_>) -> Html {
    let preview = match form.wants_preview() {
        true => preview_or_error(Box::pin(preview(form)).await),
        false => html! {},
    };
    let inputs = html! {
        (form.input("target", "Target topic", "It may be this topic"))
        (form.select("partitioning", "Target partition", &[("key", "By key"), ("keep", "Same as the original")]))
        (form.select("timestamps", "Timestamps", &[("now", "Time of the copy"), ("keep", "Same as the original")]))
        (form.input("from", "From", "An offset, 15m or 9:00. Default: start"))
        (form.input("to", "Before", "Default: end"))
        (form.zone_input())
        (form.input("value", "Value contains", ""))
        (form.input("key", "Key contains", ""))
        (form.select("case", "Case", &[("ignore", "Ignore"), ("match", "Match")]))
        (form.input("filter", "Filter", "For example value.status == \"FAILED\""))
        (form.input("partition", "Source partition", "Default: all"))
        @for field in ["as", "key_as"] { input type="hidden" name=(field) value=(form.fields.exact(field)); }
    };
    html! { (form.preview_form(inputs)) (preview) }
}

pub(super) async fn prepare(form: Form<'_>) -> Result<Change, PageError> {
    let mut plan = Plan::parse(form)?;
    let pinned: Vec<&str> = form.fields.exact(OFFSETS).split(' ').collect();
    let [after, before, min_timestamp] = pinned[..] else {
        return Err(stale_preview());
    };
    plan.query.min_timestamp = Some(min_timestamp.parse().map_err(|_| stale_preview())?);
    let cursor = |text: &str| text.parse().map(Some).map_err(|_| stale_preview());
    (plan.query.after, plan.query.before) = (cursor(after)?, cursor(before)?);
    let key = preview_key(form, form.fields.exact(OFFSETS));
    plan.is_metered = !form.viewer.state().charged_previews.remove(&key);
    let (totals, version) = plan.count(form, COPY_TIME).await?;
    plan.is_metered = false;
    form.fields.require_version(&version)?;
    Ok(Change {
        details: format!(
            "target={} records={} from={after} before={before}",
            plan.target, totals.records
        ),
        effect: Effect::Copy(Box::new(plan)),
    })
}

pub(super) async fn run(form: Form<'_>, plan: &Plan) -> Result<(), PageError> {
    http_audit::note_topic_access(Operation::Write, &plan.target);
    let mut progress = Progress::default();
    let cause = match tokio::time::timeout(COPY_TIME, plan.write(form, &mut progress)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => {
            audit::note_failure(&error);
            error.status_and_message().1
        }
        Err(_) => {
            http_audit::note_failure("timed out");
            format!("the limit of {} s was reached", COPY_TIME.as_secs())
        }
    };
    Err(PageError::Conflict(progress.describe_failure(&cause)))
}
