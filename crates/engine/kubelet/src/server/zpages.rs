//! `/flagz` and `/statusz` of the kubelet.

use std::net::IpAddr;

use engenho_apimachinery::zpages::{ComponentStatus, Page};
use engenho_features::Feature;
use engenho_podspec::NodeSettings;
use http::{HeaderMap, Response, header};

use super::response::{self, Body, RequestError};
use super::route;
use crate::clock;

const COMPONENT: &str = "kubelet";

/// Serves the main settings, under the names of upstream's flags. `/configz` has the others.
pub(super) fn flagz(settings: &NodeSettings, headers: &HeaderMap) -> Result<Response<Body>, RequestError> {
    if !settings.features.enabled(Feature::ComponentFlagz) {
        return Err(route::nothing());
    }
    let joined = |addresses: &[IpAddr]| Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(",");
    let flags = [
        (
            "allowed-unsafe-sysctls",
            format!("[{}]", settings.allowed_sysctls.join(",")),
        ),
        ("cgroup-driver", settings.cgroup_driver.as_str_name().to_lowercase()),
        ("cgroup-root", settings.cgroup_root.clone()),
        ("cluster-dns", format!("[{}]", joined(&settings.cluster_dns))),
        ("cluster-domain", settings.cluster_domain.clone()),
        ("hostname-override", settings.name.clone()),
        ("node-ip", joined(&settings.addresses)),
        ("pod-max-pids", settings.pod_pids_max.unwrap_or(-1).to_string()),
        ("seccomp-default", settings.seccomp_default.to_string()),
    ];
    serve(Page::flagz(COMPONENT, flags), headers)
}

/// Serves the start time, the version and the debugging paths.
pub(super) fn statusz(
    settings: &NodeSettings,
    start_unix_ms: u64,
    headers: &HeaderMap,
) -> Result<Response<Body>, RequestError> {
    let features = settings.features;
    if !features.enabled(Feature::ComponentStatusz) {
        return Err(route::nothing());
    }
    let mut paths = vec!["/configz", "/healthz", "/metrics"];
    if features.enabled(Feature::ComponentFlagz) {
        paths.insert(1, "/flagz");
    }
    let version = features.version().to_string();
    let status = ComponentStatus {
        start_unix_ms,
        now_unix_ms: clock::now_ms(),
        compiler_version: "rustc",
        binary_version: features.version().release(),
        emulation_version: &version,
        paths: &paths,
    };
    serve(Page::statusz(COMPONENT, &status), headers)
}

fn serve(page: Page, headers: &HeaderMap) -> Result<Response<Body>, RequestError> {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let rendered = page.render(accept.unwrap_or_default(), engenho_yaml::encode);
    let mut builder = Response::builder()
        .status(rendered.code)
        .header(header::CONTENT_TYPE, rendered.content_type);
    if let Some(warning) = &rendered.warning {
        builder = builder.header(header::WARNING, format!("299 - \"{warning}\""));
    }
    builder
        .body(response::full(rendered.body))
        .map_err(|error| RequestError::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use engenho_features::{Features, KubernetesVersion};

    use super::*;

    #[test]
    fn pages_are_served_from_1_36() {
        for (version, is_served) in [(KubernetesVersion::V1_34, false), (KubernetesVersion::V1_36, true)] {
            let settings = NodeSettings::new(Features::for_version(version));
            assert_eq!(flagz(&settings, &HeaderMap::new()).is_ok(), is_served);
            assert_eq!(statusz(&settings, 0, &HeaderMap::new()).is_ok(), is_served);
        }
    }
}
