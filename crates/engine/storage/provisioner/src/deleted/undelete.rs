//! The return of kept data to a claim. Each step follows from the stored objects, so a new leader continues.
//!
//! The PersistentVolume comes first, reserved for the claim's name. Whoever creates that claim next, as Git or a
//! StatefulSet may, binds it. It has the policy `Retain` until then.

use std::time::Duration;

use engenho_controller_runtime::EventKind::{Normal, Warning};
use engenho_controller_runtime::{ControlError, Delete, Key, Requeue};
use engenho_volume_api::{DeletedClaim, Undeletion, handle_of, record_former_claims};
use engenho_volumes::storage::{
    annotate, annotation, claim_class, claim_phase, claim_ref, is_terminating, name, referred, remove_annotation,
    same_mode, uid, volume_class, volume_name, volume_phase,
};
use k8s_openapi::api::core::v1::{Namespace, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use super::keep::{self, PROTECT, directory_of, policy};
use super::{Deleted, report, snapshots};
use crate::claims::Stop;
use crate::cluster::{Cluster, claim_of_volume, named};
use crate::liveness::Presence;

/// Annotation of the PersistentVolume until its claim is bound.
const UNFINISHED: &str = "storage.engenho.io/undeleting";
/// Interval between steps. They wait for objects that this controller does not watch.
const RETRY: Duration = Duration::from_millis(500);

pub(super) fn is_unfinished(volume: &PersistentVolume) -> bool {
    annotation(&volume.metadata, UNFINISHED).is_some()
}

/// Takes the next step. `reserved` is the unfinished PersistentVolume, if it exists.
pub(super) async fn proceed(
    cluster: &Cluster,
    deleted: &Deleted,
    reserved: Option<&PersistentVolume>,
) -> Result<Requeue, ControlError> {
    let request = deleted.spec.restore.as_ref();
    let request = request.filter(|_| !is_terminating(&deleted.metadata));
    if let Some(reserved) = reserved {
        if let Some(claim) = claim_of_volume(&cluster.cache, reserved) {
            if claim_phase(&claim) == "Bound" {
                finish(cluster, deleted, reserved, &claim).await?;
            }
            return Ok(Requeue::After(RETRY));
        }
        let wanted = request.map(|request| Key::new(&request.namespace, &request.name));
        let key = claim_ref(reserved).map(referred);
        let is_released = volume_phase(reserved) == "Released";
        if wanted != key || is_released {
            // It is too late to withdraw once a claim names the volume, because that claim could never be bound.
            let claim = key.and_then(|key| cluster.cache.get::<PersistentVolumeClaim>(&key));
            let is_binding = claim.is_some_and(|claim| {
                volume_name(&claim) == name(&reserved.metadata) && check_fit(&claim, reserved).is_ok()
            });
            if is_binding && !is_released {
                return Ok(Requeue::After(RETRY));
            }
            return cluster.delete(reserved).await.map(|()| Requeue::OnChange);
        }
    }
    let Some(request) = request else {
        return Ok(Requeue::OnChange);
    };
    let refusal = match Box::pin(step(cluster, deleted, request, reserved.is_some())).await {
        Ok(()) => return Ok(Requeue::After(RETRY)),
        Err(Stop::Waiting(reason)) => {
            report(cluster, deleted, DeletedClaim::RESTORING, &reason).await?;
            return Ok(Requeue::After(RETRY));
        }
        Err(Stop::Refused(reason)) => reason,
        // A quota or a policy refuses the claim.
        Err(Stop::Failed(ControlError::Api {
            code: 400 | 403 | 422,
            message,
            ..
        })) => {
            // A quota counts the replaced claim for a moment, and without the reservation its successor would be empty.
            let key = Key::new(&request.namespace, &request.name);
            if request.replaces.is_some()
                && reserved.is_some()
                && cluster.cache.get::<PersistentVolumeClaim>(&key).is_none()
            {
                report(cluster, deleted, DeletedClaim::RESTORING, &message).await?;
                return Ok(Requeue::After(RETRY));
            }
            message
        }
        Err(Stop::Failed(error)) => return Err(error),
    };
    let mut next = report(cluster, deleted, DeletedClaim::KEPT, &refusal).await?;
    next.spec.restore = None;
    cluster.objects.replace(&next).await?;
    cluster.event(deleted, Warning, "VolumeUndeleteFailed", refusal);
    Ok(Requeue::OnChange)
}

async fn finish(
    cluster: &Cluster,
    deleted: &Deleted,
    reserved: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Result<(), ControlError> {
    if let Some(volume) = handle_of(reserved).and_then(|name| cluster.volume(name))
        && let Err(error) = Box::pin(snapshots::restore(cluster, &volume, &Key::of(claim).namespace)).await
    {
        let message = format!("the claim has the data, but a snapshot is not back: {error}");
        report(cluster, deleted, DeletedClaim::RESTORING, &message).await?;
        return Err(error);
    }
    let saved: PersistentVolume = keep::load(&deleted.spec.persistent_volume)?;
    let mut next = reserved.clone();
    remove_annotation(&mut next.metadata, UNFINISHED);
    next.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(policy(&saved).to_owned());
    cluster.objects.replace(&next).await?;
    let message = format!("Has the data of the deleted claim {}", deleted.title());
    cluster.event(claim, Normal, "VolumeUndeleted", message);
    Ok(())
}

/// Waits until a node that is up has confirmed a current copy.
fn check_data(cluster: &Cluster, deleted: &Deleted) -> Result<(), Stop> {
    let volume = cluster.volume(deleted.name()).filter(|_| deleted.spec.path.is_none());
    let is_good = |node: &String| {
        cluster.liveness.of(node) == Presence::Up
            && deleted.status.nodes.get(node).is_some_and(|copy| copy.is_present)
            && volume
                .as_ref()
                .is_none_or(|volume| volume.in_sync_nodes().contains(&node.as_str()))
    };
    if deleted.spec.nodes.iter().any(is_good) {
        return Ok(());
    }
    let nodes = Vec::from_iter(deleted.spec.nodes.iter().map(String::as_str)).join(" or ");
    Err(Stop::Waiting(format!("waiting for node {nodes} to report the data")))
}

async fn step(cluster: &Cluster, deleted: &Deleted, request: &Undeletion, is_reserved: bool) -> Result<(), Stop> {
    let namespace = cluster.cache.get::<Namespace>(&named(&request.namespace));
    let present = namespace.as_ref().filter(|found| !is_terminating(&found.metadata));
    if request.namespace_uid.is_some() && present.is_none_or(|found| found.metadata.uid != request.namespace_uid) {
        return Err(Stop::Refused(format!(
            "the namespace {} was deleted",
            request.namespace
        )));
    }
    check_data(cluster, deleted)?;
    match namespace {
        Some(found) if is_terminating(&found.metadata) => {
            let reason = format!("waiting for the deletion of the namespace {}", request.namespace);
            return Err(Stop::Waiting(reason));
        }
        Some(_) => {}
        None => {
            let namespace = json!({"metadata": {"name": request.namespace}});
            cluster
                .objects
                .client()
                .create("/api/v1/namespaces", &namespace)
                .await?;
        }
    }
    let key = Key::new(&request.namespace, &request.name);
    let volume = new_volume(deleted, request)?;
    cluster.cache.check_readable::<PersistentVolumeClaim>(&key)?;
    let claim = cluster.cache.get::<PersistentVolumeClaim>(&key);
    let mut displaced = None;
    match claim.as_deref() {
        Some(claim) if is_terminating(&claim.metadata) => {}
        Some(claim) if ["", name(&volume.metadata)].contains(&volume_name(claim)) => check_fit(claim, &volume)?,
        Some(claim) => displaced = check_replacement(cluster, claim, request)?,
        None => {}
    }
    if !is_reserved {
        cluster.objects.create(&volume).await?;
        return Ok(());
    }
    let Some(claim) = claim else {
        cluster.objects.create(&new_claim(deleted, request)?).await?;
        return Ok(());
    };
    if is_terminating(&claim.metadata) {
        if request.delete_pods && request.replaces == claim.metadata.uid {
            for pod in cluster.scheduled_pods(&key) {
                if !is_terminating(&pod.metadata) {
                    cluster
                        .objects
                        .delete::<Pod>(&Key::of(&*pod), &only(&pod.metadata))
                        .await?;
                }
            }
        }
        return Err(Stop::Waiting(format!(
            "waiting for the claim {key} and its pods to be deleted"
        )));
    }
    if volume_name(&claim).is_empty() {
        let mut next = (*claim).clone();
        next.spec.get_or_insert_default().volume_name = volume.metadata.name;
        cluster.objects.replace(&next).await?;
    } else if volume_name(&claim) != name(&volume.metadata) {
        if let Some(displaced) = displaced {
            cluster.objects.replace(&displaced).await?;
        }
        cluster
            .objects
            .delete::<PersistentVolumeClaim>(&key, &only(&claim.metadata))
            .await?;
    }
    Ok(())
}

fn only(metadata: &ObjectMeta) -> Delete<'_> {
    Delete {
        uid: Some(uid(metadata)),
        ..Delete::default()
    }
}

fn check_fit(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), Stop> {
    let class = volume_class(volume);
    if same_mode(volume, claim) && claim_class(claim).is_none_or(|own| own == class) {
        return Ok(());
    }
    Err(Stop::Refused(format!(
        "the claim {} has another volumeMode, or another class than {class}; delete that claim, or pass another name \
         with --to",
        Key::of(claim)
    )))
}

/// Checks that a bound claim may be deleted. Returns its PersistentVolume if that must change to keep its data.
fn check_replacement(
    cluster: &Cluster,
    claim: &PersistentVolumeClaim,
    request: &Undeletion,
) -> Result<Option<PersistentVolume>, Stop> {
    let key = Key::of(claim);
    if request.replaces != claim.metadata.uid {
        return Err(Stop::Refused(format!(
            "the claim {key} has another volume; pass --yes to replace it"
        )));
    }
    if let Some(pod) = cluster.scheduled_pods(&key).first().filter(|_| !request.delete_pods) {
        let pod = name(&pod.metadata);
        return Err(Stop::Refused(format!(
            "pod {pod} uses the claim {key}; stop and delete its pods, or pass --delete-pods"
        )));
    }
    let bound = cluster.cache.get::<PersistentVolume>(&named(volume_name(claim)));
    let is_lost_with_claim = |bound: &PersistentVolume| {
        policy(bound) != "Retain" && claim_ref(bound).is_some_and(|owner| owner.uid == claim.metadata.uid)
    };
    let Some(bound) = bound.filter(|bound| is_lost_with_claim(bound)) else {
        return Ok(None);
    };
    if handle_of(&bound).is_none() && directory_of(&bound).is_none() {
        return Err(Stop::Refused(format!(
            "the data of the present claim {key} could not be kept; delete that claim, or pass another name with --to"
        )));
    }
    let mut next = (*bound).clone();
    keep::protect(cluster, &mut next);
    Ok((next != *bound).then_some(next))
}

fn new_volume(deleted: &Deleted, request: &Undeletion) -> Result<PersistentVolume, ControlError> {
    let former: PersistentVolume = keep::load(&deleted.spec.persistent_volume)?;
    let mut volume = former.clone();
    record_former_claims(&former, &mut volume);
    volume.metadata.name = Some(deleted.restored_name());
    annotate(&mut volume.metadata, UNFINISHED, "true");
    remove_annotation(&mut volume.metadata, PROTECT);
    let spec = volume.spec.get_or_insert_default();
    spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
    spec.claim_ref = Some(ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("PersistentVolumeClaim".to_owned()),
        namespace: Some(request.namespace.clone()),
        name: Some(request.name.clone()),
        ..ObjectReference::default()
    });
    Ok(volume)
}

fn new_claim(deleted: &Deleted, request: &Undeletion) -> Result<PersistentVolumeClaim, ControlError> {
    let mut claim: PersistentVolumeClaim = keep::load(&deleted.spec.template)?;
    let former = &deleted.spec.claim;
    let spec = claim.spec.get_or_insert_default();
    spec.volume_name = Some(deleted.restored_name());
    // Under another name, it must not look like a part of a Helm release or of a Git repository.
    if (&former.namespace, &former.name) != (&request.namespace, &request.name) {
        claim.metadata = ObjectMeta::default();
    }
    claim.metadata.namespace = Some(request.namespace.clone());
    claim.metadata.name = Some(request.name.clone());
    Ok(claim)
}
