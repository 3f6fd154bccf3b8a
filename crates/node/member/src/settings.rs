//! Cluster-wide Kubernetes settings: the version, the feature gates, the DNS domain and the service account issuer.
//!
//! They are recorded in the chain, so every member has them on disk with its membership view, and so has every snapshot.
//! A cluster that was created below format level 5 records nothing until it leaves 1.34.

use anyhow::{Context, Result, bail, ensure};
use engenho_features::{Feature, Features, GateOverrides, KubernetesVersion};
use revoada::MembershipView;
use revoada_core::chain::{ApplicationConfig, Block};
use revoada_core::format;

use crate::keys::ISSUER;

/// Default DNS domain of a cluster.
pub const DEFAULT_DOMAIN: &str = "cluster.local";

// Names of the settings, both in blocks and as flags.
const DOMAIN_KEY: &str = "cluster-domain";
const ISSUER_KEY: &str = "service-account-issuer";
const GATES_KEY: &str = "feature-gates";
/// In the block of an upgrade: the version before it.
const UPGRADED_FROM_KEY: &str = "upgraded-from";

/// Returns the versions that this build serves, for messages.
pub fn served_versions() -> String {
    let describe = |version: &KubernetesVersion| match version.is_preview() {
        true => format!("{version} (preview)"),
        false => version.to_string(),
    };
    Vec::from_iter(KubernetesVersion::SERVED.iter().map(describe)).join(", ")
}

/// Parses a version that this build serves: a minor version, or the patch release that it reports.
pub fn parse_version(text: &str) -> Result<KubernetesVersion> {
    let release = text.split_once("+engenho").map_or(text, |(release, _)| release);
    let number = release.strip_prefix('v').unwrap_or(release);
    let version = KubernetesVersion::SERVED
        .iter()
        .copied()
        .find(|version| version.to_string() == number || version.release().strip_prefix('v') == Some(number));
    version.with_context(|| {
        format!(
            "this engenho does not serve Kubernetes {text}: choose one of {}",
            served_versions()
        )
    })
}

/// Returns the version with this minor number, if this build serves it.
pub fn served(minor: u32) -> Option<KubernetesVersion> {
    KubernetesVersion::SERVED
        .iter()
        .copied()
        .find(|version| version.minor() == minor)
}

/// Returns the minor number of a cluster's version, which this build may not serve.
pub fn minor_version(view: &MembershipView) -> u32 {
    view.state()
        .application()
        .map_or(Features::UNRECORDED.version().minor(), |config| config.version)
}

/// Fails unless a new cluster can have this format level.
pub fn check_new_level(level: u32) -> Result<()> {
    ensure!(
        format::has_base(level),
        "--format-level {level} would admit members older than engenho 0.4.0, which this release does not run beside: \
         remove it, or give {} to admit 0.4.0",
        format::BASE
    );
    Ok(())
}

/// Returns whether a cluster was created at format level 5 or higher, given the first settings in its chain.
pub(crate) fn is_from_creation(first: Option<&ApplicationConfig>) -> bool {
    first.is_some_and(|first| !first.settings.contains_key(UPGRADED_FROM_KEY))
}

/// The settings of a cluster. The default is that of a cluster that records none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The version, with `gates` applied.
    pub features: Features,
    /// The feature gates that the operator has set.
    pub gates: GateOverrides,
    /// DNS domain of Services and pods.
    pub domain: String,
    /// Issuer and default audience of service account tokens.
    pub issuer: String,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            features: Features::UNRECORDED,
            gates: GateOverrides::default(),
            domain: DEFAULT_DOMAIN.to_owned(),
            issuer: ISSUER.to_owned(),
        }
    }
}

impl ClusterSettings {
    /// Returns a cluster's current settings. Fails if this build cannot serve them.
    pub fn of(view: &MembershipView) -> Result<Self> {
        view.state()
            .application()
            .map_or_else(|| Ok(Self::default()), Self::decode)
    }

    fn decode(config: &ApplicationConfig) -> Result<Self> {
        let Some(version) = served(config.version) else {
            bail!(
                "the cluster is at Kubernetes 1.{}, and this engenho serves {}: install a release that serves it",
                config.version,
                served_versions()
            );
        };
        let mut settings = Self {
            features: Features::for_version(version),
            ..Self::default()
        };
        for (name, value) in &config.settings {
            let unsupported =
                || format!("this engenho does not support the cluster's {name} {value}: install a newer release");
            match name.as_str() {
                DOMAIN_KEY => settings.domain.clone_from(value),
                ISSUER_KEY => settings.issuer.clone_from(value),
                GATES_KEY => {
                    settings.gates = value.parse::<GateOverrides>().ok().with_context(unsupported)?;
                    settings.features = Features::with_gates(version, &settings.gates)
                        .ok()
                        .with_context(unsupported)?;
                }
                UPGRADED_FROM_KEY => {}
                _ => bail!(unsupported()),
            }
        }
        Ok(settings)
    }

    /// Returns the content of the block that records these settings. `upgraded_from` is `None` for a new cluster.
    pub fn encode(&self, upgraded_from: Option<KubernetesVersion>) -> ApplicationConfig {
        let settings = [
            (DOMAIN_KEY, self.domain.clone()),
            (ISSUER_KEY, self.issuer.clone()),
            (GATES_KEY, self.gates.to_string()),
            (
                UPGRADED_FROM_KEY,
                upgraded_from.map(|from| from.to_string()).unwrap_or_default(),
            ),
        ];
        let settings = settings.into_iter().filter(|(_, value)| !value.is_empty());
        ApplicationConfig {
            version: self.features.version().minor(),
            settings: settings.map(|(name, value)| (name.to_owned(), value)).collect(),
        }
    }

    /// Returns the settings after an upgrade to `version`.
    pub fn upgraded(&self, version: KubernetesVersion) -> Result<Self> {
        let current = self.features.version();
        ensure!(
            version >= current,
            "the cluster is at Kubernetes {current}, which cannot be lowered to {version}: restore a snapshot of {version}"
        );
        let gates = self.gates.carried_to(version);
        Ok(Self {
            features: Features::with_gates(version, &gates)?,
            gates,
            ..self.clone()
        })
    }
}

/// The gates that release 0.4.0 cannot switch.
const GATES_OF_LEVEL_7: &[Feature] = &[
    Feature::AllowUnsafeMalformedObjectDeletion,
    Feature::ClusterTrustBundle,
    Feature::ClusterTrustBundleProjection,
    Feature::DRADeviceTaintRules,
    Feature::ExcludeAdmissionWebhookVirtualResources,
    Feature::HPAGeneration,
    Feature::HPAScaleToZero,
    Feature::KubeletInUserNamespace,
    Feature::ManifestBasedAdmissionControlConfig,
    Feature::MaxUnavailableStatefulSet,
    Feature::MemoryQoS,
    Feature::PersistentVolumeClaimUnusedSinceTime,
    Feature::PodCertificateRequest,
    Feature::PodLevelResourcesFixDefaulting,
    Feature::PodLevelResourcesFixKubeletQOSClass,
    Feature::PodsAPI,
    Feature::StorageCapacityScoring,
    Feature::StorageVersionMigrator,
    Feature::VolumeLimitScaling,
    Feature::WatchListCompression,
];

/// The settings in a member's flags. Those that it leaves out are inherited from the cluster.
#[derive(Debug, Clone, Default)]
pub struct RequestedSettings {
    /// `--kubernetes-version`
    pub version: Option<KubernetesVersion>,
    /// `--feature-gates`
    pub gates: GateOverrides,
    /// `--cluster-domain`
    pub domain: Option<String>,
    /// `--service-account-issuer`
    pub issuer: Option<String>,
}

impl RequestedSettings {
    /// Reads the settings from `flag`, which returns the text of a flag, or an empty one if it is not set.
    pub fn from_flags(flag: impl Fn(&str) -> String) -> Result<Self> {
        let given = |name: &str| Some(flag(name)).filter(|text| !text.is_empty());
        Ok(Self {
            version: given("kubernetes-version").as_deref().map(parse_version).transpose()?,
            gates: flag(GATES_KEY).parse()?,
            domain: given(DOMAIN_KEY),
            issuer: given(ISSUER_KEY),
        })
    }

    /// Returns the settings of a cluster that is created at format level `level`.
    pub fn for_new_cluster(&self, level: u32) -> Result<ClusterSettings> {
        check_new_level(level)?;
        if !revoada_core::format::has_custody(level)
            && let Some((gate, _)) = self.gates.iter().find(|(gate, _)| GATES_OF_LEVEL_7.contains(gate))
        {
            bail!(
                "the feature gate {gate:?} needs format level 7, and cannot be set after `engenho upgrade finalize`: \
                 remove it or --format-level"
            );
        }
        let defaults = ClusterSettings::default();
        let version = self.version.unwrap_or(KubernetesVersion::DEFAULT);
        let features = match Features::with_gates(version, &self.gates) {
            Ok(features) => features,
            Err(error) => bail!("{error}: correct --feature-gates"),
        };
        Ok(ClusterSettings {
            features,
            gates: self.gates.clone(),
            domain: self.domain.clone().unwrap_or(defaults.domain),
            issuer: self.issuer.clone().unwrap_or(defaults.issuer),
        })
    }

    /// Checks that this build serves the cluster with these blocks, and that no flag conflicts with it. A value that
    /// held before an upgrade is no conflict, because it stays in configuration files.
    pub fn check(&self, blocks: &[Block]) -> Result<()> {
        self.check_history(&Vec::from_iter(blocks.iter().filter_map(Block::application)))
    }

    fn check_history(&self, history: &[&ApplicationConfig]) -> Result<()> {
        let current = history
            .last()
            .copied()
            .map(ClusterSettings::decode)
            .transpose()?
            .unwrap_or_default();
        let mut held: Vec<Features> = history
            .iter()
            .filter_map(|config| Some(ClusterSettings::decode(config).ok()?.features))
            .collect();
        if !is_from_creation(history.first().copied()) {
            held.push(Features::UNRECORDED);
        }
        if let Some(version) = self.version {
            ensure!(
                held.iter().any(|features| features.version() == version),
                "--kubernetes-version is {version}, but the cluster is at {}, and only `engenho upgrade kubernetes` raises \
                 that: remove the setting",
                current.features.version()
            );
        }
        for (name, wanted, value) in [
            (DOMAIN_KEY, &self.domain, &current.domain),
            (ISSUER_KEY, &self.issuer, &current.issuer),
        ] {
            let wanted = wanted.as_ref().unwrap_or(value);
            ensure!(
                wanted == value,
                "--{name} is {wanted}, but the cluster was created with {value}: remove the setting"
            );
        }
        for (gate, wanted) in self.gates.iter() {
            ensure!(
                held.iter().any(|features| features.enabled(gate) == wanted),
                "--{GATES_KEY} has {gate}={wanted}, but the cluster was created with {gate}={}: remove the setting",
                !wanted
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(name: &str, value: &str) -> RequestedSettings {
        RequestedSettings::from_flags(|flag| String::from(if flag == name { value } else { "" })).unwrap()
    }

    #[test]
    fn settings_need_the_base_level_and_survive_an_upgrade() {
        let refusal = RequestedSettings::default().for_new_cluster(5).unwrap_err();
        assert!(refusal.to_string().contains("remove it, or give 6"), "{refusal}");
        for (name, value) in [
            ("kubernetes-version", "1.36"),
            (DOMAIN_KEY, "example.test"),
            (ISSUER_KEY, "https://example.test"),
            (GATES_KEY, "ContainerRestartRules=true"),
        ] {
            let flags = requested(name, value);
            assert!(flags.check_history(&[]).unwrap_err().to_string().contains(name));
            let settings = flags
                .for_new_cluster(format::BASE)
                .unwrap()
                .upgraded(KubernetesVersion::V1_36)
                .unwrap();
            assert_eq!(ClusterSettings::decode(&settings.encode(None)).unwrap(), settings);
            flags.check_history(&[&settings.encode(None)]).unwrap();
        }
    }

    #[test]
    fn upgraded_cluster_differs_from_a_new_one() {
        let settings = ClusterSettings::default();
        assert!(is_from_creation(Some(&settings.encode(None))));
        assert!(!is_from_creation(Some(
            &settings.encode(Some(KubernetesVersion::V1_34))
        )));
        assert!(!is_from_creation(None));
    }

    #[test]
    fn values_from_before_an_upgrade_are_no_conflict() {
        let new = ClusterSettings::default().upgraded(KubernetesVersion::V1_36).unwrap();
        assert!(new.upgraded(KubernetesVersion::V1_34).is_err());
        for flags in [
            requested("kubernetes-version", "1.34"),
            requested(GATES_KEY, "EnvFiles=false"),
        ] {
            flags
                .check_history(&[&new.encode(Some(KubernetesVersion::V1_34))])
                .unwrap();
            assert!(flags.check_history(&[&new.encode(None)]).is_err());
        }
    }

    #[test]
    fn unserved_version_and_unknown_setting_are_refused() {
        for (version, expected) in [(99, "is at Kubernetes 1.99"), (36, "the cluster's colour red")] {
            let config = ApplicationConfig {
                version,
                settings: [("colour".to_owned(), "red".to_owned())].into(),
            };
            let error = RequestedSettings::default().check_history(&[&config]).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn reported_release_names_its_version() {
        let release = KubernetesVersion::V1_36.release();
        let of_node = format!("{release}+engenho0.2.0");
        for text in ["1.36", "v1.36", release, &release[1..], of_node.as_str()] {
            assert_eq!(parse_version(text).unwrap(), KubernetesVersion::V1_36);
        }
        for text in ["1.35", "1.36.99", "vv1.36", ""] {
            assert!(parse_version(text).is_err(), "{text}");
        }
    }

    #[test]
    fn gate_that_0_4_0_cannot_switch_needs_level_7() {
        let with = |gates: &str| RequestedSettings {
            gates: gates.parse().unwrap(),
            ..RequestedSettings::default()
        };
        let error = with("HPAScaleToZero=true").for_new_cluster(6).unwrap_err();
        assert!(error.to_string().contains("HPAScaleToZero needs format level 7"));
        with("HPAScaleToZero=true").for_new_cluster(7).unwrap();
        with("EnvFiles=false").for_new_cluster(6).unwrap();
    }
}
