//! Admission that concerns snapshots: new schedules and reverts, and the deletion of the snapshot CRDs.

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Write;
use engenho_apiserver::{Attributes, Status};
use engenho_volume_api::is_ours;
use serde_json::Value;

const GROUP: &str = "snapshot.storage.k8s.io";
/// Annotation of a CRD whose value `true` allows its deletion, and so that of all snapshots.
const ALLOW_DELETION: &str = "storage.engenho.io/delete-snapshots";
/// A schedule's name is the value of a label.
const SCHEDULE_NAME_BYTES_MAX: usize = 63;

/// Checks a schedule's times, and that its author could take and delete the snapshots without it.
pub(crate) async fn check_schedule(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    if write.old.is_some_and(|old| old["spec"] == object["spec"]) {
        return Ok(());
    }
    if object["metadata"]["name"]
        .as_str()
        .is_some_and(|name| name.len() > SCHEDULE_NAME_BYTES_MAX)
    {
        return Err(write.invalid(object, "metadata.name", "must be no more than 63 characters"));
    }
    let text = object["spec"]["schedule"].as_str().unwrap_or_default();
    if let Err(reason) = engenho_snapshotter::check_schedule(text) {
        return Err(write.invalid(object, "spec.schedule", &reason.to_string()));
    }
    for verb in ["create", "delete"] {
        let attributes = Attributes {
            resource_request: true,
            verb: verb.to_owned(),
            group: GROUP.to_owned(),
            version: "v1".to_owned(),
            resource: "volumesnapshots".to_owned(),
            namespace: object["metadata"]["namespace"].as_str().unwrap_or_default().to_owned(),
            ..Attributes::default()
        };
        if !write.user_may(attributes).await {
            return Err(write.forbidden(
                object,
                &format!("the user may not {verb} VolumeSnapshots in this namespace"),
            ));
        }
    }
    Ok(())
}

/// Refuses the deletion of a CRD that would take snapshots of the built-in driver with it.
pub(crate) fn check_crd_deletion(write: &Write<'_>, crd: &Value) -> Result<(), Status> {
    let plural = crd["spec"]["names"]["plural"].as_str().unwrap_or_default();
    if crd["spec"]["group"] != GROUP
        || !matches!(plural, "volumesnapshots" | "volumesnapshotcontents")
        || crd["metadata"]["annotations"][ALLOW_DELETION] == "true"
        || !crd["metadata"]["deletionTimestamp"].is_null()
    {
        return Ok(());
    }
    let (server, mut count) = (write.server(), 0_usize);
    let prefix = [storage_key::SNAPSHOT_GROUP, "volumesnapshotcontents/"].concat();
    for content in server.list(&prefix)? {
        count += usize::from(content?["spec"]["driver"].as_str().is_some_and(is_ours));
    }
    if count == 0 {
        return Ok(());
    }
    let reason = format!(
        "that would delete all snapshots of sized and replicated volumes ({count}); keep the CRD, or annotate it with \
         {ALLOW_DELETION}=true"
    );
    Err(write.forbidden(crd, &reason))
}
