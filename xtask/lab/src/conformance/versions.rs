//! What differs between the e2e suites of the Kubernetes versions.

use anyhow::bail;
use engenho_features::KubernetesVersion;

/// The size of one version's suite, and its image tags from upstream's `test/utils/image/manifest.go`.
pub(crate) struct SuiteVersion {
    /// Patch releases differ: 1.36.4 has 446, and later ones have 443.
    pub conformance_tests: &'static [usize],
    pub agnhost: &'static [&'static str],
    pub busybox: &'static str,
    /// Name and tag.
    pub dnsutils: &'static str,
    pub etcd: &'static str,
    pub hostpathplugin: &'static str,
    pub httpd: &'static [&'static str],
    pub ipc_utils: &'static str,
    pub iptables: &'static [&'static str],
    pub nginx: &'static [&'static str],
    pub nonewprivs: &'static str,
    pub nonroot: &'static str,
    pub pause: &'static str,
    /// kitten and nautilus.
    pub pets: &'static str,
    pub regression: &'static str,
}

impl SuiteVersion {
    /// Returns the suite of a Kubernetes version.
    pub(crate) fn of(version: KubernetesVersion) -> anyhow::Result<Self> {
        Ok(match version.minor() {
            34 => Self {
                conformance_tests: &[424],
                agnhost: &["2.56"],
                busybox: "1.37.0-1",
                dnsutils: "jessie-dnsutils:1.7",
                etcd: "3.6.4-0",
                hostpathplugin: "v1.16.1",
                httpd: &["2.4.38-4", "2.4.39-4"],
                ipc_utils: "1.3",
                iptables: &["v0.8.11"],
                nginx: &["1.14-4", "1.15-4"],
                nonewprivs: "1.3",
                nonroot: "1.4",
                pause: "3.10.1",
                pets: "1.7",
                regression: "1.4",
            },
            36 => Self {
                conformance_tests: &[446, 443],
                agnhost: &["2.55", "2.63.0", "2.66.1"],
                busybox: "1.37.0-1",
                dnsutils: "glibc-dns-testing:2.0.0",
                etcd: "3.6.8-0",
                hostpathplugin: "v1.17.1",
                httpd: &[],
                ipc_utils: "1.4",
                iptables: &["v0.9.6", "v0.9.10"],
                nginx: &["1.15-4", "1.27-0"],
                nonewprivs: "1.4",
                nonroot: "1.5",
                pause: "3.10.2",
                pets: "1.8",
                regression: "1.5",
            },
            37 => Self {
                conformance_tests: &[462],
                busybox: "1.37.0-2",
                dnsutils: "glibc-dns-testing:2.1.1",
                etcd: "3.7.0-0",
                nginx: &["1.27.0-2", "1.28.0-2"],
                ..Self::of(KubernetesVersion::V1_36)?
            },
            _ => bail!("add Kubernetes {version} to {}", file!()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_served_version_has_a_suite() {
        for &version in KubernetesVersion::SERVED {
            assert!(SuiteVersion::of(version).is_ok(), "{version}");
        }
    }
}
