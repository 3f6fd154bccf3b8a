//! Pressure stall information in `/stats/summary`. It is read for each request, because no other user of the summary
//! needs it.

use engenho_podspec::cgroups::pod_cgroup;
use serde_json::{Value, json};

use crate::clock;
use crate::handle::KubeletHandle;
use crate::stats::Summary;
use crate::stats::cgroup::container_cgroup;
use crate::stats::pressure::Psi;

/// Returns the summary with the pressure on `resources` of the node, pods and containers. Blocks on file reads.
pub(super) fn add_to(summary: &Summary, kubelet: &KubeletHandle, resources: &[&str]) -> Value {
    let (settings, cgroups) = (kubelet.settings(), &kubelet.server.cgroups);
    let now = clock::time(clock::now_ms());
    let add = |stats: &mut Value, group: &str| {
        for &resource in resources {
            let Some(psi) = Psi::read(cgroups, group, resource) else {
                continue;
            };
            if resource == "io" {
                stats[resource] = json!({"time": now});
            }
            if let Some(usage) = stats.get_mut(resource) {
                usage["psi"] = json!(psi);
            }
        }
    };
    let mut all = json!(summary);
    add(&mut all["node"], "/");
    for (index, pod) in summary.pods.iter().enumerate() {
        let Some(view) = kubelet.pod_cache.get(&pod.pod_ref.uid) else {
            continue;
        };
        let (stats, group) = (&mut all["pods"][index], pod_cgroup(&view.pod, &settings));
        add(stats, &group);
        for (index, container) in pod.containers.iter().enumerate() {
            if let Some(run) = view.containers.iter().find(|run| run.name == container.name) {
                add(
                    &mut stats["containers"][index],
                    &container_cgroup(cgroups, &group, &run.id),
                );
            }
        }
    }
    all
}
