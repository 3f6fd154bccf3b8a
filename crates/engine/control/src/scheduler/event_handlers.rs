//! The scheduler's informer event handlers, which update its snapshot and requeue pods.

use std::sync::Arc;

use engenho_apimachinery::label_selector;
use engenho_controller_runtime::{Cache, Change, Key, Kind};
use engenho_features::Feature;
use engenho_scheduler::{Cluster, Config, Event, OwnerKind, PvInfo, PvcInfo, StorageClassInfo, resource_claims};
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::resource::v1::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::{Scheduler, State};

/// Adds event handlers for every kind that scheduling depends on.
pub(super) fn subscribe(scheduler: &Arc<Scheduler>, cache: &Cache) {
    let config = Arc::clone(&scheduler.config);
    on(scheduler, cache, move |state, change, now| {
        pod(state, &config, change, now)
    });
    on(scheduler, cache, node);
    on::<Namespace>(scheduler, cache, |state, change, _| {
        match &change.after {
            Some(now) => {
                let labels = now.metadata.labels.clone().unwrap_or_default();
                state.cluster.upsert_namespace(&change.key.name, labels);
            }
            None => state.cluster.remove_namespace(&change.key.name),
        }
        false
    });
    on::<Service>(scheduler, cache, |state, change, _| {
        let (owners, key) = (state.cluster.owners_mut(), &change.key);
        match &change.after {
            Some(now) => {
                let selector = now.spec.as_ref().and_then(|spec| spec.selector.as_ref());
                owners.upsert_service(&key.namespace, &key.name, selector);
            }
            None => owners.remove_service(&key.namespace, &key.name),
        }
        false
    });
    workload::<ReplicaSet>(scheduler, cache, OwnerKind::ReplicaSet, |set| {
        Some(set.spec.selector.clone())
    });
    workload::<StatefulSet>(scheduler, cache, OwnerKind::StatefulSet, |set| {
        Some(set.spec.selector.clone())
    });
    workload::<ReplicationController>(scheduler, cache, OwnerKind::ReplicationController, |controller| {
        let labels = controller.spec.as_ref()?.selector.clone()?;
        Some(LabelSelector {
            match_labels: Some(labels),
            match_expressions: None,
        })
    });
    on::<PodDisruptionBudget>(scheduler, cache, |state, change, _| {
        match &change.after {
            Some(now) => state.cluster.upsert_budget(now),
            None => state.cluster.remove_budget(&change.key.to_string()),
        }
        false
    });
    storage(scheduler, cache);
    devices(scheduler, cache);
}

/// Feeds the images that members report into the snapshot, for ImageLocality. Never returns.
pub(super) async fn images(scheduler: &Scheduler) {
    let members = &scheduler.context.deps.members;
    let mut changes = members.watch();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let nodes = members.nodes();
        let agents = nodes
            .iter()
            .filter_map(|node| Some((node.name.as_str(), node.report.as_ref()?.agent.as_ref()?)));
        let all = agents.flat_map(|(node, agent)| {
            agent
                .images
                .iter()
                .map(move |(image, bytes)| (node, image.as_str(), *bytes))
        });
        scheduler.state.lock().cluster.announce_images(all);
    }
    std::future::pending().await
}

/// Adds an event handler that calls `take` with the state locked. `take` returns whether a Pod may have become
/// schedulable.
fn on<T: Kind>(
    scheduler: &Arc<Scheduler>,
    cache: &Cache,
    take: impl Fn(&mut State, &Change<T>, u64) -> bool + Send + Sync + 'static,
) {
    let weak = Arc::downgrade(scheduler);
    cache.subscribe::<T>(move |change, _| {
        let Some(scheduler) = weak.upgrade() else { return };
        let now = scheduler.context.now_unix_ms();
        if take(&mut scheduler.state.lock(), change, now) {
            scheduler.wake.notify_one();
        }
    });
}

fn workload<T: Kind>(
    scheduler: &Arc<Scheduler>,
    cache: &Cache,
    kind: OwnerKind,
    selector: impl Fn(&T) -> Option<LabelSelector> + Send + Sync + 'static,
) {
    on::<T>(scheduler, cache, move |state, change, _| {
        let (owners, key) = (state.cluster.owners_mut(), change.key.to_string());
        match change.after.as_deref().and_then(&selector) {
            Some(selector) => owners.upsert_workload(kind, &key, label_selector!(Some(&selector))),
            None => owners.remove_workload(kind, &key),
        }
        false
    });
}

pub(super) fn node_of(pod: &Pod) -> Option<&str> {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.filter(|node| !node.is_empty())
}

fn nominated_node(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.nominated_node_name.as_deref()
}

fn is_terminal(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

fn pod(state: &mut State, config: &Config, change: &Change<Pod>, now_unix_ms: u64) -> bool {
    let State { cluster, queue, .. } = state;
    let key = change.key.to_string();
    let before = change.before.as_deref();
    let had_node = before.filter(|pod| node_of(pod).is_some() && !is_terminal(pod));
    let Some(pod) = &change.after else {
        queue.remove(&key);
        cluster.remove_pod(&key);
        if let Some(uid) = before.and_then(|pod| pod.metadata.uid.as_deref()) {
            cluster.clear_nomination(uid);
        }
        // A nominated pod had reserved room on its node, and drew the other pods of its claims there.
        let left = had_node.or(before.filter(|pod| nominated_node(pod).is_some()));
        return left.is_some_and(|before| queue.changed(Event::PodLeft(before), now_unix_ms) > 0);
    };
    if node_of(pod).is_some() || is_terminal(pod) {
        queue.remove(&key);
        cluster.upsert_pod(pod);
        let event = match had_node {
            Some(before) if is_terminal(pod) => Event::PodLeft(before),
            Some(before) => Event::PodChanged { before, now: pod },
            None if is_terminal(pod) => return false,
            None => Event::PodPlaced(pod),
        };
        return queue.changed(event, now_unix_ms) > 0;
    }
    if pod.metadata.deletion_timestamp.is_some() {
        queue.remove(&key);
        cluster.clear_nomination(pod.metadata.uid.as_deref().unwrap_or_default());
        return false;
    }
    cluster.nominate(pod, nominated_node(pod).unwrap_or_default());
    let wanted = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref());
    if config.profile(wanted).is_none() {
        // After a relist, the queue may hold an earlier Pod of this name.
        queue.remove(&key);
        return false;
    }
    queue.upsert(Arc::clone(pod), now_unix_ms);
    true
}

fn node(state: &mut State, change: &Change<Node>, now_unix_ms: u64) -> bool {
    let State { cluster, queue, .. } = state;
    let event = match &change.after {
        Some(now) => {
            cluster.upsert_node(now);
            let before = change.before.as_deref();
            Event::Node { before, now }
        }
        None => {
            cluster.remove_node(&change.key.name);
            Event::NodeLeft
        }
    };
    queue.changed(event, now_unix_ms) > 0
}

fn storage(scheduler: &Arc<Scheduler>, cache: &Cache) {
    on::<PersistentVolumeClaim>(scheduler, cache, |state, change, now| {
        let (claims, key) = (&mut state.cluster.storage.claims, change.key.to_string());
        match &change.after {
            Some(claim) => {
                claims.insert(key, PvcInfo::new(claim));
                state.queue.changed(Event::Claim(claim), now) > 0
            }
            None => {
                claims.remove(&key);
                false
            }
        }
    });
    let weak = Arc::downgrade(scheduler);
    cache.subscribe::<PersistentVolumeClaim>(move |_, _| {
        if let Some(scheduler) = weak.upgrade() {
            scheduler.claims.send_modify(|count| *count += 1);
        }
    });
    on::<PersistentVolume>(scheduler, cache, |state, change, now| {
        let rows = &mut state.cluster.storage.volumes;
        keep(rows, &change.key, change.after.as_deref().map(PvInfo::new));
        change.after.is_some() && state.queue.changed(Event::Volume, now) > 0
    });
    on::<StorageClass>(scheduler, cache, |state, change, now| {
        let rows = &mut state.cluster.storage.classes;
        keep(rows, &change.key, change.after.as_deref().map(StorageClassInfo::new));
        change.after.is_some() && state.queue.changed(Event::StorageClass, now) > 0
    });
    on::<CSINode>(scheduler, cache, |state, change, now| {
        let Cluster { storage, .. } = &mut state.cluster;
        match &change.after {
            Some(node) => storage.upsert_csi_node(node),
            None => storage.remove_csi_node(&change.key.name),
        }
        change.after.is_some() && state.queue.changed(Event::CsiNode, now) > 0
    });
    on::<CSIDriver>(scheduler, cache, |state, change, now| {
        let Cluster { storage, .. } = &mut state.cluster;
        match &change.after {
            Some(driver) => storage.upsert_csi_driver(driver),
            None => storage.remove_csi_driver(&change.key.name),
        }
        state.queue.changed(Event::Capacity, now) > 0
    });
    on::<CSIStorageCapacity>(scheduler, cache, |state, change, now| {
        let (storage, key) = (&mut state.cluster.storage, change.key.to_string());
        match &change.after {
            Some(capacity) => storage.upsert_capacity(key, capacity),
            None => storage.remove_capacity(&key),
        }
        change.after.is_some() && state.queue.changed(Event::Capacity, now) > 0
    });
}

fn devices(scheduler: &Arc<Scheduler>, cache: &Cache) {
    on::<ResourceClaim>(scheduler, cache, |state, change, now| {
        let freed = state
            .cluster
            .devices
            .set_claim(&change.key.to_string(), change.after.clone());
        // A leftover claim for extended resources blocks its pod, even without devices.
        let unblocks = change.after.is_none() && change.before.as_deref().is_some_and(resource_claims::is_extended);
        let mut helped = (freed || unblocks) && state.queue.changed(Event::Devices, now) > 0;
        let is_news = |claim: &&ResourceClaim| {
            change.before.as_deref().is_none_or(|before| {
                before.status != claim.status
                    || before.metadata.uid != claim.metadata.uid
                    || before.metadata.owner_references != claim.metadata.owner_references
            })
        };
        if let Some(claim) = change.after.as_deref().filter(is_news) {
            helped |= state.queue.changed(Event::ResourceClaim(claim), now) > 0;
        }
        helped
    });
    let weak = Arc::downgrade(scheduler);
    cache.subscribe::<ResourceClaim>(move |_, _| {
        if let Some(scheduler) = weak.upgrade() {
            scheduler.device_claims.send_replace(());
        }
    });
    // The deletion of a slice can help too: it may leave a smaller set for allocation mode `All`.
    on::<ResourceSlice>(scheduler, cache, |state, change, now| {
        state.cluster.devices.set_slice(&change.key.name, change.after.clone());
        state.queue.changed(Event::Devices, now) > 0
    });
    on::<DeviceClass>(scheduler, cache, |state, change, now| {
        state.cluster.devices.set_class(&change.key.name, change.after.clone());
        change.after.is_some() && state.queue.changed(Event::Devices, now) > 0
    });
    if scheduler
        .context
        .deps
        .api
        .features()
        .enabled(Feature::DRADeviceTaintRules)
    {
        on::<DeviceTaintRule>(scheduler, cache, |state, change, now| {
            if change.before.as_ref().map(|rule| &rule.spec) == change.after.as_ref().map(|rule| &rule.spec) {
                return false;
            }
            state.cluster.devices.set_rule(&change.key.name, change.after.clone());
            state.queue.changed(Event::Devices, now) > 0
        });
    }
}

fn keep<R>(rows: &mut std::collections::BTreeMap<String, R>, key: &Key, row: Option<R>) {
    match row {
        Some(row) => drop(rows.insert(key.to_string(), row)),
        None => drop(rows.remove(&key.to_string())),
    }
}
