//! kube-apiserver's flags for APIs, admission and limits, as the API server's settings.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_apiconfig::hardened::DenyServiceExternalIps;
use engenho_apiserver::{AdmissionPlugin, AdmissionPlugins, Options};
use engenho_catalog::Catalog;
use engenho_cli::values::port_range;
use engenho_features::{Features, GateOverrides, KubernetesVersion};
use ipnet::IpNet;

use crate::flags::{Flags, invalid};

/// Upstream's plugins that never act, because they admit everything.
const INERT_PLUGINS: [&str; 1] = ["AlwaysAdmit"];
const DENY_EXTERNAL_IPS: &str = "DenyServiceExternalIPs";
/// Upstream's optional plugins that engenho lacks. Only disabling them works.
const MISSING_PLUGINS: [&str; 9] = [
    "AlwaysDeny",
    "AlwaysPullImages",
    "EventRateLimit",
    "ExtendedResourceToleration",
    "ImagePolicyWebhook",
    "LimitPodHardAntiAffinityTopology",
    "NamespaceAutoProvision",
    "PodNodeSelector",
    "PodTolerationRestriction",
];

/// Reads `--feature-gates` and `--runtime-config`.
pub(super) fn features(flags: &Flags, version: KubernetesVersion) -> Result<Features> {
    let gates = flags
        .list("feature-gates")
        .into_iter()
        .map(|gate| gate.trim_start_matches("kube:"));
    let text = Vec::from_iter(gates).join(",");
    let features = text
        .parse::<GateOverrides>()
        .and_then(|gates| Features::with_gates(version, &gates));
    let features = features.map_err(|error| invalid("feature-gates", &text, &error))?;
    for entry in flags.list("runtime-config") {
        check_api(entry, Catalog::for_features(features)).map_err(|error| invalid("runtime-config", entry, &error))?;
    }
    Ok(features)
}

/// Accepts an entry of `--runtime-config` if the served APIs already are as it asks.
fn check_api(entry: &str, catalog: &Catalog) -> Result<()> {
    let (name, value) = entry.split_once('=').unwrap_or((entry, "true"));
    ensure!(matches!(value, "true" | "false"), "expected true or false");
    let is_served = match name.trim_end_matches('/').split('/').collect::<Vec<_>>()[..] {
        ["api", "all" | "beta" | "alpha"] if value == "true" => {
            tracing::warn!(
                "--runtime-config={entry} adds no API, because engenho has only those that are on by default"
            );
            true
        }
        ["api", "all" | "ga" | "v1"] | ["v1"] | ["", "v1"] => true,
        [group, version] => catalog.group_version(group, version).is_some(),
        [group, version, plural] => catalog.resource(group, version, plural).is_some(),
        _ => anyhow::bail!("expected GROUP/VERSION or GROUP/VERSION/RESOURCE"),
    };
    ensure!(
        is_served || value == "false",
        "engenho does not serve it in Kubernetes {}",
        catalog.kubernetes_version()
    );
    ensure!(
        !is_served || value == "true",
        "engenho cannot disable an API that it serves"
    );
    Ok(())
}

/// Applies the flags that change how requests are served.
pub(super) fn apply(flags: &Flags, options: &mut Options) -> Result<()> {
    admission(flags, options)?;
    options.service_cidr = service_cidrs(flags)?;
    if let Some(text) = flags.text("service-node-port-range") {
        options.node_ports = port_range(text).map_err(|reason| invalid("service-node-port-range", text, &reason))?;
    }
    let read_only: u32 = flags.parsed("max-requests-inflight")?.unwrap_or(400);
    let mutating: u32 = flags.parsed("max-mutating-requests-inflight")?.unwrap_or(200);
    if flags.is_on("enable-priority-and-fairness") == Some(false) {
        options.max_in_flight = Some([read_only, mutating]);
    } else {
        options.requests_max = read_only.saturating_add(mutating) as usize;
        ensure!(
            options.requests_max > 0,
            "--max-requests-inflight and --max-mutating-requests-inflight are both 0; set one, or pass \
             --enable-priority-and-fairness=false"
        );
    }
    if let Some(timeout) = flags.duration("request-timeout")?.filter(|timeout| !timeout.is_zero()) {
        options.request_timeout = timeout;
    }
    if let Some(seconds) = flags
        .parsed::<u32>("min-request-timeout")?
        .filter(|seconds| *seconds > 0)
    {
        options.watch_timeout_min = Duration::from_secs(seconds.into());
    }
    options.without_bootstrap_tokens = flags.is_on("enable-bootstrap-token-auth") != Some(true);
    options.jwks_uri = flags.text("service-account-jwks-uri").map(str::to_owned);
    let name = "service-account-max-token-expiration";
    if let Some(seconds) = flags
        .duration(name)?
        .map(|limit| limit.as_secs())
        .filter(|seconds| *seconds > 0)
    {
        ensure!(
            (3600..=1_u64 << 32).contains(&seconds),
            "--{name} must be between 1 hour and 2^32 seconds"
        );
        options.token_lifetime_s_max = Some(seconds.cast_signed());
    }
    Ok(())
}

fn admission(flags: &Flags, options: &mut Options) -> Result<()> {
    let mut plugins = AdmissionPlugins::upstream();
    let enabled = flags.list("enable-admission-plugins");
    for (flag, is_enabled) in [("enable-admission-plugins", true), ("disable-admission-plugins", false)] {
        for name in flags.list(flag) {
            if !is_enabled && enabled.contains(&name) {
                return Err(invalid(flag, name, &"the plugin is also in --enable-admission-plugins"));
            }
            match AdmissionPlugin::ALL.iter().find(|plugin| plugin.name() == name) {
                Some(plugin) => plugins = plugins.with(*plugin, is_enabled),
                None if name == DENY_EXTERNAL_IPS || INERT_PLUGINS.contains(&name) => {}
                None if !MISSING_PLUGINS.contains(&name) => return Err(invalid(flag, name, &"unknown plugin")),
                None if is_enabled => return Err(invalid(flag, name, &"engenho does not have this plugin")),
                None => {}
            }
        }
    }
    options.admission = plugins;
    if enabled.contains(&DENY_EXTERNAL_IPS) {
        options.extensions.admitters.push(Arc::new(DenyServiceExternalIps));
    }
    Ok(())
}

/// Returns the Service CIDRs without host bits, separated by a comma.
pub(super) fn service_cidrs(flags: &Flags) -> Result<String> {
    let name = "service-cluster-ip-range";
    let text = flags.text(name).unwrap_or("10.0.0.0/24");
    let parsed: Result<Vec<IpNet>, _> = text.split(',').map(|cidr| cidr.trim().parse()).collect();
    let cidrs = parsed.map_err(|_| invalid(name, text, &"expected a CIDR such as 10.0.0.0/24"))?;
    match cidrs[..] {
        [_] => {}
        [first, second] if first.addr().is_ipv4() != second.addr().is_ipv4() => {}
        _ => return Err(invalid(name, text, &"expected at most one CIDR of each IP family")),
    }
    if cidrs.iter().any(|cidr| cidr.max_prefix_len() - cidr.prefix_len() < 3) {
        return Err(invalid(name, text, &"a CIDR must have at least 8 addresses"));
    }
    Ok(Vec::from_iter(cidrs.iter().map(|cidr| cidr.trunc().to_string())).join(","))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn runtime_config_is_accepted_only_if_it_holds() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_34);
        for (entry, is_accepted) in [
            ("api/all=true", true),
            ("api/all=false", false),
            ("api/beta=false", true),
            ("batch/v1", true),
            ("batch/v1/jobs=false", false),
            ("resource.k8s.io/v1beta1=true", false),
            ("resource.k8s.io/v1beta1=false", true),
            ("batch=true", false),
        ] {
            assert_eq!(check_api(entry, catalog).is_ok(), is_accepted, "{entry}");
        }
    }

    proptest! {
        #[test]
        fn both_forms_of_a_port_range_agree(first: u16, offset: u16) {
            let expected = first.checked_add(offset).filter(|_| first > 0).map(|last| first..=last);
            let last = u32::from(first) + u32::from(offset);
            prop_assert_eq!(port_range(&format!("{first}-{last}")).ok(), expected.clone());
            prop_assert_eq!(port_range(&format!("{first}+{offset}")).ok(), expected);
        }
    }
}
