//! The registry's state, and `replay`, the only function that changes it.
//!
//! Replay never parses a schema. The maps are persistent, so a clone is a cheap snapshot that readers use without a lock.

use std::sync::Arc;

use dohle_registry_formats::wire::SchemaId;
use imbl::{OrdMap, OrdSet};

use crate::Error;
use crate::config::{Config, Mode};
use crate::content::Version;
use crate::ids::Ids;
use crate::names::{self, DEFAULT_CONTEXT, GLOBAL_SCOPE};
use crate::record::{DeleteSubjectValue, Key, ModeValue, Record, SchemaValue};
use crate::response::json;

/// A subject and a version number.
type Slot = (Arc<str>, i32);

#[derive(Debug, Clone, Default)]
pub struct State {
    versions: OrdMap<Slot, Arc<Version>>,
    by_id: OrdMap<(i32, Slot), Arc<Version>>,
    by_guid: OrdMap<([u8; 16], Slot), Arc<Version>>,
    /// Pairs of a referenced version and a version that references it.
    references: OrdSet<(Slot, Slot)>,
    pub(crate) configs: OrdMap<String, Arc<Config>>,
    pub(crate) modes: OrdMap<String, Mode>,
    pub(crate) contexts: OrdSet<String>,
    /// Pairs of dohle's encoding of a record key and another registry's encoding of the same key. A deletion needs a tombstone for each encoding.
    foreign_keys: OrdSet<(String, String)>,
    pub(crate) ids: Ids,
    /// The offset after the last replayed batch.
    pub next_offset: i64,
    skipped_records: u64,
    size_bytes: usize,
}

fn first_slot() -> Slot {
    (Arc::from(""), i32::MIN)
}

impl State {
    /// Call this before replaying the records of each batch.
    pub fn begin_batch(&mut self, leader_epoch: i32, next_offset: i64) {
        self.ids.observe_epoch(leader_epoch);
        self.next_offset = next_offset;
    }

    /// Applies one record. An unknown or unreadable record is skipped and counted.
    pub fn replay(&mut self, offset: i64, key: &[u8], value: Option<&[u8]>) {
        if self.try_replay(offset, key, value).is_none() {
            self.skipped_records += 1;
        }
    }

    /// Applies records that were appended as one batch at `next_offset`.
    pub fn replay_batch(&mut self, leader_epoch: i32, records: &[Record]) {
        let first = self.next_offset;
        self.begin_batch(leader_epoch, first + records.len() as i64);
        for (offset, record) in (first..).zip(records) {
            self.replay(
                offset,
                record.key.as_bytes(),
                record.value.as_deref().map(str::as_bytes),
            );
        }
    }

    fn try_replay(&mut self, offset: i64, raw_key: &[u8], value: Option<&[u8]>) -> Option<()> {
        let raw_key = str::from_utf8(raw_key).ok()?;
        let key: Key = serde_json::from_str(raw_key).ok()?;
        // Skip a record whose Redpanda writer expected a different offset, because that writer lost a race. Redpanda's tombstones reuse the old key,
        // so they are exempt.
        if value.is_some() && key.seq.is_some_and(|seq| seq != offset) {
            return None;
        }
        let scope = names::qualify(DEFAULT_CONTEXT, key.subject.as_deref().unwrap_or_default());
        let own_key = match key.keytype.as_str() {
            "SCHEMA" => {
                self.replay_schema(&scope, key.version?, value)?;
                Key::schema(&scope, key.version?)
            }
            "CONFIG" | "MODE" => {
                self.replay_setting(&key.keytype, &scope, value)?;
                Key::scoped(&key.keytype, &scope)
            }
            "CONTEXT" => {
                match value {
                    Some(_) => self.contexts.insert(key.context?),
                    None => self.contexts.remove(&key.context?),
                };
                return Some(());
            }
            "DELETE_SUBJECT" => {
                return value.map_or(Some(()), |value| self.replay_delete_subject(&scope, value));
            }
            "CLEAR_SUBJECT" => {
                let cleared = self
                    .in_scope(&scope)
                    .filter(|version| version.deleted && value.is_some());
                let cleared: Vec<_> = cleared.cloned().collect();
                cleared
                    .iter()
                    .for_each(|version| self.remove(&version.subject, version.version));
                return Some(());
            }
            "NOOP" => return Some(()),
            _ => return None,
        };
        let own_key = json(&own_key);
        if own_key != raw_key {
            let spelling = (own_key, raw_key.to_owned());
            match value {
                Some(_) => self.foreign_keys.insert(spelling),
                None => self.foreign_keys.remove(&spelling),
            };
        }
        Some(())
    }

    fn replay_schema(&mut self, subject: &str, version: i32, value: Option<&[u8]>) -> Option<()> {
        let Some(value) = value else {
            self.remove(subject, version);
            return Some(());
        };
        let value: SchemaValue = serde_json::from_slice(value).ok()?;
        // The id is taken even if the schema's type is unknown.
        self.ids.observe_id(names::context_of(subject), value.id());
        let mut version = value.into_version(subject, version)?;
        if let Some(same) = self
            .with_guid(version.content.guid)
            .find(|schema_version| schema_version.content == version.content)
        {
            version.content = Arc::clone(&same.content);
        }
        self.insert(version);
        Some(())
    }

    fn replay_setting(&mut self, keytype: &str, scope: &str, value: Option<&[u8]>) -> Option<()> {
        match (keytype, value) {
            ("CONFIG", Some(value)) if Ids::is_reserved(scope) => self.ids.replay(scope, value)?,
            ("CONFIG", Some(value)) => {
                let config: Config = serde_json::from_slice(value).ok()?;
                self.set_config(scope, Some(config));
            }
            ("CONFIG", None) => self.set_config(scope, None),
            (_, Some(value)) => {
                let value: ModeValue = serde_json::from_slice(value).ok()?;
                self.modes.insert(scope.to_owned(), value.mode);
            }
            (_, None) => {
                self.modes.remove(scope);
            }
        }
        Some(())
    }

    fn set_config(&mut self, scope: &str, config: Option<Config>) {
        let size = |config: &Config| scope.len() + size_of::<Config>() + json(config).len();
        if let Some(old) = self.configs.remove(scope) {
            self.size_bytes -= size(&old);
        }
        if let Some(config) = config {
            self.size_bytes += size(&config);
            self.configs.insert(scope.to_owned(), Arc::new(config));
        }
    }

    fn replay_delete_subject(&mut self, subject: &str, value: &[u8]) -> Option<()> {
        let last = serde_json::from_slice::<DeleteSubjectValue>(value)
            .ok()?
            .version;
        let live = self
            .versions_of(subject)
            .filter(|schema_version| !schema_version.deleted && schema_version.version <= last);
        let live: Vec<Version> = live
            .map(|schema_version| (**schema_version).clone())
            .collect();
        for version in live {
            self.insert(Version {
                deleted: true,
                ..version
            });
        }
        Some(())
    }

    fn insert(&mut self, version: Version) {
        self.remove(&version.subject, version.version);
        let slot = (Arc::clone(&version.subject), version.version);
        if version.context() != DEFAULT_CONTEXT && !self.contexts.contains(version.context()) {
            self.contexts.insert(version.context().to_owned());
        }
        for target in targets(&version) {
            self.references.insert((target, slot.clone()));
        }
        self.size_bytes += version.subject.len() + version.content.size_bytes();
        let version = Arc::new(version);
        self.by_id
            .insert((version.id, slot.clone()), Arc::clone(&version));
        for guid in version.guids() {
            self.by_guid
                .insert((guid, slot.clone()), Arc::clone(&version));
        }
        self.versions.insert(slot, version);
    }

    fn remove(&mut self, subject: &str, version: i32) {
        let slot: Slot = (subject.into(), version);
        let Some(old) = self.versions.remove(&slot) else {
            return;
        };
        for target in targets(&old) {
            self.references.remove(&(target, slot.clone()));
        }
        self.size_bytes -= old.subject.len() + old.content.size_bytes();
        self.by_id.remove(&(old.id, slot.clone()));
        for guid in old.guids() {
            self.by_guid.remove(&(guid, slot.clone()));
        }
    }

    /// All versions, including soft-deleted ones, ordered by subject and version.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Version>> {
        self.versions.values()
    }

    /// In ascending order, including soft-deleted versions.
    pub fn versions_of(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = &Arc<Version>> + use<'_> {
        let subject: Arc<str> = subject.into();
        let range = (Arc::clone(&subject), i32::MIN)..=(subject, i32::MAX);
        self.versions
            .range::<_, Slot>(range)
            .map(|(_, version)| version)
    }

    pub(crate) fn in_scope<'a>(
        &'a self,
        scope: &'a str,
    ) -> Box<dyn Iterator<Item = &'a Arc<Version>> + 'a> {
        match names::is_context(scope) {
            true => Box::new(
                self.all()
                    .filter(move |version| version.context() == names::context_of(scope)),
            ),
            false => Box::new(self.versions_of(scope)),
        }
    }

    /// The versions with this id, in every context.
    pub(crate) fn with_id(&self, id: i32) -> impl Iterator<Item = &Arc<Version>> {
        let from = self.by_id.range::<_, (i32, Slot)>((id, first_slot())..);
        from.map(|(_, version)| version)
            .take_while(move |schema_version| schema_version.id == id)
    }

    /// Includes the versions whose former GUID this is.
    pub(crate) fn with_guid(&self, guid: [u8; 16]) -> impl Iterator<Item = &Arc<Version>> {
        let from = self
            .by_guid
            .range::<_, ([u8; 16], Slot)>((guid, first_slot())..);
        from.take_while(move |((found, _), _)| *found == guid)
            .map(|(_, version)| version)
    }

    /// The versions that a record's schema id can mean. A numeric id belongs to the default context.
    pub fn with_schema_id(&self, id: SchemaId) -> Box<dyn Iterator<Item = &Arc<Version>> + '_> {
        match id {
            SchemaId::Id(id) => Box::new(
                self.with_id(id)
                    .filter(|version| version.context() == DEFAULT_CONTEXT),
            ),
            SchemaId::Guid(guid) => Box::new(self.with_guid(guid)),
        }
    }

    /// The version of `subject` that has this schema id and is not deleted. Other subjects with the same id add no cost.
    pub fn live_version(&self, subject: &str, id: SchemaId) -> Option<&Arc<Version>> {
        let subject: Arc<str> = subject.into();
        let (first, last): (Slot, Slot) = ((Arc::clone(&subject), i32::MIN), (subject, i32::MAX));
        match id {
            SchemaId::Id(id) => self
                .by_id
                .range::<_, (i32, Slot)>((id, first)..=(id, last))
                .map(|(_, version)| version)
                .find(|schema_version| !schema_version.deleted),
            SchemaId::Guid(guid) => self
                .by_guid
                .range::<_, ([u8; 16], Slot)>((guid, first)..=(guid, last))
                .map(|(_, version)| version)
                .find(|schema_version| !schema_version.deleted),
        }
    }

    pub(crate) fn referrers(&self, version: &Version) -> Vec<&Arc<Version>> {
        let slot = (Arc::clone(&version.subject), version.version);
        let from = self
            .references
            .range::<_, (Slot, Slot)>((slot.clone(), first_slot())..);
        let pairs = from.take_while(|(target, _)| *target == slot);
        pairs
            .filter_map(|(_, referrer)| self.versions.get(referrer))
            .collect()
    }

    /// `None` selects the latest version.
    pub fn version(
        &self,
        subject: &str,
        version: Option<i32>,
        with_deleted: bool,
    ) -> Result<&Arc<Version>, Error> {
        let counts = |schema_version: &&Arc<Version>| with_deleted || !schema_version.deleted;
        let latest = self.versions_of(subject).rfind(counts);
        let latest = latest.ok_or_else(|| Error::subject_not_found(subject))?;
        let Some(number) = version else {
            return Ok(latest);
        };
        let found = self.versions.get(&(Arc::clone(&latest.subject), number));
        found
            .filter(counts)
            .ok_or_else(|| Error::version_not_found(version))
    }

    /// A subject inherits from its context, and a context from the global scope. A named context does not inherit from the default context.
    pub(crate) fn config(&self, scope: &str) -> Config {
        let own = |scope: &str| {
            self.configs
                .get(scope)
                .map(|entry| (**entry).clone())
                .unwrap_or_default()
        };
        let inherited = own(&names::qualify(names::context_of(scope), "")).or(own(GLOBAL_SCOPE));
        let mut config = own(scope).or(Config {
            alias: None,
            ..inherited
        });
        config.compatibility_level = Some(config.level());
        config
    }

    /// The name of the compatibility level in effect.
    pub fn compatibility(&self, subject: &str) -> &'static str {
        self.config(subject).level().name()
    }

    pub(crate) fn mode(&self, scope: &str) -> Mode {
        let inherited = self
            .modes
            .get(&names::qualify(names::context_of(scope), ""));
        let global = self.modes.get(GLOBAL_SCOPE);
        if [self.modes.get(""), inherited, global].contains(&Some(&Mode::ReadonlyOverride)) {
            return Mode::ReadonlyOverride;
        }
        self.modes
            .get(scope)
            .or(inherited)
            .or(global)
            .copied()
            .unwrap_or_default()
    }

    /// The versions of an unqualified subject or its alias, first in the default context and then in the others. Includes soft-deleted versions.
    pub fn versions_in_any_context(&self, subject: &str) -> Vec<&Arc<Version>> {
        let others = self
            .contexts
            .iter()
            .map(|context| names::qualify(context, subject));
        let subjects = [subject.to_owned()].into_iter().chain(others);
        subjects
            .flat_map(|name| self.versions_of(&self.resolve_alias(&name)))
            .collect()
    }

    /// The subject that `subject` stands for. Aliases are not transitive.
    pub fn resolve_alias(&self, subject: &str) -> String {
        let alias = self
            .configs
            .get(subject)
            .and_then(|config| config.alias.as_deref());
        match alias.filter(|alias| !alias.is_empty()) {
            Some(alias) => names::qualify(names::context_of(subject), alias),
            None => subject.to_owned(),
        }
    }

    /// The tombstones for `key`: one for each encoding of the key that was read from the log.
    pub(crate) fn tombstones(&self, key: &Key) -> Vec<Record> {
        let own = json(key);
        let from = self
            .foreign_keys
            .range::<_, (String, String)>((own.clone(), String::new())..);
        let foreign = from
            .take_while(|(key, _)| *key == own)
            .map(|(_, spelling)| spelling.clone());
        foreign
            .chain([own.clone()])
            .map(|key| Record { key, value: None })
            .collect()
    }

    /// The number of versions, including soft-deleted ones.
    pub fn schema_count(&self) -> usize {
        self.versions.len()
    }

    /// The number of subjects that are not deleted. The cost grows with the number of versions.
    pub fn subject_count(&self) -> usize {
        let mut previous = None;
        let live = self.all().filter(|version| !version.deleted);
        live.map(|version| &*version.subject)
            .filter(|name| previous.replace(*name) != Some(*name))
            .count()
    }

    /// Each context that has ever had a schema, with its highest id.
    pub fn highest_ids(&self) -> impl Iterator<Item = (&str, i32)> {
        self.ids.all_highest()
    }

    pub fn skipped_records(&self) -> u64 {
        self.skipped_records
    }

    /// An estimate of the memory in use.
    pub fn size_bytes(&self) -> usize {
        const MODE_BYTES: usize = 1024;
        self.size_bytes + self.modes.len() * MODE_BYTES + self.ids.size_bytes()
    }
}

fn targets(version: &Version) -> impl Iterator<Item = Slot> {
    let references = version.content.references.iter();
    references.map(move |reference| {
        (
            Arc::from(names::qualify(version.context(), &reference.subject)),
            reference.version,
        )
    })
}
