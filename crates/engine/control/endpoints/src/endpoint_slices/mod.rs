//! EndpointSlice controller: maintains the EndpointSlices of Services with a selector.

mod hints;
pub(crate) mod plan;
pub(crate) mod zones;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, EventRecorder, Key, Members, Reconciler, Requeue, TypedClient,
    Watches,
};
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;

use self::hints::{HintsOutcome, Mode};
use self::plan::{MANAGER, View};
use self::zones::{Zones, zone_of};
use crate::budget::NAMESPACE_MAX;
use crate::pods;
use crate::selector_index::{SelectorIndex, selector};
use crate::slice::{Changes, managed_by, service_of};
use crate::trigger_time::TriggerTimes;
use crate::{components, dns, watch};

/// Batch period per selected Pod, and its maximum.
const BATCH_PER_POD: Duration = Duration::from_micros(250);
const BATCH_MAX: Duration = Duration::from_millis(250);

/// The EndpointSlice controller.
pub(crate) struct EndpointSliceController {
    cache: Arc<Cache>,
    members: Arc<dyn Members>,
    objects: TypedClient,
    recorder: EventRecorder,
    selection: Arc<SelectorIndex>,
    triggers: Arc<TriggerTimes>,
    /// Last reported topology hints outcome by Service and IP family, to avoid duplicate Events.
    last_outcomes: Mutex<BTreeMap<Key, BTreeMap<String, HintsOutcome>>>,
}

impl EndpointSliceController {
    pub(crate) fn new(context: &ControllerContext, selection: Arc<SelectorIndex>) -> Self {
        Self {
            cache: context.cache.clone(),
            members: context.deps.members.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder_as("endpoint-slice-controller", Self::NAME),
            selection,
            triggers: Arc::default(),
            last_outcomes: Mutex::default(),
        }
    }

    /// Returns the existing Nodes of these Pods, with their zones.
    fn nodes(&self, pods: &[Arc<Pod>]) -> BTreeMap<String, Option<String>> {
        let table = self.cache.informer::<Node>();
        let mut nodes = BTreeMap::new();
        for name in pods.iter().filter_map(|pod| pods::node(pod)) {
            if !nodes.contains_key(name)
                && let Some(node) = table.get(&Key::new("", name))
            {
                nodes.insert(name.to_owned(), zone_of(&node).map(str::to_owned));
            }
        }
        nodes
    }

    /// Records an Event when topology-aware hints become enabled or disabled.
    fn record_hint_events(&self, key: &Key, service: &Service, outcomes: Vec<HintsOutcome>) {
        let mut last_outcomes = self.last_outcomes.lock();
        let before = last_outcomes.remove(key).unwrap_or_default();
        let disabled = |message: String| self.recorder.warning(service, "TopologyAwareHintsDisabled", message);
        for outcome in &outcomes {
            let (family, last) = (&outcome.family, before.get(&outcome.family));
            if last.is_some_and(|last| last.refused == outcome.refused) {
                continue;
            }
            match &outcome.refused {
                Some(why) => disabled(format!("{why}, addressType: {family}")),
                None if last.is_none() && outcome.had_hints => {}
                None => {
                    let message = format!("Topology Aware Hints has been enabled, addressType: {family}");
                    self.recorder.normal(service, "TopologyAwareHintsEnabled", message);
                }
            }
        }
        if outcomes.is_empty() {
            for (family, _) in before.iter().filter(|(_, last)| last.refused.is_none()) {
                disabled(format!("Topology Aware Hints has been disabled, addressType: {family}"));
            }
        } else {
            let outcomes = outcomes.into_iter().map(|outcome| (outcome.family.clone(), outcome));
            last_outcomes.insert(key.clone(), outcomes.collect());
        }
    }
}

impl Reconciler for EndpointSliceController {
    const NAME: &'static str = "endpointslice-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Service>();
        watch::later::<EndpointSlice>(on, watch::OWN_WRITE_DELAY, |change, _| {
            let own = change.states().filter(|slice| managed_by(slice) == Some(MANAGER));
            own.filter_map(|slice| service_of(slice)).collect()
        });
        let selection = self.selection.clone();
        on.watches::<Node>(move |change, cache| node_changed(change, cache, &selection));
        let queue = on.queue().clone();
        self.selection
            .listen_to_limits(move |service| queue.add_after(service.clone(), BATCH_MAX));
        let (queue, triggers) = (on.queue().clone(), self.triggers.clone());
        self.selection.listen(move |event| {
            triggers.note(event);
            queue.add_after(
                event.service.clone(),
                watch::batch(event.pods, BATCH_PER_POD, BATCH_MAX),
            );
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let service = self.cache.get::<Service>(key);
        if service.as_deref().is_some_and(dns::is_without_pods) {
            let mut slices = self.cache.by_index::<EndpointSlice>(&key.name);
            slices.retain(|slice| {
                slice.metadata.namespace.as_deref() == Some(&key.namespace)
                    && slice.metadata.deletion_timestamp.is_none()
                    && managed_by(slice) == Some(MANAGER)
            });
            let stale = Changes {
                delete: slices.iter().map(|slice| (**slice).clone()).collect(),
                ..Changes::default()
            };
            stale.write(&self.objects).await?;
        }
        let Some(service) = service.filter(|service| selector(service).is_some()) else {
            // The slices are garbage collected with the Service, or are now managed by another controller.
            self.triggers.forget(key);
            self.last_outcomes.lock().remove(key);
            return Ok(Requeue::OnChange);
        };
        let (mut pods, limit) = self.selection.pods(key, |pod| self.cache.get(pod));
        if pods::limit(&service, &mut pods, limit) > 0 {
            let message = match limit {
                pods::PORTS_TIMES_PODS_MAX => format!(
                    "Some pods are not endpoints, because the Service's ports times its pods exceed {limit}; split the Service"
                ),
                _ => format!(
                    "Some pods are not endpoints, because ports times pods exceed {NAMESPACE_MAX} for all Services of the \
                     namespace; delete Services, or move some to another namespace"
                ),
            };
            self.recorder.warning(&*service, "LimitExceeded", message);
        }
        let requeue = components::add_instances(&service, &self.cache, &*self.members, &mut pods);
        let mut slices = self.cache.by_index::<EndpointSlice>(&key.name);
        slices.retain(|slice| {
            slice.metadata.namespace.as_deref() == Some(&key.namespace)
                && slice.metadata.deletion_timestamp.is_none()
                && managed_by(slice) == Some(MANAGER)
        });
        let zones = match hints::mode(&service) {
            Mode::Auto => Zones::of(self.cache.all::<Node>().iter().map(|node| &**node)),
            _ => Zones::default(),
        };
        let trigger = self.triggers.take(key, &service);
        let plan = plan::plan(&View {
            service: &service,
            pods: &pods,
            nodes: &self.nodes(&pods),
            slices: &slices,
            zones: &zones,
            trigger_unix_ms: trigger,
        });
        if !plan.changes.is_empty()
            && let Err(error) = plan.changes.write(&self.objects).await
        {
            self.triggers.restore(key, trigger);
            if !error.is_conflict() {
                let message = format!("Error updating Endpoint Slices for Service {key}: {error}");
                self.recorder
                    .warning(&*service, "FailedToUpdateEndpointSlices", message);
            }
            return Err(error);
        }
        self.record_hint_events(key, &service, plan.outcomes);
        Ok(requeue)
    }
}

/// Returns the Services that a Node change affects.
fn node_changed(change: &Change<Node>, cache: &Cache, selection: &SelectorIndex) -> Vec<Key> {
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    let mut keys = Vec::new();
    if before.map(zone_of) != after.map(zone_of) {
        let pods = cache.by_index::<Pod>(&change.key.name);
        keys.extend(pods.iter().flat_map(|pod| selection.services(pod)));
    }
    if before.and_then(zones::weight) != after.and_then(zones::weight) {
        let services = cache.all::<Service>();
        let auto_mode = services.iter().filter(|service| hints::mode(service) == Mode::Auto);
        keys.extend(auto_mode.map(|service| Key::of(&**service)));
    }
    keys
}
