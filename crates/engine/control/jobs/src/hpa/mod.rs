//! HorizontalPodAutoscaler (HPA) controller.

mod behavior;
mod calc;
mod metrics;
mod plan;
mod proposal;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selector::Selector;
use engenho_controller_runtime::{
    ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
};
use futures_util::future::join_all;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus, MetricSpec};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use crate::events::record_events;
use crate::scales::{Scale, Scales, group_of};
use behavior::History;
use metrics::{MetricsClient, MetricsError};
use plan::{Decision, Input, View};
use proposal::Sample;

/// Sync period. Metrics cannot be watched, so they are polled.
const SYNC_PERIOD: Duration = Duration::from_secs(15);
/// Maximum number of attempts to update a Scale on conflict.
const CONFLICTS_MAX: usize = 5;

/// In-memory state of one HPA.
#[derive(Default)]
struct HpaState {
    uid: Option<String>,
    history: History,
    /// The target's last known Pod selector, for detecting overlapping HPAs.
    selector: Option<Selector>,
}

/// The HorizontalPodAutoscaler controller.
pub(crate) struct HpaController {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    scales: Arc<Scales>,
    metrics: MetricsClient,
    known: Mutex<BTreeMap<Key, HpaState>>,
}

impl HpaController {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let objects = context.client(Self::NAME);
        let scales = Arc::new(Scales::new(objects.client().clone()));
        Self {
            context: context.clone(),
            recorder: context.recorder(Self::NAME),
            metrics: MetricsClient::new(objects.client().clone(), scales.clone()),
            scales,
            objects,
            known: Mutex::default(),
        }
    }

    /// Returns the target's Pods. Fails if the selector is missing or invalid, or if another HPA selects any of them.
    fn select(&self, key: &Key, text: &str) -> Result<Vec<Arc<Pod>>, Input> {
        if text.is_empty() {
            let message = "the HPA target's scale is missing a selector".to_owned();
            return Err(Input::Unselectable("SelectorRequired", "InvalidSelector", message));
        }
        let selector = Selector::parse(text).map_err(|error| {
            let message = format!("couldn't convert selector into a corresponding internal selector object: {error}");
            Input::Unselectable("InvalidSelector", "InvalidSelector", message)
        })?;
        let mut pods = self.context.cache.in_namespace::<Pod>(&key.namespace);
        pods.retain(|pod| selector.selects(pod.metadata.labels.as_ref()));
        let mut known = self.known.lock();
        known.entry(key.clone()).or_default().selector = Some(selector);
        let near = known
            .iter()
            .filter(|(other, _)| other.namespace == key.namespace && *other != key);
        let selects = |known: &HpaState| {
            let selector = known.selector.as_ref();
            selector.is_some_and(|selector| pods.iter().any(|pod| selector.selects(pod.metadata.labels.as_ref())))
        };
        let overlapping: Vec<String> = near
            .filter(|(_, known)| selects(known))
            .map(|(other, _)| other.to_string())
            .collect();
        if overlapping.is_empty() {
            return Ok(pods);
        }
        let overlapping = overlapping.join(" ");
        let message =
            format!("pods by selector {text} are controlled by more than one HPA (e.g. [{key} {overlapping}])");
        Err(Input::Unselectable("AmbiguousSelector", "AmbiguousSelector", message))
    }

    async fn sample(&self, namespace: &str, selector: &str, metric: &MetricSpec) -> Result<Sample, MetricsError> {
        let metrics = &self.metrics;
        if let Some(source) = &metric.resource {
            return metrics
                .resource(namespace, selector, &source.name, None)
                .await
                .map(Sample::Pods);
        }
        if let Some(source) = &metric.container_resource {
            let container = Some(source.container.as_str());
            return metrics
                .resource(namespace, selector, &source.name, container)
                .await
                .map(Sample::Pods);
        }
        if let Some(source) = &metric.pods {
            return metrics
                .pods(namespace, selector, &source.metric)
                .await
                .map(Sample::Pods);
        }
        if let Some(source) = &metric.object {
            return metrics
                .object(namespace, &source.described_object, &source.metric)
                .await
                .map(Sample::One);
        }
        match &metric.external {
            Some(source) => metrics.external(namespace, &source.metric).await.map(Sample::One),
            None => Ok(Sample::One(0)),
        }
    }

    async fn decide(&self, key: &Key, autoscaler: &HorizontalPodAutoscaler, scale: &Scale) -> Decision {
        let spec = autoscaler.spec.clone();
        let (mut pods, mut input) = (Vec::new(), Input::Unneeded);
        if plan::needs_metrics(autoscaler, scale.wanted(), self.objects.features()) {
            input = match self.select(key, scale.selector()) {
                Ok(selected) => {
                    pods = selected;
                    let all = spec.metrics.iter().flatten();
                    let samples =
                        join_all(all.map(|metric| self.sample(&key.namespace, scale.selector(), metric))).await;
                    Input::Samples(
                        samples
                            .into_iter()
                            .map(|sample| sample.map_err(|error| error.to_string()))
                            .collect(),
                    )
                }
                Err(unselectable) => unselectable,
            };
        }
        let view = View {
            autoscaler,
            current: scale.wanted(),
            existing: scale.current(),
            pods: &pods,
            features: self.objects.features(),
            now: self.context.now_unix_ms(),
        };
        let mut known = self.known.lock();
        plan::decide(view, input, &mut known.entry(key.clone()).or_default().history)
    }

    /// Updates the target's replicas, retrying on conflict.
    async fn rescale(
        &self,
        key: &Key,
        autoscaler: &HorizontalPodAutoscaler,
        mut scale: Scale,
        to: i32,
    ) -> Result<(), String> {
        for _ in 0..CONFLICTS_MAX {
            match self.scales.set(&scale, to).await {
                Ok(()) => return Ok(()),
                Err(error) if error.is_conflict() => {
                    scale = self.target(key, autoscaler).await.map_err(|error| error.to_string())?;
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        Err("too many conflicts while updating the target's scale".into())
    }

    async fn target(
        &self,
        key: &Key,
        autoscaler: &HorizontalPodAutoscaler,
    ) -> Result<Scale, crate::scales::ScaleError> {
        let target = &autoscaler.spec.scale_target_ref;
        let group = group_of(target.api_version.as_deref().unwrap_or_default());
        self.scales.get(group, &target.kind, &key.namespace, &target.name).await
    }

    async fn write(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        status: HorizontalPodAutoscalerStatus,
    ) -> Result<(), ControlError> {
        if plan::is_same(&status, autoscaler.status.as_ref()) {
            return Ok(());
        }
        let mut changed = autoscaler.clone();
        changed.status = Some(status);
        self.objects.replace_status(&changed).await.map(drop)
    }
}

impl Reconciler for HpaController {
    const NAME: &'static str = "horizontal-pod-autoscaler";

    fn watch(self: Arc<Self>, on: &Watches) {
        // Status updates must not trigger another metrics fetch.
        on.watches::<HorizontalPodAutoscaler>(|change, _| {
            let spec = |state: &Option<Arc<HorizontalPodAutoscaler>>| {
                state
                    .as_ref()
                    .map(|state| (state.metadata.uid.clone(), state.spec.clone()))
            };
            if spec(&change.before) == spec(&change.after) {
                Vec::new()
            } else {
                vec![change.key.clone()]
            }
        });
        on.reads::<Pod>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let features = self.objects.features();
        let Some(mut autoscaler) = self.context.cache.get::<HorizontalPodAutoscaler>(key) else {
            self.known.lock().remove(key);
            return Ok(Requeue::OnChange);
        };
        {
            let mut known = self.known.lock();
            let known = known.entry(key.clone()).or_default();
            if known.uid != autoscaler.metadata.uid {
                *known = HpaState {
                    uid: autoscaler.metadata.uid.clone(),
                    ..HpaState::default()
                };
            }
        }
        let scale = match self.target(key, &autoscaler).await {
            Ok(scale) => scale,
            Err(error) => {
                self.recorder.warning(&*autoscaler, "FailedGetScale", error.to_string());
                let status = plan::unreachable(&autoscaler, &error.to_string(), features, self.context.now_unix_ms());
                self.write(&autoscaler, status).await?;
                return Ok(Requeue::After(SYNC_PERIOD));
            }
        };
        let current = scale.wanted();
        let Decision {
            mut status,
            events,
            rescale,
        } = self.decide(key, &autoscaler, &scale).await;
        record_events(&self.recorder, &*autoscaler, events);
        if let Some((to, reason)) = rescale {
            if to == 0 {
                // The condition comes first. If it were lost after the rescale, the target would stay at zero.
                let mut marked = HorizontalPodAutoscaler::clone(&autoscaler);
                plan::set_scaled_to_zero(&mut status, true, features, self.context.now_unix_ms());
                marked.status = Some(status.clone());
                autoscaler = Arc::new(self.objects.replace_status(&marked).await?);
            }
            let refused = self.rescale(key, &autoscaler, scale, to).await.err();
            let now = self.context.now_unix_ms();
            plan::rescaled(&mut status, to, refused.as_deref(), now);
            match refused {
                None => {
                    plan::set_scaled_to_zero(&mut status, to == 0, features, now);
                    let message = format!("New size: {to}; reason: {reason}");
                    self.recorder.normal(&*autoscaler, "SuccessfulRescale", message);
                    let behavior = autoscaler.spec.behavior.as_ref();
                    let mut known = self.known.lock();
                    known
                        .entry(key.clone())
                        .or_default()
                        .history
                        .changed(behavior, current, to, now);
                }
                Some(error) => {
                    let message = format!("New size: {to}; reason: {reason}; error: {error}");
                    self.recorder.warning(&*autoscaler, "FailedRescale", message);
                }
            }
        }
        self.write(&autoscaler, status).await?;
        Ok(Requeue::After(SYNC_PERIOD))
    }
}
