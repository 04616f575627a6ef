//! Merges the brokers' last hour of traffic. Brokers take their samples at different times, so their intervals are resampled at common points in
//! time.

use serde::Serialize;

use super::collect::MissingBroker;
use crate::render::plots::Point;
use dohle_explain::traffic::Interval;

const STEP_MS: i64 = 10_000;
const STEPS: i64 = 360;

#[derive(Debug, Default, Serialize)]
pub(crate) struct History {
    pub(crate) missing_brokers: Vec<MissingBroker>,
    pub(crate) records_in: Vec<Point>,
    pub(crate) bytes_in: Vec<Point>,
    pub(crate) records_out: Vec<Point>,
    pub(crate) bytes_out: Vec<Point>,
    pub(crate) replicated: Vec<Point>,
    pub(crate) requests: Vec<Point>,
    pub(crate) produce_ms: Vec<Point>,
}

impl History {
    /// `brokers` has the intervals of each broker that responded, with ages relative to `now_ms`.
    pub(super) fn merge(
        brokers: &[Vec<Interval>],
        missing_brokers: Vec<MissingBroker>,
        now_ms: i64,
    ) -> Self {
        let mut history = Self::default();
        // End the series at the latest time that all brokers have sampled. The delay is capped, so that a broker whose sampling is late does not hold
        // back the series.
        let newest = brokers.iter().filter_map(|intervals| intervals.last());
        let delay_ms = newest.map(|interval| interval.end_age_ms).max();
        let end_ms = now_ms - delay_ms.unwrap_or(0).clamp(0, 2 * STEP_MS);
        let last_ms = end_ms - end_ms.rem_euclid(STEP_MS);
        for step in (0..STEPS).rev() {
            let at = last_ms - step * STEP_MS;
            let found = brokers
                .iter()
                .filter_map(|intervals| covering(intervals, now_ms - at));
            let found: Vec<&Interval> = found.collect();
            if !found.is_empty() || !history.requests.is_empty() {
                let is_exact = missing_brokers.is_empty() && found.len() == brokers.len();
                history.push(at, &found, is_exact);
            }
        }
        history.missing_brokers = missing_brokers;
        history
    }

    fn push(&mut self, at: i64, found: &[&Interval], is_exact: bool) {
        let sum = |field: fn(&Interval) -> f64| found.iter().copied().map(field).sum::<f64>();
        let point = |field: fn(&Interval) -> f64| Point::new(at, sum(field), is_exact);
        self.records_in
            .push(point(|sample| sample.throughput.records_in));
        self.bytes_in
            .push(point(|sample| sample.throughput.bytes_in));
        self.records_out
            .push(point(|sample| sample.throughput.records_out));
        self.bytes_out
            .push(point(|sample| sample.throughput.bytes_out));
        self.replicated
            .push(point(|sample| sample.replicated_bytes));
        self.requests.push(point(|sample| sample.requests));
        // The mean latency is unknown if a broker is missing, because a partial mean is not a lower bound. It is also undefined without requests.
        let produces = sum(|sample| sample.produce_requests);
        self.produce_ms.push(match is_exact && produces > 0.0 {
            true => Point::new(at, sum(|sample| sample.produce_ms) / produces, true),
            false => Point::new(at, 0.0, false),
        });
    }
}

fn covering(intervals: &[Interval], age_ms: i64) -> Option<&Interval> {
    let index = intervals.partition_point(|interval| interval.end_age_ms > age_ms);
    intervals
        .get(index)
        .filter(|interval| interval.start_age_ms >= age_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::collect::Reason;

    /// A broker with `count` intervals of 5 requests per second, the last of which ended `age_ms` ago.
    fn broker(count: i64, age_ms: i64) -> Vec<Interval> {
        let intervals = (0..count).rev().map(|step| Interval {
            start_age_ms: age_ms + (step + 1) * STEP_MS,
            end_age_ms: age_ms + step * STEP_MS,
            requests: 5.0,
            ..Interval::default()
        });
        intervals.collect()
    }

    #[test]
    fn times_that_a_broker_does_not_cover_have_only_a_lower_bound() {
        let brokers = [broker(3, 1_000), broker(2, 4_000)];
        let history = History::merge(&brokers, Vec::new(), 105_000);
        let expected = [
            Point::new(80_000, 5.0, false),
            Point::new(90_000, 10.0, true),
            Point::new(100_000, 10.0, true),
        ];
        assert_eq!(history.requests, expected);
        assert!(history.produce_ms.iter().all(|point| point.value.is_none()));

        let missing = vec![MissingBroker {
            broker: 3,
            reason: Reason::Down,
        }];
        let history = History::merge(&brokers, missing, 105_000);
        assert_eq!(history.requests[2], Point::new(100_000, 10.0, false));
    }
}
