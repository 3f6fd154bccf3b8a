//! Metric families that are built at each scrape.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};

/// Labels and their values.
pub(super) type Labels<'l> = &'l [(&'l str, &'l str)];

/// A metric family and its samples.
pub(super) struct Family {
    family: MetricFamily,
    is_counter: bool,
    values: Vec<Metric>,
}

impl Family {
    fn new(is_counter: bool, name: &str, help: &str) -> Self {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(if is_counter {
            MetricType::COUNTER
        } else {
            MetricType::GAUGE
        });
        Self {
            family,
            is_counter,
            values: Vec::new(),
        }
    }

    pub(super) fn gauge(name: &str, help: &str) -> Self {
        Self::new(false, name, help)
    }

    pub(super) fn counter(name: &str, help: &str) -> Self {
        Self::new(true, name, help)
    }

    /// Adds a sample if its value is known, with an optional timestamp.
    pub(super) fn add(&mut self, labels: Labels<'_>, value: Option<f64>, time: Option<&Time>) {
        let Some(value) = value else { return };
        let mut metric = Metric::default();
        let labels = labels.iter().map(|(name, value)| {
            let mut label = LabelPair::default();
            label.set_name((*name).to_owned());
            label.set_value((*value).to_owned());
            label
        });
        metric.set_label(labels.collect());
        if self.is_counter {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        if let Some(time) = time {
            metric.set_timestamp_ms(time.0.as_millisecond());
        }
        self.values.push(metric);
    }
}

/// Families by name, for metrics that are gathered in one pass.
#[derive(Default)]
pub(super) struct Families(BTreeMap<&'static str, Family>);

/// The name and help text of a metric. It is a counter if its name ends in `_total`.
pub(super) type Described = (&'static str, &'static str);

impl Families {
    /// Adds a sample if its value is known.
    pub(super) fn add(&mut self, (name, help): Described, labels: Labels<'_>, value: Option<f64>, time: Option<&Time>) {
        let new = || Family::new(name.ends_with("_total"), name, help);
        self.0.entry(name).or_insert_with(new).add(labels, value, time);
    }

    pub(super) fn complete(self) -> Vec<MetricFamily> {
        complete(self.0.into_values())
    }
}

/// Returns the families that have samples.
pub(super) fn complete(families: impl IntoIterator<Item = Family>) -> Vec<MetricFamily> {
    let known = families.into_iter().filter(|family| !family.values.is_empty());
    let complete = known.map(|mut family| {
        family.family.set_metric(family.values);
        family.family
    });
    complete.collect()
}
