//! EndpointSlices of Services that select Pods.

mod hints;
pub(crate) mod plan;
pub(crate) mod zones;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, Change, ControlError, Frame, Key, Next, Objects, Reconciler, Recorder, Watching,
};
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;

use self::hints::{Mode, Told};
use self::plan::{MANAGER, View};
use self::zones::{Zones, zone_of};
use crate::pods;
use crate::selection::{Selection, selector};
use crate::slice::{managed_by, service_of};
use crate::triggers::Triggers;
use crate::watch;

/// For each Pod of a Service, so much longer its changes are gathered, up to a bound.
const BATCH_PER_POD: Duration = Duration::from_micros(250);
const BATCH_MAX: Duration = Duration::from_millis(250);

/// The endpointslice controller.
pub(crate) struct Slices {
    cache: Arc<Cache>,
    objects: Objects,
    recorder: Recorder,
    selection: Arc<Selection>,
    triggers: Arc<Triggers>,
    /// What was last said of hints, by Service and address family, so that it is said once.
    said: Mutex<BTreeMap<Key, BTreeMap<String, Told>>>,
}

impl Slices {
    pub fn new(frame: &Frame, selection: Arc<Selection>) -> Self {
        Self {
            cache: frame.cache.clone(),
            objects: frame.objects(Self::NAME),
            recorder: frame.recorder_as("endpoint-slice-controller", Self::NAME),
            selection,
            triggers: Arc::default(),
            said: Mutex::default(),
        }
    }

    /// The Nodes that Pods are on, with their zones.
    fn nodes(&self, pods: &[Arc<Pod>]) -> BTreeMap<String, Option<String>> {
        let table = self.cache.table::<Node>();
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

    /// Tells users what became of the annotation.
    fn tell(&self, key: &Key, service: &Service, told: Vec<Told>) {
        let mut said = self.said.lock();
        let before = said.remove(key).unwrap_or_default();
        let disabled = |message: String| self.recorder.warning(service, "TopologyAwareHintsDisabled", message);
        for told in &told {
            let (family, last) = (&told.family, before.get(&told.family));
            if last.is_some_and(|last| last.refused == told.refused) {
                continue;
            }
            match &told.refused {
                Some(why) => disabled(format!("{why}, addressType: {family}")),
                None if last.is_none() && told.had_hints => {}
                None => {
                    let message = format!("Topology Aware Hints has been enabled, addressType: {family}");
                    self.recorder.normal(service, "TopologyAwareHintsEnabled", message);
                }
            }
        }
        if told.is_empty() {
            for (family, _) in before.iter().filter(|(_, last)| last.refused.is_none()) {
                disabled(format!("Topology Aware Hints has been disabled, addressType: {family}"));
            }
        } else {
            let told = told.into_iter().map(|told| (told.family.clone(), told));
            said.insert(key.clone(), told.collect());
        }
    }
}

impl Reconciler for Slices {
    const NAME: &'static str = "endpointslice-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<Service>();
        watch::later::<EndpointSlice>(on, watch::OWN_WRITES, |change, _| {
            let own = change.states().filter(|slice| managed_by(slice) == Some(MANAGER));
            own.filter_map(|slice| service_of(slice)).collect()
        });
        let selection = self.selection.clone();
        on.keys::<Node>(move |change, cache| node_changed(change, cache, &selection));
        let (queue, triggers) = (on.queue().clone(), self.triggers.clone());
        self.selection.listen(move |told| {
            triggers.note(told);
            queue.add_after(told.service.clone(), watch::batch(told.pods, BATCH_PER_POD, BATCH_MAX));
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let service = self.cache.get::<Service>(key);
        let Some(service) = service.filter(|service| selector(service).is_some()) else {
            // Its slices go with it, or are somebody else's to write from now on.
            self.triggers.forget(key);
            self.said.lock().remove(key);
            return Ok(Next::OnChange);
        };
        let pods = self.selection.pods(key, &self.cache);
        let mut slices = self.cache.placed::<EndpointSlice>(&key.name);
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
            self.triggers.give_back(key, trigger);
            if !error.is_conflict() {
                let message = format!("Error updating Endpoint Slices for Service {key}: {error}");
                self.recorder
                    .warning(&*service, "FailedToUpdateEndpointSlices", message);
            }
            return Err(error);
        }
        self.tell(key, &service, plan.told);
        Ok(Next::OnChange)
    }
}

/// The Services that a change of a Node matters to.
fn node_changed(change: &Change<Node>, cache: &Cache, selection: &Selection) -> Vec<Key> {
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    let mut keys = Vec::new();
    if before.map(zone_of) != after.map(zone_of) {
        let pods = cache.placed::<Pod>(&change.key.name);
        keys.extend(pods.iter().flat_map(|pod| selection.services(pod)));
    }
    if before.and_then(zones::weight) != after.and_then(zones::weight) {
        let services = cache.all::<Service>();
        let shared_out = services.iter().filter(|service| hints::mode(service) == Mode::Auto);
        keys.extend(shared_out.map(|service| Key::of(&**service)));
    }
    keys
}
