//! Restores, which populate new claims. A node writes the data, and the leader creates the objects that refer to it.

use std::path::Path;

use engenho_controller_runtime::{EventKind, reference};
use engenho_volume_api::{NodeStorage, Source, Volume, persistent_volume, record_restored_claims};
use foundation::human::rfc3339;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde_json::json;

use super::super::GROUP;
use super::super::objects::{Backup, Phase, Repository, Restore, RestoreStatus, time, unix_ms};
use super::{
    Objects, Obstacle, Plan, RETRY_MS, Subject, View, Write, has_passed, may_run, replacements, take_ended, usable,
    without_address,
};
use crate::ClaimName;
use crate::lineage::line_of;
use crate::restore::populate::{self, Target};
use crate::task::{Choice, Work};

pub(super) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub(super) fn plan(view: &View, objects: &mut Objects, plan: &mut Plan) {
    let repositories = &objects.repositories;
    let backups = &objects.backups;
    let earlier_writes = plan.writes.len();
    for index in 0..objects.restores.len() {
        let obstacle = obstacle(view, &objects.restores[index], &objects.restores);
        let restore = &mut objects.restores[index];
        if obstacle.is_some() || restore.spec.replaces.is_some() || restore.spec.kept_volume.is_some() {
            let state = match obstacle {
                Some(obstacle) => Err(obstacle),
                None => replacements::advance(view, (index, &mut *restore), (repositories, backups), plan),
            };
            if let Err((reason, message)) = state {
                plan.awaits_claim |= reason != "Paused";
                restore.set_ready(false, reason, &message, view.now_ms);
            }
            continue;
        }
        let claim = view.claims.get(&restore.claim(&restore.spec.claim_name));
        let claim = claim.filter(|claim| claim.metadata.deletion_timestamp.is_none());
        let uid = claim.and_then(|claim| claim.uid()).unwrap_or_default();
        if restore.status.own.claim_uid != uid {
            restore.status.task = None;
            restore.status.own = RestoreStatus {
                claim_uid: uid,
                ..RestoreStatus::default()
            };
        }
        let state = match claim {
            Some(claim) => advance(view, (index, &mut *restore), claim, repositories, backups, plan),
            None => Err(missing_claim(restore)),
        };
        let phase = restore.status.own.phase;
        plan.awaits_claim |= claim.is_some() && matches!(phase, Phase::Pending | Phase::Binding);
        if let Err((reason, message)) = state {
            restore.set_ready(false, reason, &message, view.now_ms);
        }
    }
    plan.has_next_step = plan.writes.len() > earlier_writes;
    replacements::clean_up(view, &objects.restores, plan);
}

/// Returns the reason why a Restore that has not begun cannot begin.
fn obstacle(view: &View, restore: &Restore, all: &[Restore]) -> Option<Obstacle> {
    let spec = &restore.spec;
    if restore.status.own.phase != Phase::Pending {
        return None;
    }
    let is_plain = (spec.backup_name.is_some() || spec.repository_name.is_some())
        && spec.replaces.is_none()
        && spec.source_namespace.is_none();
    if view.restoring.is_limited && !is_plain {
        let message = "it needs format level 7: run `engenho upgrade finalize`";
        return Some(("FormatLevel", message.to_owned()));
    }
    // Each would take the space of another copy.
    let is_ahead = |other: &&Restore| {
        spec.replaces.is_some()
            && (other.namespace(), &other.spec.replaces) == (restore.namespace(), &spec.replaces)
            && (other.status.own.phase != Phase::Pending || other.name() < restore.name())
    };
    let message = format!(
        "the Restore {} replaces the same claim",
        all.iter().find(is_ahead)?.name()
    );
    Some(("Waiting", message))
}

pub(super) fn missing_claim(restore: &Restore) -> Obstacle {
    let name = &restore.spec.claim_name;
    let message = format!("create the claim {name} with this Restore as its dataSourceRef");
    ("ClaimNotFound", message)
}

pub(super) fn success(restore: &Restore) -> String {
    let status = &restore.status.own;
    let made = rfc3339(unix_ms(status.backup_time.as_ref()));
    format!(
        "Restored backup {:.8} of {made} on node {}",
        status.snapshot_id, status.node
    )
}

/// Takes the next step. Fails with what the restore waits for, unless it has set the condition itself.
fn advance(
    view: &View,
    (index, restore): (usize, &mut Restore),
    claim: &PersistentVolumeClaim,
    repositories: &[Repository],
    backups: &[Backup],
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    if restore.status.own.phase == Phase::Completed {
        return Ok(());
    }
    let spec = claim.spec.clone().unwrap_or_default();
    let is_source = spec.data_source_ref.is_some_and(|source| {
        (source.api_group.as_deref(), source.kind.as_str()) == (Some(GROUP), "Restore")
            && source.name == restore.name()
            && source
                .namespace
                .is_none_or(|namespace| namespace == restore.namespace())
    });
    if let Some(volume) = spec.volume_name.filter(|name| !name.is_empty()) {
        restore.status.task = None;
        return conclude(
            view,
            restore,
            claim,
            is_source && volume == populate::volume_name(claim),
            plan,
        );
    }
    if !is_source {
        let message = "the claim does not name this Restore in dataSourceRef: create it again with that field";
        return Err(("NotDataSource", message.to_owned()));
    }
    fill(view, (index, restore), claim, repositories, backups, plan)
}

/// Takes the next step towards a PersistentVolume with the backup, for a claim that has none.
pub(super) fn fill(
    view: &View,
    (index, restore): (usize, &mut Restore),
    claim: &PersistentVolumeClaim,
    repositories: &[Repository],
    backups: &[Backup],
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_ref());
    let Some(class) = class.and_then(|name| view.classes.get(name)) else {
        return Err(("ClassNotFound", "the claim has no StorageClass that exists".to_owned()));
    };
    if let Some((task, outcome)) = take_ended(view, &mut restore.status.task) {
        let name = restore.claim(&restore.spec.claim_name);
        let subject = reference(view.claims.get(&name).map_or(claim, |present| &**present));
        let status = &mut restore.status.own;
        status.ended_at = Some(time(view.now_ms));
        let Some(backup) = outcome.backup else {
            status.phase = Phase::Failed;
            let error = without_address(&outcome.error.unwrap_or_default(), repositories, &task.repository);
            plan.warn(subject, "RestoreFailed", error.clone());
            return Err(("Failed", error));
        };
        (status.phase, status.image_bytes) = (Phase::Binding, outcome.image_bytes);
        status.directory = match task.work {
            Work::Restore {
                target: Target::Directory { path },
                ..
            } => Some(path),
            _ => None,
        };
        if backup.source.claim == name {
            status.former_claims = vec![backup.source.claim_uid, backup.source.line];
        }
        (status.snapshot_id, status.backup_time) = (backup.id, Some(time(backup.time_ms)));
        if let Some(warning) = outcome.warning {
            plan.warn(subject, "RestoreWarning", warning);
        }
        // The volume is created only once this phase is stored, so that a bound claim is known to have the backup.
        return Err(("Binding", "the data is written".to_owned()));
    }
    let status = &restore.status.own;
    match status.phase {
        Phase::Running => Ok(()),
        Phase::Binding if view.nodes.contains_key(&status.node) => bind(view, restore, claim, class, plan),
        Phase::Failed if !may_retry(view, restore, repositories) => Ok(()),
        _ => {
            restore.status.own.phase = Phase::Pending;
            let (repository, choice) = source(view, restore, repositories, backups)?;
            let node = node_for(view, restore, claim, class, repository, plan)?;
            let target = target(view, claim, class, node)?;
            if let Target::Directory { path } = &target {
                refuse_overlap(view, path)?;
            }
            let work = Work::Restore {
                claim: restore.claim(&restore.spec.claim_name),
                choice,
                target,
            };
            plan.wish(
                view,
                Subject::Restore(index),
                node,
                repository.map_or("", Repository::name),
                work,
            );
            Err((
                "Queued",
                format!("node {node} is busy with another backup, restore or check"),
            ))
        }
    }
}

/// Returns whether a failed restore is due again. A check follows each edit of its repository, which may be the remedy.
fn may_retry(view: &View, restore: &Restore, repositories: &[Repository]) -> bool {
    let ended_ms = unix_ms(restore.status.own.ended_at.as_ref());
    let is_checked_since = |repository: &Repository| {
        let checked_ms = unix_ms(repository.status.own.checked_at.as_ref());
        restore.spec.repository_name.as_deref() == Some(repository.name())
            && (ended_ms + 1..=view.now_ms).contains(&checked_ms)
    };
    has_passed(view, ended_ms, RETRY_MS) || repositories.iter().any(is_checked_since)
}

/// Sets the phase of a restore whose claim has a volume. `is_own` is true if a Restore of this name made that volume.
fn conclude(
    view: &View,
    restore: &mut Restore,
    claim: &PersistentVolumeClaim,
    is_own: bool,
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    let status = &mut restore.status.own;
    if !is_own || status.phase != Phase::Binding {
        status.phase = Phase::Skipped;
        if !is_own {
            let message = "nothing was restored, because the claim already has a volume: restore into a new claim";
            return Err(("ClaimHasVolume", message.to_owned()));
        }
        let message = "the claim was restored before, and its data is left as it is";
        restore.set_ready(true, "AlreadyRestored", message, view.now_ms);
        return Ok(());
    }
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Bound") {
        return Err(("Binding", "the claim is being bound".to_owned()));
    }
    status.phase = Phase::Completed;
    let message = success(restore);
    restore.set_ready(true, "Completed", &message, view.now_ms);
    plan.writes.push(Write::Event(
        reference(claim),
        EventKind::Normal,
        "VolumeRestored",
        message,
    ));
    Ok(())
}

/// Returns the repository, or `None` for the cluster's destination, and the backup to look for.
fn source<'a>(
    view: &View,
    restore: &Restore,
    repositories: &'a [Repository],
    backups: &[Backup],
) -> Result<(Option<&'a Repository>, Choice), Obstacle> {
    let spec = &restore.spec;
    let (name, claim, snapshot) = match &spec.backup_name {
        None => {
            let claim = spec.source_claim_name.as_ref().unwrap_or(&spec.claim_name);
            (
                spec.repository_name.as_deref().unwrap_or_default(),
                claim,
                spec.snapshot_id.clone(),
            )
        }
        Some(name) => {
            let mut all = backups
                .iter()
                .filter(|backup| backup.status.own.phase == Phase::Completed);
            let Some(backup) =
                all.find(|backup| (backup.namespace(), backup.name()) == (restore.namespace(), name.as_str()))
            else {
                return Err((
                    "BackupNotReady",
                    format!("there is no completed Backup {name} in this namespace"),
                ));
            };
            let snapshot = Some(backup.status.own.snapshot_id.clone());
            (backup.spec.repository_name.as_str(), &backup.spec.claim_name, snapshot)
        }
    };
    let repository = match name {
        "" => None,
        name => Some(usable(view, repositories, name, restore.namespace())?),
    };
    let is_heir = spec.source_namespace.is_some()
        || repository.is_some_and(|repository| repository.spec.allows_recreated(restore.namespace()));
    if !is_heir && !view.namespaces.contains_key(restore.namespace()) {
        return Err(("Waiting", "the namespace is being deleted".to_owned()));
    }
    let tenant = view.namespaces.get(restore.namespace()).filter(|_| !is_heir);
    let source = ClaimName {
        namespace: spec
            .source_namespace
            .as_deref()
            .unwrap_or(restore.namespace())
            .to_owned(),
        name: claim.clone(),
    };
    let present = view.claims.get(&source);
    let choice = Choice {
        line: present.map_or_else(Vec::new, |claim| line_of(claim, view.volume_of(claim))),
        namespace: tenant.map(|tenant| tenant.incarnation.clone()),
        source,
        snapshot,
        allows_other_clusters: repository.is_some_and(|repository| repository.spec.allow_other_clusters),
    };
    Ok((repository, choice))
}

/// Returns the node that the scheduler has chosen for the claim's pod, or else any that can hold the volume.
fn node_for<'a>(
    view: &'a View,
    restore: &Restore,
    claim: &'a PersistentVolumeClaim,
    class: &StorageClass,
    repository: Option<&Repository>,
    plan: &mut Plan,
) -> Result<&'a str, Obstacle> {
    let may_run = |node: &str| repository.map_or_else(|| view.is_ready(node), |it| may_run(view, it, node));
    let Some(selected) = claim.annotations().get(SELECTED_NODE) else {
        let is_directory = matches!(
            populate::target(claim, class, None, "").map_err(unsupported)?,
            Target::Directory { .. }
        );
        let preferred = restore.spec.preferred_node.as_ref();
        let is_urgent = preferred.is_some() || restore.spec.replaces.is_some();
        if class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer") && !is_urgent {
            return Err((
                "WaitForFirstConsumer",
                "the restore starts when a pod uses the claim".to_owned(),
            ));
        }
        let has_storage = |node| NodeStorage::of(node).is_some_and(|storage| storage.problem.is_none());
        let is_cordoned = |node: &Node| node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
        let nodes = view.nodes.iter();
        let nodes = nodes.filter(|(name, node)| may_run(name) && (is_directory || has_storage(node)));
        let found = nodes.min_by_key(|(name, node)| (is_cordoned(node), preferred != Some(name)));
        let found = found.map(|(name, _)| name.as_str());
        return found.ok_or_else(|| ("NoNode", "no node with storage may use the repository".to_owned()));
    };
    if !view.is_ready(selected) {
        // The scheduler then chooses again.
        let patch = json!({"metadata": {"uid": claim.uid(), "annotations": {SELECTED_NODE: null}}});
        let namespace = claim.namespace().unwrap_or_default();
        let path = format!(
            "/api/v1/namespaces/{namespace}/persistentvolumeclaims/{}",
            claim.name_any()
        );
        plan.writes.push(Write::Patch(path, patch));
    }
    if !may_run(selected) {
        return Err((
            "NoNode",
            format!("node {selected} is not ready, or may not use the repository"),
        ));
    }
    Ok(selected)
}

fn unsupported(error: anyhow::Error) -> Obstacle {
    ("UnsupportedClaim", format!("{error:#}"))
}

fn target(view: &View, claim: &PersistentVolumeClaim, class: &StorageClass, node: &str) -> Result<Target, Obstacle> {
    populate::target(claim, class, view.local_path_config.as_ref(), node).map_err(unsupported)
}

fn refuse_overlap(view: &View, directory: &Path) -> Result<(), Obstacle> {
    // The claim's own volume may exist before the claim names it.
    let others = view
        .persistent_volumes
        .iter()
        .filter(|(name, _)| !directory.ends_with(name));
    populate::refuse_overlap(directory, others.map(|(_, volume)| &**volume)).map_err(unsupported)
}

/// Creates the objects for the data that a node has written.
fn bind(
    view: &View,
    restore: &Restore,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    plan: &mut Plan,
) -> Result<(), Obstacle> {
    let status = &restore.status.own;
    let name = populate::volume_name(claim);
    let waiting = |message: &str| Err(("Binding", message.to_owned()));
    if view.persistent_volumes.contains_key(&name) {
        return waiting("the claim is being bound");
    }
    let written = match (&status.directory, target(view, claim, class, &status.node)) {
        (Some(path), _) => Target::Directory { path: path.clone() },
        (None, Ok(Target::Directory { .. })) => {
            let message = "the StorageClass was replaced during the restore: delete the claim, and create it again";
            return Err(("UnsupportedClaim", message.to_owned()));
        }
        (None, image) => image?,
    };
    let mut volume = match (written, view.volumes.get(&name)) {
        (Target::Directory { path }, _) => {
            // Another volume may have been provisioned meanwhile.
            refuse_overlap(view, &path)?;
            let node = &view.nodes[&status.node];
            let mut volume = *populate::directory_volume(claim, class, &path, node).map_err(unsupported)?;
            if let Some(reason) = populate::retention(class, view.local_path_config.as_ref()) {
                volume.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some("Retain".to_owned());
                plan.warn(reference(claim), "RestoreWarning", reason);
            }
            volume
        }
        (Target::Image(mut spec), None) => {
            spec.size_bytes = status.image_bytes.unwrap_or(spec.size_bytes);
            spec.source = Some(Source {
                volume: None,
                snapshot: name.clone(),
            });
            // The volume controller deletes it if the claim goes away first.
            spec.provisioning = restore.spec.replaces.is_none();
            let path = engenho_volume_api::PATH.to_owned();
            plan.writes.push(Write::Create(path, json!(Volume::new(&name, *spec))));
            return waiting("the volume is being created");
        }
        (Target::Image(_), Some(volume)) if volume.is_populated() && volume.metadata.deletion_timestamp.is_none() => {
            let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
            persistent_volume(volume, class, modes.unwrap_or_default())
        }
        (Target::Image(_), Some(volume)) => {
            return waiting(format!("the volume is being created: {}", volume.status.message).trim_end_matches(": "));
        }
    };
    record_restored_claims(
        &mut volume,
        &Vec::from_iter(status.former_claims.iter().map(String::as_str)),
    );
    if restore.spec.replaces.is_some() {
        replacements::stage(view, restore, &mut volume);
    }
    plan.writes
        .push(Write::Create("/api/v1/persistentvolumes".to_owned(), json!(volume)));
    waiting("the claim is being bound")
}
