//! Attach/detach controller: creates and deletes the VolumeAttachments that CSI drivers act on.
//!
//! Queue keys are nodes. There is a single worker, so that two nodes never attach the same exclusive volume
//! concurrently.

mod holds;
mod iscsi;
mod names;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, Key, Reconciler, Requeue, TypedClient, Watches,
};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::holds::{Holds, holder, releaser};
use self::plan::{Detach, Plan, UNMOUNT_MAX_MS, View, Wanted, in_use, is_out_of_service, runs_pods};
use crate::binder::Binder;
use crate::ephemeral;
use crate::events::DedupRecorder;
use crate::index::Index;
use crate::storage::{access_modes, annotation, claim_phase, claim_ref, name, referred, uid, volume_name};
use crate::users::{ClaimUsers, claim_of, claims, is_terminated, volumes};

/// Maximum number of concurrent requests.
const BATCH: usize = 16;
/// Annotation of a Node whose kubelet keeps the volumes of terminated Pods.
const KEEPS_VOLUMES: &str = "volumes.kubernetes.io/keep-terminated-pod-volumes";
/// Node annotation that selects controller-managed attach and detach. Only the value `false` disables it.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// Attaches and detaches volumes.
pub(crate) struct AttachDetach {
    context: ControllerContext,
    objects: TypedClient,
    /// Writes holds. Upstream's role of this controller cannot update PersistentVolumes.
    binder: TypedClient,
    recorder: DedupRecorder,
    users: Arc<ClaimUsers>,
    attachments: Arc<Attachments>,
    holds: Arc<Holds>,
    /// By node, the time since which each attachment has been unneeded. A new leader restarts these timers, which errs
    /// on the safe side.
    unwanted_since: Mutex<BTreeMap<Arc<str>, BTreeMap<String, u64>>>,
    /// The iSCSI volumes of deleted Nodes, each with the time until which it counts as mounted there. This
    /// covers those that have no hold, such as shared ones.
    abandoned: Mutex<BTreeMap<String, u64>>,
}

/// VolumeAttachments by node and by volume.
#[derive(Default)]
struct Attachments {
    by_node: Index<String>,
    by_volume: Index<String>,
}

impl Attachments {
    fn follow(cache: &Cache) -> Arc<Self> {
        let attachments = Arc::new(Self::default());
        let index = attachments.clone();
        cache.subscribe::<VolumeAttachment>(move |change, _| {
            let (before, after) = (change.before.as_deref(), change.after.as_deref());
            let node = |attachment: Option<&VolumeAttachment>| attachment.map(|found| found.spec.node_name.clone());
            index.by_node.change(&change.key, node(before), node(after));
            let volume = |attachment: Option<&VolumeAttachment>| attachment.and_then(volume_of).map(str::to_owned);
            index.by_volume.change(&change.key, volume(before), volume(after));
        });
        attachments
    }
}

fn volume_of(attachment: &VolumeAttachment) -> Option<&str> {
    attachment.spec.source.persistent_volume_name.as_deref()
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

/// Returns the nodes of the Pods that use a claim.
fn nodes_using(users: &ClaimUsers, claim: &Key, cache: &Cache) -> Vec<Key> {
    let pods = users.of(claim, cache);
    let nodes: BTreeSet<&str> = pods.iter().filter_map(|pod| node_of(pod)).collect();
    nodes.into_iter().map(|node| Key::new("", node)).collect()
}

/// Returns whether a volume may be attached to several nodes. Without access modes, that is left to the driver.
fn is_shared(volume: &PersistentVolume) -> bool {
    let modes = access_modes(volume);
    // No driver keeps the nodes of a LUN from mounting it writable.
    if let Some(source) = volume.spec.as_ref().and_then(|spec| spec.iscsi.as_ref()) {
        return source.read_only == Some(true)
            || modes.iter().any(|mode| mode == "ReadWriteMany")
            || modes == ["ReadOnlyMany"];
    }
    modes.is_empty()
        || modes
            .iter()
            .any(|mode| matches!(mode.as_str(), "ReadWriteMany" | "ReadOnlyMany"))
}

impl AttachDetach {
    pub(crate) fn new(context: &ControllerContext, users: &Arc<ClaimUsers>) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            binder: context.client(Binder::NAME),
            recorder: DedupRecorder::new(context.recorder(Self::NAME)),
            users: users.clone(),
            attachments: Attachments::follow(&context.cache),
            holds: Holds::follow(&context.cache),
            unwanted_since: Mutex::default(),
            abandoned: Mutex::default(),
        }
    }

    /// Returns the PersistentVolume of a Pod's volume, if it is bound, and is an iSCSI volume or its CSI driver requires
    /// attachment.
    fn attachable(&self, pod: &Pod, volume: &Volume) -> Option<Arc<PersistentVolume>> {
        let cache = &self.context.cache;
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let claim = cache.get::<PersistentVolumeClaim>(&Key::new(namespace, &claim_of(pod, volume)?))?;
        if claim_phase(&claim) != "Bound"
            || volume.ephemeral.is_some() && ephemeral::plan::foreign(pod, &claim).is_some()
        {
            return None;
        }
        let found = cache.get::<PersistentVolume>(&Key::new("", volume_name(&claim)))?;
        let owner = claim_ref(&found).and_then(|reference| reference.uid.as_deref());
        let spec = found.spec.as_ref()?;
        let attaches = spec.csi.as_ref().map_or(spec.iscsi.is_some(), |csi| {
            let driver = cache.get::<CSIDriver>(&Key::new("", &csi.driver));
            driver.is_none_or(|driver| driver.spec.attach_required != Some(false))
        });
        (attaches && owner == Some(uid(&claim.metadata))).then_some(found)
    }

    /// Returns the nodes that a volume is attached to. An empty name stands for a deleted one.
    fn holders(&self, volume: &PersistentVolume) -> BTreeSet<String> {
        let cache = &self.context.cache;
        let Some(unique) = iscsi::unique(volume) else {
            let attachments = self.attachments.by_volume.at(&name(&volume.metadata).to_owned());
            let attachments = attachments.iter().filter_map(|key| cache.get::<VolumeAttachment>(key));
            return attachments.map(|found| found.spec.node_name.clone()).collect();
        };
        let mut nodes = cache.all::<Node>();
        nodes.retain(|node| iscsi::attached(node).any(|attached| *attached == unique));
        let now = self.context.now_unix_ms();
        let is_abandoned = self.holds.is_abandoned(&unique, cache);
        let mut abandoned = self.abandoned.lock();
        abandoned.retain(|_, until| *until > now);
        let names = nodes.iter().map(|node| name(&node.metadata).to_owned());
        names
            .chain((is_abandoned || abandoned.contains_key(&unique)).then(String::new))
            .collect()
    }

    /// If an exclusive volume is attached to another node, returns the Pods that use it there.
    fn elsewhere(&self, node: &str, volume: &PersistentVolume) -> Option<Vec<Arc<Pod>>> {
        let cache = &self.context.cache;
        let nodes = self.holders(volume);
        if is_shared(volume) || !nodes.iter().any(|other| other != node) {
            return None;
        }
        let claim = claim_ref(volume).map(referred)?;
        let mut pods = self.users.of(&claim, cache);
        pods.retain(|pod| {
            !is_terminated(pod) && node_of(pod).is_some_and(|other| other != node && nodes.contains(other))
        });
        Some(pods)
    }

    /// Returns the volumes that a node's Pods need: CSI volumes by VolumeAttachment name, and iSCSI volumes by unique name.
    fn wanted(&self, node: &Node) -> [BTreeMap<String, Wanted>; 2] {
        let mut wanted: BTreeMap<String, Wanted> = BTreeMap::new();
        let mut luns: BTreeMap<String, Wanted> = BTreeMap::new();
        let node_name = name(&node.metadata);
        let keeps = annotation(&node.metadata, KEEPS_VOLUMES) == Some("true");
        for pod in self.context.cache.by_index::<Pod>(node_name) {
            if is_terminated(&pod) && !keeps {
                continue;
            }
            for volume in volumes(&pod) {
                let Some(found) = self.attachable(&pod, volume) else {
                    continue;
                };
                let csi = found.spec.as_ref().and_then(|spec| spec.csi.as_ref());
                let entry = match (csi, iscsi::unique(&found)) {
                    (Some(csi), _) => wanted.entry(names::attachment(&csi.driver, &csi.volume_handle, node_name)),
                    (None, Some(unique)) => luns.entry(unique),
                    (None, None) => continue,
                };
                let entry = entry.or_insert_with(|| Wanted {
                    driver: csi.map(|csi| csi.driver.clone()).unwrap_or_default(),
                    handle: csi.map(|csi| csi.volume_handle.clone()).unwrap_or_default(),
                    volume: name(&found.metadata).to_owned(),
                    pods: Vec::new(),
                    elsewhere: self.elsewhere(node_name, &found),
                });
                entry.pods.push(pod.clone());
            }
        }
        [wanted, luns]
    }

    /// Fails if a Node, or a claim or volume of one of its Pods, cannot be decoded. Its volumes would seem unwanted.
    fn check_readable(&self, node: &Key) -> Result<(), ControlError> {
        let cache = &self.context.cache;
        for key in cache.unreadable::<PersistentVolumeClaim>() {
            if nodes_using(&self.users, &key, cache).contains(node) {
                cache.check_readable::<PersistentVolumeClaim>(&key)?;
            }
        }
        for key in cache.unreadable::<PersistentVolume>() {
            let attachments = self.attachments.by_volume.at(&key.name.to_string());
            let mut attachments = attachments.iter().filter_map(|key| cache.get::<VolumeAttachment>(key));
            if attachments.any(|attachment| attachment.spec.node_name == *node.name) {
                cache.check_readable::<PersistentVolume>(&key)?;
            }
        }
        cache.check_readable::<Node>(node)
    }

    fn plan(&self, key: &Key, now: u64) -> Plan {
        let cache = &self.context.cache;
        let node = cache.get::<Node>(key);
        let attachments = self.attachments.by_node.at(&key.name.to_string());
        let attachments: Vec<_> = attachments
            .iter()
            .filter_map(|key| cache.get::<VolumeAttachment>(key))
            .collect();
        let [wanted, luns] = node.as_deref().map(|node| self.wanted(node)).unwrap_or_default();
        let view = View {
            node_name: &key.name,
            node: node.as_deref(),
            wanted,
            attachments: &attachments,
            unwanted_since: self.unwanted_since.lock().remove(&key.name).unwrap_or_default(),
        };
        let mut plan = view.plan(now);
        view.plan_iscsi(&luns, now, &mut plan);
        self.holds.plan(&view, &luns, cache, now, &mut plan);
        let unwanted = std::mem::take(&mut plan.unwanted_since);
        if !unwanted.is_empty() {
            self.unwanted_since.lock().insert(key.name.clone(), unwanted);
        }
        plan
    }

    /// Deletes VolumeAttachments. Re-reads the Node first, in case it mounted a volume just before `volumesAttached`
    /// was updated.
    async fn detach(&self, node: &Key, detach: Vec<Detach>) -> Result<(), ControlError> {
        if detach.is_empty() {
            return Ok(());
        }
        let mounted = self
            .objects
            .get::<Node>(node)
            .await?
            .as_ref()
            .map(in_use)
            .unwrap_or_default();
        let safe: Vec<_> = detach
            .iter()
            .filter(|detach| detach.is_forced || !mounted.contains(&detach.name))
            .collect();
        for batch in safe.chunks(BATCH) {
            let deletions = batch.iter().map(|detach| async move {
                if detach.is_forced {
                    tracing::warn!(%node, attachment = detach.name, "force-detaching volume that may still be mounted");
                }
                let only = Delete {
                    uid: Some(&detach.uid),
                    ..Delete::default()
                };
                self.objects
                    .delete::<VolumeAttachment>(&Key::new("", &detach.name), &only)
                    .await
            });
            first_error("VolumeAttachments", join_all(deletions).await)?;
        }
        Ok(())
    }

    async fn attach(&self, attach: Vec<VolumeAttachment>) -> Result<(), ControlError> {
        for batch in attach.chunks(BATCH) {
            let created = batch.iter().map(|attachment| async move {
                match self.objects.create(attachment).await {
                    Err(error) if !error.is_conflict() => Err(error),
                    _ => Ok(()),
                }
            });
            first_error("VolumeAttachments", join_all(created).await)?;
        }
        Ok(())
    }
}

fn first_error(what: &'static str, results: Vec<Result<(), ControlError>>) -> Result<(), ControlError> {
    let of = results.len();
    let errors = results.into_iter().filter_map(Result::err).collect();
    ControlError::partial(what, of, errors).map_or(Ok(()), Err)
}

impl Reconciler for AttachDetach {
    const NAME: &'static str = "attachdetach-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Pod>(|change, _| {
            let pods = change.states().filter(|pod| claims(pod).next().is_some());
            let nodes: BTreeSet<&str> = pods.filter_map(|pod| node_of(pod)).collect();
            nodes.into_iter().map(|node| Key::new("", node)).collect()
        });
        let controller = Arc::downgrade(&self);
        on.watches::<Node>(move |change, _| {
            if let (Some(deleted), None, Some(controller)) = (&change.before, &change.after, controller.upgrade()) {
                let until = controller.context.now_unix_ms() + UNMOUNT_MAX_MS;
                let volumes = iscsi::attached(deleted).map(|volume| (volume.clone(), until));
                controller.abandoned.lock().extend(volumes);
            }
            // Nodes change often, but only these fields matter.
            let in_use = |node: &Node| node.status.as_ref().and_then(|status| status.volumes_in_use.clone());
            let relevant = |node: &Arc<Node>| (in_use(node), runs_pods(node), is_out_of_service(node));
            let is_same = match (&change.before, &change.after) {
                (Some(before), Some(after)) => {
                    let attached = |node: &Arc<Node>| node.status.as_ref().and_then(|s| s.volumes_attached.clone());
                    relevant(before) == relevant(after) && attached(before) == attached(after)
                }
                _ => false,
            };
            if is_same { Vec::new() } else { vec![change.key.clone()] }
        });
        let users = self.users.clone();
        on.watches::<VolumeAttachment>(move |change, cache| {
            let Some(attachment) = change.latest() else {
                return Vec::new();
            };
            let mut nodes = vec![Key::new("", &attachment.spec.node_name)];
            // Another node may be waiting for the volume.
            if change.after.is_none()
                && let Some(volume) = volume_of(attachment)
                && let Some(volume) = cache.get::<PersistentVolume>(&Key::new("", volume))
                && let Some(claim) = claim_ref(&volume)
            {
                nodes.extend(nodes_using(&users, &referred(claim), cache));
            }
            nodes
        });
        let users = self.users.clone();
        on.watches::<PersistentVolumeClaim>(move |change, cache| {
            let phase =
                |claim: &Option<Arc<PersistentVolumeClaim>>| claim.as_deref().map(claim_phase).map(str::to_owned);
            if phase(&change.before) == phase(&change.after) {
                return Vec::new();
            }
            nodes_using(&users, &change.key, cache)
        });
        let users = self.users.clone();
        on.watches::<PersistentVolume>(move |change, cache| {
            let claim = |volume: &Option<Arc<PersistentVolume>>| volume.as_deref().and_then(claim_ref).cloned();
            let states = [change.before.as_deref(), change.after.as_deref()];
            let held = states.map(|volume| volume.and_then(holder));
            let releasers = states.map(|volume| volume.and_then(releaser));
            if claim(&change.before) == claim(&change.after) && held[0] == held[1] && releasers[0] == releasers[1] {
                return Vec::new();
            }
            let claims = change.states().filter_map(|volume| claim_ref(volume)).map(referred);
            let holders = releasers.into_iter().flatten().map(|node| Key::new("", node));
            claims
                .flat_map(|claim| nodes_using(&users, &claim, cache))
                .chain(holders)
                .collect()
        });
        let users = self.users.clone();
        on.watches::<CSIDriver>(move |change, cache| {
            let volumes = cache.all::<PersistentVolume>();
            let is_driven = |volume: &&Arc<PersistentVolume>| {
                let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
                csi.is_some_and(|csi| *csi.driver == *change.key.name)
            };
            let claims = volumes
                .iter()
                .filter(is_driven)
                .filter_map(|volume| claim_ref(volume))
                .map(referred);
            claims.flat_map(|claim| nodes_using(&users, &claim, cache)).collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let node = self.context.cache.get::<Node>(key);
        if node
            .as_ref()
            .is_some_and(|node| annotation(&node.metadata, MANAGED) == Some("false"))
        {
            return Ok(Requeue::OnChange);
        }
        self.check_readable(key)?;
        let now = self.context.now_unix_ms();
        let plan = self.plan(key, now);
        for volume in &plan.hold {
            self.binder.replace(volume).await?;
        }
        if let Some(attached) = &plan.attached {
            let attached = if attached.is_empty() {
                Value::Null
            } else {
                json!(attached)
            };
            let mut patch = json!({"status": {"volumesAttached": attached}});
            if let Some(node) = node.filter(|_| plan.is_conditional) {
                patch["metadata"] = json!({"resourceVersion": node.metadata.resource_version});
            }
            match self.objects.merge::<Node>(key, "status", &patch).await {
                // The deletion queues the node again. Its holds stay.
                Err(error) if error.is_not_found() => return Ok(Requeue::OnChange),
                done => drop(done?),
            }
        }
        for event in plan.events {
            self.recorder.record(event, now);
        }
        self.detach(key, plan.detach).await?;
        self.attach(plan.attach).await?;
        for volume in &plan.release {
            self.binder.replace(volume).await?;
        }
        Ok(plan.again_ms.map_or(Requeue::OnChange, |wait| {
            Requeue::After(Duration::from_millis(wait.max(1)))
        }))
    }
}
