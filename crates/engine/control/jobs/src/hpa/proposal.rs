//! Replica proposal and `currentMetrics` entry for each type of HPA metric source.

use engenho_apimachinery::quantity::canonical;
use engenho_features::Feature;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricSource, ContainerResourceMetricStatus, ExternalMetricSource, ExternalMetricStatus,
    HorizontalPodAutoscalerSpec, MetricIdentifier, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus,
    ObjectMetricSource, ObjectMetricStatus, PodsMetricSource, PodsMetricStatus, ResourceMetricSource,
    ResourceMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::calc::{self, ByPod, CalcError, CalcInput, Calculation, Target, Tolerance};
use super::plan::View;
use crate::selector::describe_selector;

/// Value of a metric.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Sample {
    /// One value per Pod.
    Pods(ByPod),
    /// A single value in milli-units.
    One(i64),
}

impl Sample {
    fn by_pod(self) -> ByPod {
        match self {
            Self::Pods(used) => used,
            Self::One(_) => ByPod::new(),
        }
    }

    fn one(self) -> i64 {
        match self {
            Self::One(milli) => milli,
            Self::Pods(_) => 0,
        }
    }
}

/// The replica count that one metric proposes.
pub(crate) struct Proposal {
    pub replicas: i32,
    /// Description of the metric for Events and conditions.
    pub metric: String,
    pub status: MetricStatus,
}

/// Failure to compute a proposal from a metric.
pub(crate) struct MetricFailure {
    /// Reason of the Event and of the condition.
    pub reason: &'static str,
    pub why: String,
    /// Prefix of `why` in the Event that summarizes all metrics.
    pub what: String,
}

impl MetricFailure {
    fn new(reason: &'static str, why: impl Into<String>, what: String) -> Self {
        Self {
            reason,
            why: why.into(),
            what,
        }
    }
}

type Sampled = Result<Sample, String>;

/// Computes one metric's proposal from its sample or fetch error.
pub(crate) fn propose(
    view: View<'_>,
    spec: &HorizontalPodAutoscalerSpec,
    metric: &MetricSpec,
    sample: Sampled,
) -> Result<Proposal, MetricFailure> {
    let is_configurable = view.features.enabled(Feature::HPAConfigurableTolerance);
    let calc_input = CalcInput {
        pods: view.pods,
        current: view.current,
        tolerance: Tolerance::of(spec.behavior.as_ref().filter(|_| is_configurable)),
        now: view.now,
    };
    let namespace = view.autoscaler.metadata.namespace.as_deref().unwrap_or_default();
    let mut proposal = if let Some(source) = &metric.resource {
        of_resource(calc_input, source, sample)
    } else if let Some(source) = &metric.container_resource {
        of_container(calc_input, source, sample)
    } else if let Some(source) = &metric.pods {
        of_pods(calc_input, source, sample)
    } else if let Some(source) = &metric.object {
        of_object(calc_input, view.existing, namespace, source, sample)
    } else if let Some(source) = &metric.external {
        of_external(calc_input, view.existing, namespace, source, sample)
    } else {
        let why = format!("unknown metric source type {:?}", metric.type_);
        Err(MetricFailure::new(
            "InvalidMetricSourceType",
            why,
            "failed to get metric value".into(),
        ))
    }?;
    proposal.status.type_ = metric.type_.clone();
    Ok(proposal)
}

fn of_resource(
    calc_input: CalcInput<'_>,
    source: &ResourceMetricSource,
    sample: Sampled,
) -> Result<Proposal, MetricFailure> {
    let name = &source.name;
    let (found, current) = of_use(calc_input, name, None, &source.target, sample).map_err(|why| {
        let what = format!("failed to get {name} resource metric value");
        MetricFailure::new("FailedGetResourceMetric", why, what)
    })?;
    let of = if found.percent.is_some() {
        " utilization (percentage of request)"
    } else {
        ""
    };
    let status = ResourceMetricStatus {
        current,
        name: name.clone(),
    };
    Ok(Proposal {
        replicas: found.replicas,
        metric: format!("{name} resource{of}"),
        status: MetricStatus {
            resource: Some(status),
            ..MetricStatus::default()
        },
    })
}

fn of_container(
    calc_input: CalcInput<'_>,
    source: &ContainerResourceMetricSource,
    sample: Sampled,
) -> Result<Proposal, MetricFailure> {
    let (name, container) = (&source.name, &source.container);
    let (found, current) = of_use(calc_input, name, Some(container), &source.target, sample).map_err(|why| {
        let what = format!("failed to get {container} container metric value");
        MetricFailure::new("FailedGetContainerResourceMetric", why, what)
    })?;
    let of = match found.percent {
        Some(_) => "container resource utilization (percentage of request)",
        None => "resource",
    };
    let status = ContainerResourceMetricStatus {
        container: container.clone(),
        current,
        name: name.clone(),
    };
    Ok(Proposal {
        replicas: found.replicas,
        metric: format!("{name} {of}"),
        status: MetricStatus {
            container_resource: Some(status),
            ..MetricStatus::default()
        },
    })
}

fn of_pods(calc_input: CalcInput<'_>, source: &PodsMetricSource, sample: Sampled) -> Result<Proposal, MetricFailure> {
    let name = &source.metric.name;
    let refusal =
        |why: String| MetricFailure::new("FailedGetPodsMetric", why, "failed to get pods metric value".into());
    let sample = sample.map_err(|why| refusal(format!("unable to get metric {name}: {why}")))?;
    let target_spec = Target::Average(milli(source.target.average_value.as_ref()).unwrap_or(0));
    let found =
        calc::by_pods(calc_input, sample.by_pod(), &target_spec, false).map_err(|error| refusal(error.to_string()))?;
    let status = PodsMetricStatus {
        current: average(found.average_milli),
        metric: source.metric.clone(),
    };
    Ok(Proposal {
        replicas: found.replicas,
        metric: format!("pods metric {name}"),
        status: MetricStatus {
            pods: Some(status),
            ..MetricStatus::default()
        },
    })
}

fn of_object(
    calc_input: CalcInput<'_>,
    existing: i32,
    namespace: &str,
    source: &ObjectMetricSource,
    sample: Sampled,
) -> Result<Proposal, MetricFailure> {
    let (name, object) = (&source.metric.name, &source.described_object);
    let refusal =
        |why: String| MetricFailure::new("FailedGetObjectMetric", why, "failed to get object metric value".into());
    let sample = sample.map_err(|why| {
        let (kind, of) = (&object.kind, &object.name);
        refusal(format!("unable to get metric {name}: {kind} on {namespace} {of}/{why}"))
    })?;
    let called = format!("{} metric {name}", object.kind);
    let (replicas, current, metric) = of_one(
        calc_input,
        existing,
        &source.target,
        sample.one(),
        &source.metric,
        called,
    )
    .ok_or_else(|| refusal(untargeted("object")))?
    .map_err(|error| refusal(format!("unable to calculate ready pods: {error}")))?;
    let status = ObjectMetricStatus {
        current,
        described_object: object.clone(),
        metric: source.metric.clone(),
    };
    Ok(Proposal {
        replicas,
        metric,
        status: MetricStatus {
            object: Some(status),
            ..MetricStatus::default()
        },
    })
}

fn of_external(
    calc_input: CalcInput<'_>,
    existing: i32,
    namespace: &str,
    source: &ExternalMetricSource,
    sample: Sampled,
) -> Result<Proposal, MetricFailure> {
    let name = &source.metric.name;
    let refusal = |why: String| {
        let what = format!("failed to get {name} external metric value");
        MetricFailure::new("FailedGetExternalMetric", why, what)
    };
    let printed = describe_selector(source.metric.selector.as_ref());
    let sample = sample.map_err(|why| {
        refusal(format!(
            "unable to get external metric {namespace}/{name}/{printed}: {why}"
        ))
    })?;
    let called = format!("external metric {name}({printed})");
    let (replicas, current, metric) = of_one(
        calc_input,
        existing,
        &source.target,
        sample.one(),
        &source.metric,
        called,
    )
    .ok_or_else(|| refusal(untargeted("external")))?
    .map_err(|error| refusal(format!("unable to calculate ready pods: {error}")))?;
    let status = ExternalMetricStatus {
        current,
        metric: source.metric.clone(),
    };
    Ok(Proposal {
        replicas,
        metric,
        status: MetricStatus {
            external: Some(status),
            ..MetricStatus::default()
        },
    })
}

/// Calculates replicas and the current value for a resource metric.
fn of_use(
    calc_input: CalcInput<'_>,
    name: &str,
    container: Option<&str>,
    target: &MetricTarget,
    sample: Sampled,
) -> Result<(Calculation, MetricValueStatus), String> {
    let average_value = milli(target.average_value.as_ref());
    let what = if average_value.is_some() {
        "usage"
    } else {
        "utilization"
    };
    let failed = |why: String| format!("failed to get {name} {what}: {why}");
    if average_value.is_none() && target.average_utilization.is_none() {
        let why = "invalid resource metric source: neither an average utilization target nor an average value (usage) \
                   target was set";
        return Err(why.into());
    }
    let sample = sample.map_err(|why| failed(format!("unable to get metrics for resource {name}: {why}")))?;
    let requests = match average_value {
        None => calc::requests(calc_input.pods, name, container).map_err(|error| failed(error.to_string()))?,
        Some(_) => Default::default(),
    };
    let target_spec = match average_value {
        Some(target) => Target::Average(target),
        None => Target::Utilization {
            percent: target.average_utilization.unwrap_or(100),
            requests: &requests,
        },
    };
    let found = calc::by_pods(calc_input, sample.by_pod(), &target_spec, name == "cpu")
        .map_err(|error| failed(error.to_string()))?;
    let current = MetricValueStatus {
        average_utilization: found.percent,
        ..average(found.average_milli)
    };
    Ok((found, current))
}

fn untargeted(source: &str) -> String {
    format!("invalid {source} metric source: neither a value target nor an average value target was set")
}

/// Calculates replicas, the current value and the description for a single-valued metric. Returns `None` if the metric
/// has no target.
fn of_one(
    calc_input: CalcInput<'_>,
    existing: i32,
    target: &MetricTarget,
    sample: i64,
    metric: &MetricIdentifier,
    called: String,
) -> Option<Result<(i32, MetricValueStatus, String), CalcError>> {
    if let Some(target) = milli(target.average_value.as_ref()) {
        let (replicas, share) = calc::by_average(calc_input.tolerance, existing, sample, target);
        let called = format!(
            "external metric {}({})",
            metric.name,
            describe_selector(metric.selector.as_ref())
        );
        return Some(Ok((replicas, average(share), called)));
    }
    let replicas = calc::by_value(calc_input, sample, milli(target.value.as_ref())?);
    let current = MetricValueStatus {
        value: Some(quantity(sample)),
        ..MetricValueStatus::default()
    };
    Some(replicas.map(|replicas| (replicas, current, called)))
}

fn quantity(milli: i64) -> Quantity {
    let text = format!("{milli}m");
    Quantity(canonical(&text).unwrap_or(text))
}

/// Converts a quantity to milli-units.
fn milli(amount: Option<&Quantity>) -> Option<i64> {
    let amount = engenho_apimachinery::quantity::Quantity::parse(&amount?.0).ok()?;
    Some(amount.milli_value())
}

fn average(milli: i64) -> MetricValueStatus {
    MetricValueStatus {
        average_value: Some(quantity(milli)),
        ..MetricValueStatus::default()
    }
}
