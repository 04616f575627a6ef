//! Committed offsets that are outside the log.

use super::{GroupFacts, NAMED_PARTITIONS};
use crate::{Finding, quoted};

/// This does not apply to a share group, whose offsets follow the start of the log.
pub fn out_of_range(facts: &GroupFacts) -> Vec<Finding> {
    let (mut before, mut past, mut deleted) = (Vec::new(), Vec::new(), 0);
    for state in &facts.partitions {
        let partition = &state.partition;
        let ([_, Some(committed)], Some(start), [_, Some(end)]) =
            (state.committed, state.start, state.end)
        else {
            continue;
        };
        let line = || {
            format!(
                "{partition}: committed offset {committed}, log start offset {start}, end offset {end}"
            )
        };
        if committed < start {
            deleted += start - committed;
            before.push(line());
        } else if committed > end {
            past.push(line());
        }
    }
    let (group, argument) = (&facts.group, quoted(&facts.group));
    let finding = |cause: String, mut evidence: Vec<String>, next: String| {
        let more = evidence.len().saturating_sub(NAMED_PARTITIONS);
        evidence.truncate(NAMED_PARTITIONS);
        evidence.extend((more > 0).then(|| format!("further partitions: {more}")));
        (!evidence.is_empty()).then(|| Finding::new(cause, evidence, next))
    };
    let expired = finding(
        format!(
            "up to {deleted} records were deleted before {group} read them: its offset is before the start of the log"
        ),
        before,
        format!(
            "a consumer with auto.offset.reset=latest, the default, will also skip the remaining records. To read them, run \
         `dohle groups reset {argument} --to +0 --yes` before starting the consumers; it moves only the offsets that are out of range. Then check the topic's retention"
        ),
    );
    let truncated = finding(
        format!("the offset of {group} is past the end of the log"),
        past,
        format!(
            "the log was truncated or restored, or a wrong offset was committed, so the group may skip new records. Stop the consumers, and choose a position, or move these offsets to the end with `dohle groups reset {argument} --to +0 --yes`"
        ),
    );
    expired.into_iter().chain(truncated).collect()
}
