//! Restores that give a claim kept data, or replace the data that it has.
//!
//! The new volume is complete before any pod stops. The claim is then deleted, and a finalizer keeps its name taken
//! until the new volume is reserved for that name. So no pod starts on the old data or on an empty volume, whoever
//! creates the claim next.

use engenho_controller_runtime::{EventKind, controller_of, reference};
use engenho_mounts::local_path::directory_of;
use engenho_volume_api::{DeletedClaim, SavedBinding, handle_of};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::super::kept::{self, STAGED};
use super::super::objects::{Backup, DAY_MS, Phase, Repository, Restore, unix_ms};
use super::super::restoring::HOLD;
use super::{Obstacle, Plan, View, Write, has_passed, restores};
use crate::restore::request::{BEGAN, LEFT_PODS, Pause, TEMPORARY};
use crate::restore::{has_ended, parse_bytes, populate, reclaim_policy};
use crate::{ClaimName, hooks};

/// The annotation of a staged PersistentVolume with the reclaim policy that it gets once it is bound.
const POLICY: &str = "backup.engenho.io/reclaim-policy";
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
/// Replaced data counts for at least this fraction of its volume's size, which limits the number of restores.
const SHARE_MIN: u64 = 16;
/// Time for a node to find a directory that no pod has mounted. It deletes only those that it has a record of.
const DISCOVERY_MS: u64 = 150_000;

fn volume_path(name: &str) -> String {
    format!("/api/v1/persistentvolumes/{name}")
}

fn core_path(namespace: &str, plural: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/{plural}")
}

fn claim_path(claim: &PersistentVolumeClaim) -> String {
    let claims = core_path(&claim.namespace().unwrap_or_default(), "persistentvolumeclaims");
    format!("{claims}/{}", claim.name_any())
}

fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    let name = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
    name.unwrap_or_default()
}

fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

fn is_old(restore: &Restore, claim: &PersistentVolumeClaim) -> bool {
    restore.spec.replaces.is_some() && claim.metadata.uid == restore.spec.replaces
}

/// Returns the claim name for which a staged volume is reserved while the real claim may still get another volume.
fn placeholder(restore_uid: &str) -> String {
    format!("restore-{restore_uid}")
}

/// Takes the next step. Fails with what the restore waits for, unless it has set the condition itself.
pub(super) fn advance(
    view: &View,
    (index, restore): (usize, &mut Restore),
    (repositories, backups): (&[Repository], &[Backup]),
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    let name = restore.claim(&restore.spec.claim_name);
    let claim = view.claims.get(&name).map(|claim| &**claim);
    match restore.status.own.phase {
        Phase::Completed | Phase::Skipped => return Ok(()),
        Phase::Stopping | Phase::Stopped => return stop(view, restore, claim, plan),
        Phase::Starting => return start(view, restore, claim, plan),
        _ => {}
    }
    let is_usable = |claim: &&PersistentVolumeClaim| {
        let is_empty = restore.spec.replaces.is_none() && volume_name(claim).is_empty();
        claim.metadata.deletion_timestamp.is_none() && (is_empty || is_old(restore, claim))
    };
    let Some(claim) = claim.filter(is_usable) else {
        if claim.is_none() && restore.spec.replaces.is_none() {
            return Err(restores::missing_claim(restore));
        }
        restore.status.task = None;
        restore.status.own.phase = Phase::Skipped;
        let message = "nothing was restored, because the claim was deleted or got other data: create the Restore again";
        return Err(("ClaimChanged", message.to_owned()));
    };
    let old = view.volume_of(claim);
    if old.is_some_and(|old| {
        reclaim_policy(old) != Some("Retain") && handle_of(old).or(directory_of(old).map(|_| "")).is_none()
    }) {
        let message = "the claim's present data could not be kept: give its PersistentVolume the reclaim policy Retain";
        return Err(("UnsupportedClaim", message.to_owned()));
    }
    let volume = match &restore.spec.kept_volume {
        Some(kept) => check_kept(view, restore, kept)?,
        None => {
            let stand_in = stand_in(view, restore, claim);
            let volume = populate::volume_name(&stand_in);
            let phase = restore.status.own.phase;
            if !matches!(phase, Phase::Binding | Phase::Staged) || !view.persistent_volumes.contains_key(&volume) {
                if phase == Phase::Pending {
                    check_allowance(view, restore)?;
                }
                return restores::fill(view, (index, restore), &stand_in, repositories, backups, plan);
            }
            volume
        }
    };
    let status = &mut restore.status.own;
    status.volume_name = volume;
    if restore.spec.pause_before == Some(Pause::Stop) {
        status.phase = Phase::Staged;
        return Err(("Paused", "the data is ready, and the pods keep running".to_owned()));
    }
    status.claim = restore.spec.replaces.is_some().then(|| template(claim));
    status.phase = Phase::Stopping;
    Err(("Stopping", "the data is ready".to_owned()))
}

/// Returns a claim for which the steps of a new claim create the new volume.
fn stand_in(view: &View, restore: &Restore, claim: &PersistentVolumeClaim) -> PersistentVolumeClaim {
    let mut stand_in = claim.clone();
    stand_in.metadata.uid.clone_from(&restore.metadata.uid);
    stand_in.spec.get_or_insert_default().volume_name = None;
    let selected = stand_in.annotations_mut().remove(restores::SELECTED_NODE);
    // Its pods can run on that node, and their other volumes are there.
    let bound = view.bound(&restore.claim(&restore.spec.claim_name));
    let holders = bound.and_then(|bound| bound.holders).unwrap_or_default();
    let mut nodes = holders.into_iter().map(str::to_owned).chain(selected);
    if let Some(node) = nodes.find(|node| view.is_ready(node)) {
        stand_in
            .annotations_mut()
            .insert(restores::SELECTED_NODE.to_owned(), node);
    }
    stand_in
}

/// Makes a new PersistentVolume wait for the claim that replaces the present one.
pub(super) fn stage(view: &View, restore: &Restore, volume: &mut PersistentVolume) {
    let uid = restore.metadata.uid.clone().unwrap_or_default();
    let claim = view.claims.get(&restore.claim(&restore.spec.claim_name));
    let old = claim.and_then(|claim| view.volume_of(claim));
    let policy = old.and_then(reclaim_policy).or(reclaim_policy(volume));
    let policy = policy.unwrap_or("Retain").to_owned();
    if let Some(old) = old {
        volume.metadata.labels.clone_from(&old.metadata.labels);
        for key in [DeletedClaim::PERIOD_ANNOTATION, crate::catalog::BACKUP_ANNOTATION] {
            let value = old.annotations().get(key);
            volume
                .annotations_mut()
                .extend(value.map(|value| (key.to_owned(), value.clone())));
        }
    }
    let spec = volume.spec.get_or_insert_default();
    spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
    let owner = spec.claim_ref.get_or_insert_default();
    owner.name = Some(placeholder(&uid));
    owner.uid = None;
    volume
        .annotations_mut()
        .extend([(STAGED.to_owned(), uid), (POLICY.to_owned(), policy)]);
}

/// Limits the data that a tenant's restores replace, which is protected for a day and counts for no quota.
fn check_allowance(view: &View, restore: &Restore) -> Result<(), Obstacle> {
    let bytes = |quantity: Option<&str>| quantity.and_then(|text| parse_bytes(text).ok()).unwrap_or(0);
    let charge = |kept: &DeletedClaim| {
        let size_bytes = bytes(kept.spec.persistent_volume["spec"]["capacity"]["storage"].as_str());
        let used = kept.status.nodes.values().map(|copy| copy.used_bytes);
        used.max().unwrap_or(size_bytes).max(size_bytes / SHARE_MIN)
    };
    let request = |claim: &PersistentVolumeClaim| {
        let requests = claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
        Some(bytes(Some(&requests.get("storage")?.0)))
    };
    let kept = view.restoring.deleted.values();
    let kept = kept.filter(|kept| kept.spec.protected && kept.spec.claim.namespace == restore.namespace());
    let claims = view
        .claims
        .iter()
        .filter(|(name, _)| name.namespace == restore.namespace());
    let allowed_bytes = claims
        .filter_map(|(_, claim)| request(claim))
        .fold(0, u64::saturating_add);
    if restore.spec.source_namespace.is_some() || kept.map(charge).fold(0, u64::saturating_add) <= allowed_bytes {
        return Ok(());
    }
    let message = "the data that was replaced in the last day exceeds the size of the namespace's claims: wait, or have \
                   an administrator erase some with `engenho volume erase`";
    Err(("OverLimit", message.to_owned()))
}

/// Returns the name of the PersistentVolume that kept data is going to have, once a node has reported that data.
fn check_kept(view: &View, restore: &Restore, name: &str) -> Result<String, Obstacle> {
    let tenant = view.namespaces.get(restore.namespace());
    let owner = match (&restore.spec.source_namespace, tenant) {
        (Some(namespace), _) => Some((namespace.as_str(), None)),
        (None, tenant) => tenant.map(|tenant| (restore.namespace(), Some(&tenant.incarnation))),
    };
    let deleted = view.restoring.deleted.get(name);
    let source = owner.and_then(|owner| match deleted {
        Some(deleted) => kept::of_deleted(deleted, owner),
        None => kept::of_retained(view.persistent_volumes.get(name)?, owner),
    });
    if source.is_none_or(|source| source.is_withheld) {
        return Err(("DataNotFound", format!("no data of this namespace is kept as {name}")));
    }
    let Some(deleted) = deleted else {
        return Ok(name.to_owned());
    };
    if deleted.spec.restore.is_some() {
        return Err(("Waiting", "another claim is getting that data".to_owned()));
    }
    let mut copies = deleted.status.nodes.iter();
    if !copies.any(|(node, copy)| copy.is_present && view.is_ready(node)) {
        let nodes = Vec::from_iter(deleted.spec.nodes.iter().map(String::as_str)).join(" or ");
        return Err(("Waiting", format!("waiting for node {nodes} to report the data")));
    }
    Ok(deleted.restored_name())
}

/// Returns the JSON from which a claim is created again.
fn template(claim: &PersistentVolumeClaim) -> Value {
    let mut claim = claim.clone();
    let is_binding = |key: &str| {
        ["pv.", "volume.", "volume.beta."]
            .iter()
            .any(|start| key.starts_with(&format!("{start}kubernetes.io/")))
    };
    claim.annotations_mut().retain(|key, _| !is_binding(key));
    SavedBinding::new(&PersistentVolume::default(), Some(&claim))
        .claim
        .unwrap_or_default()
}

/// Returns the JSON from which a pod is created again.
fn saved_pod(pod: &Pod) -> Value {
    let mut spec = pod.spec.clone().unwrap_or_default();
    spec.ephemeral_containers = None;
    let metadata = &pod.metadata;
    let own = json!({
        "name": metadata.name, "labels": metadata.labels, "annotations": metadata.annotations,
        "ownerReferences": metadata.owner_references,
    });
    json!({"metadata": own, "spec": spec})
}

fn set_finalizers(claim: &PersistentVolumeClaim, finalizers: &[&String], plan: &mut Plan) {
    let patch = json!({"metadata": {"resourceVersion": claim.resource_version(), "finalizers": finalizers}});
    plan.writes.push(Write::Patch(claim_path(claim), patch));
}

fn remove_finalizers(claim: &PersistentVolumeClaim, names: &[&str], plan: &mut Plan) {
    let rest = Vec::from_iter(claim.finalizers().iter().filter(|name| !names.contains(&name.as_str())));
    if rest.len() < claim.finalizers().len() {
        set_finalizers(claim, &rest, plan);
    }
}

/// Deletes the old claim and its pods, and reserves the new volume.
fn stop(
    view: &View,
    restore: &mut Restore,
    claim: Option<&PersistentVolumeClaim>,
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    let waiting = |message: String| Err(("Stopping", message));
    let mut users = Vec::new();
    let is_stopping = restore.status.own.phase == Phase::Stopping;
    if let Some(claim) = claim.filter(|claim| is_stopping && is_old(restore, claim)) {
        let Some(deleted_at) = &claim.metadata.deletion_timestamp else {
            delete_claim(view, restore, claim, plan);
            return waiting("the claim is being deleted".to_owned());
        };
        // The kubelet starts no pod on a claim that is being deleted.
        let may_run = |pod: &Pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some())
                && (phase != Some("Pending")
                    || unix_ms(pod.metadata.creation_timestamp.as_ref()) <= unix_ms(Some(deleted_at)))
        };
        for pod in view.restoring.pods_in(restore.namespace()) {
            if hooks::uses(pod, &restore.spec.claim_name) && may_run(pod) {
                delete_pod(restore, pod, plan);
                users.push(pod.name_any());
            }
        }
    }
    let reserved = reserve(view, restore, plan);
    if let Some(pod) = users.first() {
        return waiting(format!("waiting for pod {pod} to stop"));
    }
    reserved?;
    if restore.spec.pause_before.is_some() {
        restore.status.own.phase = Phase::Stopped;
        return Err((
            "Paused",
            "the pods stay stopped while spec.pauseBefore is set".to_owned(),
        ));
    }
    restore.status.own.phase = Phase::Starting;
    Err(("Starting", "the claim is getting its data".to_owned()))
}

/// Takes one step at a time, because each must be stored before the next.
fn delete_claim(view: &View, restore: &Restore, claim: &PersistentVolumeClaim, plan: &mut Plan) {
    let unprotected = |old: &&PersistentVolume| {
        let marks = old.annotations();
        let lacks_mark = directory_of(old).is_some() && !marks.contains_key(DeletedClaim::DIRECTORY_ANNOTATION);
        lacks_mark || !marks.contains_key(DeletedClaim::REPLACED_ANNOTATION)
    };
    if let Some(old) = view.volume_of(claim).filter(unprotected) {
        let annotations = json!({
            DeletedClaim::REPLACED_ANNOTATION: "true",
            DeletedClaim::DIRECTORY_ANNOTATION: directory_of(old).map(|_| "true"),
            BEGAN: restore.metadata.annotations.as_ref().and_then(|all| all.get(BEGAN)),
        });
        let patch = json!({"metadata": {"uid": old.uid(), "annotations": annotations}});
        plan.writes.push(Write::Patch(volume_path(&old.name_any()), patch));
    } else if claim.finalizers().iter().all(|name| name != HOLD) {
        let hold = HOLD.to_owned();
        set_finalizers(claim, &Vec::from_iter(claim.finalizers().iter().chain([&hold])), plan);
    } else {
        plan.writes
            .push(Write::Delete(claim_path(claim), claim.uid().unwrap_or_default()));
    }
}

/// Deletes a pod. One that nothing would create again is first stored in the status.
fn delete_pod(restore: &mut Restore, pod: &Pod, plan: &mut Plan) {
    let name = pod.name_any();
    if pod.metadata.deletion_timestamp.is_some() {
        return;
    }
    let is_saved = restore
        .status
        .own
        .pods
        .iter()
        .any(|saved| saved["metadata"]["name"] == name);
    if !is_saved && controller_of(&pod.metadata).is_none() && !has_ended(pod) {
        restore.status.own.pods.push(saved_pod(pod));
    } else {
        let path = format!("{}/{name}", core_path(restore.namespace(), "pods"));
        plan.writes.push(Write::Delete(path, pod.uid().unwrap_or_default()));
    }
}

/// Fails until the new PersistentVolume is reserved for the claim's name.
fn reserve(view: &View, restore: &Restore, plan: &mut Plan) -> Result<(), Obstacle> {
    let waiting = |message: &str| {
        Err((
            "Binding",
            format!("the volume is being reserved: {message}")
                .trim_end_matches(": ")
                .to_owned(),
        ))
    };
    let ClaimName { namespace, name } = restore.claim(&restore.spec.claim_name);
    let volume = view.persistent_volumes.get(&restore.status.own.volume_name);
    let kept = restore.spec.kept_volume.as_ref();
    let deleted = kept.and_then(|kept| view.restoring.deleted.get(kept));
    if let Some(deleted) = deleted.filter(|deleted| deleted.spec.restore.is_none() && !deleted.is_erasing()) {
        let Some(tenant) = view.namespaces.get(&namespace) else {
            return waiting("the namespace is being deleted");
        };
        let request = json!({
            "namespace": namespace, "namespaceUid": tenant.incarnation.uid, "name": name, "replaces": restore.spec.replaces,
        });
        let patch =
            json!({"metadata": {"resourceVersion": deleted.metadata.resource_version}, "spec": {"restore": request}});
        let path = format!(
            "/apis/{}/v1alpha1/deletedclaims/{}",
            engenho_volume_api::GROUP,
            deleted.name()
        );
        plan.writes.push(Write::Patch(path, patch));
        return waiting(&deleted.status.message);
    }
    let Some(volume) = volume else {
        return match deleted.filter(|deleted| !deleted.is_erasing()) {
            Some(deleted) => waiting(&deleted.status.message),
            None => Err((
                "DataNotFound",
                "the data to restore was erased: restore the claim from another source".to_owned(),
            )),
        };
    };
    let owner = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.claim_ref.clone())
        .unwrap_or_default();
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let is_released = phase == Some("Released") && owner.uid.is_some();
    if (owner.namespace.as_ref(), owner.name.as_ref()) == (Some(&namespace), Some(&name)) && !is_released {
        return Ok(());
    }
    if deleted.is_some() || (owner.uid.is_some() && !is_released) {
        return Err((
            "DataNotFound",
            "another claim has got the data: restore the claim from another source".to_owned(),
        ));
    }
    let mut next = PersistentVolume::default();
    engenho_volume_api::record_former_claims(volume, &mut next);
    let mut annotations = json!(next.annotations());
    annotations[DeletedClaim::REPLACED_ANNOTATION] = Value::Null;
    let owner = json!({"namespace": namespace, "name": name, "uid": null, "resourceVersion": null});
    let metadata = json!({"resourceVersion": volume.resource_version(), "annotations": annotations});
    let patch = json!({"metadata": metadata, "spec": {"claimRef": owner}});
    plan.writes.push(Write::Patch(volume_path(&volume.name_any()), patch));
    waiting("")
}

/// Creates the claim and its bare pods again.
fn start(
    view: &View,
    restore: &mut Restore,
    claim: Option<&PersistentVolumeClaim>,
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    let waiting = |message: &str| Err(("Starting", message.to_owned()));
    reserve(view, restore, plan)?;
    let status = &restore.status.own;
    let Some(claim) = claim else {
        let mut claim = status.claim.clone().ok_or_else(|| restores::missing_claim(restore))?;
        let kept = restore.spec.kept_volume.as_ref();
        // An undeletion creates the claim as it was.
        if kept.is_none_or(|kept| !view.restoring.deleted.contains_key(kept)) {
            claim["spec"]["volumeName"] = status.volume_name.clone().into();
            let volume = view.persistent_volumes.get(&status.volume_name);
            if let Some(spec) = volume
                .and_then(|volume| volume.spec.as_ref())
                .filter(|_| kept.is_some())
            {
                claim["spec"]["storageClassName"] = spec.storage_class_name.as_deref().unwrap_or_default().into();
                claim["spec"]["resources"]["requests"] = json!(spec.capacity);
            }
            plan.writes.push(Write::Create(
                core_path(restore.namespace(), "persistentvolumeclaims"),
                claim,
            ));
        }
        return waiting("the claim is being created; a quota or a policy can delay that");
    };
    if is_old(restore, claim) {
        // Its remaining pods have never started.
        remove_finalizers(claim, &[HOLD, CLAIM_PROTECTION], plan);
        return waiting("waiting for the finalizers of the former claim");
    }
    if volume_name(claim).is_empty() {
        let patch = json!({"metadata": {"uid": claim.uid()}, "spec": {"volumeName": status.volume_name}});
        plan.writes.push(Write::Patch(claim_path(claim), patch));
    } else if volume_name(claim) != status.volume_name {
        let message = "a new claim of that name has got another volume: delete that claim and its pods";
        return Err(("ClaimChanged", message.to_owned()));
    }
    if !is_bound(claim) {
        return waiting("the claim is being bound");
    }
    let pods = view.restoring.pods_in(restore.namespace());
    let mut missing = status.pods.clone();
    missing.retain(|saved| pods.iter().all(|pod| saved["metadata"]["name"] != pod.name_any()));
    if let Some(left) = restore.metadata.annotations.as_ref().and_then(|all| all.get(LEFT_PODS)) {
        missing.retain(|saved| left.split(',').all(|name| saved["metadata"]["name"] != name));
    }
    if !missing.is_empty() {
        let path = core_path(restore.namespace(), "pods");
        plan.writes
            .extend(missing.iter().map(|pod| Write::Create(path.clone(), pod.clone())));
        restore.status.own.pods = missing;
        return waiting("the pods are being created; a quota or a policy can delay that");
    }
    let message = match &restore.spec.kept_volume {
        Some(kept) => format!("Restored the kept data {kept}"),
        None => restores::success(restore),
    };
    let status = &mut restore.status.own;
    status.phase = Phase::Completed;
    status.claim_uid = claim.uid().unwrap_or_default();
    status.claim = None;
    status.pods.clear();
    restore.set_ready(true, "Completed", &message, view.now_ms);
    plan.writes.push(Write::Event(
        reference(claim),
        EventKind::Normal,
        "VolumeRestored",
        message,
    ));
    Ok(())
}

/// Finishes or gives up the staged volumes, and frees what deleted Restores and interrupted commands have left.
pub(super) fn clean_up(view: &View, restores: &[Restore], plan: &mut Plan) {
    for restore in restores {
        let is_idle = match restore.status.own.phase {
            Phase::Completed | Phase::Skipped => true,
            Phase::Staged | Phase::Failed => restore.spec.pause_before == Some(Pause::Stop),
            _ => false,
        };
        let is_temporary = restore
            .metadata
            .labels
            .iter()
            .any(|labels| labels.contains_key(TEMPORARY));
        let ended = restore.status.own.ended_at.as_ref();
        let ended = ended.filter(|_| restore.status.own.phase != Phase::Failed);
        let changed_ms = restore.created_ms().max(unix_ms(ended));
        if is_idle && is_temporary && has_passed(view, changed_ms, DAY_MS) {
            plan.writes.push(Write::Delete(
                restore.path(),
                restore.metadata.uid.clone().unwrap_or_default(),
            ));
        }
    }
    if view.is_partial {
        return;
    }
    let open = || {
        restores
            .iter()
            .filter(|it| !matches!(it.status.own.phase, Phase::Completed | Phase::Skipped))
    };
    for claim in view
        .claims
        .values()
        .filter(|claim| claim.finalizers().iter().any(|name| name == HOLD))
    {
        if !open().any(|restore| is_old(restore, claim)) {
            remove_finalizers(claim, &[HOLD], plan);
        }
    }
    for volume in view.persistent_volumes.values() {
        let Some(uid) = volume.annotations().get(STAGED) else {
            continue;
        };
        let owner = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.claim_ref.clone())
            .unwrap_or_default();
        let is_gone = owner
            .namespace
            .is_none_or(|namespace| !view.namespaces.contains_key(&namespace));
        let (annotations, spec) = match owner.uid {
            Some(owner) if owner == *uid => continue,
            Some(_) => {
                let policy = volume.annotations().get(POLICY).map_or("Retain", String::as_str);
                (
                    json!({STAGED: null, POLICY: null}),
                    json!({"persistentVolumeReclaimPolicy": policy}),
                )
            }
            None if open().any(|restore| restore.metadata.uid.as_ref() == Some(uid)) => continue,
            None if !has_passed(view, unix_ms(volume.metadata.creation_timestamp.as_ref()), DISCOVERY_MS) => continue,
            // It is released and deleted. No claim has had it, and the repository has its data.
            None if is_gone || owner.name == Some(placeholder(uid)) => (
                json!({DeletedClaim::PERIOD_ANNOTATION: "false"}),
                json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"name": placeholder(uid), "uid": uid}}),
            ),
            None => continue,
        };
        let metadata = json!({"resourceVersion": volume.resource_version(), "annotations": annotations});
        let patch = json!({"metadata": metadata, "spec": spec});
        plan.writes.push(Write::Patch(volume_path(&volume.name_any()), patch));
    }
}
