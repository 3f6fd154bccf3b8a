//! Conversion of requests and limits to CRI `LinuxContainerResources` (cgroup units).

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_cri::v1::{HugepageLimit, LinuxContainerResources};
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::memory;
use crate::qos::oom_score_adj;
use crate::requests::{List, amount, of_containers, of_pod, overhead};
use crate::settings::{CgroupVersion, NodeSettings};

/// Minimum and maximum of `cpu.shares`.
pub(crate) const SHARES_MIN: i64 = 2;
const SHARES_MAX: i64 = 262_144;
/// Shares per CPU.
const SHARES: i64 = 1024;
/// Default CFS period in microseconds.
pub(crate) const PERIOD_US: i64 = 100_000;
/// Smallest CFS quota that the kernel accepts.
const QUOTA_MIN_US: i64 = 1000;

/// Converts millicores to `cpu.shares`, the cgroup's weight under CPU contention.
pub fn cpu_shares(milli: i64) -> i64 {
    (milli.saturating_mul(SHARES) / 1000).clamp(SHARES_MIN, SHARES_MAX)
}

/// Converts millicores to a CFS quota in microseconds per [`NodeSettings::cpu_period_us`]; 0 means unlimited.
pub(crate) fn quota_per_period(milli: i64, period_us: Option<i64>) -> i64 {
    match milli {
        0 => 0,
        _ => (milli.saturating_mul(period_us.unwrap_or(PERIOD_US)) / 1000).max(QUOTA_MIN_US),
    }
}

/// Converts shares to millicores, rounding up.
pub(crate) fn milli_of_shares(shares: i64) -> i64 {
    match shares {
        ..SHARES_MIN => 0,
        _ => shares.saturating_mul(1000).saturating_add(SHARES - 1) / SHARES,
    }
}

/// Converts a CFS quota to millicores; 0 if there is no quota.
pub(crate) fn milli_of_quota(quota_us: i64, period_us: i64) -> i64 {
    match (quota_us, period_us) {
        (..0, _) | (_, ..1) => 0,
        _ => quota_us.saturating_mul(1000) / period_us,
    }
}

/// Builds the CPU and memory settings. A missing CPU request defaults to the limit.
fn basic(node: &NodeSettings, request: Option<Quantity>, cpu: Quantity, memory: Quantity) -> LinuxContainerResources {
    let mut resources = LinuxContainerResources {
        cpu_shares: cpu_shares(request.unwrap_or(cpu).milli_value()),
        cpu_quota: quota_per_period(cpu.milli_value(), node.cpu_period_us),
        cpu_period: node.cpu_period_us.unwrap_or(PERIOD_US),
        memory_limit_in_bytes: memory.value(),
        ..LinuxContainerResources::default()
    };
    if node.cgroup_version == CgroupVersion::V2 {
        // An OOM kill takes the whole container, so that it is never left half alive.
        resources.unified.insert("memory.oom.group".to_owned(), "1".to_owned());
    }
    resources
}

/// Returns a container's cgroup resources. Limits that the container omits default to the pod-level limits.
pub fn container_resources(pod: &Pod, container: &Container, node: &NodeSettings) -> LinuxContainerResources {
    let resources = container.resources.as_ref();
    let limits = List::Limits.of(resources);
    let shared = of_pod(pod, List::Limits);
    let limit = |name: &str| {
        let own = amount(&limits, name);
        if own == Quantity::ZERO {
            amount(&shared, name)
        } else {
            own
        }
    };
    let request = List::Requests.of(resources).get("cpu").copied();
    let mut made = basic(node, request, limit("cpu"), limit("memory"));
    made.oom_score_adj = oom_score_adj(pod, container, node.memory_bytes());
    made.hugepage_limits = huge_pages(node, &[&shared, &limits]);
    match node.cgroup_version {
        // The limit of memory and swap together equals the memory limit.
        CgroupVersion::V1 if node.limits_swap => made.memory_swap_limit_in_bytes = made.memory_limit_in_bytes,
        CgroupVersion::V1 => {}
        CgroupVersion::V2 => {
            let swap = ("memory.swap.max", memory::swap_bytes(pod, container, node).to_string());
            let files = memory::of_container(pod, container, node).files().into_iter();
            let files = files.chain(node.limits_swap.then_some(swap));
            made.unified.extend(files.map(|(file, value)| (file.to_owned(), value)));
        }
    }
    made
}

/// Returns the combined resources of a pod's containers.
pub(crate) fn sandbox_resources(pod: &Pod, node: &NodeSettings) -> LinuxContainerResources {
    let limits = of_containers(pod, List::Limits);
    let request = of_containers(pod, List::Requests).get("cpu").copied();
    basic(node, request, amount(&limits, "cpu"), amount(&limits, "memory"))
}

/// Returns the pod's RuntimeClass overhead.
pub(crate) fn overhead_resources(pod: &Pod, node: &NodeSettings) -> LinuxContainerResources {
    let overhead = overhead(pod);
    if overhead.is_empty() {
        return LinuxContainerResources::default();
    }
    let cpu = amount(&overhead, "cpu");
    basic(node, Some(cpu), cpu, amount(&overhead, "memory"))
}

/// Returns the page size in bytes of a resource such as `hugepages-2Mi`.
pub(crate) fn page_size(resource: &str) -> Option<u64> {
    let size = Quantity::parse(resource.strip_prefix("hugepages-")?).ok()?;
    u64::try_from(size.value()).ok().filter(|size| *size > 0)
}

/// Formats a page size as in hugetlb file names: `2MB`.
pub(crate) fn page_label(bytes: u64) -> String {
    let (mut size, mut unit) = (bytes, 0);
    let units = ["B", "KB", "MB", "GB", "TB", "PB"];
    while size > 0 && size.is_multiple_of(1024) && unit + 1 < units.len() {
        size /= 1024;
        unit += 1;
    }
    format!("{size}{}", units[unit])
}

/// Returns a limit for each huge page size, taken from the last of `lists` that has one, or else 0.
fn huge_pages(node: &NodeSettings, lists: &[&Amounts]) -> Vec<HugepageLimit> {
    let limit = |size: u64| {
        let mut all = lists.iter().rev().flat_map(|list| list.iter());
        let found = all.find(|(name, _)| page_size(name) == Some(size));
        found.map_or(0, |(_, amount)| u64::try_from(amount.value()).unwrap_or(0))
    };
    let sizes = node.huge_page_sizes.iter();
    sizes
        .map(|&size| HugepageLimit {
            page_size: page_label(size),
            limit: limit(size),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn node(version: CgroupVersion) -> NodeSettings {
        let capacity = [("memory".to_owned(), Quantity::parse("8Gi").unwrap())];
        NodeSettings {
            capacity: capacity.into(),
            cgroup_version: version,
            limits_swap: true,
            huge_page_sizes: vec![2 << 20, 1 << 30],
            ..NodeSettings::new(engenho_features::Features::V1_34)
        }
    }

    fn made(spec: Value, version: CgroupVersion) -> LinuxContainerResources {
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        container_resources(&pod, &pod.spec.as_ref().unwrap().containers[0], &node(version))
    }

    #[test]
    fn container_limits_map_to_cgroup_values() {
        let resources = json!({"requests": {"cpu": "250m", "memory": "2Gi"},
            "limits": {"cpu": "1500m", "memory": "4Gi", "hugepages-2Mi": "8Mi"}});
        let spec = json!({"containers": [{"name": "c", "resources": resources}]});
        let limits = made(spec.clone(), CgroupVersion::V1);
        assert_eq!(
            (limits.cpu_shares, limits.cpu_quota, limits.cpu_period),
            (256, 150_000, 100_000)
        );
        assert_eq!(
            (limits.memory_limit_in_bytes, limits.memory_swap_limit_in_bytes),
            (4 << 30, 4 << 30)
        );
        assert_eq!(limits.oom_score_adj, 750);
        assert!(limits.unified.is_empty());
        let pages: Vec<_> = limits
            .hugepage_limits
            .iter()
            .map(|page| (page.page_size.as_str(), page.limit))
            .collect();
        assert_eq!(pages, [("2MB", 8 << 20), ("1GB", 0)]);
        let unified = made(spec, CgroupVersion::V2).unified;
        let expected = json!({"memory.oom.group": "1", "memory.swap.max": "0",
            "memory.min": "0", "memory.low": "0", "memory.high": "max"});
        assert_eq!(json!(unified), expected);
    }

    #[test]
    fn container_without_limits_inherits_pod_level_limits() {
        let spec = json!({"containers": [{"name": "c"}], "resources": {"limits": {"cpu": "2", "memory": "1Gi"}}});
        let limits = made(spec, CgroupVersion::V1);
        assert_eq!(
            (limits.cpu_shares, limits.cpu_quota, limits.memory_limit_in_bytes),
            (2048, 200_000, 1 << 30)
        );
        let limits = made(json!({"containers": [{"name": "c"}]}), CgroupVersion::V1);
        assert_eq!(
            (limits.cpu_shares, limits.cpu_quota, limits.memory_limit_in_bytes),
            (2, 0, 0)
        );
    }

    #[test]
    fn huge_page_sizes_are_parsed_and_formatted() {
        assert_eq!(
            [512, 65_536, 2 << 20, 16 << 30].map(page_label),
            ["512B", "64KB", "2MB", "16GB"]
        );
        assert_eq!(
            (page_size("hugepages-1Gi"), page_size("hugepages-"), page_size("cpu")),
            (Some(1 << 30), None, None)
        );
    }

    proptest! {
        #[test]
        fn cpu_conversions_are_monotonic(a in 0_i64..=i64::MAX, b in 0_i64..=i64::MAX) {
            let (less, more) = (a.min(b), a.max(b));
            prop_assert!(cpu_shares(less) <= cpu_shares(more));
            prop_assert!(less == 0 || quota_per_period(less, None) <= quota_per_period(more, None));
        }

        #[test]
        fn shares_and_quotas_round_trip(milli in 10_i64..200_000) {
            prop_assert_eq!(milli_of_quota(quota_per_period(milli, None), PERIOD_US), milli);
            prop_assert!((milli_of_shares(cpu_shares(milli)) - milli).abs() <= 1);
        }
    }
}
