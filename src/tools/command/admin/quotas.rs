//! Alters client quotas.

use dohle_client::{Client, ClientError, Refusal, To};
use dohle_protocol::messages::AlterClientQuotasRequest;
use dohle_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};

use crate::admin::text;

/// Changes the quotas of an entity, given as (type, name) pairs. A missing name selects the default quota.
pub async fn alter_quotas(
    client: &Client,
    entity: &[(&str, Option<&str>)],
    ops: Vec<OpData>,
) -> Result<(), ClientError> {
    let parts = entity.iter().map(|(kind, name)| {
        let part = EntityData::default().with_entity_type(text(kind));
        part.with_entity_name(name.map(text))
    });
    let entry = EntryData::default()
        .with_entity(parts.collect())
        .with_ops(ops);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let answer = client.call(To::Controller, &request).await?;
    let mut entries = answer.entries.iter();
    let refused =
        entries.find_map(|entry| Refusal::of(entry.error_code, entry.error_message.as_deref()));
    refused.map_or(Ok(()), |refusal| Err(refusal.about("quotas")))
}
