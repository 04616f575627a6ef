//! Decides when a deletion's grace period ends.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dohle_base::types::{TimestampMs, TopicId};
use dohle_controller::kept_topics::{KeptTopic, MAX_KEPT_TOPICS, Trims};

/// The number of recent deletions of one name that keep their files.
const MAX_PER_NAME: usize = 10;
/// Each kept replica needs a directory, and a description in memory.
const MAX_KEPT_PARTITIONS: usize = 200_000;

/// The deleted topics whose periods end early, so that a test suite which deletes topics all day needs bounded resources.
///
/// The first deletion of a name is the likeliest mistake, so it outlasts the later ones. Deletions with the same time are in no known order, and share
/// their fate.
pub fn surplus(topics: &[(TopicId, KeptTopic)]) -> BTreeSet<TopicId> {
    let with_files = topics.iter().filter(|(_, kept)| kept.period_ms > 0);
    let dated = with_files.filter_map(|(id, kept)| Some((kept.time?, *id, kept)));
    let mut newest_first = Vec::from_iter(dated);
    newest_first.sort_by_key(|(time, ..)| Reverse(*time));
    let mut times: BTreeMap<&str, Vec<TimestampMs>> = BTreeMap::new();
    for (time, _, kept) in &newest_first {
        times.entry(&kept.definition.name).or_default().push(*time);
    }
    let (mut surplus, mut count, mut partitions, mut full_at) = (BTreeSet::new(), 0, 0, None);
    for &(time, id, kept) in &newest_first {
        let is_repetition = times.get(kept.definition.name.as_str()).is_some_and(|own| {
            own.get(MAX_PER_NAME - 1).is_some_and(|last| time < *last) && own.last() < Some(&time)
        });
        if is_repetition || full_at > Some(time) {
            surplus.insert(id);
            continue;
        }
        count += 1;
        partitions += kept.partitions.len();
        if count >= MAX_KEPT_TOPICS || partitions >= MAX_KEPT_PARTITIONS {
            full_at = Some(time);
        }
    }
    surplus
}

/// The current state of one option.
#[derive(Debug, Clone, Copy)]
pub struct PeriodRule {
    /// The longest value of any broker.
    pub current_ms: i64,
    /// An operator has set the option for the whole cluster, or has turned it off. Otherwise, a broker may only have left with its longer value.
    pub is_chosen: bool,
    /// The deletion time.
    pub now: TimestampMs,
    /// The latest known clock, which dates a deletion. `None` until this broker has compared its clock with another one.
    pub latest: Option<TimestampMs>,
}

impl PeriodRule {
    /// The period of a deletion that was granted `granted_ms`.
    pub fn period_ms(self, granted_ms: i64) -> i64 {
        match self.is_chosen {
            true => self.current_ms,
            false => self.current_ms.max(granted_ms),
        }
    }

    /// `time` is `None` until a broker has dated the deletion.
    pub fn keeps(self, granted_ms: i64, time: Option<TimestampMs>) -> bool {
        let period_ms = self.period_ms(granted_ms);
        period_ms > 0 && time.is_none_or(|time| self.now.0.saturating_sub(time.0) < period_ms)
    }

    /// The next record of a deleted topic that no restore reads.
    pub fn next_topic(
        self,
        mut kept: KeptTopic,
        is_in_backup: bool,
        is_surplus: bool,
    ) -> Option<KeptTopic> {
        kept.time = kept.time.or(self.latest);
        if is_surplus || !self.keeps(kept.period_ms, kept.time) {
            kept.period_ms = 0;
        }
        if !is_in_backup {
            kept.unsaved.clear();
        }
        (kept.period_ms > 0 || is_in_backup).then_some(kept)
    }

    /// The next record of a partition's trims. Without `has_log`, no log is left that the trimmed records could extend. The bucket keeps the
    /// records that were deleted after `bucket_since`.
    pub fn next_trims(
        self,
        Trims(mut trims): Trims,
        has_log: bool,
        bucket_since: Option<TimestampMs>,
    ) -> Option<Trims> {
        trims.retain_mut(|trim| {
            if let Some(latest) = self.latest.filter(|_| trim.is_undated) {
                (trim.times, trim.is_undated) = ((latest, latest), false);
            }
            let time = (!trim.is_undated).then_some(trim.times.1);
            if !has_log || !self.keeps(trim.period_ms, time) {
                trim.period_ms = 0;
            }
            let is_in_backup = bucket_since.is_some_and(|since| time.is_none_or(|at| at > since));
            trim.is_unsaved &= is_in_backup;
            trim.period_ms > 0 || is_in_backup
        });
        (!trims.is_empty()).then_some(Trims(trims))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dohle_base::types::Offset;
    use dohle_controller::deleted_topics::TopicDefinition;
    use dohle_controller::kept_topics::Trim;

    fn rule(current_ms: i64, is_chosen: bool) -> PeriodRule {
        PeriodRule {
            current_ms,
            is_chosen,
            now: TimestampMs(1000),
            latest: Some(TimestampMs(1000)),
        }
    }

    #[test]
    fn only_an_operator_shortens_a_granted_period() {
        for (current_ms, is_chosen, granted_ms, expected) in [
            (0, false, 600, true),
            (100, false, 600, true),
            (100, true, 600, false),
            (0, true, 600, false),
            (600, false, 100, true),
            (500, false, 500, false),
        ] {
            let keeps = rule(current_ms, is_chosen).keeps(granted_ms, Some(TimestampMs(500)));
            assert_eq!(keeps, expected, "{current_ms} {is_chosen} {granted_ms}");
        }
    }

    #[test]
    fn a_trim_needs_files_until_its_period_has_ended_and_the_backup_has_it() {
        let trim = |time| Trim {
            times: (TimestampMs(time), TimestampMs(time)),
            offsets: Offset(time)..Offset(time + 1),
            period_ms: 200,
            is_unsaved: true,
            delete_retention_ms: 0,
            is_undated: false,
        };
        let kept = |has_log, since: Option<i64>| {
            let next = rule(0, false).next_trims(
                Trims([100, 500, 900].map(trim).into()),
                has_log,
                since.map(TimestampMs),
            );
            next.map(|next| (next.kept_offsets().start.0, next.0.len()))
        };
        assert_eq!(kept(true, None), Some((900, 1)));
        assert_eq!(kept(true, Some(300)), Some((500, 2)));
        assert_eq!(kept(false, None), None);
    }

    #[test]
    fn an_unchecked_clock_starts_no_period() {
        let trims = Trims(vec![Trim {
            times: (TimestampMs(1), TimestampMs(1)),
            offsets: Offset(0)..Offset(1),
            period_ms: 200,
            is_unsaved: false,
            delete_retention_ms: 0,
            is_undated: true,
        }]);
        let unchecked = PeriodRule {
            latest: None,
            ..rule(200, false)
        };
        let next = unchecked.next_trims(trims.clone(), true, None);
        assert_eq!(next.as_ref(), Some(&trims));
        let dated = rule(200, false).next_trims(trims, true, None).unwrap();
        assert_eq!((dated.0[0].times.1.0, dated.0[0].is_undated), (1000, false));
        let topic = unchecked.next_topic(deleted("t", None), false, false);
        assert_eq!(topic.unwrap().time, None);
    }

    fn deleted(name: &str, time: Option<i64>) -> KeptTopic {
        KeptTopic {
            definition: TopicDefinition {
                name: name.to_owned(),
                replicas: 1,
                configs: BTreeMap::new(),
                epochs: Vec::new(),
                tiers: Vec::new(),
                has_own_producers: true,
                defaults: Default::default(),
            },
            partitions: Vec::new(),
            period_ms: 1,
            time: time.map(TimestampMs),
            unsaved: BTreeSet::new(),
        }
    }

    /// The times of the surplus topics.
    fn surplus_of(topics: impl Iterator<Item = KeptTopic>) -> Vec<i64> {
        let ids = (1..).map(|id| TopicId(uuid::Uuid::from_u128(id)));
        let mut topics = Vec::from_iter(ids.zip(topics));
        let surplus = surplus(&topics);
        topics.retain(|(id, _)| surplus.contains(id));
        Vec::from_iter(topics.iter().map(|(_, kept)| kept.time.unwrap().0))
    }

    #[test]
    fn a_recreated_name_keeps_its_first_and_its_latest_deletions() {
        let times = (0..14).map(Some).chain([None]);
        assert_eq!(surplus_of(times.map(|at| deleted("t", at))), [1, 2, 3]);
        let at_once = [0; 30].map(|at| deleted("t", Some(at)));
        assert!(surplus_of(at_once.into_iter()).is_empty());
    }

    #[test]
    fn the_oldest_deleted_topics_give_way_to_new_ones() {
        let times = 0..MAX_KEPT_TOPICS as i64 + 2;
        let topics = times.map(|at| deleted(&at.to_string(), Some(at)));
        assert_eq!(surplus_of(topics), [0, 1]);
    }
}
