//! Flags for the Kubernetes settings that a cluster gets at its creation, and that joining members inherit.

use std::net::IpAddr;

use clap::Args;
use engenho_cli::output::CommandError;
use engenho_cli::values;
use engenho_features::{Features, GateOverrides, KubernetesVersion};
use engenho_member::settings::parse_version;

/// Maximum length of the domain, with which `SERVICE.NAMESPACE.svc.DOMAIN` is always a valid DNS name.
const DOMAIN_BYTES_MAX: usize = 121;
const ISSUER_BYTES_MAX: usize = 1024;

/// Cluster-wide Kubernetes settings.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Kubernetes")]
pub struct ClusterFlags {
    /// Kubernetes version, such as 1.36; set when the cluster is created, and raised by `engenho upgrade kubernetes`
    /// [default: the cluster's; for a new one, see `engenho version`]
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    pub kubernetes_version: Option<KubernetesVersion>,

    /// Kubernetes feature gate; repeatable; set when the cluster is created
    #[arg(long, value_name = "NAME=BOOL", value_delimiter = ',')]
    pub feature_gates: Vec<GateOverrides>,

    /// DNS domain of Services and pods; set when the cluster is created [default: cluster.local]
    #[arg(long, value_name = "DOMAIN", value_parser = domain)]
    pub cluster_domain: Option<String>,

    /// Issuer and default audience of service account tokens; set when the cluster is created [default: the HTTPS URL of
    /// kubernetes.default.svc]
    #[arg(long, value_name = "URL", value_parser = issuer)]
    pub service_account_issuer: Option<String>,
}

impl ClusterFlags {
    /// Checks the feature gates. Without a version the cluster may have any, so the start checks them again.
    pub fn check(&self) -> Result<(), CommandError> {
        let gates: GateOverrides = self.feature_gates.iter().flat_map(GateOverrides::iter).collect();
        let fits = |version: &KubernetesVersion| Features::with_gates(*version, &gates).is_ok();
        if self.kubernetes_version.is_none() && KubernetesVersion::SERVED.iter().any(fits) {
            return Ok(());
        }
        Features::with_gates(self.kubernetes_version.unwrap_or(KubernetesVersion::DEFAULT), &gates)
            .map(drop)
            .map_err(|error| CommandError::usage(error.to_string(), "correct --feature-gates"))
    }
}

fn domain(text: &str) -> Result<String, String> {
    let is_name = |host: &String| host == text && text.len() <= DOMAIN_BYTES_MAX && text.parse::<IpAddr>().is_err();
    values::host(text).ok().filter(is_name).ok_or_else(|| {
        format!("expected a lower-case DNS name of at most {DOMAIN_BYTES_MAX} characters, without a final dot")
    })
}

/// Accepts the URLs for which upstream serves OIDC discovery. The text is kept, because verifiers compare it exactly.
fn issuer(text: &str) -> Result<String, String> {
    let is_plain = text.len() <= ISSUER_BYTES_MAX
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"?#@".contains(&byte));
    match is_plain && text.starts_with("https://") && engenho_http::Url::parse(text).is_ok() {
        true => Ok(text.to_owned()),
        false => Err("expected an https:// URL without a user, query or fragment".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_domains_and_issuers_are_refused() {
        assert!(domain("k8s.example").is_ok() && issuer("https://id.example/a").is_ok());
        for text in [
            "",
            "A.b",
            "a.b.",
            "10.0.0.1",
            "a b",
            "http://a",
            "https://",
            "https://a?b",
        ] {
            assert!(domain(text).is_err() && issuer(text).is_err(), "{text}");
        }
    }
}
