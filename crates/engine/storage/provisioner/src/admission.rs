//! Admission of Volumes: only the leader writes a record, and a node writes only its own report.
//!
//! The plugin also sees new claims, cordons and evictions, for the warnings and the drain guard, and the other objects
//! that `deleted::admission`, `switch::admission`, `snapshot_admission` and `stale_claim` check.

use async_trait::async_trait;
use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_volume_api::{GROUP, Parameters, SnapshotHandle, Volume, VolumeSpec, is_ours};
use serde::Deserialize;
use serde_json::Value;

use crate::claims::{SHARED_ON_ONE_NODE, is_shared_mode};
use crate::{deleted, drain, snapshot_admission, stale_claim, switch};

/// User of the leader's privileged client.
pub(crate) const CONTROLLER: &str = "system:engenho:control";
const CRDS: &str = "customresourcedefinitions";
/// Maximum size of one node's report, so that the record always has room.
const REPORT_BYTES_MAX: usize = 64 << 10;

/// The admission plugin.
pub struct Admission;

#[async_trait]
impl Admitter for Admission {
    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        group == GROUP
            || matches!(
                (group, plural, subresource),
                ("", "pods", "eviction")
                    | (
                        "",
                        "nodes" | "persistentvolumeclaims" | "persistentvolumes" | "namespaces",
                        ""
                    )
                    | ("storage.k8s.io", "storageclasses", "")
                    | ("apiextensions.k8s.io", CRDS, "")
            )
    }

    fn uses_managed_fields(&self) -> bool {
        false
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        match &*write.resource().plural {
            "pods" => drain::admission::check_eviction(write, object)?,
            "nodes" => drain::admission::guard_cordon(write, object).await?,
            "persistentvolumeclaims" => {
                switch::admission::reserve_name(write, object)?;
                warn_of_shared_claim(write, object)?;
            }
            "persistentvolumes" => {
                stale_claim::check(write, object).await?;
                deleted::admission::warn_of_period(write, object);
            }
            "namespaces" | "storageclasses" => deleted::admission::warn_of_period(write, object),
            "deletedclaims" => deleted::admission::validate(write, object).await?,
            "volumeswitches" => switch::admission::validate(write, object).await?,
            "volumereverts" if write.old.is_none() => {
                let claim = object["spec"]["claimName"].as_str().unwrap_or_default();
                engenho_apiserver::tenants::check_claim(write, object, claim).await?;
            }
            "snapshotschedules" => snapshot_admission::check_schedule(write, object).await?,
            "volumes" => {
                check(&write.user().user, object, write.old).map_err(|reason| write.forbidden(object, &reason))?
            }
            _ => {}
        }
        Ok(TxnExtras::default())
    }

    async fn validate_deletion(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        if &*write.resource().plural == CRDS {
            snapshot_admission::check_crd_deletion(write, object)?;
        }
        Ok(TxnExtras::default())
    }
}

/// Tells the author of a new claim for many nodes what that means with this provisioner.
fn warn_of_shared_claim(write: &Write<'_>, claim: &Value) -> Result<(), Status> {
    let mut modes = claim["spec"]["accessModes"].as_array().into_iter().flatten();
    let is_shared = write.old.is_none() && modes.any(|mode| mode.as_str().is_some_and(is_shared_mode));
    let Some(class) = claim["spec"]["storageClassName"].as_str().filter(|_| is_shared) else {
        return Ok(());
    };
    let key = storage_key::object("storage.k8s.io", "storageclasses", None, class);
    let class = write.server().get(&key)?;
    if class.is_some_and(|class| class["provisioner"].as_str().is_some_and(is_ours)) {
        write.warn(SHARED_ON_ONE_NODE.to_owned());
    }
    Ok(())
}

pub(crate) fn require(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

fn check(user: &str, object: &Value, old: Option<&Value>) -> Result<(), String> {
    // Informers skip an object that they cannot decode.
    let decode = |object| Volume::deserialize(object).map_err(|error| format!("failed to decode the Volume: {error}"));
    let (new, old) = (decode(object)?, old.map(decode).transpose()?);
    if let Some(node) = user.strip_prefix("system:node:") {
        require(
            object["status"]["nodes"][node].to_string().len() <= REPORT_BYTES_MAX,
            "the report is too large",
        )?;
        return check_report(node, new, old.ok_or("a node cannot create a Volume")?);
    }
    let spec = &new.spec;
    let ids = spec
        .snapshots
        .keys()
        .chain(spec.source.iter().map(|source| &source.snapshot));
    require(
        ids.map(String::as_str).chain([new.name()]).all(SnapshotHandle::is_name),
        "the name and the IDs of snapshots must be DNS labels",
    )?;
    require(
        spec.snapshots.len() <= Volume::SNAPSHOTS_MAX,
        "spec.snapshots has too many entries",
    )?;
    let size = Parameters::size_for(spec.size_bytes, spec.fs_type.as_deref()).map_err(|error| error.to_string())?;
    require(
        size == spec.size_bytes,
        &format!("spec.sizeBytes must be rounded up to {size}"),
    )?;
    require(
        spec.replicas > 1 || spec.evict.is_empty(),
        "the only replica of a volume cannot be evacuated; use `engenho volume move`",
    )?;
    let unset = VolumeSpec::default();
    let before = old.as_ref().map_or(&unset, |old| &old.spec);
    require(
        user == CONTROLLER
            || (&spec.record, &spec.attached_node, spec.provisioning)
                == (&before.record, &before.attached_node, before.provisioning),
        "only the volume controller can set spec.record, spec.attachedNode and spec.provisioning",
    )?;
    if old.is_none() {
        return Ok(());
    }
    require(spec.size_bytes >= before.size_bytes, "a volume cannot shrink")?;
    require(before.blank || !spec.blank, "spec.blank cannot be set again")?;
    require(
        (spec.replicas == 1) == (before.replicas == 1),
        "spec.replicas cannot change from or to 1, because node affinity depends on it; use `engenho volume move`",
    )?;
    require(
        (&spec.fs_type, &spec.source, &spec.first_node) == (&before.fs_type, &before.source, &before.first_node),
        "spec.fsType, spec.source and spec.firstNode are immutable",
    )
}

fn check_report(node: &str, mut new: Volume, mut old: Volume) -> Result<(), String> {
    let (now, before) = (new.status.nodes.remove(node), old.status.nodes.remove(node));
    require(
        new.spec == old.spec && new.status == old.status,
        &format!("node {node:?} can change only its own entry in status.nodes"),
    )?;
    let Some(now) = now else { return Ok(()) };
    require(
        before.is_some() || old.concerns(node),
        &format!("the volume is not placed on node {node:?}"),
    )?;
    let before = before.unwrap_or_default();
    let begins_use = now.in_use && !before.in_use || now.formatted && !before.formatted;
    require(
        !begins_use || old.spec.attached_node.as_deref() == Some(node),
        &format!("the volume is not attached to node {node:?}"),
    )
}
