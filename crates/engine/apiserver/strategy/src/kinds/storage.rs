//! Strategies of PersistentVolumes, PersistentVolumeClaims and the kinds in `storage.k8s.io` and
//! `storagemigration.k8s.io`.

use engenho_apimachinery::json::{given, text};
use engenho_defaults::Defaulter;
use engenho_features::{Feature, Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::gate::Gate;
use crate::generation::Generation;
use crate::kind::{Kind, Status, Subresource};
use crate::{Request, json};

const PHASE_TIME: &str = "status.lastPhaseTransitionTime";
const PENDING: Status = Status::Reset(|| json!({"phase": "Pending"}));

pub(super) const PERSISTENT_VOLUME: Kind = Kind {
    status: PENDING,
    on_create: Some(|volume, request| {
        json::set(volume, PHASE_TIME, request.now);
        Vec::new()
    }),
    subresources: &[Subresource {
        on_update: Some(stamp_phase_transition),
        ..Subresource::STATUS
    }],
    ..Kind::DEFAULT
};

/// Keeps `lastPhaseTransitionTime` current, unless the client sets a new one itself.
fn stamp_phase_transition(new: &mut Value, old: &Value, request: &Request<'_>) {
    let sent = json::at(new, PHASE_TIME);
    if new["status"]["phase"] == old["status"]["phase"] {
        if sent.is_null() {
            json::restore(new, old, PHASE_TIME);
        }
    } else if sent.is_null() || sent == json::at(old, PHASE_TIME) {
        json::set(new, PHASE_TIME, request.now);
    }
}

pub(super) const PERSISTENT_VOLUME_CLAIM: Kind = Kind {
    status: PENDING,
    gates: &[Gate::new(Feature::CSIVolumeHealth, &["status.healthStatus"])],
    on_write: Some(prepare_data_sources),
    ..Kind::WITH_STATUS
};

/// Drops data sources that cannot be used, then makes `dataSource` and `dataSourceRef` agree.
fn prepare_data_sources(claim: &mut Value, old: &Value, features: Features) {
    let (had_source, had_reference) = (given(&old["spec"]["dataSource"]), given(&old["spec"]["dataSourceRef"]));
    let may_cross_namespaces = had_reference || features.enabled(Feature::CrossNamespaceVolumeDataSource);
    if !may_cross_namespaces && !text(&claim["spec"]["dataSourceRef"]["namespace"]).is_empty() {
        json::remove(claim, "spec.dataSourceRef");
    }
    // Without `dataSourceRef`, `dataSource` may refer only to a claim or a snapshot. Anything else is dropped.
    let source = &claim["spec"]["dataSource"];
    let is_known = matches!(
        (text(&source["apiGroup"]), text(&source["kind"])),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    );
    if !is_known && !had_source && !had_reference && !given(&claim["spec"]["dataSourceRef"]) {
        json::remove(claim, "spec.dataSource");
    }
    Defaulter::new(features).finish("", "persistentvolumeclaims", claim);
}

pub(super) const CSI_DRIVER: Kind = Kind {
    generation: Generation::TracksUpdates(&["spec"]),
    gates: &[
        Gate::new(
            Feature::MutableCSINodeAllocatableCount,
            &["spec.nodeAllocatableUpdatePeriodSeconds"],
        ),
        Gate::new(
            Feature::CSIServiceAccountTokenSecrets,
            &["spec.serviceAccountTokenInSecrets"],
        ),
        Gate::new(Feature::VolumeLimitScaling, &["spec.preventPodSchedulingIfMissing"]),
    ],
    unconditional_update: false,
    ..Kind::DEFAULT
};

pub(super) const CSI_NODE: Kind = Kind {
    variant: Some(|features| (features.version() >= KubernetesVersion::V1_37).then_some(&CSI_NODE_1_37)),
    ..CSI_REPORT
};

const CSI_NODE_1_37: Kind = Kind {
    status: Status::EMPTY,
    gates: &[Gate::new(Feature::CSIVolumeHealth, &["status.storageHealth"])],
    subresources: &[Subresource::STATUS_ONLY],
    ..CSI_REPORT
};

/// CSIStorageCapacities, and CSINodes without a status.
pub(super) const CSI_REPORT: Kind = Kind {
    unconditional_update: false,
    ..Kind::DEFAULT
};

pub(super) const VOLUME_ATTACHMENT: Kind = Kind {
    status: Status::Reset(|| json!({"attached": false})),
    gates: &[
        Gate::new(
            Feature::MutableCSINodeAllocatableCount,
            &["status.attachError.errorCode"],
        ),
        Gate::new(
            Feature::MutableCSINodeAllocatableCount,
            &["status.detachError.errorCode"],
        ),
    ],
    subresources: &[Subresource::STATUS_ONLY],
    unconditional_update: false,
    ..Kind::DEFAULT
};

pub(super) const VERSION_MIGRATION: Kind = Kind {
    subresources: &[Subresource::STATUS_ONLY],
    unconditional_update: false,
    ..Kind::WITH_STATUS
};
