//! The cluster-scoped kind DeletedClaim, the period for which data is kept, and the marks on a kept Volume.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::duration;
use k8s_openapi::ClusterResourceScope;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ClaimRef, Volume};

const DAY_MS: u64 = 24 * 3600 * 1000;
const PERIOD_MS_MAX: u64 = 365 * DAY_MS;

crate::object::kind!(
    /// The kept data of a deleted claim. It has the name of the Volume, or of the local-path PersistentVolume.
    ///
    /// Only the leader creates one, and sets its state. Data is erased only in the state [`DeletedClaim::ERASING`],
    /// which is final. An object that disappears in any other state leaves its data in place.
    DeletedClaim,
    "deletedclaims",
    ClusterResourceScope,
    DeletedClaimSpec,
    DeletedClaimStatus
);

/// The data of a deleted claim, and the objects to create for it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeletedClaimSpec {
    /// The claim that had the data.
    pub claim: ClaimRef,
    /// The directory of a local-path volume; `None` for a Volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The nodes that have the data.
    pub nodes: BTreeSet<String>,
    /// Time of the deletion in Unix milliseconds.
    pub deleted_ms: u64,
    /// Time at which the data is erased, in RFC 3339.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub expires: String,
    /// The data does not give way when its space is needed. It is set for a day on data that a restore, a revert or an
    /// undeletion has replaced.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// The cluster's incarnation at the deletion.
    pub incarnation: String,
    /// The former PersistentVolume, without its identity and status.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub persistent_volume: Value,
    /// The former claim, without its identity and status.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub template: Value,
    /// An administrator's request to give the data to a claim. The leader removes one that it refuses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Undeletion>,
}

/// The claim that is to get kept data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Undeletion {
    /// Its namespace, which is created if it is missing.
    pub namespace: String,
    /// If set, the request ends once the namespace with this UID is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace_uid: Option<String>,
    /// Its name.
    pub name: String,
    /// UID of a bound claim of that name that may be deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
    /// Whether the pods of that claim may be deleted.
    pub delete_pods: bool,
}

/// The observed state of kept data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeletedClaimStatus {
    /// `Kept`, `Restoring` or `Erasing`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub state: String,
    /// Cause of a wait or of a refusal.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Reports by node name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<String, KeptCopy>,
}

/// One node's report on kept data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptCopy {
    /// The node has the data.
    pub is_present: bool,
    /// The node knows that it does not have the data. Neither is set while its disk is not mounted.
    pub is_absent: bool,
    /// The space that the data takes.
    pub used_bytes: u64,
    /// The part of it that the snapshots of an image take.
    pub snapshot_bytes: u64,
    /// The data is on the file system of the node's images.
    pub is_beside_images: bool,
    /// The node's disk needs the space.
    pub must_yield: bool,
    /// The reason that the node failed to erase the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl DeletedClaim {
    /// Annotation of a PersistentVolume, a StorageClass or `kube-system` with the period for which data is kept.
    pub const PERIOD_ANNOTATION: &str = "storage.engenho.io/keep-deleted-claims";
    /// Annotation of a PersistentVolume whose data a restore, a revert or an undeletion replaces.
    pub const REPLACED_ANNOTATION: &str = "storage.engenho.io/protect-kept-data";
    /// Annotation of a local-path PersistentVolume whose node leaves the directory to a DeletedClaim. It is set ahead of
    /// time, so that no order of deletions loses the data.
    pub const DIRECTORY_ANNOTATION: &str = "engenho.io/local-path-kept";
    /// Annotation of a DeletedClaim with the UID of its claim's namespace, if that is known.
    pub const NAMESPACE_ANNOTATION: &str = "storage.engenho.io/namespace-uid";
    /// The period of a new cluster.
    pub const PERIOD_MS_DEFAULT: u64 = DAY_MS;
    /// The state of data that can be brought back.
    pub const KEPT: &str = "Kept";
    /// The state of data that is being given to a claim.
    pub const RESTORING: &str = "Restoring";
    /// The state of data that is being erased.
    pub const ERASING: &str = "Erasing";
    /// Start of the message of protected data whose space is needed.
    pub const IN_THE_WAY: &str = "protected, although";

    /// Parses a period to milliseconds: a Go duration, whole days such as `7d`, `true` or `false`. At most a year.
    pub fn parse_period(text: &str) -> Option<u64> {
        let text = text.trim().to_ascii_lowercase();
        let period_ms = match (text.as_str(), text.strip_suffix('d')) {
            ("true" | "on" | "yes", _) => Self::PERIOD_MS_DEFAULT,
            ("false" | "off" | "no" | "0", _) => 0,
            (_, Some(days)) => days.parse::<u64>().ok()?.checked_mul(DAY_MS)?,
            (text, None) => u64::try_from(duration::parse(text)?).ok()? / 1_000_000,
        };
        (period_ms <= PERIOD_MS_MAX).then_some(period_ms)
    }

    /// Returns whether other data was put in its place on request. Otherwise its claim was deleted.
    pub fn was_replaced(&self) -> bool {
        !self.spec.persistent_volume["metadata"]["annotations"][Self::REPLACED_ANNOTATION].is_null()
    }

    /// Returns whether the data can no longer be brought back.
    pub fn is_erasing(&self) -> bool {
        self.status.state == Self::ERASING
    }

    /// Returns the indexes of `entries`, each given with its size, in the order in which they give way: always the oldest
    /// of the namespace that keeps the most. Protected data counts for its namespace, and comes last.
    pub fn yield_order(entries: &[(&Self, u64)]) -> Vec<usize> {
        let ages = entries.iter().enumerate();
        let ages = ages.map(|(index, (entry, _))| (entry.spec.protected, entry.spec.deleted_ms, index));
        let mut totals: BTreeMap<&str, u64> = BTreeMap::new();
        let mut ranks = BTreeSet::new();
        for (is_protected, deleted_ms, index) in BTreeSet::from_iter(ages).into_iter().rev() {
            let (entry, size) = entries[index];
            // The size that the namespace still keeps when this entry is its oldest.
            let total = totals.entry(&entry.spec.claim.namespace).or_default();
            *total = total.saturating_add(size);
            ranks.insert((is_protected, Reverse(*total), deleted_ms, index));
        }
        ranks.into_iter().map(|(.., index)| index).collect()
    }

    /// Returns whether the data stays only because it is protected.
    pub fn is_in_the_way(&self) -> bool {
        let is_needed = |node| self.status.nodes.get(node).is_some_and(|copy| copy.must_yield);
        self.spec.protected
            && !self.is_erasing()
            && (self.status.message.starts_with(Self::IN_THE_WAY) || self.spec.nodes.iter().any(is_needed))
    }

    /// Returns the former claim as `NAMESPACE/NAME`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.spec.claim.namespace, self.spec.claim.name)
    }

    /// Returns the name of the PersistentVolume that the data gets when it is brought back. A directory must keep its
    /// name. The former name of a Volume's PersistentVolume is in use after a revert.
    pub fn restored_name(&self) -> String {
        match self.spec.path {
            Some(_) => self.name().to_owned(),
            None => format!("pvc-{}", self.metadata.uid.as_deref().unwrap_or_default()),
        }
    }
}

/// A VolumeSnapshot that was deleted with its namespace, and whose data stays as long as that of its claim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeptSnapshot {
    /// Name of the VolumeSnapshot.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
}

impl Volume {
    /// Annotation of a Volume that only a [`DeletedClaim`] keeps.
    pub const KEPT_ANNOTATION: &str = "storage.engenho.io/kept";
    /// Annotation with the result of [`Self::kept_snapshots`] as JSON.
    pub const KEPT_SNAPSHOTS_ANNOTATION: &str = "storage.engenho.io/kept-snapshots";

    /// Returns whether this is the data of a deleted claim, which no operation waits for.
    pub fn is_kept(&self) -> bool {
        let annotations = self.metadata.annotations.as_ref();
        annotations.is_some_and(|all| all.contains_key(Self::KEPT_ANNOTATION))
    }

    /// Returns the snapshots that have lost their VolumeSnapshot with its namespace, by ID.
    pub fn kept_snapshots(&self) -> BTreeMap<String, KeptSnapshot> {
        let annotations = self.metadata.annotations.as_ref();
        let text = annotations.and_then(|all| all.get(Self::KEPT_SNAPSHOTS_ANNOTATION));
        text.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }
}
