//! Decides which versions an import copies and in which order, or which conflicts prevent it.

use std::collections::{BTreeMap, BTreeSet};

use dohle_base::cold::CollectMap;
use dohle_registry_client::{StoredSchema, context_prefix};
use dohle_registry_formats::Strictness;

use super::snapshot::{Key, Snapshot};

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Register(Key),
    SoftDelete(Key),
}

/// Returns the conflicts if there are any.
pub fn plan(source: &Snapshot, target: &Snapshot) -> Result<Vec<Step>, Vec<String>> {
    let conflicts = conflicts(source, target);
    if !conflicts.is_empty() {
        return Err(conflicts);
    }
    let all = source.versions.keys();
    let referenced: BTreeSet<&Key> = all.flat_map(|key| references(source, key)).collect_set();
    let (mut steps, mut last) = (Vec::new(), Vec::new());
    for key in dependency_order(source)? {
        if !target.versions.contains_key(key) {
            steps.push(Step::Register(key.clone()));
        }
        if source.deleted.contains(key) && !target.deleted.contains(key) {
            // Soft-delete an unreferenced version at once, so that a later version of the subject can have the same schema. Delete referenced
            // versions last.
            match referenced.contains(key) {
                true => last.push(Step::SoftDelete(key.clone())),
                false => steps.push(Step::SoftDelete(key.clone())),
            }
        }
    }
    steps.extend(last.into_iter().rev());
    Ok(steps)
}

fn references<'a>(snapshot: &'a Snapshot, key: &Key) -> Vec<&'a Key> {
    let schema = snapshot.versions.get(key);
    let references = schema.map(StoredSchema::qualified_references);
    let references = references.unwrap_or_default().into_iter();
    let found =
        references.filter_map(|reference| snapshot.find(&reference.subject, reference.version));
    found.map(|(key, _)| key).collect()
}

/// Orders the versions so that each comes after the versions that it references and after the earlier versions of its subject.
fn dependency_order(source: &Snapshot) -> Result<Vec<&Key>, Vec<String>> {
    let mut pending: Vec<&Key> = source.versions.keys().collect();
    let (mut ordered, mut done) = (Vec::new(), BTreeSet::<&Key>::new());
    while let Some((subject, version)) = pending.first().copied() {
        let mut deferred: Vec<&Key> = Vec::new();
        for &key in &pending {
            let is_ready = deferred.last().is_none_or(|last| last.0 != key.0)
                && references(source, key)
                    .iter()
                    .all(|reference| done.contains(reference));
            if is_ready {
                ordered.push(key);
                done.insert(key);
            } else {
                deferred.push(key);
            }
        }
        if deferred.len() == pending.len() {
            return Err(vec![format!(
                "subject {subject}, version {version}: the references form a cycle"
            )]);
        }
        pending = deferred;
    }
    Ok(ordered)
}

/// The first version found with a given schema id, and the registry that contains it.
type Holder<'a> = (&'a Key, &'a StoredSchema, &'a Snapshot);

fn conflicts(source: &Snapshot, target: &Snapshot) -> Vec<String> {
    let mut ids: BTreeMap<_, Holder<'_>> = BTreeMap::new();
    for (key, schema) in &target.versions {
        ids.insert((context_prefix(&key.0), schema.id), (key, schema, target));
    }
    let mut conflicts = Vec::new();
    for (key, schema) in &source.versions {
        let id = schema.id.unwrap_or_default();
        let holder = ids.entry((context_prefix(&key.0), schema.id));
        let (holder, held, snapshot) = *holder.or_insert((key, schema, source));
        let cause = match target.versions.get(key) {
            Some(existing) if existing.id != schema.id => Some(format!(
                "it has id {id} in the source, but id {} in the target",
                existing.id.unwrap_or_default()
            )),
            _ if !is_same(schema, source, held, snapshot) => Some(format!(
                "id {id} already belongs to a different schema (subject {}, version {})",
                holder.0, holder.1
            )),
            _ if schema.rule_set != held.rule_set => Some(format!(
                "id {id} has a different rule set in subject {}, version {}; delete that version permanently to import it with the source's rules",
                holder.0, holder.1
            )),
            Some(_) => None,
            None => {
                let error = schema.parse(source, Strictness::Stored).err();
                error.map(|error| format!("the schema is invalid: {error}"))
            }
        };
        let (subject, version) = key;
        conflicts
            .extend(cause.map(|cause| format!("subject {subject}, version {version}: {cause}")));
    }
    conflicts
}

/// Whether two schemas are the same. Comparing their text is not enough, because registries format the same schema differently.
fn is_same(
    left: &StoredSchema,
    left_source: &Snapshot,
    right: &StoredSchema,
    right_source: &Snapshot,
) -> bool {
    let canonical = |schema: &StoredSchema, source: &Snapshot| {
        let parsed = schema.parse(source, Strictness::Stored);
        parsed.ok().map(|parsed| parsed.canonical())
    };
    let is_same_text = || {
        let text = canonical(left, left_source);
        text.is_some() && text == canonical(right, right_source)
    };
    left.format_name() == right.format_name()
        && left.qualified_references() == right.qualified_references()
        && (left.schema == right.schema || is_same_text())
}

#[cfg(test)]
mod tests {
    use dohle_registry_client::Reference;

    use super::*;

    fn key(subject: &str) -> Key {
        (subject.to_owned(), 1)
    }

    fn snapshot(schemas: &[(&str, i32, &str)]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for &(subject, id, text) in schemas {
            let schema = StoredSchema {
                subject: Some(subject.to_owned()),
                id: Some(id),
                schema: text.to_owned(),
                ..StoredSchema::default()
            };
            snapshot.versions.insert(key(subject), schema);
        }
        snapshot
    }

    #[test]
    fn references_are_registered_first_and_deleted_last() {
        let fixed = r#"{"type":"fixed","name":"F","size":1}"#;
        let mut source = snapshot(&[("a", 1, r#"["null","F"]"#), ("b", 2, fixed)]);
        source.versions.get_mut(&key("a")).unwrap().references = Some(vec![Reference {
            name: "F".to_owned(),
            subject: "b".to_owned(),
            version: 1,
        }]);
        source.deleted.extend([key("a"), key("b")]);
        let expected = [
            Step::Register(key("b")),
            Step::Register(key("a")),
            Step::SoftDelete(key("a")),
            Step::SoftDelete(key("b")),
        ];
        assert_eq!(plan(&source, &Snapshot::default()).unwrap(), expected);
        assert_eq!(plan(&source, &source), Ok(Vec::new()));
    }

    #[test]
    fn a_copy_that_lost_its_rules_is_a_conflict() {
        let [mut source, target] = [(); 2].map(|()| snapshot(&[("a", 1, r#""int""#)]));
        source.versions.get_mut(&key("a")).unwrap().rule_set = Some(serde_json::json!({}));
        assert!(plan(&source, &target).unwrap_err()[0].contains("different rule set"));
    }

    #[test]
    fn ids_conflict_only_within_a_context() {
        let source = snapshot(&[("a", 1, r#""int""#)]);
        let table = [
            ("a", 1, r#"{"type":"int"}"#, true),
            (":.other:a", 1, r#""long""#, true),
            ("b", 1, r#""long""#, false),
            ("a", 2, r#""int""#, false),
        ];
        for (subject, id, text, is_accepted) in table {
            let planned = plan(&source, &snapshot(&[(subject, id, text)]));
            assert_eq!(planned.is_ok(), is_accepted, "{subject} {id} {text}");
        }
    }
}
