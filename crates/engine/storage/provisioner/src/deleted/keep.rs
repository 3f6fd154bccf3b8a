//! The period for which a volume's data is kept, and the creation of its DeletedClaim.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::claims::is_binding_annotation;
use engenho_controller_runtime::{ControlError, Kind, controller_of, times};
use engenho_volume_api::local_path::shared_node;
use engenho_volume_api::{ClaimRef, DeletedClaim, REPLACED_DATA, TOPOLOGY_KEY, handle_of};
use engenho_volumes::storage::{
    PROVISIONED_BY, annotate, annotation, claim_ref, name, remove_annotation, uid, volume_class, volume_name,
};
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::cached::Cached;
use crate::cluster::{Cluster, named, set_finalizer};
use crate::install::NAMESPACE;

pub(crate) const MARK: &str = DeletedClaim::DIRECTORY_ANNOTATION;
/// Annotation of a PersistentVolume whose data a revert or an undeletion replaces. Its DeletedClaim is protected.
pub(crate) const PROTECT: &str = DeletedClaim::REPLACED_ANNOTATION;
const LOCAL_PATH: &str = "engenho.io/local-path";
/// Maximum number of deleted claims that are remembered.
const RECENT_MAX: usize = 512;

/// The claims that were deleted last. A claim is gone before its volume is released.
#[derive(Default)]
pub(crate) struct RecentClaims(Mutex<VecDeque<Arc<PersistentVolumeClaim>>>);

impl RecentClaims {
    pub(crate) fn add(&self, claim: &Arc<PersistentVolumeClaim>) {
        let mut all = self.0.lock();
        if !volume_name(claim).is_empty() {
            all.push_front(claim.clone());
            all.truncate(RECENT_MAX);
        }
    }

    fn get(&self, wanted: &str) -> Option<Arc<PersistentVolumeClaim>> {
        self.0
            .lock()
            .iter()
            .find(|claim| uid(&claim.metadata) == wanted)
            .cloned()
    }
}

pub(crate) fn policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or("Retain")
}

/// Returns the directory of a local-path volume that its node would delete.
pub(crate) fn directory_of(volume: &PersistentVolume) -> Option<&str> {
    let spec = volume.spec.as_ref()?;
    let path = match &spec.local {
        Some(local) => &local.path,
        None => &spec.host_path.as_ref()?.path,
    };
    let is_own = annotation(&volume.metadata, PROVISIONED_BY) == Some(LOCAL_PATH)
        && path.rsplit('/').next() == Some(name(&volume.metadata));
    is_own.then_some(path.as_str())
}

/// Returns the name of the Node that a local-path volume's node affinity names, or that is in charge of a shared one.
fn node_of(cluster: &Cluster, volume: &PersistentVolume) -> Option<String> {
    if let Some(node) = shared_node(volume) {
        return Some(node.to_owned());
    }
    let required = volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?;
    let mut expressions = required.node_selector_terms.first()?.match_expressions.iter().flatten();
    let hostname = expressions
        .find(|one| one.key == TOPOLOGY_KEY)?
        .values
        .as_ref()?
        .first()?;
    let nodes = cluster.cache.all::<Node>();
    let has_hostname = |node: &&Arc<Node>| {
        let labels = node.metadata.labels.as_ref();
        labels.is_some_and(|labels| labels.get(TOPOLOGY_KEY) == Some(hostname))
    };
    let node = nodes.iter().find(has_hostname);
    Some(node.map_or(hostname.as_str(), |node| name(&node.metadata)).to_owned())
}

fn saved_claim(cluster: &Cluster, volume: &PersistentVolume) -> (ClaimRef, Option<Arc<PersistentVolumeClaim>>) {
    let bound = claim_ref(volume).cloned().unwrap_or_default();
    let reference = ClaimRef {
        namespace: bound.namespace.unwrap_or_default(),
        name: bound.name.unwrap_or_default(),
        uid: bound.uid.unwrap_or_default(),
    };
    let claim = cluster.claim(&reference).or_else(|| cluster.recent.get(&reference.uid));
    (reference, claim)
}

/// Returns the configured period of a volume, whatever the format level. An absent or mistyped value keeps the data.
pub(crate) fn configured_period_ms(cluster: &Cluster, volume: &PersistentVolume) -> u64 {
    let class = cluster.cache.get::<StorageClass>(&named(volume_class(volume)));
    let namespace = cluster.cache.get::<Namespace>(&named(NAMESPACE));
    let places = [
        Some(&volume.metadata),
        class.as_ref().map(|class| &class.metadata),
        namespace.as_ref().map(|namespace| &namespace.metadata),
    ];
    let mut places = places.into_iter().flatten();
    let text = places.find_map(|metadata| annotation(metadata, DeletedClaim::PERIOD_ANNOTATION));
    let period_ms = text.and_then(DeletedClaim::parse_period);
    period_ms.unwrap_or(DeletedClaim::PERIOD_MS_DEFAULT)
}

/// A pod also owns the claim of a StatefulSet that is scaled down, but that has the pod's name at its end.
fn is_ephemeral(claim: &PersistentVolumeClaim) -> bool {
    controller_of(&claim.metadata)
        .is_some_and(|owner| owner.kind == "Pod" && name(&claim.metadata).starts_with(&format!("{}-", owner.name)))
}

/// Returns the time for which a volume's data outlives its claim. That of a generic ephemeral volume does not.
pub(crate) fn period_ms(cluster: &Cluster, volume: &PersistentVolume) -> u64 {
    let (_, claim) = saved_claim(cluster, volume);
    let is_replaced = annotation(&volume.metadata, PROTECT).is_some();
    if !cluster.keeps_claims() || !is_replaced && claim.is_some_and(|claim| is_ephemeral(&claim)) {
        return 0;
    }
    if is_replaced {
        return replaced_period_ms(cluster, volume);
    }
    configured_period_ms(cluster, volume)
}

/// Marks a PersistentVolume so that its data is kept for a day after its claim, even where deleted claims are not.
pub(crate) fn protect(cluster: &Cluster, volume: &mut PersistentVolume) {
    let mut marks = vec![(PROTECT, "true".to_owned())];
    let period_ms = replaced_period_ms(cluster, volume);
    if configured_period_ms(cluster, volume) < period_ms {
        marks.push((DeletedClaim::PERIOD_ANNOTATION, format!("{period_ms}ms")));
    }
    if directory_of(volume).is_some() {
        marks.push((MARK, "true".to_owned()));
    }
    let annotations = volume.metadata.annotations.get_or_insert_default();
    annotations.extend(marks.into_iter().map(|(key, value)| (key.to_owned(), value)));
}

/// Returns the period for data that an undeletion or a revert replaces. The period of deleted claims is no consent
/// to the loss of that data, so it can only make this one longer.
pub(crate) fn replaced_period_ms(cluster: &Cluster, volume: &PersistentVolume) -> u64 {
    let configured_ms = configured_period_ms(cluster, volume);
    let custody = Custody::Kept(Duration::from_millis(configured_ms));
    match disposal::decide(Copies::Last, custody, Consent::Implied) {
        Verdict::Destroy => configured_ms,
        Verdict::Keep(longer) => configured_ms + longer.as_millis() as u64,
        Verdict::Refuse => configured_ms.max(DeletedClaim::PERIOD_MS_DEFAULT),
    }
}

/// Returns the JSON from which an equal PersistentVolume can be created.
pub(crate) fn save(volume: &PersistentVolume) -> Value {
    let metadata = &volume.metadata;
    json!({
        "metadata": {
            "name": metadata.name,
            "labels": metadata.labels.clone().unwrap_or_default(),
            "annotations": metadata.annotations.clone().unwrap_or_default(),
        },
        "spec": volume.spec,
    })
}

/// Decodes an object that [`save`] or [`template`] has returned.
pub(crate) fn load<T: Kind>(saved: &Value) -> Result<T, ControlError> {
    T::from_json(saved.to_string().as_bytes()).map_err(|source| ControlError::Unreadable {
        key: format!("the saved {}", T::KIND),
        source,
    })
}

/// Returns the claim to create for a volume. A new leader has not seen the former one, and derives it from the volume.
fn template(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Value {
    let Some(claim) = claim else {
        let spec = volume.spec.clone().unwrap_or_default();
        return json!({"metadata": {}, "spec": {
            "accessModes": spec.access_modes.unwrap_or_default(),
            "resources": {"requests": spec.capacity.unwrap_or_default()},
            "storageClassName": volume_class(volume),
            "volumeMode": spec.volume_mode.as_deref().unwrap_or("Filesystem"),
        }});
    };
    let mut annotations = claim.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !is_binding_annotation(key));
    let labels = claim.metadata.labels.clone().unwrap_or_default();
    json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": claim.spec})
}

/// Keeps the data that a restore has replaced with that of `successor`, and then removes the request.
pub(crate) async fn keep_replaced(cluster: &Cluster, successor: &PersistentVolume) -> Result<(), ControlError> {
    let request = annotation(&successor.metadata, REPLACED_DATA).unwrap_or_default();
    // Data that a damaged request names stays as an orphan.
    let saved = PersistentVolume::from_json(request.as_bytes()).ok();
    if let Some(mut saved) = saved.filter(|saved| handle_of(saved).or(directory_of(saved)).is_some()) {
        annotate(&mut saved.metadata, PROTECT, "true");
        let period_ms = configured_period_ms(cluster, &saved).max(disposal::KEEP.as_millis() as u64);
        keep(cluster, &saved, period_ms).await?;
    }
    let mut next = successor.clone();
    remove_annotation(&mut next.metadata, REPLACED_DATA);
    cluster.objects.replace(&next).await.map(drop)
}

/// Returns the UID of a claim's namespace, unless the present one of that name is younger than `metadata`, which
/// is that of the claim or of its volume.
fn namespace_uid(cluster: &Cluster, reference: &ClaimRef, metadata: &ObjectMeta) -> Option<String> {
    let namespace = cluster.cache.get::<Namespace>(&named(&reference.namespace))?;
    let created = namespace.metadata.creation_timestamp.as_ref()?;
    let is_own = created <= metadata.creation_timestamp.as_ref()?;
    namespace.metadata.uid.clone().filter(|_| is_own)
}

/// Creates the DeletedClaim for the data of a PersistentVolume, unless it exists.
pub(crate) async fn keep(cluster: &Cluster, volume: &PersistentVolume, period_ms: u64) -> Result<(), ControlError> {
    let own_name = handle_of(volume).unwrap_or(name(&volume.metadata));
    if cluster.deleted_claim(own_name).is_some() {
        return Ok(());
    }
    let now_ms = cluster.context.now_unix_ms();
    let (reference, claim) = saved_claim(cluster, volume);
    let mut deleted = DeletedClaim::default();
    deleted.metadata.name = Some(own_name.to_owned());
    set_finalizer(&mut deleted.metadata, true);
    let metadata = claim.as_ref().map_or(&volume.metadata, |claim| &claim.metadata);
    if let Some(uid) = namespace_uid(cluster, &reference, metadata) {
        annotate(&mut deleted.metadata, DeletedClaim::NAMESPACE_ANNOTATION, &uid);
    }
    let spec = &mut deleted.spec;
    spec.claim = reference;
    spec.path = directory_of(volume).map(str::to_owned);
    if spec.path.is_some() {
        spec.nodes = BTreeSet::from_iter(node_of(cluster, volume));
    }
    spec.deleted_ms = now_ms;
    spec.expires = times::text(now_ms + period_ms);
    spec.protected = annotation(&volume.metadata, PROTECT).is_some();
    spec.incarnation = cluster.incarnation().ok_or_else(|| ControlError::Other {
        what: "the cluster's incarnation is not known yet".to_owned(),
    })?;
    spec.persistent_volume = save(volume);
    spec.template = template(volume, claim.as_deref());
    cluster.objects.create(&Cached(deleted)).await.map(drop)
}
