//! Admission of VolumeSwitches, and of new claims whose name a move has reserved.

use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::Write;
use engenho_volume_api::{GROUP, SwitchPhase, VolumeSwitch};
use k8s_openapi::Resource;
use serde::Deserialize;
use serde_json::Value;

use crate::admission::CONTROLLER;

/// The reason that a write is forbidden.
#[derive(Debug, thiserror::Error)]
enum Denial {
    #[error("failed to decode it: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("only the volume controller can set the status")]
    Status,
    #[error("only spec.renewals, spec.copy and spec.commit can be changed")]
    Immutable,
    #[error("spec.copy and spec.commit can be set only in the phase Copying, until the commit")]
    Phase,
    #[error("spec.commit must replace this PersistentVolume under its name, or in a move together with its claim")]
    OtherObject,
}

pub(crate) async fn validate(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    let user = write.user();
    if user.user == CONTROLLER {
        return Ok(());
    }
    check(object, write.old).map_err(|denial| write.forbidden(object, &denial.to_string()))?;
    // The leader then creates any PersistentVolume, and deletes a claim in any namespace.
    let is_changed = write.old.is_none_or(|old| old["spec"] != object["spec"]);
    if is_changed && !write.server().is_administrator(user).await {
        return Err(write.forbidden(object, "only a cluster administrator can switch a volume"));
    }
    Ok(())
}

fn check(object: &Value, old: Option<&Value>) -> Result<(), Denial> {
    let require = |holds: bool, denial| if holds { Ok(()) } else { Err(denial) };
    let new = VolumeSwitch::deserialize(object)?;
    let Some(old) = old else {
        return require(new.spec.copy.is_none() && new.spec.commit.is_none(), Denial::Phase);
    };
    let mut old = VolumeSwitch::deserialize(old)?;
    require(new.status == old.status, Denial::Status)?;
    old.spec.renewals = new.spec.renewals;
    if new.spec == old.spec {
        return Ok(());
    }
    let is_open = old.status.phase == SwitchPhase::Copying && old.spec.commit.is_none();
    require(is_open, Denial::Phase)?;
    old.spec.copy.clone_from(&new.spec.copy);
    old.spec.commit.clone_from(&new.spec.commit);
    require(new.spec == old.spec, Denial::Immutable)?;
    let Some(commit) = &new.spec.commit else { return Ok(()) };
    let keeps_name = commit.new.persistent_volume["metadata"]["name"] == new.name();
    let is_own = match &commit.new.claim {
        None => keeps_name,
        Some(claim) => !keeps_name && is_moved_by(&new, claim),
    };
    require(is_own, Denial::OtherObject)
}

fn is_moved_by(switch: &VolumeSwitch, claim: &Value) -> bool {
    let part = |field: &str| claim["metadata"][field].as_str().unwrap_or_default();
    switch.is_moving(part("namespace"), part("name"))
}

/// Refuses a new claim with the name of one that is being moved, which would get an empty volume.
///
/// The error is that of an existing claim, which StatefulSets and deployment tools expect. The phase is not consulted,
/// since the local replica may lag.
pub(crate) fn reserve_name(write: &Write<'_>, claim: &Value) -> Result<(), Status> {
    if write.old.is_some() {
        return Ok(());
    }
    let server = write.server();
    let prefix = storage_key::object(GROUP, VolumeSwitch::URL_PATH_SEGMENT, None, "");
    for stored in server.list(&prefix)? {
        let Ok(switch) = VolumeSwitch::deserialize(&stored?) else {
            continue;
        };
        let volume = &claim["spec"]["volumeName"];
        let is_planned = *volume == switch.name()
            || (switch.spec.commit.iter()).any(|commit| commit.new.persistent_volume["metadata"]["name"] == *volume);
        if is_moved_by(&switch, claim) && !(is_planned && write.user().user == CONTROLLER) {
            let mut status = write.forbidden(claim, "");
            status.code = 409;
            "AlreadyExists".clone_into(&mut status.reason);
            status.message = format!(
                "persistentvolumeclaims {:?} already exists: it is being moved to another volume",
                switch.spec.claim.name
            );
            return Err(status);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn commit_is_accepted_once_and_only_while_the_leader_waits_for_it() {
        let switch = |phase: &str, commit: Value| {
            let spec = json!({"operation": "Move", "claim": {"namespace": "shop", "name": "data"}, "commit": commit});
            json!({"metadata": {"name": "old"}, "spec": spec, "status": {"phase": phase}})
        };
        let commit = |volume: &str, claim: Option<&str>| {
            let claim = claim.map(|name| json!({"metadata": {"namespace": "shop", "name": name}}));
            json!({"new": {"persistentVolume": {"metadata": {"name": volume}}, "claim": claim}})
        };
        for (phase, before, after, is_allowed) in [
            ("Copying", Value::Null, commit("old", None), true),
            ("Copying", Value::Null, commit("new", Some("data")), true),
            ("Copying", Value::Null, commit("new", None), false),
            ("Copying", Value::Null, commit("new", Some("other")), false),
            ("Copying", commit("old", None), Value::Null, false),
            ("Pending", Value::Null, commit("old", None), false),
            ("Cancelling", Value::Null, commit("old", None), false),
        ] {
            let checked = check(&switch(phase, after.clone()), Some(&switch(phase, before)));
            assert_eq!(checked.is_ok(), is_allowed, "{phase} {after}");
        }
        assert!(check(&switch("Copying", commit("old", None)), None).is_err());
        assert!(check(&switch("Copying", Value::Null), Some(&switch("Pending", Value::Null))).is_err());
    }
}
