//! Finds the subjects under which a registry has a schema id. They decide which users may see the schema.
//!
//! The schema is read through one of those subjects. A separate lookup by id could resolve to another context, and so to another schema.

use dohle_registry_formats::wire::SchemaId;
use serde::Deserialize;

use crate::client::guid_text;
use crate::{IdSource, RegistryClient, RegistryError, Source, StoredSchema, encode};

/// The number of contexts in which a GUID is looked up.
const MAX_CONTEXTS: usize = 16;

#[derive(Deserialize)]
struct Registration {
    subject: String,
    version: i32,
}

#[derive(Deserialize)]
struct ContextId {
    context: String,
    id: i32,
}

type Registrations = Result<Vec<Registration>, RegistryError>;
type Found = Result<(StoredSchema, Vec<String>), RegistryError>;

/// If the registry cannot list the subjects of an id, only `subject` is searched. Soft-deleted versions count, because their records remain.
pub(crate) fn with_subjects(client: &RegistryClient, id: SchemaId, subject: &str) -> Found {
    let listed = match id {
        SchemaId::Id(id) => match list(client, id, Some(subject)) {
            // `by_id` makes the same second attempt.
            Err(
                RegistryError::NotFound(_)
                | RegistryError::WrongUrl
                | RegistryError::Rejected { .. },
            ) => list(client, id, None),
            found => found,
        },
        SchemaId::Guid(guid) => list_by_guid(client, guid),
    };
    let listed = listed.unwrap_or_default();
    let Some(first) = listed.first() else {
        return search(client, id, subject);
    };
    let schema = client.version(&first.subject, first.version)?;
    Ok((schema, listed.into_iter().map(|one| one.subject).collect()))
}

/// `scope` is a subject or a context, and selects the context of the id.
fn list(client: &RegistryClient, id: i32, scope: Option<&str>) -> Registrations {
    let scope = scope.map_or_else(String::new, |scope| format!("&subject={}", encode(scope)));
    client.get(&format!("/schemas/ids/{id}/versions?deleted=true{scope}"))
}

fn list_by_guid(client: &RegistryClient, guid: [u8; 16]) -> Registrations {
    let ids: Vec<ContextId> = client.get(&format!("/schemas/guids/{}/ids", guid_text(guid)))?;
    let mut listed = Vec::new();
    for ContextId { context, id } in ids.into_iter().take(MAX_CONTEXTS) {
        listed.extend(list(client, id, Some(&format!(":{context}:")))?);
    }
    Ok(listed)
}

/// Looks the schema up in `subject`, as a serializer does. Returns the subject that the registry reports, which differs if `subject` is an alias.
fn search(client: &RegistryClient, id: SchemaId, subject: &str) -> Found {
    let wanted = StoredSchema {
        subject: None,
        version: None,
        id: None,
        ..client.by_id(id, subject)?
    };
    let body = serde_json::to_string(&wanted).unwrap_or_default();
    let path = format!("/subjects/{}?deleted=true", encode(subject));
    let found: StoredSchema = client.request("POST", &path, Some(&body))?;
    let subjects = Vec::from_iter(found.subject.clone());
    Ok((found, subjects))
}
