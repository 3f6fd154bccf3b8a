//! API warnings (`Warning` response headers) for objects that are accepted but deprecated or probably wrong. Pure
//! functions over JSON. The messages and their order match upstream's. The API server itself warns about
//! deprecated kinds and versions.

mod addresses;
mod admission;
mod amounts;
mod cluster;
mod custom;
mod keys;
mod labels;
mod network;
mod owners;
mod pod;
mod pod_failover;
mod secret;
mod storage;
mod workloads;

#[cfg(test)]
mod properties;

use std::collections::BTreeSet;

use engenho_catalog::declarations::{self, Declared};
use engenho_catalog::declared;
use engenho_features::Features;
use serde_json::Value;

pub use self::pod::apparmor::profile as apparmor_profile;

/// The warnings of one kind.
struct Warnings {
    create: Option<fn(&Value, Features) -> Vec<String>>,
    /// Takes the new object, then the stored one.
    update: Option<fn(&Value, &Value, Features) -> Vec<String>>,
    /// The subresources that warn, by name.
    subresources: &'static [(&'static str, fn(&Value) -> Vec<String>)],
}

impl Warnings {
    const NONE: Self = Self {
        create: None,
        update: None,
        subresources: &[],
    };

    /// The warnings of every kind in `admissionregistration.k8s.io`.
    const ADMISSION: Self = Self {
        create: Some(admission::configuration),
        update: Some(|new, _, features| admission::configuration(new, features)),
        subresources: &[],
    };
}

/// The `warnings` field of each kind's declaration.
const WARNINGS: Declared<Warnings> = declared!(warnings);

/// Returns the warnings of a kind. One that is not built in has none.
fn of(group: &str, version: &str, plural: &str) -> &'static Warnings {
    declarations::find(WARNINGS, group, version, plural).unwrap_or(&Warnings::NONE)
}

/// The warnings of one Kubernetes version and its feature gates.
#[derive(Debug, Clone, Copy)]
pub struct Warner {
    features: Features,
}

#[cfg(test)]
const V1_34: Warner = Warner {
    features: Features::V1_34,
};

impl Warner {
    /// Returns the warnings of a cluster with these feature gates.
    pub fn new(features: Features) -> Self {
        Self { features }
    }

    /// Returns the warnings for a create. The object must already be defaulted and admitted.
    pub fn create(&self, group: &str, version: &str, plural: &str, object: &Value) -> Vec<String> {
        let rules = of(group, version, plural).create;
        let mut warnings = rules.map_or_else(Vec::new, |rules| unique(rules(object, self.features)));
        warnings.extend(pod_failover::switch(object));
        warnings
    }

    /// Returns the warnings for an update. Kinds that warn only on a spec change detect it by comparing generations.
    pub fn update(&self, group: &str, version: &str, plural: &str, new: &Value, old: &Value) -> Vec<String> {
        let rules = of(group, version, plural).update;
        let mut warnings = rules.map_or_else(Vec::new, |rules| unique(rules(new, old, self.features)));
        warnings.extend(pod_failover::switch(new));
        warnings
    }

    /// Returns the warnings for an update through a subresource.
    pub fn update_subresource(
        &self,
        group: &str,
        version: &str,
        plural: &str,
        subresource: &str,
        new: &Value,
        _old: &Value,
    ) -> Vec<String> {
        let mut subresources = of(group, version, plural).subresources.iter();
        let found = subresources.find(|(name, _)| *name == subresource);
        found.map_or_else(Vec::new, |(_, rules)| unique(rules(new)))
    }
}

/// Returns the warnings for a create or update of a custom resource.
pub fn custom_resource(new: &Value, old: Option<&Value>) -> Vec<String> {
    unique(custom::resource(new, old.unwrap_or(&Value::Null)))
}

/// Removes duplicate owner references from an object of any kind and returns the warning, if any. The API server calls
/// this before and after mutating admission on create and update, and only after it on patch.
pub fn dedup_owner_references(object: &mut Value, after_admission: bool) -> Option<String> {
    owners::dedup(object, after_admission)
}

/// Removes duplicate warnings, keeping the order.
fn unique(mut warnings: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    warnings.retain(|warning| seen.insert(warning.clone()));
    warnings
}

#[cfg(test)]
mod tests {
    use engenho_features::{Features, KubernetesVersion};
    use serde_json::json;

    use super::{V1_34, Warner};

    #[test]
    fn warnings_of_1_36_are_absent_in_1_34() {
        let warner = Warner::new(Features::for_version(KubernetesVersion::V1_36));
        for (group, plural, spec, start) in [
            (
                "",
                "services",
                json!({"externalIPs": ["192.0.2.1"]}),
                "spec.externalIPs is deprecated",
            ),
            (
                "",
                "services",
                json!({"trafficDistribution": "PreferClose"}),
                "spec.trafficDistribution",
            ),
            (
                "",
                "resourcequotas",
                json!({"hard": {"cpu": "2", "limits.cpu": "1"}}),
                "ResourceQuota cpu (2) should be less than limits.cpu (1)",
            ),
            (
                "storage.k8s.io",
                "csidrivers",
                json!({"tokenRequests": [{"audience": "a"}]}),
                "spec.serviceAccountTokenInSecrets is unset",
            ),
            (
                "resource.k8s.io",
                "resourceslices",
                json!({"driver": "A.example.com"}),
                "spec.driver",
            ),
        ] {
            let object = json!({"spec": spec});
            assert!(V1_34.create(group, "v1", plural, &object).is_empty(), "{start}");
            let warnings = warner.create(group, "v1", plural, &object);
            assert!(warnings.len() == 1 && warnings[0].starts_with(start), "{warnings:?}");
        }
    }
}
