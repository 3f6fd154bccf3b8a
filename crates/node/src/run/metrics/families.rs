//! Builder of the metric families of one scrape.

use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

/// The metric families collected so far.
///
/// Pass each name and its help as adjacent string literals: docs/reference/metrics.md is generated from such pairs.
#[derive(Default)]
pub(super) struct Families(Vec<MetricFamily>);

impl Families {
    /// Adds a gauge without labels.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.push(name, help, MetricType::GAUGE, vec![sample(MetricType::GAUGE, value)]);
    }

    /// Adds a counter without labels.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: f64) {
        self.push(
            name,
            help,
            MetricType::COUNTER,
            vec![sample(MetricType::COUNTER, value)],
        );
    }

    /// Adds a gauge or counter with one series for each value of `label`.
    pub(crate) fn labelled<L: ToString>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        label: &str,
        series: impl IntoIterator<Item = (L, f64)>,
    ) {
        let metrics = series.into_iter().map(|(label_value, value)| {
            let mut metric = sample(kind, value);
            metric.set_label(labels(&[(label, &label_value.to_string())]));
            metric
        });
        self.push(name, help, kind, metrics.collect());
    }

    /// Returns the families in the Prometheus text format.
    pub(crate) fn encode(&self) -> String {
        TextEncoder::new().encode_to_string(&self.0).unwrap_or_default()
    }

    /// Adds a family of any type.
    pub(crate) fn push(&mut self, name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) {
        // A family without series would make the encoder fail the whole scrape.
        if metrics.is_empty() {
            return;
        }
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.0.push(family);
    }
}

pub(super) fn labels(pairs: &[(&str, &str)]) -> Vec<LabelPair> {
    let label = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value((*value).to_owned());
        pair
    };
    pairs.iter().map(label).collect()
}

pub(super) fn sample(kind: MetricType, value: f64) -> Metric {
    let mut metric = Metric::default();
    if kind == MetricType::COUNTER {
        let mut counter = Counter::default();
        counter.set_value(value);
        metric.set_counter(counter);
    } else {
        let mut gauge = Gauge::default();
        gauge.set_value(value);
        metric.set_gauge(gauge);
    }
    metric
}

/// Returns a histogram of durations. `counts` has one entry for each bound, and a last one for longer durations.
pub(super) fn histogram(bounds_ms: &[u64], counts: &[u64], sum_s: f64, pairs: &[(&str, &str)]) -> Metric {
    let mut total = 0;
    let bucket = |(bound_ms, count): (&u64, &u64)| {
        let mut bucket = Bucket::default();
        total += count;
        bucket.set_upper_bound(*bound_ms as f64 / 1e3);
        bucket.set_cumulative_count(total);
        bucket
    };
    let mut histogram = Histogram::default();
    histogram.set_bucket(bounds_ms.iter().zip(counts).map(bucket).collect());
    histogram.set_sample_count(counts.iter().sum());
    histogram.set_sample_sum(sum_s);
    let mut metric = Metric::default();
    metric.set_histogram(histogram);
    metric.set_label(labels(pairs));
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_are_encoded_in_order_and_empty_ones_are_skipped() {
        let mut out = Families::default();
        out.gauge("b", "B.", 1_760_000_000.0);
        out.labelled("empty", "E.", MetricType::GAUGE, "peer", Vec::<(&str, f64)>::new());
        out.labelled("a_total", "A.", MetricType::COUNTER, "name", [("x", 0.5)]);
        assert_eq!(
            out.encode(),
            "# HELP b B.\n# TYPE b gauge\nb 1760000000\n\
             # HELP a_total A.\n# TYPE a_total counter\na_total{name=\"x\"} 0.5\n"
        );
    }
}
