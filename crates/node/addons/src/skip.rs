//! Files that are left out: those with a `.skip` file, and those that k3s puts into its own manifests folder. Pure.

use crate::folder::Listing;

pub(crate) const SKIP: &str = ".skip";

/// The content of the `.skip` file that a subfolder gets below format level 6.
pub(crate) const SUBFOLDER_NOTE: &str = "# engenho wrote this file, because it used to ignore subfolders.\n\
    # To apply the subfolder, raise the cluster's format level to 6 or higher, and remove this file.\n";

const CHART_URL: &str = "%{KUBERNETES_API}%/static/charts/";
/// The ends of the paths of k3s's packaged manifests, each with a text that a user's file of that name lacks.
const PACKAGED: [(&str, &str); 15] = [
    ("ccm.yaml", "k3s-cloud-controller-manager"),
    ("coredns.yaml", "key: NodeHosts"),
    ("gateway-api-crd.yaml", CHART_URL),
    (
        "local-storage.yaml",
        "local-path-provisioner-service-account\n  namespace: kube-system",
    ),
    ("rolebindings.yaml", "system:k3s-controller"),
    ("runtimes.yaml", "handler: lunatic"),
    ("traefik.yaml", CHART_URL),
    ("traefik-crd.yaml", CHART_URL),
    (
        "metrics-server/aggregated-metrics-reader.yaml",
        "system:aggregated-metrics-reader",
    ),
    (
        "metrics-server/auth-delegator.yaml",
        "metrics-server:system:auth-delegator",
    ),
    ("metrics-server/auth-reader.yaml", "metrics-server-auth-reader"),
    ("metrics-server/metrics-apiservice.yaml", "v1beta1.metrics.k8s.io"),
    (
        "metrics-server/metrics-server-deployment.yaml",
        "k8s-app: metrics-server",
    ),
    ("metrics-server/metrics-server-service.yaml", "k8s-app: metrics-server"),
    ("metrics-server/resource-reader.yaml", "system:metrics-server"),
];

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether a file is left alone, whether or not it exists. As on k3s, `NAME.skip` applies to that name in
/// every folder. Beside a subfolder, it applies to all files in it.
pub(crate) fn is_skipped(listing: &Listing, path: &str) -> bool {
    let mut markers = listing.keys().filter_map(|marker| marker.strip_suffix(SKIP));
    let is_below = |folder: &str| path.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/'));
    markers.any(|marker| file_name(marker) == file_name(path) || is_below(marker))
}

/// Returns the subfolder of a file, if its files could not be listed.
pub(crate) fn unlisted_folder<'a>(listing: &Listing, path: &'a str) -> Option<&'a str> {
    let mut folders = path.match_indices('/').map(|(at, _)| &path[..=at]);
    folders.find(|folder| listing.contains_key(*folder))
}

/// Returns whether a file is one of k3s's own components. `content` is called only if its name fits.
pub(crate) fn is_packaged(path: &str, content: impl FnOnce() -> Option<Vec<u8>>) -> bool {
    let fits = |end: &str| {
        let start = path.strip_suffix(end);
        start.is_some_and(|start| start.is_empty() || start.ends_with('/'))
    };
    PACKAGED.iter().find(|(end, _)| fits(end)).is_some_and(|(_, mark)| {
        content().is_some_and(|content| String::from_utf8_lossy(&content).replace('\r', "").contains(mark))
    })
}
