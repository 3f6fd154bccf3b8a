//! The data of deleted claims that a namespace can get back: DeletedClaims, and retained PersistentVolumes.

use engenho_client::Kind as _;
use engenho_mounts::local_path::directory_of;
use engenho_volume_api::{DeletedClaim, former_claims, handle_of};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;

use super::objects::unix_ms;
use crate::restore::request::{BEGAN, Origin, Source};
use crate::restore::{is_retained, reclaim_policy};
use crate::task::Incarnation;

/// The annotation of a restored PersistentVolume that no claim has had yet, with the UID of its Restore.
pub(super) const STAGED: &str = "backup.engenho.io/staged-for";

/// The name of a namespace, and its identity unless the data of its earlier namesakes counts too.
pub(super) type Owner<'a> = (&'a str, Option<&'a Incarnation>);

pub(super) fn of_deleted(deleted: &DeletedClaim, (namespace, incarnation): Owner<'_>) -> Option<Source> {
    if deleted.spec.claim.namespace != namespace || deleted.is_erasing() {
        return None;
    }
    let volume = PersistentVolume::from_json(deleted.spec.persistent_volume.to_string().as_bytes()).ok()?;
    let annotations = deleted.metadata.annotations.as_ref();
    let recorded = annotations.and_then(|all| all.get(DeletedClaim::NAMESPACE_ANNOTATION));
    let copies = deleted.status.nodes.iter().filter(|(_, copy)| copy.is_present);
    let copy = copies.max_by_key(|(_, copy)| copy.used_bytes);
    let mut source = describe(
        &volume,
        deleted.name(),
        deleted.spec.deleted_ms,
        incarnation.is_none_or(|own| recorded == Some(&own.uid)),
    )?;
    if !source.is_withheld {
        source.bytes = copy.map(|(_, copy)| copy.used_bytes);
        source.node = copy.map(|(node, _)| node.clone()).unwrap_or_default();
    }
    Some(source)
}

pub(super) fn of_retained(volume: &PersistentVolume, (namespace, incarnation): Owner<'_>) -> Option<Source> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    if claim.namespace.as_deref() != Some(namespace)
        || !is_retained(volume)
        || volume.metadata.deletion_timestamp.is_some()
    {
        return None;
    }
    let released_ms = unix_ms(volume.status.as_ref()?.last_phase_transition_time.as_ref());
    // Binding a Released volume again is an administrator's decision, unless the tenant's own restore released it.
    let is_replaced = volume.annotations().contains_key(DeletedClaim::REPLACED_ANNOTATION);
    let is_own = is_created_in(volume, incarnation) && (incarnation.is_none() || is_replaced);
    describe(volume, &volume.name_any(), released_ms + 999, is_own)
}

/// Returns the data of a volume that has lost its claim, and is neither kept nor retained yet.
pub(super) fn of_releasing(volume: &PersistentVolume, (_, incarnation): Owner<'_>, now_ms: u64) -> Option<Source> {
    let is_built_in = handle_of(volume).is_some() || directory_of(volume).is_some();
    let phase = volume.status.as_ref()?.phase.as_deref();
    let is_open = match reclaim_policy(volume) {
        Some("Retain") => phase == Some("Bound"),
        _ => is_built_in,
    };
    let source = describe(volume, &volume.name_any(), now_ms, is_created_in(volume, incarnation))?;
    is_open.then(|| Source {
        problem: Some("is still being released".to_owned()),
        ..source
    })
}

/// Both times are in whole seconds, so a volume of the namespace's first second may be of its predecessor.
fn is_created_in(volume: &PersistentVolume, incarnation: Option<&Incarnation>) -> bool {
    incarnation.is_none_or(|own| unix_ms(volume.metadata.creation_timestamp.as_ref()) > own.created_ms)
}

fn describe(volume: &PersistentVolume, name: &str, time_ms: u64, is_own: bool) -> Option<Source> {
    let spec = volume.spec.as_ref()?;
    let claim = spec.claim_ref.as_ref()?;
    let annotations = volume.annotations();
    if annotations.contains_key(STAGED) {
        return None;
    }
    let source = Source {
        claim: claim.name.clone()?,
        is_withheld: !is_own,
        ..Source::default()
    };
    if !is_own {
        return Some(source);
    }
    let began_ms = annotations.get(BEGAN).and_then(|text| text.parse().ok());
    let is_replaced = annotations.contains_key(DeletedClaim::REPLACED_ANNOTATION);
    let former = former_claims(volume).into_iter().map(str::to_owned);
    Some(Source {
        origin: Origin::Kept(name.to_owned()),
        time_ms,
        replaced_ms: is_replaced.then(|| began_ms.unwrap_or(time_ms)),
        claim_uids: claim.uid.clone().into_iter().chain(former).collect(),
        storage_class: spec.storage_class_name.clone().unwrap_or_default(),
        is_block: spec.volume_mode.as_deref() == Some("Block"),
        ..source
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn tenant_gets_a_released_volume_only_if_a_restore_replaced_it() {
        let own = Incarnation {
            uid: "now".into(),
            created_ms: 0,
        };
        for (is_replaced, incarnation, is_withheld) in [
            (false, Some(&own), true),
            (true, Some(&own), false),
            (false, None, false),
        ] {
            let annotations = is_replaced.then(|| json!({DeletedClaim::REPLACED_ANNOTATION: "true"}));
            let volume = json!({
                "metadata": {"name": "v", "creationTimestamp": "2027-01-01T00:00:00Z", "annotations": annotations},
                "spec": {"claimRef": {"namespace": "shop", "name": "data"}, "persistentVolumeReclaimPolicy": "Retain"},
                "status": {"phase": "Released"},
            });
            let volume = PersistentVolume::from_json(volume.to_string().as_bytes()).unwrap();
            let source = of_retained(&volume, ("shop", incarnation)).unwrap();
            assert_eq!(source.is_withheld, is_withheld);
        }
    }

    #[test]
    fn tenant_gets_only_the_kept_data_of_this_very_namespace() {
        let own = Incarnation {
            uid: "now".into(),
            created_ms: 0,
        };
        for (namespace, recorded, incarnation, expected) in [
            ("shop", Some("now"), Some(&own), Some(false)),
            ("shop", Some("earlier"), Some(&own), Some(true)),
            ("shop", None, Some(&own), Some(true)),
            ("shop", Some("earlier"), None, Some(false)),
            ("bank", Some("now"), Some(&own), None),
        ] {
            let claim = json!({"namespace": namespace, "name": "data", "uid": "u"});
            let annotations = recorded.map(|uid| json!({DeletedClaim::NAMESPACE_ANNOTATION: uid}));
            let spec = json!({"claim": claim, "persistentVolume": {"metadata": {}, "spec": {"claimRef": claim}}});
            let deleted = from_value(json!({"metadata": {"name": "v", "annotations": annotations}, "spec": spec}));
            let source = of_deleted(&deleted.unwrap(), ("shop", incarnation));
            assert_eq!(source.as_ref().map(|source| source.is_withheld), expected);
            assert!(source.is_none_or(|it| it.is_withheld != (it.origin == Origin::Kept("v".into()))));
        }
    }
}
