//! Quota on extended resources that DRA devices provide.
//!
//! A pod can request a device by its class's `extendedResourceName`, by the class's implicit name or with a
//! ResourceClaim. Each way is charged under all these names, so that none bypasses a quota.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{fields, items, text};
use engenho_apimachinery::quantity::amounts::{Amounts, add};
use engenho_features::{Feature, Features, KubernetesVersion};
use serde_json::Value;

use crate::Lookup;
use crate::amounts::growth;
use crate::meta::{annotation, name};
use crate::pod_resources::{List, effective};

/// Prefix of the quota names for requests.
pub(super) const REQUESTS: &str = "requests.";
/// Follows a DeviceClass name in the quota name for devices of that class.
pub(super) const DEVICES: &str = ".deviceclass.resource.k8s.io/devices";
/// Precedes a DeviceClass name in its implicit extended resource name.
const IMPLICIT: &str = "deviceclass.resource.kubernetes.io/";
/// Marks the claim that the scheduler creates for a pod's extended resources.
const GENERATED: &str = "resource.kubernetes.io/extended-resource-claim";
const GROUP: &str = "resource.k8s.io";

/// The state that the usage of extended resources in one namespace depends on.
#[derive(Debug, Clone, PartialEq)]
pub struct ExtendedResources {
    features: Features,
    /// The `extendedResourceName`, or an empty string, by DeviceClass. `None` if claims are not charged.
    classes: Option<BTreeMap<String, String>>,
    /// The requests that are already charged to a pod, by the name of its generated claim.
    charged: BTreeMap<String, Amounts>,
}

impl ExtendedResources {
    /// Returns a state that is sufficient for every kind but ResourceClaims.
    pub fn new(features: Features) -> Self {
        Self {
            features,
            classes: None,
            charged: BTreeMap::new(),
        }
    }

    /// Reads the state for quotas of one namespace. `admitted` is a claim that is being written. Nothing is read unless
    /// a quota limits an extended resource.
    ///
    /// # Errors
    /// A lookup failed.
    pub fn load<L: Lookup>(
        features: Features,
        quotas: &[Value],
        admitted: Option<&Value>,
        lookup: &L,
    ) -> Result<Self, L::Error> {
        let mut state = Self::new(features);
        let enabled = features.enabled(Feature::DRAExtendedResource);
        let Some(quota) = quotas.iter().find(|quota| enabled && limits_extended(quota)) else {
            return Ok(state);
        };
        let namespace = text(&quota["metadata"]["namespace"]);
        let classes = lookup.list(GROUP, "deviceclasses", "")?;
        let names = |class: &Value| {
            (
                name(class).to_owned(),
                text(&class["spec"]["extendedResourceName"]).to_owned(),
            )
        };
        state.classes = Some(classes.iter().map(names).collect());

        let stored = lookup.list(GROUP, "resourceclaims", namespace)?;
        let mut claims: Vec<&Value> = stored.iter().chain(admitted).collect();
        claims.sort_by_key(|&claim| (text(&claim["metadata"]["creationTimestamp"]), name(claim)));
        let mut owners = BTreeSet::new();
        for claim in claims {
            let Some(owner) = owning_pod(claim) else { continue };
            let is_oldest = owners.insert(text(&owner["uid"]));
            if admitted.is_some_and(|admitted| name(admitted) != name(claim)) {
                continue;
            }
            let Some(pod) = lookup.get("", "pods", namespace, text(&owner["name"]))? else {
                continue;
            };
            // Only one claim of a pod is discounted: the one in its status, or else the oldest.
            let named = pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"].as_str();
            if pod["metadata"]["uid"] == owner["uid"]
                && named.map_or(is_oldest, |named| named == name(claim))
                && !matches!(text(&pod["status"]["phase"]), "Failed" | "Succeeded")
            {
                state
                    .charged
                    .insert(name(claim).to_owned(), effective(&pod, List::Requests));
            }
        }
        Ok(state)
    }

    /// Returns true if a change of a DeviceClass can change the usage.
    pub fn depends_on_classes(&self) -> bool {
        self.classes.is_some()
    }

    /// Returns true for the implicit resource name of a DeviceClass, if pods are charged for those.
    pub(super) fn is_implicit(&self, resource: &str) -> bool {
        self.features.version() >= KubernetesVersion::V1_36 && resource.starts_with(IMPLICIT)
    }

    /// Returns true if claims are charged for an extended resource.
    pub(super) fn is_provided(&self, resource: &str) -> bool {
        let Some(classes) = &self.classes else { return false };
        match resource.strip_prefix(IMPLICIT) {
            Some(class) => classes.contains_key(class),
            None => !resource.is_empty() && classes.values().any(|explicit| explicit == resource),
        }
    }

    /// Adds a claim's usage of extended resources to its usage by class.
    pub(super) fn extend(&self, claim: &Value, mut used: Amounts) -> Amounts {
        let Some(classes) = &self.classes else { return used };
        let mut requests = Amounts::new();
        for (quota_name, count) in &used {
            let Some(class) = quota_name.strip_suffix(DEVICES) else {
                continue;
            };
            requests.insert(format!("{IMPLICIT}{class}"), *count);
            if let Some(explicit) = classes.get(class).filter(|explicit| !explicit.is_empty()) {
                add(&mut requests, &Amounts::from([(explicit.clone(), *count)]));
            }
        }
        if let Some(charged) = self.charged.get(name(claim)).filter(|_| owning_pod(claim).is_some()) {
            requests = growth(&requests, charged);
        }
        for (resource, count) in requests {
            used.insert(format!("{REQUESTS}{resource}"), count);
        }
        used
    }
}

fn limits_extended(quota: &Value) -> bool {
    let mut limits = fields(&quota["spec"]["hard"]).chain(fields(&quota["status"]["hard"]));
    limits.any(|(resource, _)| resource.starts_with(REQUESTS) && resource.contains('/'))
}

/// Returns the owner reference of a claim that was generated for a pod's extended resources.
fn owning_pod(claim: &Value) -> Option<&Value> {
    let owners = items(&claim["metadata"]["ownerReferences"]);
    let owner = owners.iter().find(|owner| owner["controller"] == true)?;
    (annotation(claim, GENERATED) == Some("true") && owner["kind"] == "Pod" && owner["apiVersion"] == "v1")
        .then_some(owner)
}
