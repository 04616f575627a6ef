//! ACLs and quotas copied by a cluster link. The metadata records which entries came from the source cluster, and only those are deleted
//! when the source removes them.

use std::collections::BTreeSet;
use std::fmt;

use minicbor::{Decode, Encode};

use super::{LinkRecord, known};
use crate::command::ApiError;
use crate::image::MetadataImage;
use crate::partitions::replay_on_scratch;
use crate::records::Record;
use crate::security::client_quotas::{AlterClientQuotas, AlterQuotaEntity};
use crate::security::security_changes::{self, SecurityCommand, SecurityReply};
use crate::security::security_image::SecurityRecord;
use dohle_base::cold::{ColdSort, CollectMap};
use dohle_security::acl::Acl;
use dohle_security::quota::Limit;

/// One ACL or one quota.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Grant {
    #[n(0)]
    Acl(#[n(0)] Acl),
    #[n(1)]
    Quota {
        /// Entity types and names, sorted. A name of `None` is the default entity.
        #[n(0)]
        entity: Vec<(String, Option<String>)>,
        #[n(1)]
        key: String,
        #[n(2)]
        limit: Limit,
    },
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acl(acl) => write!(f, "{acl}"),
            Self::Quota { entity, key, limit } => {
                let names = entity.iter().map(|(kind, name)| {
                    let name = name.as_deref().unwrap_or("default");
                    format!("{kind} {name}")
                });
                let names = names.collect::<Vec<_>>().join(", ");
                write!(f, "{names}: {key}={}", limit.value())
            }
        }
    }
}

/// The encoding rules of `records` apply.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Brought {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub grant: Grant,
    #[n(2)]
    pub is_there: bool,
}

/// The grants that were added to and removed from the source cluster.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Bring {
    #[n(0)]
    pub link: String,
    #[n(1)]
    pub new: Vec<Grant>,
    #[n(2)]
    pub gone: Vec<Grant>,
}

/// All grants of this cluster.
pub fn here(image: &MetadataImage) -> BTreeSet<Grant> {
    let security = image.security();
    let mut all: BTreeSet<Grant> = security
        .acls()
        .iter()
        .cloned()
        .map(Grant::Acl)
        .collect_set();
    for (entity, limits) in security.quotas().iter() {
        let mut entity = entity.named();
        entity.cold_sort();
        all.extend(limits.iter().map(|(key, limit)| Grant::Quota {
            entity: entity.clone(),
            key: key.name().to_owned(),
            limit: *limit,
        }));
    }
    all
}

/// Returns the changes needed to match the source's grants. Local changes to grants that the link created are preserved.
pub fn changes(image: &MetadataImage, link: &str, source: &BTreeSet<Grant>) -> Option<Bring> {
    let brought: BTreeSet<&Grant> = image.links().brought(link).collect_set();
    // A grant that already exists may come from an earlier link or from an import.
    let is_new = |grant: &&Grant| !brought.contains(*grant);
    let new: Vec<Grant> = source.iter().filter(is_new).cloned().collect();
    let removed = brought.iter().filter(|grant| !source.contains(**grant));
    let removed: Vec<Grant> = removed.map(|grant| (*grant).clone()).collect();
    let link = link.to_owned();
    (!new.is_empty() || !removed.is_empty()).then_some(Bring {
        link,
        new,
        gone: removed,
    })
}

/// Returns the records that create or remove a grant, or the reason why this cluster cannot accept it.
pub fn records(
    image: &MetadataImage,
    grant: &Grant,
    is_there: bool,
) -> Result<Vec<Record>, ApiError> {
    let command = match grant {
        Grant::Acl(acl) if is_there => SecurityCommand::CreateAcls(vec![acl.clone()]),
        Grant::Acl(acl) => {
            let remove = SecurityRecord::RemoveAcl(acl.clone());
            return Ok(vec![Record::Security(remove)]);
        }
        Grant::Quota { entity, key, limit } => SecurityCommand::AlterQuotas(AlterClientQuotas {
            entries: vec![AlterQuotaEntity {
                entity: entity.clone(),
                ops: vec![(key.clone(), is_there.then_some(*limit))],
            }],
            validate_only: false,
        }),
    };
    let (records, reply) = security_changes::decide(image.security(), &command);
    if let SecurityReply::CreateAcls(results) | SecurityReply::AlterQuotas(results) = reply {
        results.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(records.into_iter().map(Record::Security).collect())
}

pub(super) fn sync_grants(image: &MetadataImage, sync: &Bring) -> Result<Vec<Record>, ApiError> {
    known(image, &sync.link)?;
    let here = here(image);
    let mut scratch = image.clone();
    let mut all = Vec::new();
    // A quota whose limit changed is removed and then added again.
    let removed = sync.gone.iter().map(|grant| (grant, false));
    for (grant, is_there) in removed.chain(sync.new.iter().map(|grant| (grant, true))) {
        if is_there != here.contains(grant) {
            let changed = records(&scratch, grant, is_there)?;
            replay_on_scratch(&mut scratch, &changed);
            all.extend(changed);
        }
        all.push(Record::Link(LinkRecord::Brought(Brought {
            link: sync.link.clone(),
            grant: grant.clone(),
            is_there,
        })));
    }
    Ok(all)
}
