//! Rejects changes that would add more ACLs, users, quotas, delegation tokens or configs than the smallest node can load.
//!
//! Each kind is one holder of the pool of stored state, so an application that leaks tokens does not lock out the operator. A change that needs no more memory is always accepted.

use std::cell::LazyCell;

use crate::brokers::stored_state::levels;
use crate::command::{ApiError, Reply};
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::partitions::replay_on_scratch;
use crate::records::{ConfigResourceType, Record};
use crate::security::security_changes::SecurityReply;
use crate::security::security_image::SecurityRecord;
use dohle_base::error::ErrorCode;

/// Topic configs up to this length are always accepted. The number of topics bounds them, and an operator may need them urgently.
const SHORT_VALUE_BYTES: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Access,
    Tokens,
    TopicConfigs,
    BrokerConfigs,
    ClientConfigs,
}

impl Kind {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Access, "ACLs, users and quotas"),
        (Self::Tokens, "Delegation tokens"),
        (Self::TopicConfigs, "Topic configs"),
        (Self::BrokerConfigs, "Broker configs"),
        (Self::ClientConfigs, "Configs of groups and client metrics"),
    ];

    fn used_bytes(self, image: &MetadataImage) -> usize {
        match self {
            Self::Access => image.security.access_bytes(),
            Self::Tokens => image.security.token_bytes,
            Self::TopicConfigs => image.config_bytes.topics,
            Self::BrokerConfigs => image.config_bytes.brokers,
            Self::ClientConfigs => image.config_bytes.clients,
        }
    }

    /// `None` if no limit applies to the record.
    fn of(record: &Record) -> Option<Self> {
        use ConfigResourceType::{Broker, ClientMetrics, Group, Topic};
        use SecurityRecord::{Acl, Quota, Scram, Token};
        match record {
            Record::Security(Acl(_) | Scram(_) | Quota(_)) => Some(Self::Access),
            Record::Security(Token(_)) => Some(Self::Tokens),
            Record::Config(config) => {
                let value = config.value.as_ref()?;
                match config.resource_type {
                    Topic if value.len() > SHORT_VALUE_BYTES => Some(Self::TopicConfigs),
                    Broker => Some(Self::BrokerConfigs),
                    Group | ClientMetrics => Some(Self::ClientConfigs),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

pub(crate) fn check(image: &MetadataImage, records: &[Record]) -> Result<(), ApiError> {
    let after = LazyCell::new(|| {
        let mut after = image.clone();
        replay_on_scratch(&mut after, records);
        after
    });
    for (kind, name) in Kind::ALL {
        if !records.iter().any(|record| Kind::of(record) == Some(kind)) {
            continue;
        }
        let used = kind.used_bytes(image);
        // A node that receives a snapshot holds it beside its old and its new image, so a kind gets at most a third of the pool.
        let limits = levels(image)
            .map(|(node, _, level)| (level.limit_for(used).min(level.size_bytes / 3), node));
        if let Some((limit, node)) = limits.min()
            && kind.used_bytes(&after) > limit.max(used)
        {
            let message = format!(
                "{name} would exceed their memory limit of {limit} bytes, which follows from node {node}'s memory.budget.bytes and its other stored \
                 state. Delete unused ones, or give the nodes more memory."
            );
            return Err(ApiError::new(ErrorCode::PolicyViolation, message));
        }
    }
    Ok(())
}

/// Turns a decision that exceeds a limit into the rejection of its whole command.
pub(crate) fn enforce(image: &MetadataImage, decision: &mut Decision) {
    fn fail<'a, T: 'a>(
        results: impl IntoIterator<Item = &'a mut Result<T, ApiError>>,
        error: &ApiError,
    ) {
        for result in results.into_iter().filter(|result| result.is_ok()) {
            *result = Err(error.clone());
        }
    }
    let Err(error) = check(image, &decision.records) else {
        return;
    };
    match &mut decision.reply {
        Reply::CreateTopics(results) => fail(results, &error),
        Reply::AlterConfigs(results)
        | Reply::Security(
            SecurityReply::CreateAcls(results) | SecurityReply::AlterQuotas(results),
        ) => fail(results, &error),
        Reply::Security(SecurityReply::AlterScram(users)) => {
            fail(users.iter_mut().map(|(_, result)| result), &error)
        }
        Reply::Done(result) | Reply::Security(SecurityReply::Token(result)) => *result = Err(error),
        _ => return,
    }
    decision.records.clear();
}
