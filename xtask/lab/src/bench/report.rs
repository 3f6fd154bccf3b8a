//! Benchmark report: results and their targets.

use std::fmt;
use std::time::Duration;

use engenho_harness::Samples;
use serde::Serialize;

/// One benchmark result.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Row {
    /// Name of the measurement.
    pub what: String,
    /// Number of samples.
    pub samples: usize,
    /// Unit of all values in the row.
    pub unit: &'static str,
    /// Median, if there are several samples.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50: Option<f64>,
    /// 99th percentile by nearest rank. With fewer than 100 samples this is the maximum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99: Option<f64>,
    /// Maximum, or the only value.
    pub max: f64,
    /// Target, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bound: Option<f64>,
    /// True if the target is met.
    pub kept: bool,
}

impl Row {
    /// Returns a row of durations in seconds. The target applies to the 99th percentile.
    pub(crate) fn times(what: &str, samples: &Samples, bound: Option<Duration>) -> Self {
        let seconds = |time: Option<Duration>| time.map(|time| (time.as_secs_f64() * 1000.0).round() / 1000.0);
        let p99 = samples.percentile(99);
        Self {
            what: what.to_owned(),
            samples: samples.count(),
            unit: "s",
            p50: seconds(samples.percentile(50)),
            p99: seconds(p99),
            max: seconds(samples.max()).unwrap_or(f64::NAN),
            bound: bound.map(|bound| bound.as_secs_f64()),
            kept: p99.is_some_and(|p99| bound.is_none_or(|bound| p99 <= bound)),
        }
    }

    /// Returns a row for a single value that must not exceed `bound`.
    pub(crate) fn single(what: &str, value: f64, unit: &'static str, bound: Option<f64>) -> Self {
        Self {
            what: what.to_owned(),
            samples: 1,
            unit,
            p50: None,
            p99: None,
            max: (value * 100.0).round() / 100.0,
            bound,
            kept: bound.is_none_or(|bound| value <= bound),
        }
    }
}

impl Row {
    /// Returns a row for a single value that must be at least `bound`.
    pub(crate) fn at_least(what: &str, value: f64, unit: &'static str, bound: f64) -> Self {
        Self {
            kept: value >= bound,
            bound: Some(bound),
            ..Self::single(what, value, unit, None)
        }
    }
}

/// All results of one benchmark run.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// Number of CPUs on the machine.
    pub cpus: usize,
    /// The results.
    pub rows: Vec<Row>,
}

impl Report {
    /// Creates a report for this machine.
    pub(crate) fn new(rows: Vec<Row>) -> Self {
        Self {
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            rows,
        }
    }

    /// Returns the number of missed targets.
    pub(crate) fn missed(&self) -> usize {
        self.rows.iter().filter(|row| !row.kept).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cell = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| value.to_string());
        let name = |row: &Row| format!("{} [{}]", row.what, row.unit);
        let width = self
            .rows
            .iter()
            .map(|row| name(row).chars().count())
            .fold(52, usize::max);
        writeln!(f, "{} CPUs, loopback", self.cpus)?;
        writeln!(
            f,
            "{:<width$} {:>4} {:>9} {:>9} {:>9} {:>8}",
            "", "n", "p50", "p99", "max", "target"
        )?;
        for row in &self.rows {
            writeln!(
                f,
                "{:<width$} {:>4} {:>9} {:>9} {:>9} {:>8} {}",
                name(row),
                row.samples,
                cell(row.p50),
                cell(row.p99),
                row.max,
                cell(row.bound),
                if row.kept { "" } else { "MISSED" },
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_target_applies_to_p99() {
        let samples: Samples = [900, 1_000, 2_100].map(Duration::from_millis).into_iter().collect();
        assert!(!Row::times("resume", &samples, Some(Duration::from_secs(2))).kept);
        assert!(Row::times("resume", &samples, Some(Duration::from_secs(3))).kept);
        assert!(!Row::times("nothing measured", &Samples::default(), None).kept);
        assert!(!Row::single("lost", 1.0, "writes", Some(0.0)).kept);
        let report = Report {
            cpus: 2,
            rows: vec![Row::times("resume", &samples, None)],
        };
        assert!(Row::at_least("speed", 400.0, "MB/s", 400.0).kept);
        assert!(!Row::at_least("speed", 399.0, "MB/s", 400.0).kept);
        assert!(report.to_string().contains("resume [s]"));
        assert_eq!(report.missed(), 0);
    }
}
