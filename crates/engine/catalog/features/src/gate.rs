//! The state of feature gates in a Kubernetes version.

use std::fmt;

use crate::table::Feature;
use crate::version::KubernetesVersion;

/// The maturity of a feature gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Alpha,
    Beta,
    /// Generally available (GA).
    Stable,
    Deprecated,
    /// Upstream has deleted the gate. It stays locked to its last default, so a graduated feature stays on.
    Removed,
}

/// The state of a feature gate in one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureSpec {
    pub stage: Stage,
    /// Whether the gate is on by default.
    pub default: bool,
    /// Whether upstream refuses to change the default.
    pub locked: bool,
}

/// Defines [`Feature`] from rows of the form `Name [VERSION Stage default locked, ...]`.
macro_rules! features {
    ($($name:ident [$($version:ident $stage:ident $default:literal $locked:literal),+])+) => {
        /// An upstream feature gate of any known version.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Feature {
            $($name,)+
        }

        impl Feature {
            /// All gates, sorted by name.
            pub const ALL: &'static [Feature] = &[$(Feature::$name,)+];

            /// Returns upstream's name of the gate.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Feature::$name => stringify!($name),)+
                }
            }

            pub(crate) fn specs(self) -> &'static [($crate::KubernetesVersion, $crate::FeatureSpec)] {
                match self {
                    $(Feature::$name => &[$((
                        $crate::KubernetesVersion::$version,
                        $crate::FeatureSpec { stage: $crate::Stage::$stage, default: $default, locked: $locked },
                    ),)+],)+
                }
            }
        }
    };
}
pub(crate) use features;

impl Feature {
    /// Returns the gate with this name.
    pub fn from_name(name: &str) -> Option<Feature> {
        Feature::ALL.iter().copied().find(|feature| feature.name() == name)
    }

    /// Returns the gate's state in a version, or `None` if a later version introduces it.
    pub fn spec(self, version: KubernetesVersion) -> Option<FeatureSpec> {
        let found = self.specs().iter().find(|(of, _)| of.minor() == version.minor());
        found.map(|(_, spec)| *spec)
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Length of a bit set with one bit for each gate.
const WORDS: usize = Feature::ALL.len().div_ceil(64);

/// A cluster's Kubernetes version and the feature gates that are on in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Features {
    version: KubernetesVersion,
    /// The gates that differ from the version's default.
    switched: [u64; WORDS],
}

impl Features {
    /// The defaults of Kubernetes 1.34.
    pub const V1_34: Features = Features::for_version(KubernetesVersion::V1_34);
    /// The features of a cluster or a release that records no Kubernetes version.
    pub const UNRECORDED: Features = Features::V1_34;

    /// Returns upstream's defaults for a version.
    pub const fn for_version(version: KubernetesVersion) -> Features {
        Features {
            version,
            switched: [0; WORDS],
        }
    }

    /// Returns these features with one gate set, without any check. Use [`Features::with_gates`] for a user's input.
    #[must_use]
    pub fn with(mut self, feature: Feature, enabled: bool) -> Features {
        if self.enabled(feature) != enabled {
            self.switched[feature as usize / 64] ^= 1 << (feature as usize % 64);
        }
        self
    }

    /// Returns the Kubernetes version.
    pub const fn version(self) -> KubernetesVersion {
        self.version
    }

    /// Returns whether a gate is on. A gate that a later version introduces is off.
    pub fn enabled(self, feature: Feature) -> bool {
        let is_switched = self.switched[feature as usize / 64] & (1 << (feature as usize % 64)) != 0;
        feature.spec(self.version).is_some_and(|spec| spec.default) != is_switched
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gates_follow_the_version() {
        let versions = [KubernetesVersion::V1_34, KubernetesVersion::V1_36].map(Features::for_version);
        for (feature, expected) in [
            (Feature::MutatingAdmissionPolicy, [false, true]),
            (Feature::ContainerStopSignals, [false, false]),
            // Introduced after 1.34.
            (Feature::ConstrainedImpersonation, [false, true]),
            // Introduced after 1.34, to switch off behaviour that 1.34 has.
            (Feature::ChangeContainerStatusOnKubeletRestart, [true, false]),
            // Removed after 1.34.
            (Feature::PodIndexLabel, [true, true]),
            (Feature::AllowServiceLBStatusOnNonLB, [false, false]),
        ] {
            assert_eq!(
                versions.map(|features| features.enabled(feature)),
                expected,
                "{feature}"
            );
        }
    }

    #[test]
    fn override_changes_only_its_gate() {
        let defaults = Features::V1_34;
        for &feature in Feature::ALL {
            let changed = defaults.with(feature, !defaults.enabled(feature));
            let differs = |other: &&Feature| changed.enabled(**other) != defaults.enabled(**other);
            assert!(Feature::ALL.iter().filter(differs).eq([&feature]));
            assert_eq!(changed.with(feature, defaults.enabled(feature)), defaults);
        }
    }

    #[test]
    fn table_covers_every_known_version() {
        for feature in Feature::ALL {
            let versions: Vec<KubernetesVersion> = feature.specs().iter().map(|(version, _)| *version).collect();
            assert!(
                KubernetesVersion::KNOWN.ends_with(&versions),
                "{feature} lacks a version: run `cargo xtask forge --feature-list`"
            );
        }
    }
}
