//! The facts about both clusters that the caller supplies.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::Value;

/// A resource that can be listed, in the version in which it is read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resource {
    /// The API group, which is empty for the core group.
    pub group: String,
    /// The API version, without the group.
    pub version: String,
    /// The name in paths.
    pub plural: String,
    /// The kind of its objects.
    pub kind: String,
    /// True if its objects are in namespaces.
    pub namespaced: bool,
}

impl Resource {
    /// Returns the name that kubectl uses, such as `deployments.apps`.
    pub fn name(&self) -> String {
        match self.group.as_str() {
            "" => self.plural.clone(),
            group => format!("{}.{group}", self.plural),
        }
    }

    /// Returns the `apiVersion` of its objects.
    pub fn api_version(&self) -> String {
        match self.group.as_str() {
            "" => self.version.clone(),
            group => format!("{group}/{}", self.version),
        }
    }

    pub(crate) fn group_kind(&self) -> (&str, &str) {
        (&self.group, &self.kind)
    }
}

/// The version and discovery of the cluster that is read.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The `gitVersion` of `/version`.
    pub version: String,
    /// The resources with the verb `list`, in all versions, with the preferred version of each group first.
    pub resources: Vec<Resource>,
    /// The group versions whose discovery failed, as `GROUP/VERSION`.
    pub unavailable: Vec<String>,
}

/// The cluster that receives an import.
#[derive(Clone, Debug)]
pub struct Target {
    /// The Kubernetes version, such as `1.36` or `v1.36.0`.
    pub version: String,
    /// The Service ranges, with the primary one first.
    pub service_cidrs: Vec<String>,
    /// The pod ranges. Empty if unknown.
    pub pod_cidrs: Vec<String>,
    /// The range of node ports.
    pub node_ports: RangeInclusive<u16>,
    /// The cluster's DNS domain.
    pub domain: String,
    /// The Node objects.
    pub nodes: Vec<Value>,
}

/// The gateway's check of an Ingress's annotations. It returns warnings, and errors for which it refuses the Ingress.
pub type AnnotationCheck = fn(&BTreeMap<String, String>) -> Vec<Result<String, String>>;

/// Returns what replaces a flag of k3s, by its name without the leading hyphens.
pub type FlagAdvice = fn(&str) -> Option<&'static str>;

/// An import's inputs from the user, this machine and engenho's other parts.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The source's time zone, if the user has named it.
    pub time_zone: Option<String>,
    /// This machine's time zone, if it has a name.
    pub host_time_zone: Option<String>,
    /// This machine's boot ID.
    pub boot_id: String,
    /// The values of the target's cluster settings.
    pub stored_settings: BTreeMap<String, String>,
    /// The command line's advice on k3s's flags.
    pub k3s_advice: Option<FlagAdvice>,
    /// Returns whether a CronJob can have a time zone.
    pub is_time_zone: Option<fn(&str) -> bool>,
    /// Returns the JSON in Helm's record of a release.
    pub decode_release: Option<fn(&Value) -> Option<String>>,
}
