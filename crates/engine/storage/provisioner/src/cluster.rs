//! Lookups that the controllers share: the nodes' storage, and the way from pods to Volumes and back.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, EventKind, Key, Kind, TypedClient, Watches, controller_of,
    reference,
};
use engenho_replication::ReplicaState;
use engenho_scheduler::StorageClassInfo;
use engenho_volume_api::{ClaimRef, DeletedClaim, FINALIZER, NodeStorage, SIZE_BYTES_MAX, Volume, handle_of};
use engenho_volumes::events::{DedupRecorder, PlannedEvent};
use engenho_volumes::storage::{annotation, claim_ref, name, referred, uid, volume_name};
use engenho_volumes::users::{ClaimUsers, claim_of, is_terminated, volumes};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, TopologySelectorTerm};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::cached::{Cached, CachedVolume};
use crate::deleted::keep::RecentClaims;
use crate::deleted::plan::{frees_space, gives_way};
use crate::liveness::{Liveness, Presence};

/// Source of Events, and field manager.
const COMPONENT: &str = "volume-controller";

type Incarnation = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The cache, client and recorder of all controllers of this crate.
pub(crate) struct Cluster {
    pub context: ControllerContext,
    pub cache: Arc<Cache>,
    pub objects: TypedClient,
    pub liveness: Arc<Liveness>,
    pub recent: RecentClaims,
    incarnation: Incarnation,
    recorder: DedupRecorder,
    users: Arc<ClaimUsers>,
}

/// A node that offers storage.
pub(crate) struct StorageNode {
    pub node: Arc<Node>,
    pub storage: NodeStorage,
    pub presence: Presence,
    /// Space that is both free and not promised to a replica.
    pub available_bytes: u64,
    pub is_control: bool,
    pub cordon: Option<Cordon>,
}

/// Reason that a node gets no new copy. Its present copies stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cordon {
    /// Its Node is unschedulable.
    Requested,
    /// It has a disk or network fault.
    Unhealthy,
    /// It has the class node, and control members can hold the volume, which is not encrypted.
    LessTrusted,
}

impl StorageNode {
    pub(crate) fn is_usable(&self) -> bool {
        self.presence == Presence::Up && self.storage.problem.is_none()
    }

    pub(crate) fn is_cordoned(&self) -> bool {
        self.cordon.is_some()
    }

    /// Returns whether the node is within a StorageClass's `allowedTopologies`.
    pub(crate) fn is_within(&self, topologies: &[TopologySelectorTerm]) -> bool {
        let class = StorageClass {
            allowed_topologies: Some(topologies.to_vec()),
            ..StorageClass::default()
        };
        topologies.is_empty()
            || self
                .node
                .metadata
                .labels
                .as_ref()
                .is_some_and(|labels| StorageClassInfo::new(&class).serves(labels))
    }
}

/// The nodes that offer storage, by name.
pub(crate) type StorageNodes = BTreeMap<String, StorageNode>;

/// Keeps a volume's new copies off the members of the class node, if the others suffice. The node of its pods sees the
/// data anyway, so it counts as trusted.
fn prefer_control_members(nodes: &mut StorageNodes, volume: &Volume) {
    let spec = &volume.spec;
    let first = (!volume.is_populated()).then_some(&spec.first_node);
    let user = spec.attached_node.as_ref().or(first);
    let is_trusted = |name: &String, node: &StorageNode| node.is_control || Some(name) == user;
    let can_hold = |(name, node): &(&String, &StorageNode)| {
        let is_possible = match spec.record.as_ref().and_then(|record| record.state_of(name)) {
            Some(ReplicaState::InSync | ReplicaState::Syncing | ReplicaState::Seeding) => true,
            Some(_) => false,
            None => {
                !node.is_cordoned()
                    && node.is_within(&spec.allowed_topologies)
                    && node.available_bytes >= spec.size_bytes
            }
        };
        // A copy that stays on a member of the class node needs no replacement.
        let is_kept = volume.in_sync_nodes().contains(&name.as_str());
        (is_trusted(name, node) || is_kept) && node.is_usable() && is_possible && !spec.evict.contains(*name)
    };
    if nodes.iter().filter(can_hold).count() < usize::from(spec.replicas) {
        return;
    }
    for (name, node) in nodes {
        if !is_trusted(name, node) {
            node.cordon.get_or_insert(Cordon::LessTrusted);
        }
    }
}

/// Returns the key of a cluster-scoped object.
pub(crate) fn named(name: &str) -> Key {
    Key::new("", name)
}

/// Returns the size that a claim requests.
pub(crate) fn requested_bytes(claim: &PersistentVolumeClaim) -> u64 {
    let requested = engenho_volumes::storage::requested(claim);
    if requested.approximate() > SIZE_BYTES_MAX as f64 {
        return u64::MAX;
    }
    requested.value().try_into().unwrap_or(0)
}

pub(crate) fn claim_reference(claim: &PersistentVolumeClaim) -> ClaimRef {
    ClaimRef {
        namespace: claim.metadata.namespace.clone().unwrap_or_default(),
        name: name(&claim.metadata).to_owned(),
        uid: uid(&claim.metadata).to_owned(),
    }
}

/// Returns the PersistentVolumes that refer to a Volume.
pub(crate) fn persistent_volumes_of(cache: &Cache, volume: &str) -> Vec<Arc<PersistentVolume>> {
    let mut all = cache.all::<PersistentVolume>();
    all.retain(|found| handle_of(found) == Some(volume));
    all
}

/// Returns the claim that a PersistentVolume is reserved for.
pub(crate) fn claim_of_volume(cache: &Cache, volume: &PersistentVolume) -> Option<Arc<PersistentVolumeClaim>> {
    let wanted = claim_ref(volume)?;
    let claim = cache.get::<PersistentVolumeClaim>(&referred(wanted))?;
    let is_for_it = ["", name(&volume.metadata)].contains(&volume_name(&claim));
    (is_for_it && claim.metadata.uid == wanted.uid).then_some(claim)
}

/// Returns the Volume of a claim. Users can set `volumeName`, so the PersistentVolume must refer back to the claim.
pub(crate) fn volume_of_claim(cache: &Cache, claim: &Key) -> Option<Arc<CachedVolume>> {
    let claim = cache.get::<PersistentVolumeClaim>(claim)?;
    let bound = cache.get::<PersistentVolume>(&named(volume_name(&claim)))?;
    let volume = cache.get::<CachedVolume>(&named(handle_of(&bound)?))?;
    (claim_ref(&bound)?.uid == claim.metadata.uid).then_some(volume)
}

/// Returns whether a pod was deleted without a grace period, and only finalizers keep its object.
pub(crate) fn is_force_deleted(pod: &Pod) -> bool {
    pod.metadata.deletion_grace_period_seconds == Some(0)
}

/// Adds or removes the driver's finalizer.
pub(crate) fn set_finalizer(metadata: &mut ObjectMeta, is_wanted: bool) {
    match (
        metadata.finalizers.iter().flatten().position(|name| name == FINALIZER),
        is_wanted,
    ) {
        (None, true) => metadata.finalizers.get_or_insert_default().push(FINALIZER.to_owned()),
        (Some(at), false) => drop(metadata.finalizers.get_or_insert_default().remove(at)),
        _ => {}
    }
}

impl Cluster {
    pub(crate) fn new(context: &ControllerContext, incarnation: Incarnation) -> Self {
        let cache = context.cache.clone();
        cache.register::<CachedVolume>();
        cache.register::<Cached<DeletedClaim>>();
        cache.register::<Namespace>();
        cache.register::<Node>();
        cache.register::<StorageClass>();
        cache.register::<PersistentVolume>();
        cache.register::<PersistentVolumeClaim>();
        Self {
            context: context.clone(),
            objects: context.privileged_client(COMPONENT),
            liveness: Arc::new(Liveness::new(context.deps.members.clone())),
            recent: RecentClaims::default(),
            incarnation,
            recorder: DedupRecorder::new(context.privileged_recorder(COMPONENT)),
            users: ClaimUsers::follow(&cache),
            cache,
        }
    }

    /// Returns false while older data has not reached the base level, below which 0.4.0 ignores DeletedClaims.
    pub(crate) fn keeps_claims(&self) -> bool {
        revoada_core::format::has_base(self.context.deps.members.format_level())
    }

    /// Returns whether every node and every leader has the features of format level 7.
    pub(crate) fn has_custody(&self) -> bool {
        revoada_core::format::has_custody(self.context.deps.members.format_level())
    }

    /// Returns a text that changes with each restore or recovery; `None` while it or the membership is not known.
    pub(crate) fn incarnation(&self) -> Option<String> {
        (self.incarnation)().filter(|_| !self.liveness.members().is_empty())
    }

    pub(crate) fn deleted_claim(&self, name: &str) -> Option<Arc<Cached<DeletedClaim>>> {
        self.cache.get(&named(name))
    }

    /// Returns the pods that keep a claim from being deleted.
    pub(crate) fn scheduled_pods(&self, claim: &Key) -> Vec<Arc<Pod>> {
        let mut pods = self.users.of(claim, &self.cache);
        pods.retain(|pod| pod.index_value().is_some());
        pods
    }

    pub(crate) fn volume(&self, name: &str) -> Option<Arc<CachedVolume>> {
        self.cache.get(&named(name))
    }

    pub(crate) fn claim(&self, claim: &ClaimRef) -> Option<Arc<PersistentVolumeClaim>> {
        let found = self
            .cache
            .get::<PersistentVolumeClaim>(&Key::new(&claim.namespace, &claim.name));
        found.filter(|found| uid(&found.metadata) == claim.uid)
    }

    /// Returns the scheduled pods that need a Volume, oldest first.
    pub(crate) fn pods_of(&self, volume: &Volume) -> Vec<Arc<Pod>> {
        let mut pods = Vec::new();
        for bound in persistent_volumes_of(&self.cache, volume.name()) {
            let Some(claim) = claim_of_volume(&self.cache, &bound) else {
                continue;
            };
            let owner = controller_of(&claim.metadata).map(|owner| &owner.uid);
            let may_use = |pod: &Arc<Pod>| {
                volumes(pod).iter().any(|used| {
                    claim_of(pod, used) == claim.metadata.name
                        && (used.ephemeral.is_none() || owner == pod.metadata.uid.as_ref())
                })
            };
            pods.extend(
                self.users
                    .of(&Key::of(&*claim), &self.cache)
                    .into_iter()
                    .filter(may_use),
            );
        }
        pods.retain(|pod| pod.index_value().is_some() && !is_terminated(pod) && !is_force_deleted(pod));
        pods.sort_by_key(|pod| pod.metadata.creation_timestamp.clone());
        pods
    }

    /// Returns the nodes that offer storage. With the name of a Volume, they are as that one sees them: it does not
    /// count against their space, and has its own [cordons](Cordon). Kept data counts as free, unless it is protected.
    pub(crate) fn storage_nodes(&self, except: &str) -> StorageNodes {
        let own = self.volume(except);
        let replaced = own
            .as_ref()
            .and_then(|own| annotation(&own.metadata, crate::revert::REPLACES));
        self.offers(except, replaced, None)
    }

    /// Returns the nodes as a new or growing claim of `namespace` sees them. The data that other namespaces have
    /// deleted within a day keeps its space.
    pub(crate) fn storage_nodes_for_claim(&self, namespace: &str) -> StorageNodes {
        self.offers("", None, Some(namespace))
    }

    /// Returns the nodes as the Volume will see them that a revert creates in place of `old`.
    pub(crate) fn storage_nodes_for_copy_of(&self, old: &str) -> StorageNodes {
        self.offers(old, Some(old), None)
    }

    /// The Volume `replaced` no longer grows, but its data stays.
    fn offers(&self, except: &str, replaced: Option<&str>, namespace: Option<&str>) -> StorageNodes {
        let all = self.cache.all::<CachedVolume>();
        let own = self.volume(except);
        let former = replaced.and_then(|name| self.volume(name));
        let former = former.filter(|former| !former.is_kept());
        let deleted = self.cache.all::<Cached<DeletedClaim>>();
        let now_ms = self.context.now_unix_ms();
        let stays = |one: &DeletedClaim| {
            let is_own = namespace.is_none_or(|namespace| namespace == one.spec.claim.namespace);
            one.spec.protected || !(one.is_erasing() || gives_way(one, is_own, now_ms))
        };
        // Kept data takes no space from other kept data.
        let is_free = |one: &&Arc<Cached<DeletedClaim>>| {
            !stays(one)
                && own.as_ref().is_none_or(|own| !own.is_kept())
                && self.volume(one.name()).is_none_or(|volume| frees_space(&volume))
        };
        // The space that it takes on each node, and the part of that in snapshots.
        let mut kept: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for one in deleted.iter().filter(is_free) {
            for (node, copy) in &one.status.nodes {
                if copy.is_beside_images && one.spec.nodes.contains(node) {
                    let (used_bytes, snapshot_bytes) = kept.entry(node).or_default();
                    *used_bytes = used_bytes.saturating_add(copy.used_bytes);
                    *snapshot_bytes = snapshot_bytes.saturating_add(copy.snapshot_bytes);
                }
            }
        }
        let mut promised: BTreeMap<&str, u64> = BTreeMap::new();
        for volume in all.iter().filter(|volume| volume.is_kept() && volume.name() != except) {
            let Some(one) = self.deleted_claim(volume.name()).filter(|one| stays(one)) else {
                continue;
            };
            for node in volume.replica_nodes() {
                let copy = one.status.nodes.get(node);
                let data_bytes = copy.map(|copy| copy.used_bytes.saturating_sub(copy.snapshot_bytes));
                let bytes = promised.entry(node).or_default();
                *bytes = bytes.saturating_add(data_bytes.unwrap_or(volume.spec.size_bytes));
            }
        }
        for volume in all
            .iter()
            .filter(|volume| volume.name() != except && Some(volume.name()) != replaced)
            .filter(|volume| !volume.is_deleted() && !volume.is_kept())
        {
            let mut nodes = volume.replica_nodes();
            // A single replica that is seeded on its source's node has yet to move to its own.
            if nodes.is_empty() || volume.spec.replicas == 1 && !nodes.contains(&&*volume.spec.first_node) {
                nodes.push(&volume.spec.first_node);
            }
            for node in nodes {
                let bytes = promised.entry(node).or_default();
                *bytes = bytes.saturating_add(volume.spec.size_bytes);
            }
        }
        let offer = |node: Arc<Node>| {
            let (name, storage) = (node.metadata.name.clone()?, NodeStorage::of(&node)?);
            let (kept_bytes, kept_snapshot_bytes) = kept.get(&*name).copied().unwrap_or_default();
            // Nodes do not report the use of a live volume, but it is at most that of the disk.
            let used_bytes = storage.capacity_bytes.saturating_sub(storage.free_bytes);
            let former = former
                .as_ref()
                .filter(|former| former.replica_nodes().contains(&&*name));
            let former_bytes = former.map_or(0, |former| former.spec.size_bytes.min(used_bytes));
            let unpromised = storage
                .capacity_bytes
                .saturating_add(kept_snapshot_bytes)
                .saturating_sub(promised.get(&*name).copied().unwrap_or(0))
                .saturating_sub(former_bytes);
            let free_bytes = storage.free_bytes.saturating_add(kept_bytes);
            let (presence, available_bytes) = (self.liveness.of(&name), unpromised.min(free_bytes));
            let standing = self.liveness.standing(&name);
            let is_unschedulable = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
            let cordon = is_unschedulable.then_some(Cordon::Requested);
            Some((
                name,
                StorageNode {
                    node,
                    storage,
                    presence,
                    available_bytes,
                    is_control: standing.is_control,
                    cordon: cordon.or(standing.is_unhealthy.then_some(Cordon::Unhealthy)),
                },
            ))
        };
        let mut nodes: StorageNodes = self.cache.all::<Node>().into_iter().filter_map(offer).collect();
        if let Some(volume) = &own {
            prefer_control_members(&mut nodes, volume);
        }
        nodes
    }

    /// Enqueues `keys` when a node's liveness, storage, labels or spec change.
    pub(crate) fn watch_nodes(&self, on: &Watches, keys: fn(&Cache) -> Vec<Key>) {
        on.watches::<Node>(move |change, cache| match (&change.before, &change.after) {
            (Some(old), Some(new))
                if old.spec == new.spec
                    && old.metadata.labels == new.metadata.labels
                    && NodeStorage::of(old) == NodeStorage::of(new) =>
            {
                Vec::new()
            }
            _ => keys(cache),
        });
        let (queue, cache) = (on.queue().clone(), self.cache.clone());
        self.liveness
            .subscribe(move || keys(&cache).into_iter().for_each(|key| queue.add(key)));
    }

    /// Returns whether a Node has a label.
    pub(crate) fn is_labelled(&self, node: &str, label: &str) -> bool {
        let node = self.cache.get::<Node>(&named(node));
        node.is_some_and(|node| engenho_apimachinery::maintenance::has(&node.metadata.labels, label))
    }

    /// Deletes an object, unless it has changed since it was read.
    pub(crate) async fn delete<T: Kind>(&self, object: &T) -> Result<(), ControlError> {
        let unchanged = Delete {
            resource_version: object.metadata().resource_version.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<T>(&Key::of(object), &unchanged).await
    }

    pub(crate) fn event<T: Kind>(&self, about: &T, kind: EventKind, reason: &'static str, message: impl Into<String>) {
        let event = PlannedEvent {
            about: reference(about),
            kind,
            reason,
            message: message.into(),
        };
        self.recorder.record(event, self.context.now_unix_ms());
    }
}
