//! The value of `--feature-gates`: its syntax, the gates that users may switch, and their dependencies.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::gate::Features;
use crate::table::Feature;
use crate::version::KubernetesVersion;

/// The gates that engenho honours in both positions, in every version that has them unlocked, but see
/// [`NEED_ROLES_OF_1_36`].
const SWITCHABLE: &[Feature] = &[
    Feature::AllowUnsafeMalformedObjectDeletion,
    Feature::AuthorizePodWebsocketUpgradeCreatePermission,
    Feature::CRDObservedGenerationTracking,
    Feature::ChangeContainerStatusOnKubeletRestart,
    Feature::ClearingNominatedNodeNameAfterBinding,
    Feature::ClusterTrustBundle,
    Feature::ClusterTrustBundleProjection,
    Feature::ComponentFlagz,
    Feature::ComponentStatusz,
    Feature::ConstrainedImpersonation,
    Feature::ContainerRestartRules,
    Feature::CustomCPUCFSQuotaPeriod,
    Feature::DRAConsumableCapacity,
    Feature::DRADeviceBindingConditions,
    Feature::DRADeviceTaintRules,
    Feature::DRADeviceTaints,
    Feature::DRAExtendedResource,
    Feature::DRAPartitionableDevices,
    Feature::DRAResourceClaimGranularStatusAuthorization,
    Feature::DeploymentReplicaSetTerminatingReplicas,
    Feature::EnvFiles,
    Feature::ExcludeAdmissionWebhookVirtualResources,
    Feature::ExtendWebSocketsToKubelet,
    Feature::HPAConfigurableTolerance,
    Feature::HPAGeneration,
    Feature::HPAScaleToZero,
    Feature::HostnameOverride,
    Feature::InPlacePodLevelResourcesVerticalScaling,
    Feature::InPlacePodVerticalScalingInitContainers,
    Feature::KubeletCrashLoopBackOffMax,
    Feature::KubeletEnsureSecretPulledImages,
    Feature::KubeletInUserNamespace,
    Feature::ManifestBasedAdmissionControlConfig,
    Feature::MaxUnavailableStatefulSet,
    Feature::MemoryQoS,
    Feature::MutableCSINodeAllocatableCount,
    Feature::MutablePodResourcesForSuspendedJobs,
    Feature::MutableSchedulingDirectivesForSuspendedJobs,
    Feature::NodeDeclaredFeatures,
    Feature::NominatedNodeNameForExpectation,
    Feature::PersistentVolumeClaimUnusedSinceTime,
    Feature::PodCertificateRequest,
    Feature::PodLevelResourcesFixDefaulting,
    Feature::PodLevelResourcesFixKubeletQOSClass,
    Feature::PodTopologyLabelsAdmission,
    Feature::PodsAPI,
    Feature::PreventStaticPodAPIReferences,
    Feature::RelaxedServiceNameValidation,
    Feature::ResourceHealthStatus,
    Feature::ResourceHealthStatusMessage,
    Feature::RestartAllContainersOnContainerExits,
    Feature::ServiceCIDRStatusFieldWiping,
    Feature::StorageCapacityScoring,
    Feature::StorageVersionMigrator,
    Feature::StrictIPCIDRValidation,
    Feature::VolumeLimitScaling,
    Feature::WatchListCompression,
];

/// The gates whose controllers need permissions that the bootstrap roles have only from 1.36.
const NEED_ROLES_OF_1_36: &[Feature] = &[
    Feature::ClusterTrustBundle,
    Feature::ClusterTrustBundleProjection,
    Feature::DRADeviceTaints,
    Feature::DRAExtendedResource,
    Feature::PodCertificateRequest,
    Feature::StorageVersionMigrator,
];

/// Upstream's dependencies between unlocked gates that can be on: the first of a pair needs the second.
const DEPENDENCIES: &[(Feature, Feature)] = &[
    (Feature::ClusterTrustBundleProjection, Feature::ClusterTrustBundle),
    (Feature::DRADeviceTaintRules, Feature::DRADeviceTaints),
    (Feature::ExtendWebSocketsToKubelet, Feature::NodeDeclaredFeatures),
    (
        Feature::InPlacePodLevelResourcesVerticalScaling,
        Feature::NodeDeclaredFeatures,
    ),
    (
        Feature::InPlacePodVerticalScalingInitContainers,
        Feature::NodeDeclaredFeatures,
    ),
    (Feature::ResourceHealthStatusMessage, Feature::ResourceHealthStatus),
    (
        Feature::RestartAllContainersOnContainerExits,
        Feature::ContainerRestartRules,
    ),
    (
        Feature::RestartAllContainersOnContainerExits,
        Feature::NodeDeclaredFeatures,
    ),
];

/// Error for a feature gate that cannot be set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GateError {
    #[error("{0:?} is not of the form NAME=true or NAME=false")]
    Syntax(String),
    #[error("unrecognized feature gate: {0}")]
    Unknown(String),
    #[error("feature gate {0} does not exist in Kubernetes {1}")]
    NotInVersion(Feature, KubernetesVersion),
    #[error("feature gate {0} is locked to {1} in Kubernetes {2}")]
    Locked(Feature, bool, KubernetesVersion),
    #[error("engenho cannot switch the feature gate {0}, which is {1} in Kubernetes {2}")]
    NotSwitchable(Feature, bool, KubernetesVersion),
    #[error("{0} is enabled, but depends on features that are disabled: [{1}]")]
    Dependency(Feature, Feature),
    #[error("feature gate {0} needs Kubernetes 1.36 or later: the bootstrap roles of {1} lack its permissions")]
    MissingRoles(Feature, KubernetesVersion),
    #[error("engenho cannot switch on the feature gate {0} in Kubernetes {1}, but it is on in {2}")]
    OnInLaterVersion(Feature, KubernetesVersion, KubernetesVersion),
}

/// Feature gates with the values that a user gave them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GateOverrides(BTreeMap<Feature, bool>);

impl GateOverrides {
    /// Returns the gates and their values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (Feature, bool)> {
        self.0.iter().map(|(feature, enabled)| (*feature, *enabled))
    }

    /// Returns the overrides of a cluster after its upgrade to `version`. Those that the version does not accept are
    /// dropped, and a gate that needs a disabled one is disabled too.
    #[must_use]
    pub fn carried_to(&self, version: KubernetesVersion) -> GateOverrides {
        let mut kept = self.clone();
        kept.0
            .retain(|feature, enabled| check(*feature, *enabled, version).is_ok());
        while let Err(GateError::Dependency(feature, _)) = Features::with_gates(version, &kept) {
            kept.0.insert(feature, false);
        }
        kept
    }
}

impl FromIterator<(Feature, bool)> for GateOverrides {
    fn from_iter<I: IntoIterator<Item = (Feature, bool)>>(gates: I) -> Self {
        Self(gates.into_iter().collect())
    }
}

impl FromStr for GateOverrides {
    type Err = GateError;

    /// Parses `A=true,B=false`. As in upstream, the last value of a gate counts.
    fn from_str(text: &str) -> Result<Self, GateError> {
        text.split(',')
            .filter(|pair| !pair.is_empty())
            .map(parse_pair)
            .collect()
    }
}

impl fmt::Display for GateOverrides {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<String> = self.iter().map(|(feature, on)| format!("{feature}={on}")).collect();
        f.write_str(&pairs.join(","))
    }
}

fn parse_pair(pair: &str) -> Result<(Feature, bool), GateError> {
    let (name, enabled) = match pair.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
        Some((name, "1" | "t" | "T" | "true" | "True" | "TRUE")) => (name, true),
        Some((name, "0" | "f" | "F" | "false" | "False" | "FALSE")) => (name, false),
        _ => return Err(GateError::Syntax(pair.to_owned())),
    };
    let feature = Feature::from_name(name).ok_or_else(|| GateError::Unknown(name.to_owned()))?;
    Ok((feature, enabled))
}

fn check(feature: Feature, enabled: bool, version: KubernetesVersion) -> Result<(), GateError> {
    match feature.spec(version) {
        None => Err(GateError::NotInVersion(feature, version)),
        Some(spec) if spec.default == enabled => Ok(()),
        Some(spec) if spec.locked => Err(GateError::Locked(feature, spec.default, version)),
        Some(_) if version < KubernetesVersion::V1_36 && NEED_ROLES_OF_1_36.contains(&feature) => {
            Err(GateError::MissingRoles(feature, version))
        }
        Some(_) if SWITCHABLE.contains(&feature) => Ok(()),
        // Image volumes work in every version, whatever upstream's default.
        Some(_) if enabled && feature == Feature::ImageVolume => Ok(()),
        Some(spec) => {
            let is_on_later =
                |later: &KubernetesVersion| *later > version && Features::for_version(*later).enabled(feature);
            Err(match KubernetesVersion::SERVED.iter().copied().find(is_on_later) {
                Some(later) if enabled => GateError::OnInLaterVersion(feature, version, later),
                _ => GateError::NotSwitchable(feature, spec.default, version),
            })
        }
    }
}

impl Features {
    /// Returns a version's defaults with a user's overrides, if engenho can honour all of them.
    pub fn with_gates(version: KubernetesVersion, gates: &GateOverrides) -> Result<Features, GateError> {
        let mut features = Features::for_version(version);
        for (feature, enabled) in gates.iter() {
            check(feature, enabled, version)?;
            features = features.with(feature, enabled);
        }
        for &(feature, needed) in DEPENDENCIES {
            if features.enabled(feature) && !features.enabled(needed) {
                return Err(GateError::Dependency(feature, needed));
            }
        }
        Ok(features)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NEW: KubernetesVersion = KubernetesVersion::V1_36;

    #[test]
    fn gates_that_cannot_be_honoured_are_refused() {
        let set = |version, text: &str| {
            text.parse::<GateOverrides>()
                .and_then(|gates| Features::with_gates(version, &gates))
        };
        for (version, text, expected) in [
            (NEW, "EnvFiles", "not of the form"),
            (
                KubernetesVersion::V1_34,
                "DRADeviceTaints=true",
                "needs Kubernetes 1.36",
            ),
            (
                KubernetesVersion::V1_34,
                "DRAExtendedResource=true",
                "needs Kubernetes 1.36",
            ),
            (
                KubernetesVersion::V1_34,
                "MutatingAdmissionPolicy=true",
                "it is on in 1.36",
            ),
            (NEW, "Teleport=true", "unrecognized feature gate: Teleport"),
            (NEW, "ImageMaximumGCAge=false", "locked to true"),
            (NEW, "CBORServingAndStorage=true", "cannot switch"),
            (NEW, "AllowServiceExternalIPs=false", "cannot switch"),
            (NEW, "StaleControllerConsistencyDaemonSet=false", "cannot switch"),
            (NEW, "StaleControllerConsistencyJob=false", "cannot switch"),
            (NEW, "StaleControllerConsistencyReplicaSet=false", "cannot switch"),
            (NEW, "StaleControllerConsistencyStatefulSet=false", "cannot switch"),
            (
                KubernetesVersion::V1_34,
                "AllowServiceExternalIPs=false",
                "cannot switch",
            ),
            (NEW, "ContainerRestartRules=false", "disabled: [ContainerRestartRules]"),
            (
                KubernetesVersion::V1_34,
                "ConstrainedImpersonation=true",
                "does not exist",
            ),
        ] {
            let error = set(version, text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        set(KubernetesVersion::V1_34, "ImageVolume=true").unwrap();
        assert_eq!(
            set(NEW, "DRAAdminAccess=true, CBORServingAndStorage=0,"),
            Ok(Features::for_version(NEW))
        );
    }

    #[test]
    fn upgrade_drops_locked_gates_and_disables_dependents() {
        let gates: GateOverrides = "ContainerRestartRules=false,NodeLogQuery=false".parse().unwrap();
        assert_eq!(
            gates.carried_to(NEW).to_string(),
            "ContainerRestartRules=false,RestartAllContainersOnContainerExits=false"
        );
        for (feature, needed) in DEPENDENCIES {
            assert!(
                SWITCHABLE.contains(feature) || !SWITCHABLE.contains(needed),
                "{feature}"
            );
        }
    }

    proptest! {
        #[test]
        fn overrides_round_trip_and_are_valid_after_an_upgrade(
            pairs in prop::collection::vec((prop::sample::select(Feature::ALL), any::<bool>()), 0..40),
        ) {
            let gates: GateOverrides = pairs.into_iter().collect();
            prop_assert!(Features::with_gates(NEW, &gates.carried_to(NEW)).is_ok());
            let parsed = gates.to_string().parse::<GateOverrides>();
            prop_assert_eq!(parsed, Ok(gates));
        }
    }
}
