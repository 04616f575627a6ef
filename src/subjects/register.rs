//! Parses a submitted schema, finds it among a subject's versions, and decides its registration.

use std::sync::Arc;

use dohle_schema::{Format, Schema, Strictness};

use crate::compatibility::{Verdict, predecessors};
use crate::config::{Config, Mode};
use crate::content::{Content, Metadata, Version};
use crate::decide::{Decision, MAX_SETTINGS_BYTES, require_writable};
use crate::ids::retire;
use crate::parsed::{Resolved, missing, print};
use crate::record::{Key, Record};
use crate::request::Submission;
use crate::response::{SchemaResponse, json};
use crate::{Change, Error, SchemaCache, State, names};

/// A submitted schema in its stored form.
pub(crate) struct Candidate {
    pub schema: Schema,
    pub content: Content,
    normalize: bool,
    /// If set, the error that prevents registering this schema as a new one. The schema can still be looked up or imported.
    objection: Option<Error>,
}

impl Candidate {
    pub fn parse(state: &State, submission: &Submission, config: &Config) -> Result<Self, Error> {
        let (body, context) = (&submission.body, names::context_of(&submission.subject));
        let format = match body.schema_type.as_deref().unwrap_or_default() {
            "" => Format::Avro,
            name => Format::from_name(name).ok_or_else(|| {
                Error::invalid_schema(format!(
                    "unknown schemaType '{name}'; use AVRO, PROTOBUF or JSON"
                ))
            })?,
        };
        let text = body
            .schema
            .as_deref()
            .filter(|text| !text.trim().is_empty());
        let text =
            text.ok_or_else(|| Error::invalid_schema("the field 'schema' is missing or empty"))?;
        if body
            .metadata
            .as_ref()
            .is_some_and(|metadata| metadata.size_bytes() > MAX_SETTINGS_BYTES)
        {
            return Err(Error::invalid_schema(format!(
                "the metadata exceeds the limit of {MAX_SETTINGS_BYTES} bytes"
            )));
        }
        let (mut references, mut objection) = (body.references.clone(), None);
        for reference in &mut references {
            let number = Some(reference.version).filter(|number| *number != -1);
            let target = state.version(
                &names::qualify(context, &reference.subject),
                number,
                number.is_some(),
            );
            let target = target.map_err(|_| missing(reference))?;
            reference.version = target.version;
            objection = objection.or_else(|| target.deleted.then(|| missing(reference)));
        }
        let dependencies = Resolved::of(state, context, &references)?.dependencies;
        let parse = |strictness| Schema::parse(format, text, &dependencies, strictness);
        let schema = match parse(Strictness::New) {
            Ok(schema) => schema,
            Err(cause) => {
                let error = Error::invalid_schema(cause);
                objection = Some(error.clone());
                parse(Strictness::Stored).map_err(|_| error)?
            }
        };
        let normalize = submission.normalize || config.normalize == Some(true);
        if normalize {
            references.sort_by(|a, b| {
                (&a.name, &a.subject, a.version).cmp(&(&b.name, &b.subject, b.version))
            });
            references.dedup();
        }
        let content = Content::new(
            format,
            &print(&schema, normalize),
            references,
            body.metadata.clone(),
        );
        Ok(Self {
            schema,
            content,
            normalize,
            objection,
        })
    }

    pub fn require_valid(&self) -> Result<(), Error> {
        self.objection.clone().map_or(Ok(()), Err)
    }

    /// A schema without metadata inherits that of the latest version. The config adds defaults and overrides.
    pub fn inherit_metadata(&mut self, state: &State, subject: &str, config: &Config) {
        let latest = state.version(subject, None, false).ok();
        let own = self
            .content
            .metadata
            .as_deref()
            .or_else(|| latest?.content.metadata.as_deref());
        let metadata = Metadata::merge([
            config.default_metadata.as_ref(),
            own,
            config.override_metadata.as_ref(),
        ]);
        if metadata.as_ref() != self.content.metadata.as_deref() {
            let Content {
                format,
                text,
                references,
                ..
            } = self.content.clone();
            self.content = Content::new(format, &text, references, metadata);
        }
    }

    /// The version of `subject` that has this schema, as the response to a look-up.
    pub fn find<'a>(
        &self,
        state: &'a State,
        cache: &SchemaCache,
        subject: &str,
        with_deleted: bool,
    ) -> Option<SchemaResponse<'a>> {
        let wanted = &self.content;
        let versions = || {
            state
                .versions_of(subject)
                .rev()
                .filter(move |schema_version| with_deleted || !schema_version.deleted)
        };
        if let Some(exact) = versions()
            .filter(|version| *version.content == *wanted)
            .min_by_key(|version| version.deleted)
        {
            // Confluent's registry includes `deleted` only if its index of schema texts maps this schema to a different id.
            let is_indexed = known_id(state, exact.context(), wanted) == Some(exact.id);
            let deleted = (!is_indexed).then_some(exact.deleted);
            return Some(SchemaResponse {
                deleted,
                ..SchemaResponse::of(exact)
            });
        }
        // Another registry may have stored the same schema with different formatting.
        let is_equivalent =
            cache.equivalence(state, names::context_of(subject), wanted, self.normalize);
        let equivalent = versions().find(|version| is_equivalent(&version.content))?;
        Some(SchemaResponse::of(equivalent))
    }
}

/// Compares whole contents, because different schemas can have the same MD5 hash.
fn known_id(state: &State, context: &str, content: &Content) -> Option<i32> {
    let same = state
        .with_guid(content.guid)
        .filter(|version| version.context() == context && *version.content == *content);
    same.map(|version| version.id).max()
}

/// The id and version that the caller asks for. Clients send 0 or -1 for "any".
fn requested(submission: &Submission) -> (Option<i32>, Option<i32>) {
    let positive = |number: Option<i32>| number.filter(|number| *number > 0);
    (
        positive(submission.body.id),
        positive(submission.body.version),
    )
}

enum Prepared {
    Existing(String),
    New(Box<Candidate>),
}

fn prepare(state: &State, cache: &SchemaCache, submission: &Submission) -> Result<Prepared, Error> {
    let (subject, (id, version)) = (&submission.subject, requested(submission));
    let config = state.config(subject);
    let mut candidate = Candidate::parse(state, submission, &config)?;
    let existing = |candidate: &Candidate| {
        let found = candidate.find(state, cache, subject, false)?;
        let is_requested =
            (id.is_none() || id == found.id) && (version.is_none() || version == found.version);
        is_requested.then(|| {
            json(&SchemaResponse {
                subject: None,
                ..found
            })
        })
    };
    let mut response = existing(&candidate);
    if response.is_none() && state.mode(subject) != Mode::Import {
        let submitted = candidate.content.guid;
        candidate.inherit_metadata(state, subject, &config);
        if candidate.content.guid != submitted {
            response = existing(&candidate);
        }
    }
    Ok(response.map_or_else(|| Prepared::New(Box::new(candidate)), Prepared::Existing))
}

/// The response to a registration of a schema that is already registered. Producers register their schemas at every start, and any broker can serve
/// such a request because it needs no write.
pub fn existing_registration(
    state: &State,
    cache: &SchemaCache,
    change: &Change,
) -> Option<String> {
    let Change::Register(submission) = change else {
        return None;
    };
    state.versions_of(&submission.subject).next()?;
    match prepare(state, cache, submission) {
        Ok(Prepared::Existing(response)) => Some(response),
        _ => None,
    }
}

pub(crate) fn register(
    state: &State,
    cache: &SchemaCache,
    submission: &Submission,
) -> Result<Decision, Error> {
    let candidate = match prepare(state, cache, submission)? {
        Prepared::Existing(response) => return Ok(Decision::new(Vec::new(), response)),
        Prepared::New(candidate) => *candidate,
    };
    let (subject, context) = (
        submission.subject.as_str(),
        names::context_of(&submission.subject),
    );
    names::check_scope(subject)?;
    if names::is_context(subject) {
        return Err(Error::new(42208, "Invalid subject: the name is empty"));
    }
    require_writable(state, subject)?;
    let (id, number) = choose_id_and_version(state, cache, submission, &candidate)?;
    let mut records = Vec::new();
    if context != names::DEFAULT_CONTEXT && !state.contexts.contains(context) {
        records.push(Record::context(context));
    }
    for old in state.versions_of(subject) {
        if old.version == number {
            records.extend(retire(state, cache, &[old]));
        } else if old.deleted
            && old.id == id
            && old.version < number
            && state.referrers(old).is_empty()
        {
            records.extend(state.tombstones(&Key::schema(subject, old.version)));
        }
    }
    let version = Version {
        subject: subject.into(),
        version: number,
        id,
        deleted: false,
        content: Arc::new(candidate.content),
    };
    records.push(Record::schema(&version));
    let response = SchemaResponse {
        subject: None,
        deleted: None,
        ..SchemaResponse::of(&version)
    };
    Ok(Decision::new(records, json(&response)))
}

/// An import may use an id only if the id does not belong, and has never belonged, to another schema.
fn require_importable(
    state: &State,
    cache: &SchemaCache,
    context: &str,
    id: i32,
    content: &Content,
) -> Result<(), Error> {
    let is_equivalent = cache.equivalence(state, context, content, false);
    let is_same =
        |version: &Version| *version.content == *content || is_equivalent(&version.content);
    let cause = if state
        .with_id(id)
        .any(|schema_version| schema_version.context() == context && !is_same(schema_version))
    {
        "the id belongs to another schema."
    } else if state.ids.was_other_schema(context, id, content) {
        "the id belonged to another schema, and records may still carry it. Use another id or another context."
    } else {
        return Ok(());
    };
    Err(Error::not_permitted(format!(
        "Overwrite new schema with id {id} is not permitted: {cause}"
    )))
}

fn choose_id_and_version(
    state: &State,
    cache: &SchemaCache,
    submission: &Submission,
    candidate: &Candidate,
) -> Result<(i32, i32), Error> {
    let (subject, context) = (
        submission.subject.as_str(),
        names::context_of(&submission.subject),
    );
    let last = state
        .versions_of(subject)
        .next_back()
        .map_or(0, |schema_version| schema_version.version);
    let next = last.checked_add(1).ok_or_else(|| {
        Error::not_permitted(format!(
            "Subject {subject} has reached the highest version number."
        ))
    });
    match (state.mode(subject) == Mode::Import, requested(submission)) {
        (true, (Some(id), version)) => {
            require_importable(state, cache, context, id, &candidate.content)?;
            Ok((id, version.map_or(next, Ok)?))
        }
        (true, (None, _)) => Err(Error::not_permitted(format!(
            "Subject {subject} is not in read-write mode. In IMPORT mode, a registration needs an id."
        ))),
        (false, (Some(_), _)) => Err(Error::not_permitted(format!(
            "Subject {subject} is not in import mode. Omit the id, or set the mode to IMPORT."
        ))),
        (false, (None, version)) => {
            candidate.require_valid()?;
            let (next, config) = (next?, state.config(subject));
            if version.is_some_and(|version| version != next) {
                return Err(Error::invalid_schema(format!(
                    "the next version of subject '{subject}' is {next}"
                )));
            }
            let against = predecessors(state, subject, &config, candidate);
            Verdict::of(state, cache, config.level(), candidate, &against).require(subject)?;
            let known = known_id(state, context, &candidate.content);
            Ok((known.map_or_else(|| state.ids.next(context), Ok)?, next))
        }
    }
}
