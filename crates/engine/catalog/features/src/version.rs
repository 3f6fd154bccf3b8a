//! Kubernetes minor versions.

use std::fmt;
use std::str::FromStr;

/// A Kubernetes minor version, such as 1.34. Every value is one of [`KubernetesVersion::KNOWN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KubernetesVersion {
    minor: u32,
    release: &'static str,
}

impl KubernetesVersion {
    /// Kubernetes 1.34.
    pub const V1_34: Self = Self::new(34, "v1.34.5");
    /// Kubernetes 1.36.
    pub const V1_36: Self = Self::new(36, "v1.36.3");
    /// Kubernetes 1.37.
    pub const V1_37: Self = Self::new(37, "v1.37.3");

    /// The versions that the generated tables describe, oldest first.
    pub const KNOWN: &'static [Self] = &[Self::V1_34, Self::V1_36, Self::V1_37];
    /// The versions that a cluster can run, oldest first.
    pub const SERVED: &'static [Self] = &[Self::V1_34, Self::V1_36, Self::V1_37];
    /// The version of a new cluster. Later ones are previews.
    pub const DEFAULT: Self = Self::V1_36;

    const fn new(minor: u32, release: &'static str) -> Self {
        Self { minor, release }
    }

    /// Returns whether the version is a preview, which a cluster runs only if a user names it.
    pub const fn is_preview(self) -> bool {
        self.minor > Self::DEFAULT.minor
    }

    /// Returns the minor version number, such as 34.
    pub const fn minor(self) -> u32 {
        self.minor
    }

    /// Returns the upstream patch release that engenho follows, such as `v1.34.5`.
    pub const fn release(self) -> &'static str {
        self.release
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.minor)
    }
}

/// Error for a text that names no known version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown Kubernetes version {0:?}")]
pub struct UnknownVersion(String);

impl FromStr for KubernetesVersion {
    type Err = UnknownVersion;

    /// Parses `1.34` or `v1.34`. The version must be known, but need not be served.
    fn from_str(text: &str) -> Result<Self, UnknownVersion> {
        let number = text.strip_prefix('v').unwrap_or(text);
        let found = Self::KNOWN.iter().find(|version| version.to_string() == number);
        found.copied().ok_or_else(|| UnknownVersion(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn version_lists_are_ordered_and_consistent() {
        for list in [KubernetesVersion::KNOWN, KubernetesVersion::SERVED] {
            assert!(list.is_sorted_by(|a, b| a.minor() < b.minor() && a < b));
            for version in list {
                assert!(version.release().starts_with(&format!("v{version}.")));
                assert_eq!(version.to_string().parse::<KubernetesVersion>(), Ok(*version));
            }
        }
    }

    proptest! {
        #[test]
        fn only_known_minor_versions_parse(
            prefix in prop::sample::select(vec!["", "v", "vv", " ", "1"]),
            minor in 33u32..39,
            suffix in prop::sample::select(vec!["", ".0", "0", "+"]),
        ) {
            let known = KubernetesVersion::KNOWN.iter().any(|version| version.minor() == minor);
            let valid = known && matches!(prefix, "" | "v") && suffix.is_empty();
            let parsed = format!("{prefix}1.{minor}{suffix}").parse::<KubernetesVersion>();
            prop_assert_eq!(parsed.ok().map(KubernetesVersion::minor), valid.then_some(minor));
        }
    }
}
