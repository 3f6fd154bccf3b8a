//! Built-in kinds that are served only while their feature gate is on.
//!
//! Before such a kind is stable, a cluster serves upstream's beta version. It is declared and stored as `v1` all the
//! same, so its objects need no migration, and controllers use one type in every Kubernetes version.

use engenho_features::{Feature, Features, KubernetesVersion};

use crate::embedded::{self, VERSIONS};

/// The version in which gated kinds are declared and stored.
pub const STABLE: &str = "v1";

/// A kind behind a feature gate.
#[derive(Debug)]
pub struct GatedKind {
    pub gate: Feature,
    pub group: &'static str,
    pub plural: &'static str,
    /// The API version that is served before [`GatedKind::stable_since`].
    pub beta: &'static str,
    pub stable_since: KubernetesVersion,
    /// Fields of `spec` that only the beta version has.
    pub beta_fields: &'static [&'static str],
}

/// All gated kinds.
pub const KINDS: &[GatedKind] = &[
    GatedKind {
        gate: Feature::ClusterTrustBundle,
        group: "certificates.k8s.io",
        plural: "clustertrustbundles",
        beta: "v1beta1",
        stable_since: KubernetesVersion::V1_37,
        beta_fields: &[],
    },
    GatedKind {
        gate: Feature::PodCertificateRequest,
        group: "certificates.k8s.io",
        plural: "podcertificaterequests",
        beta: "v1beta1",
        stable_since: KubernetesVersion::V1_37,
        beta_fields: &["pkixPublicKey", "proofOfPossession"],
    },
    GatedKind {
        gate: Feature::DRADeviceTaintRules,
        group: "resource.k8s.io",
        plural: "devicetaintrules",
        beta: "v1beta2",
        stable_since: KubernetesVersion::V1_37,
        beta_fields: &[],
    },
    GatedKind {
        gate: Feature::StorageVersionMigrator,
        group: "storagemigration.k8s.io",
        plural: "storageversionmigrations",
        beta: "v1beta1",
        stable_since: KubernetesVersion::V1_37,
        beta_fields: &[],
    },
];

impl GatedKind {
    /// Returns the API version that a Kubernetes version serves, without the group.
    pub fn served_version(&self, kubernetes: KubernetesVersion) -> &'static str {
        if kubernetes < self.stable_since {
            self.beta
        } else {
            STABLE
        }
    }
}

/// Returns the gated kind with this group and plural name.
#[inline]
pub fn find(group: &str, plural: &str) -> Option<&'static GatedKind> {
    KINDS.iter().find(|kind| kind.plural == plural && kind.group == group)
}

/// Number of combinations of a Kubernetes version and the gates of [`KINDS`].
pub const SELECTIONS: usize = VERSIONS << KINDS.len();

/// Returns an index below [`SELECTIONS`], for caching what depends on the served kinds.
pub fn selection(features: Features) -> usize {
    let version = embedded::slot(features.version());
    KINDS.iter().fold(version, |index, kind| {
        index << 1 | usize::from(features.enabled(kind.gate))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Catalog;

    #[test]
    fn gate_selects_its_kind_in_the_version_that_upstream_serves() {
        for kubernetes in [KubernetesVersion::V1_36, KubernetesVersion::V1_37] {
            let defaults = Features::for_version(kubernetes);
            for kind in KINDS {
                let off = Catalog::for_features(defaults.with(kind.gate, false));
                let on = Catalog::for_features(defaults.with(kind.gate, true));
                assert!(off.preferred(kind.group, kind.plural).is_none());
                assert_eq!(on.resources().count(), off.resources().count() + 1);
                let resource = on.preferred(kind.group, kind.plural).unwrap();
                assert_eq!(resource.version, kind.served_version(kubernetes));
                assert_eq!(resource.storage_group_version(), (kind.group, STABLE));
            }
        }
    }

    #[test]
    fn beta_versions_are_not_discovered_by_default() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_36);
        assert!(catalog.group("storagemigration.k8s.io").is_none());
        assert_eq!(catalog.group("certificates.k8s.io").unwrap().versions, [STABLE]);
    }

    #[test]
    fn beta_fields_are_all_that_the_stable_spec_lacks() {
        for kind in KINDS {
            let fields = |kubernetes| -> Vec<&str> {
                let catalog = Catalog::for_features(Features::for_version(kubernetes).with(kind.gate, true));
                let schema = catalog.preferred(kind.group, kind.plural).unwrap().builtin_schema();
                let spec = schema.unwrap().property("spec").unwrap();
                spec.properties().map(|(name, _)| name).collect()
            };
            let stable = fields(kind.stable_since);
            let mut dropped = fields(KubernetesVersion::V1_36);
            dropped.retain(|name| !stable.contains(name));
            assert_eq!(dropped, kind.beta_fields);
        }
    }
}
