//! The statistics behind Kafka's metrics: moving averages, recent samples, and windows. Time passes in calls of `tick`.

use std::time::Duration;

pub(crate) const TICK: Duration = Duration::from_secs(5);
const TICK_SECONDS: f64 = TICK.as_secs() as f64;
/// The size of Kafka's samples, and the rate per second at which old values lose their weight.
const SAMPLE_SIZE: usize = 1028;
const SAMPLE_DECAY: f64 = 0.015;

pub(crate) fn millis(time: Duration) -> f32 {
    time.as_secs_f32() * 1000.0
}

/// The rates of a counter per second, as exponential moving averages over 1, 5 and 15 minutes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rates {
    count: u64,
    averages: Option<[f64; 3]>,
}

impl Rates {
    pub(crate) fn tick(&mut self, count: u64) {
        let added = count.saturating_sub(std::mem::replace(&mut self.count, count));
        self.add_interval(added as f64 / TICK_SECONDS);
    }

    pub(crate) fn add_interval(&mut self, rate: f64) {
        let averages = self.averages.get_or_insert([rate; 3]);
        for (average, seconds) in averages.iter_mut().zip([60.0_f64, 300.0, 900.0]) {
            *average = rate + (*average - rate) * (-TICK_SECONDS / seconds).exp();
            // The rate of an idle counter would be printed with hundreds of digits.
            if *average < 1e-9 {
                *average = 0.0;
            }
        }
    }

    pub(crate) fn one_minute(&self) -> f64 {
        self.averages.map_or(0.0, |[one, ..]| one)
    }

    pub(crate) fn named(&self) -> impl Iterator<Item = (&'static str, f64)> {
        ["oneminuterate", "fiveminuterate", "fifteenminuterate"]
            .into_iter()
            .zip(self.averages.unwrap_or_default())
    }
}

/// A random sample that favors the last few minutes. As in Kafka, old values stay until new ones replace them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sample<T> {
    pub(crate) count: u64,
    pub(crate) values: Vec<T>,
    /// The weight of all values so far, relative to a new one.
    weight: f64,
}

impl<T> Sample<T> {
    pub(crate) fn add(&mut self, value: T) {
        self.count += 1;
        self.weight += 1.0;
        if self.values.len() < SAMPLE_SIZE {
            self.values.push(value);
        } else if let Some(slot) = self
            .values
            .get_mut((rand::random::<f64>() * self.weight) as usize)
        {
            *slot = value;
        }
    }

    /// Returns the memory in use.
    pub(crate) fn tick(&mut self) -> usize {
        self.weight =
            (self.weight * (-SAMPLE_DECAY * TICK_SECONDS).exp()).max(self.values.len() as f64);
        self.values.capacity() * size_of::<T>()
    }
}

/// Interpolates between neighbors. As in Kafka, an empty sample gives 0.
pub(crate) fn percentile(sorted: &[f32], quantile: f64) -> f64 {
    let position = (quantile * (sorted.len() + 1) as f64 - 1.0).max(0.0);
    let at = |index: usize| {
        sorted
            .get(index)
            .or(sorted.last())
            .map_or(0.0, |value| f64::from(*value))
    };
    let (lower, upper) = (at(position as usize), at(position as usize + 1));
    lower + position.fract() * (upper - lower)
}

#[derive(Debug, Clone, Copy, Default)]
struct Interval {
    count: u64,
    sum: f64,
    max: f64,
}

/// The values of the last `TICKS` complete intervals. The default is Kafka's 30 seconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window<const TICKS: usize = 6> {
    current: Interval,
    complete: [Interval; TICKS],
}

impl<const TICKS: usize> Default for Window<TICKS> {
    fn default() -> Self {
        Self {
            current: Interval::default(),
            complete: [Interval::default(); TICKS],
        }
    }
}

impl<const TICKS: usize> Window<TICKS> {
    pub(crate) fn add(&mut self, value: f64) {
        self.current.count += 1;
        self.current.sum += value;
        self.current.max = self.current.max.max(value);
    }

    pub(crate) fn tick(&mut self) {
        self.complete.rotate_left(1);
        if let Some(newest) = self.complete.last_mut() {
            *newest = std::mem::take(&mut self.current);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.complete.iter().map(|interval| interval.count).sum()
    }

    fn sum(&self) -> f64 {
        self.complete.iter().map(|interval| interval.sum).sum()
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.sum() / (TICKS as f64 * TICK_SECONDS)
    }

    /// NaN without values, as in Kafka.
    pub(crate) fn average(&self) -> f64 {
        self.sum() / self.count() as f64
    }

    /// NaN without values, as in Kafka.
    pub(crate) fn max(&self) -> f64 {
        let used = self.complete.iter().filter(|interval| interval.count > 0);
        used.map(|interval| interval.max).fold(f64::NAN, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_one_minute_rate_falls_by_a_factor_of_e_per_idle_minute() {
        let mut rates = Rates::default();
        rates.tick(500);
        assert_eq!(rates.one_minute(), 100.0);
        (0..12).for_each(|_| rates.tick(500));
        assert!((rates.one_minute() - 36.79).abs() < 0.01);
    }

    #[test]
    fn a_sample_is_bounded_and_follows_the_last_minutes() {
        let mut sample = Sample::default();
        for tick in 0..360 {
            (0..500).for_each(|_| sample.add(tick >= 300));
            sample.tick();
        }
        assert_eq!((sample.count, sample.values.len()), (180_000, SAMPLE_SIZE));
        assert!(sample.values.iter().filter(|is_recent| **is_recent).count() > 950);
    }

    #[test]
    fn percentiles_interpolate() {
        assert_eq!(percentile(&[], 0.99), 0.0);
        assert_eq!(percentile(&[1.0, 2.0, 4.0, 9.0], 0.5), 3.0);
        assert_eq!(percentile(&[1.0, 2.0, 4.0, 9.0], 0.99), 9.0);
    }

    #[test]
    fn a_window_drops_old_values() {
        let mut window = Window::<2>::default();
        window.add(10.0);
        window.add(30.0);
        for _ in 0..2 {
            window.tick();
            assert_eq!(
                (window.per_second(), window.average(), window.max()),
                (4.0, 20.0, 30.0)
            );
        }
        window.tick();
        assert!(window.per_second() == 0.0 && window.average().is_nan() && window.max().is_nan());
    }
}
