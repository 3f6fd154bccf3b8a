//! Histograms with one bucket for each power of two, in place of openraft's dependency `base2histogram`.
//!
//! openraft always records statistics, and the published crate then fills 26 MB of lookup tables. This one has the
//! interface that openraft needs without its feature `runtime-stats`. See ADR 0002.

use std::fmt;
use std::marker::PhantomData;

/// Counts of values by their number of significant bits. The type parameter only matches openraft's calls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: Vec<u64>,
    parameter: PhantomData<T>,
}

impl Histogram {
    /// Creates an empty histogram.
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts `value` once.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Counts `value` several times.
    pub fn record_n(&mut self, value: u64, times: u64) {
        let bits = (u64::BITS - value.leading_zeros()) as usize;
        if self.counts.len() <= bits {
            self.counts.resize(bits + 1, 0);
        }
        self.counts[bits] += times;
    }

    /// Returns the percentiles by nearest rank, each rounded down to a power of two.
    pub fn percentile_stats(&self) -> PercentileStats {
        let samples: u64 = self.counts.iter().sum();
        let at = |permille: u128| {
            let mut seen = 0;
            let bits = self.counts.iter().position(|count| {
                seen += u128::from(*count);
                seen * 1000 >= u128::from(samples) * permille
            });
            bits.and_then(|bits| bits.checked_sub(1)).map_or(0, |shift| 1 << shift)
        };
        PercentileStats {
            samples,
            p50: at(500),
            p90: at(900),
            p99: at(990),
            p99_9: at(999),
        }
    }
}

/// The number of values in a [`Histogram`], and their percentiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Named histograms. openraft collects them in every build, but draws them only with `runtime-stats`.
#[derive(Debug, Default)]
pub struct AsciiChart(Vec<(&'static str, Histogram)>);

impl AsciiChart {
    /// Creates an empty list.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a histogram.
    pub fn add(mut self, name: &'static str, histogram: Histogram) -> Self {
        self.0.push((name, histogram));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_rounded_down_to_powers_of_two() {
        let mut histogram = Histogram::new();
        assert_eq!(histogram.percentile_stats().p99, 0);
        for (value, times) in [(0, 500), (1, 400), (1023, 90), (u64::MAX, 10)] {
            histogram.record_n(value, times);
        }
        let stats = histogram.percentile_stats();
        assert_eq!([stats.p50, stats.p90, stats.p99, stats.p99_9], [0, 1, 512, 1 << 63]);
    }

    /// Cargo ignores a patch whose version no longer fits, with only a warning.
    #[test]
    fn lock_file_has_no_other_crate_of_this_name() {
        let mut folders = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let lock = folders
            .find_map(|folder| std::fs::read_to_string(folder.join("Cargo.lock")).ok())
            .unwrap();
        assert_eq!(lock.matches("name = \"base2histogram\"").count(), 1);
    }
}
