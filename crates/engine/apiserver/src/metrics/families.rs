//! Builder of Prometheus metric families that are computed at scrape time.

use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};
use sha2::{Digest, Sha256};

/// Returns the value of a label that holds a hash.
pub(crate) fn hash_label(data: &[u8]) -> String {
    format!("sha256:{}", data_encoding::HEXLOWER.encode(&Sha256::digest(data)))
}

/// Prometheus metric type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Gauge,
    Counter,
    Histogram,
}

/// Builder of one metric family.
pub(crate) struct Family(MetricFamily);

impl Family {
    /// Creates a family without samples.
    pub(crate) fn new(kind: Kind, name: &str, help: &str) -> Self {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(match kind {
            Kind::Gauge => MetricType::GAUGE,
            Kind::Counter => MetricType::COUNTER,
            Kind::Histogram => MetricType::HISTOGRAM,
        });
        Self(family)
    }

    fn labelled(&mut self, labels: &[(&str, &str)]) -> &mut Metric {
        let pair = |(name, value): &(&str, &str)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value((*value).to_owned());
            pair
        };
        let mut pairs: Vec<LabelPair> = labels.iter().map(pair).collect();
        pairs.sort_by(|a, b| a.name().cmp(b.name()));
        let metrics = self.0.mut_metric();
        metrics.push(Metric::from_label(pairs));
        let last = metrics.len() - 1;
        &mut metrics[last]
    }

    /// Adds a gauge or counter sample.
    pub(crate) fn value(&mut self, labels: &[(&str, &str)], value: f64) -> &mut Self {
        let is_counter = self.0.get_field_type() == MetricType::COUNTER;
        let metric = self.labelled(labels);
        if is_counter {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        self
    }

    /// Adds an APF utilisation histogram.
    pub(crate) fn ratio(
        &mut self,
        labels: &[(&str, &str)],
        ratio: &engenho_flowcontrol::HistogramSnapshot,
    ) -> &mut Self {
        let buckets = ratio.bounds.iter().zip(&ratio.cumulative).map(|(bound, count)| {
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(*count);
            bucket
        });
        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(ratio.count);
        histogram.set_sample_sum(ratio.sum);
        self.labelled(labels).set_histogram(histogram);
        self
    }

    /// Returns the family; `None` if it has no samples, which the text encoder would reject.
    pub(crate) fn done(self) -> Option<MetricFamily> {
        (!self.0.get_metric().is_empty()).then_some(self.0)
    }
}
