//! The next write of a VolumeSwitch. It follows from the stored objects alone, so any leader can continue.
//!
//! Both PersistentVolumes have the policy `Retain` from before the first deletion until the claim is bound again. Every
//! update and deletion has the resourceVersion that was read, so a stale view only causes a conflict.

use engenho_controller_runtime::controller_of;
use engenho_volume_api::{
    FINALIZER, SwitchOperation, SwitchPhase, Volume, VolumeSwitch, handle_of, record_former_claims,
};
use engenho_volumes::storage::{
    annotate, claim_phase, claim_ref, is_for, is_terminating, name, remove_annotation, uid, volume_name, volume_phase,
};
use foundation::disposal::{Consent, Copies, Custody, Verdict, decide};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::bug::Bug;
use crate::deleted::keep::policy;

const RETAIN: &str = "Retain";
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";

/// The decoded objects of one side of a commit.
pub(super) struct Binding {
    pub volume: PersistentVolume,
    pub claim: Option<PersistentVolumeClaim>,
}

/// A decoded commit.
pub(super) struct Commit {
    pub new: Binding,
    pub former: Option<Binding>,
}

/// The objects of a switch. The PersistentVolumes are read before the claim, and the claim before its pods.
pub(super) struct View<'a> {
    pub switch: &'a VolumeSwitch,
    /// `None` also for a commit that cannot be decoded.
    pub commit: Option<&'a Commit>,
    /// The PersistentVolume that has the switch's name.
    pub named: Option<&'a PersistentVolume>,
    /// The PersistentVolume that has the name of the commit's new one.
    pub new: Option<&'a PersistentVolume>,
    pub claim: Option<&'a PersistentVolumeClaim>,
    /// The claim's pods that have a node and have not ended.
    pub pods: Vec<&'a Pod>,
    /// The Volumes with the old data and with the new data. A directory has none.
    pub old_volume: Option<&'a Volume>,
    pub new_volume: Option<&'a Volume>,
    /// The number of good copies of the new data on nodes that are up.
    pub new_copies: usize,
    /// Whether the switch's copy has a PersistentVolume, or ever had a claim.
    pub is_copy_used: bool,
    /// Whether a committed revert is replacing the old data.
    pub is_reverted: bool,
    pub has_namespace: bool,
    /// Whether the switch has not changed for [`VolumeSwitch::LEASE`].
    pub is_expired: bool,
    /// Whether the cluster was restored or recovered since it accepted the switch.
    pub is_rewound: bool,
    /// Whether a release that ignores switches and holds may have led since the switch was accepted.
    pub is_unattended: bool,
    /// Whether the cluster has DeletedClaims.
    pub keeps_claims: bool,
}

/// A write, or the reason for none.
pub(crate) enum Step {
    Wait(String),
    /// Enters a phase on the way to `Succeeded`.
    Enter(SwitchPhase),
    /// Enters a phase on the way to `Undone`, for this reason.
    Undo(SwitchPhase, String),
    CreateVolume(Box<PersistentVolume>),
    UpdateVolume(Box<PersistentVolume>),
    /// Updates a released PersistentVolume so that its data is kept for a day.
    ProtectVolume(Box<PersistentVolume>),
    DeleteVolume(Box<PersistentVolume>),
    CreateClaim(Box<PersistentVolumeClaim>),
    UpdateClaim(Box<PersistentVolumeClaim>),
    DeleteClaim(Box<PersistentVolumeClaim>),
    DeletePod(Box<Pod>),
    /// Disposes of data that has no PersistentVolume, and then enters a final phase with this note.
    End(SwitchPhase, String, Disposal),
}

/// The fate of the data that an ending switch leaves without a PersistentVolume.
pub(crate) enum Disposal {
    None,
    DeleteCopy,
    DeleteFormer,
    KeepFormer,
}

impl View<'_> {
    fn is_move(&self) -> bool {
        self.switch.spec.operation == SwitchOperation::Move
    }

    /// Returns the PersistentVolume to replace, while it exists.
    fn old(&self) -> Option<&PersistentVolume> {
        self.named
            .filter(|named| uid(&named.metadata) == self.switch.spec.replaces)
    }

    /// Returns the claim if it is, or will be, bound to `volume`.
    fn claim_of(&self, volume: &PersistentVolume) -> Option<&PersistentVolumeClaim> {
        self.claim
            .filter(|claim| is_for(volume, claim) && ["", name(&volume.metadata)].contains(&volume_name(claim)))
    }

    fn is_bound(&self, volume: &PersistentVolume) -> bool {
        volume_phase(volume) == "Bound" && self.claim_of(volume).is_some_and(|claim| claim_phase(claim) == "Bound")
    }
}

/// Returns the next step of a switch that has not ended.
pub(super) fn next(view: &View<'_>) -> Step {
    match (view.switch.status.phase, view.commit) {
        (SwitchPhase::Pending, _) => accept(view),
        (SwitchPhase::Copying, _) => await_commit(view),
        (SwitchPhase::Switching, Some(commit)) if may_be_overtaken(view, commit) => {
            Step::Undo(SwitchPhase::RollingBack, UNATTENDED.to_owned())
        }
        (SwitchPhase::Switching, Some(commit)) => match &commit.new.claim {
            Some(claim) => replace_claim(view, &commit.new.volume, claim),
            None => replace_volume(view, &commit.new.volume),
        },
        (SwitchPhase::Finishing, Some(commit)) => finish(view, commit),
        (SwitchPhase::RollingBack, Some(commit)) => roll_back(view, commit),
        (SwitchPhase::Cancelling, _) => cancel(view),
        _ => Step::Wait("its commit cannot be decoded".to_owned()),
    }
}

/// Returns whether pods may have written to the old volume since the commit. None starts on a claim that is being
/// deleted. After a restore of the cluster, it is the new volume that may have later writes.
fn may_be_overtaken(view: &View<'_>, commit: &Commit) -> bool {
    let claim = view.old().and_then(|old| view.claim_of(old));
    let was_usable = claim.is_some_and(|claim| commit.new.claim.is_none() || !is_terminating(&claim.metadata));
    view.is_unattended && !view.is_rewound && was_usable
}

/// Returns the step that ends a switch whose next object the API server refuses, once that has lasted.
///
/// A quota counts the deleted claim for a moment, so the first refusal means nothing.
pub(super) fn after_refusal(view: &View<'_>) -> Option<Step> {
    let status = &view.switch.status;
    let has_lasted = status.phase == SwitchPhase::Switching && status.is_refused && view.is_expired;
    has_lasted.then(|| Step::Undo(SwitchPhase::RollingBack, status.message.clone()))
}

/// Returns the reason that a switch must not begin to replace objects.
fn obstacle(view: &View<'_>) -> Option<&'static str> {
    let wanted = &view.switch.spec.claim.uid;
    let is_same = |claim: &PersistentVolumeClaim| uid(&claim.metadata) == wanted && !is_terminating(&claim.metadata);
    let lacks_volume = view
        .commit
        .is_some_and(|commit| handle_of(&commit.new.volume).is_some())
        && view.new_volume.is_none_or(|volume| is_terminating(&volume.metadata));
    if is_terminating(&view.switch.metadata) {
        Some("it was cancelled")
    } else if view.is_rewound {
        Some("the cluster was restored or recovered")
    } else if view.is_unattended {
        Some(UNATTENDED)
    } else if (view.named.is_some() && view.old().is_none()) || view.is_reverted {
        Some("another operation has replaced the PersistentVolume")
    } else if view.is_move() && !wanted.is_empty() && !view.claim.is_some_and(is_same) {
        Some("the claim was deleted")
    } else if lacks_volume {
        Some("the Volume with the new data was deleted")
    } else if view.is_expired && view.commit.is_none() {
        Some("its command was interrupted")
    } else {
        None
    }
}

/// Keeps writers from the old volume of a move. A pod that appears after the hold finds it, and waits.
fn accept(view: &View<'_>) -> Step {
    if let Some(cause) = obstacle(view) {
        return Step::Undo(SwitchPhase::Cancelling, cause.to_owned());
    }
    let Some(old) = view.old().filter(|_| view.is_move()) else {
        return Step::Enter(SwitchPhase::Copying);
    };
    if !VolumeSwitch::holds(old) {
        let mut held = Box::new(old.clone());
        annotate(&mut held.metadata, VolumeSwitch::HOLD_ANNOTATION, "true");
        return Step::UpdateVolume(held);
    }
    if let Some(pod) = view.pods.first()
        && view.claim_of(old).is_some()
        && !Bug::IgnoresPods.is_planted()
    {
        let cause = format!("pod {} uses the claim", name(&pod.metadata));
        return Step::Undo(SwitchPhase::Cancelling, cause);
    }
    match view.old_volume.and_then(|volume| volume.spec.attached_node.as_ref()) {
        Some(node) => Step::Wait(format!("waiting for node {node} to unmount the volume")),
        None => Step::Enter(SwitchPhase::Copying),
    }
}

const UNATTENDED: &str = "the leader changed before `engenho upgrade finalize`; repeat the command";
const HOLD_LOST: &str = "the annotation that keeps pods from the old volume was removed";

fn await_commit(view: &View<'_>) -> Step {
    let is_open = view.is_move() && view.old().is_some_and(|old| !VolumeSwitch::holds(old));
    match obstacle(view).or(is_open.then_some(HOLD_LOST)) {
        Some(cause) => Step::Undo(SwitchPhase::Cancelling, cause.to_owned()),
        None if view.commit.is_some() => Step::Enter(SwitchPhase::Switching),
        None => Step::Wait(String::new()),
    }
}

fn with_policy(volume: &PersistentVolume, policy: &str) -> Box<PersistentVolume> {
    let mut next = Box::new(volume.clone());
    next.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(policy.to_owned());
    next
}

fn without_hold(mut volume: Box<PersistentVolume>) -> Box<PersistentVolume> {
    remove_annotation(&mut volume.metadata, VolumeSwitch::HOLD_ANNOTATION);
    volume
}

/// Removes these finalizers. Returns whether one was there.
fn remove_finalizers(metadata: &mut ObjectMeta, names: &[&str]) -> bool {
    let finalizers = metadata.finalizers.get_or_insert_default();
    let count = finalizers.len();
    finalizers.retain(|finalizer| !names.contains(&finalizer.as_str()));
    finalizers.len() < count
}

fn await_finalizers(kind: &str, metadata: &ObjectMeta) -> Step {
    let finalizers = metadata.finalizers.as_deref().unwrap_or_default().join(", ");
    Step::Wait(format!(
        "waiting for the finalizer {finalizers} of the {kind} {}",
        name(metadata)
    ))
}

/// Returns the next step that deletes a PersistentVolume, even a bound one, and leaves its data.
pub(crate) fn remove_volume(live: &PersistentVolume) -> Step {
    // Without this policy, the deletion would be a request to delete the data.
    if policy(live) != RETAIN {
        return Step::UpdateVolume(with_policy(live, RETAIN));
    }
    let mut next = Box::new(live.clone());
    if !is_terminating(&live.metadata) {
        Step::DeleteVolume(next)
    } else if remove_finalizers(&mut next.metadata, &[VOLUME_PROTECTION, FINALIZER]) {
        Step::UpdateVolume(next)
    } else {
        await_finalizers("PersistentVolume", &live.metadata)
    }
}

/// Returns whether two PersistentVolumes refer to the same data.
fn has_same_data(one: &PersistentVolume, other: &PersistentVolume) -> bool {
    let place = |volume: &PersistentVolume| {
        let spec = volume.spec.clone().unwrap_or_default();
        let path = spec.local.map(|local| local.path);
        (path.or(spec.host_path.map(|host| host.path)), spec.node_affinity)
    };
    handle_of(one) == handle_of(other) && place(one) == place(other)
}

fn await_binding(view: &View<'_>, new: &PersistentVolume) -> Step {
    match view.claim_of(new) {
        Some(_) if !view.is_bound(new) => Step::Wait("waiting for the claim to be bound".to_owned()),
        _ => Step::Enter(SwitchPhase::Finishing),
    }
}

/// Creates the PersistentVolume again under its name, because its source and its node affinity are immutable.
fn replace_volume(view: &View<'_>, wanted: &PersistentVolume) -> Step {
    match (view.old(), view.named) {
        (Some(old), _) if view.is_move() && !VolumeSwitch::holds(old) => {
            Step::Undo(SwitchPhase::Cancelling, HOLD_LOST.to_owned())
        }
        (Some(old), _) => remove_volume(old),
        (None, None) => Step::CreateVolume(without_hold(with_policy(wanted, RETAIN))),
        (None, Some(new)) if has_same_data(new, wanted) => await_binding(view, new),
        (None, Some(_)) => {
            let cause = "another PersistentVolume of its name was created";
            Step::Undo(SwitchPhase::Cancelling, cause.to_owned())
        }
    }
}

/// Creates the claim again, because its class is immutable. The new volume comes first, reserved for the claim's name.
fn replace_claim(view: &View<'_>, wanted: &PersistentVolume, wanted_claim: &PersistentVolumeClaim) -> Step {
    let new_name = name(&wanted.metadata);
    if let Some(old) = view.old() {
        if !VolumeSwitch::holds(old) && view.claim_of(old).is_some() {
            return Step::Undo(SwitchPhase::RollingBack, HOLD_LOST.to_owned());
        }
        if policy(old) != RETAIN && !Bug::ForgetsRetain.is_planted() {
            return Step::UpdateVolume(with_policy(old, RETAIN));
        }
    }
    let Some(new) = view.new else {
        return Step::CreateVolume(without_hold(with_policy(wanted, RETAIN)));
    };
    let was_bound = claim_ref(new).is_some_and(|owner| owner.uid.as_ref().is_some_and(|uid| !uid.is_empty()));
    if was_bound {
        return await_binding(view, new);
    }
    let Some(claim) = view.claim else {
        let mut claim = Box::new(wanted_claim.clone());
        claim.spec.get_or_insert_default().volume_name = Some(new_name.to_owned());
        return Step::CreateClaim(claim);
    };
    let mut next = Box::new(claim.clone());
    match volume_name(claim) {
        bound if bound == new_name => await_binding(view, new),
        // Admission keeps the name free, but a member of an earlier release does not.
        bound if !bound.is_empty() && bound != view.switch.name() => Step::Wait(format!(
            "another claim has taken its name, with the volume {bound}: delete that claim"
        )),
        _ if !is_terminating(&claim.metadata) => Step::DeleteClaim(next),
        // Its pods came after the hold, and have never started.
        _ if remove_finalizers(&mut next.metadata, &[CLAIM_PROTECTION]) => Step::UpdateClaim(next),
        _ => await_finalizers("claim", &claim.metadata),
    }
}

/// Returns a pod that was scheduled during a move, to a node that cannot mount the new volume.
fn stranded_pod<'a>(view: &View<'a>) -> Option<&'a Pod> {
    let is_pinned = view.new_volume.is_none_or(|volume| volume.spec.replicas == 1);
    view.pods.iter().copied().find(|pod| {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
        is_pinned
            && node != Some(&view.switch.spec.node)
            && !is_terminating(&pod.metadata)
            && controller_of(&pod.metadata).is_some()
    })
}

/// Decides on the old data of a move. It is redundant once the new volume has as many copies as it can expect.
fn verdict_on_old_data(view: &View<'_>) -> Verdict {
    let had = view.old_volume.map_or(1, |volume| volume.in_sync_nodes().len());
    let wants = view.new_volume.map_or(1, |volume| volume.spec.replicas.into());
    // A snapshot of the cluster may be older than an undoing of the switch, after which the old data was used again.
    let copies = if view.new_copies >= had.min(wants).max(1) && !view.is_rewound {
        Copies::Redundant
    } else {
        Copies::Last
    };
    let custody = if view.keeps_claims && !view.is_rewound {
        Custody::Kept(std::time::Duration::ZERO)
    } else {
        Custody::Impossible
    };
    decide(copies, custody, Consent::Implied)
}

fn finish(view: &View<'_>, commit: &Commit) -> Step {
    let succeed = |note: String, disposal| Step::End(SwitchPhase::Succeeded, note, disposal);
    let held = view.old().filter(|old| VolumeSwitch::holds(old));
    let has_claim = |new: &&PersistentVolume| view.switch.spec.claim.name.is_empty() || view.claim_of(new).is_some();
    let Some(new) = view.new.filter(has_claim) else {
        return match held {
            Some(old) => Step::UpdateVolume(without_hold(Box::new(old.clone()))),
            None => succeed(
                "the volume has no claim any more, so its reclaim policy is Retain".to_owned(),
                Disposal::None,
            ),
        };
    };
    if policy(new) != policy(&commit.new.volume) {
        return Step::UpdateVolume(with_policy(new, policy(&commit.new.volume)));
    }
    let Some(former) = commit.former.as_ref().filter(|_| view.is_move()) else {
        return succeed(String::new(), Disposal::None);
    };
    if let Some(pod) = stranded_pod(view) {
        return Step::DeletePod(Box::new(pod.clone()));
    }
    let verdict = verdict_on_old_data(view);
    if commit.new.claim.is_none() {
        return match verdict {
            Verdict::Destroy => succeed(String::new(), Disposal::DeleteFormer),
            Verdict::Keep(_) => succeed(String::new(), Disposal::KeepFormer),
            Verdict::Refuse => {
                let volume = handle_of(&former.volume).unwrap_or_default();
                succeed(format!("the Volume {volume} keeps the old data"), Disposal::None)
            }
        };
    }
    if let Some(old) = held {
        let reclaimed = without_hold(with_policy(old, policy(&former.volume)));
        return match verdict {
            Verdict::Keep(_) if policy(&reclaimed) != RETAIN => Step::ProtectVolume(reclaimed),
            Verdict::Destroy | Verdict::Keep(_) => Step::UpdateVolume(reclaimed),
            Verdict::Refuse => Step::UpdateVolume(with_policy(&reclaimed, RETAIN)),
        };
    }
    let kept = view.old().filter(|old| policy(old) == RETAIN).map(|old| {
        let name = name(&old.metadata);
        format!("PersistentVolume {name} keeps the old data, by its reclaim policy")
    });
    succeed(kept.unwrap_or_default(), Disposal::None)
}

/// Gives the claim its former volume back.
fn roll_back(view: &View<'_>, commit: &Commit) -> Step {
    let done = || Step::Undo(SwitchPhase::Cancelling, view.switch.status.cause.clone());
    let former = commit.former.as_ref();
    if commit.new.claim.is_none() {
        return match (view.named, former) {
            (Some(old), _) if view.old().is_some() && is_terminating(&old.metadata) => remove_volume(old),
            _ if view.old().is_some() => done(),
            // A creation whose response was lost has taken effect.
            (Some(live), _) if has_same_data(live, &commit.new.volume) => Step::Enter(SwitchPhase::Switching),
            (None, Some(former)) if view.claim_of(&former.volume).is_some() => {
                Step::CreateVolume(without_hold(Box::new(former.volume.clone())))
            }
            (None, Some(former)) => Step::CreateVolume(without_hold(with_policy(&former.volume, RETAIN))),
            _ => done(),
        };
    }
    if view
        .claim
        .is_some_and(|claim| volume_name(claim) == name(&commit.new.volume.metadata))
    {
        return Step::Enter(SwitchPhase::Switching);
    }
    if let Some(new) = view.new {
        return remove_volume(new);
    }
    let former_claim = former.and_then(|former| former.claim.as_ref());
    let (Some(old), Some(former_claim)) = (view.old(), former_claim) else {
        return done();
    };
    match view.claim {
        Some(claim) if is_terminating(&claim.metadata) => await_finalizers("claim", &claim.metadata),
        Some(_) if view.claim_of(old).is_some() && !view.is_bound(old) => {
            Step::Wait("waiting for the claim to be bound".to_owned())
        }
        Some(_) => done(),
        None if !view.has_namespace => done(),
        None if claim_ref(old).is_some_and(|owner| owner.uid.is_some()) => {
            let mut reserved = Box::new(old.clone());
            record_former_claims(old, &mut reserved);
            if let Some(owner) = &mut reserved.spec.get_or_insert_default().claim_ref {
                owner.uid = None;
                owner.resource_version = None;
            }
            Step::UpdateVolume(reserved)
        }
        None => {
            let mut claim = Box::new(former_claim.clone());
            claim.spec.get_or_insert_default().volume_name = old.metadata.name.clone();
            Step::CreateClaim(claim)
        }
    }
}

/// Lets pods use the old volume again, and deletes the copy unless it may be the only one with the current data.
fn cancel(view: &View<'_>) -> Step {
    let former = view.commit.and_then(|commit| commit.former.as_ref());
    if let Some(old) = view.old() {
        let own_policy = former
            .filter(|_| view.claim_of(old).is_some() && !is_terminating(&old.metadata))
            .map_or(policy(old), |former| policy(&former.volume));
        if VolumeSwitch::holds(old) || own_policy != policy(old) {
            return Step::UpdateVolume(without_hold(with_policy(old, own_policy)));
        }
    }
    let has_original = view.switch.spec.commit.is_none()
        || view
            .named
            .zip(former)
            .is_some_and(|(live, former)| has_same_data(live, &former.volume));
    let copies = if has_original && !view.is_rewound && !view.is_copy_used {
        Copies::Redundant
    } else {
        Copies::Last
    };
    let (note, disposal) = match decide(copies, Custody::Impossible, Consent::Implied) {
        _ if view.switch.spec.copy.is_none() => ("", Disposal::None),
        Verdict::Destroy => ("", Disposal::DeleteCopy),
        Verdict::Keep(_) | Verdict::Refuse => ("its copy is kept: see `engenho volume list`", Disposal::None),
    };
    Step::End(SwitchPhase::Undone, note.to_owned(), disposal)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Returns the next step of a move whose earlier leader may have been followed by one of 0.4.0.
    fn unattended_step(phase: &str, replaces_claim: bool, is_deleting: bool) -> Step {
        let deleted = is_deleting.then_some("2026-01-01T00:00:00Z");
        let volume = |name: &str, path: &str, deleted: Option<&str>| -> PersistentVolume {
            let metadata = json!({"name": name, "uid": path, "deletionTimestamp": deleted,
                "finalizers": [VOLUME_PROTECTION], "annotations": {VolumeSwitch::HOLD_ANNOTATION: "true"}});
            let spec = json!({"local": {"path": path}, "persistentVolumeReclaimPolicy": RETAIN,
                "claimRef": {"namespace": "shop", "name": "data", "uid": "c"}});
            from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
        };
        let old = volume("old", "/old", deleted.filter(|_| !replaces_claim));
        let metadata = json!({"namespace": "shop", "name": "data", "uid": "c",
            "deletionTimestamp": deleted.filter(|_| replaces_claim)});
        let claim: PersistentVolumeClaim =
            from_value(json!({"metadata": metadata, "spec": {"volumeName": "old"}})).unwrap();
        let spec = json!({"operation": "Move", "replaces": "/old", "claim": {"namespace": "shop", "name": "data", "uid": "c"}});
        let switch = json!({"metadata": {"name": "old"}, "spec": spec, "status": {"phase": phase}});
        let commit = Commit {
            new: Binding {
                volume: volume(if replaces_claim { "new" } else { "old" }, "/new", None),
                claim: replaces_claim.then(|| claim.clone()),
            },
            former: None,
        };
        next(&View {
            switch: &from_value(switch).unwrap(),
            commit: Some(&commit),
            named: Some(&old),
            new: None,
            claim: Some(&claim),
            pods: Vec::new(),
            old_volume: None,
            new_volume: None,
            new_copies: 1,
            is_copy_used: false,
            is_reverted: false,
            has_namespace: true,
            is_expired: false,
            is_rewound: false,
            is_unattended: true,
            keeps_claims: true,
        })
    }

    #[test]
    fn unattended_switch_is_undone_while_pods_could_use_the_old_volume() {
        for replaces_claim in [false, true] {
            let step = |phase| unattended_step(phase, replaces_claim, false);
            assert!(matches!(step("Copying"), Step::Undo(SwitchPhase::Cancelling, _)));
            assert!(matches!(step("Switching"), Step::Undo(SwitchPhase::RollingBack, _)));
            assert!(matches!(step("RollingBack"), Step::Undo(SwitchPhase::Cancelling, _)));
        }
        assert!(matches!(
            unattended_step("Switching", true, true),
            Step::CreateVolume(_)
        ));
        // A PersistentVolume that is being deleted still mounts. It is created again.
        assert!(matches!(unattended_step("Switching", false, true), Step::Undo(..)));
        assert!(matches!(
            unattended_step("RollingBack", false, true),
            Step::UpdateVolume(_)
        ));
    }
}
