//! Limits of containers and sandboxes in the kernel's units.

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_cri::v1::{HugepageLimit, LinuxContainerResources};
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::qos::oom_score_adj;
use crate::requests::{List, amount, of_containers, of_pod, overhead};
use crate::settings::{CgroupVersion, NodeSettings};

/// The least and the most `cpu.shares` that there are.
pub(crate) const SHARES_MIN: i64 = 2;
const SHARES_MAX: i64 = 262_144;
/// Shares of one processor.
const SHARES: i64 = 1024;
/// Microseconds over which the use of processors is limited.
pub(crate) const PERIOD_US: i64 = 100_000;
/// The kernel knows no smaller quota.
const QUOTA_MIN_US: i64 = 1000;

/// Thousandths of a processor as `cpu.shares`: how much a group gets when all want more than there is.
pub fn cpu_shares(milli: i64) -> i64 {
    (milli.saturating_mul(SHARES) / 1000).clamp(SHARES_MIN, SHARES_MAX)
}

/// Thousandths of a processor as microseconds in each [`PERIOD_US`]; 0 is no limit.
pub fn cpu_quota_us(milli: i64) -> i64 {
    match milli {
        0 => 0,
        _ => (milli.saturating_mul(PERIOD_US) / 1000).max(QUOTA_MIN_US),
    }
}

/// Shares as thousandths of a processor, rounded up.
pub(crate) fn milli_of_shares(shares: i64) -> i64 {
    match shares {
        ..SHARES_MIN => 0,
        _ => shares.saturating_mul(1000).saturating_add(SHARES - 1) / SHARES,
    }
}

/// A quota as thousandths of a processor; 0 if there is none.
pub(crate) fn milli_of_quota(quota_us: i64, period_us: i64) -> i64 {
    match (quota_us, period_us) {
        (..0, _) | (_, ..1) => 0,
        _ => quota_us.saturating_mul(1000) / period_us,
    }
}

/// Limits on processors and memory. Without a request of CPU its limit is one.
fn basic(node: &NodeSettings, request: Option<Quantity>, cpu: Quantity, memory: Quantity) -> LinuxContainerResources {
    let mut resources = LinuxContainerResources {
        cpu_shares: cpu_shares(request.unwrap_or(cpu).milli_value()),
        cpu_quota: cpu_quota_us(cpu.milli_value()),
        cpu_period: PERIOD_US,
        memory_limit_in_bytes: memory.value(),
        ..LinuxContainerResources::default()
    };
    if node.cgroup_version == CgroupVersion::V2 {
        // A container without some of its processes would be neither alive nor dead.
        resources.unified.insert("memory.oom.group".to_owned(), "1".to_owned());
    }
    resources
}

/// The limits of a container. Those that it lacks are the pod's, if the pod has some of its own.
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
    if node.limits_swap {
        // No container swaps: what it may have with swap space is what it may have without.
        match node.cgroup_version {
            CgroupVersion::V1 => made.memory_swap_limit_in_bytes = made.memory_limit_in_bytes,
            CgroupVersion::V2 => {
                made.unified.insert("memory.swap.max".to_owned(), "0".to_owned());
            }
        }
    }
    made
}

/// What all containers of a pod have together.
pub(crate) fn sandbox_resources(pod: &Pod, node: &NodeSettings) -> LinuxContainerResources {
    let limits = of_containers(pod, List::Limits);
    let request = of_containers(pod, List::Requests).get("cpu").copied();
    basic(node, request, amount(&limits, "cpu"), amount(&limits, "memory"))
}

/// What the runtime itself takes for the pod.
pub(crate) fn overhead_resources(pod: &Pod, node: &NodeSettings) -> LinuxContainerResources {
    let overhead = overhead(pod);
    if overhead.is_empty() {
        return LinuxContainerResources::default();
    }
    let cpu = amount(&overhead, "cpu");
    basic(node, Some(cpu), cpu, amount(&overhead, "memory"))
}

/// The size of the pages of a resource such as `hugepages-2Mi`, in bytes.
pub(crate) fn page_size(resource: &str) -> Option<u64> {
    let size = Quantity::parse(resource.strip_prefix("hugepages-")?).ok()?;
    u64::try_from(size.value()).ok().filter(|size| *size > 0)
}

/// A size of pages as the kernel writes it: `2MB`.
pub(crate) fn page_label(bytes: u64) -> String {
    let (mut size, mut unit) = (bytes, 0);
    let units = ["B", "KB", "MB", "GB", "TB", "PB"];
    while size > 0 && size.is_multiple_of(1024) && unit + 1 < units.len() {
        size /= 1024;
        unit += 1;
    }
    format!("{size}{}", units[unit])
}

/// A limit for each size of huge pages: nothing but what one of the lists says, the last of them first.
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
            ..NodeSettings::default()
        }
    }

    fn made(spec: Value, version: CgroupVersion) -> LinuxContainerResources {
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        container_resources(&pod, &pod.spec.as_ref().unwrap().containers[0], &node(version))
    }

    #[test]
    fn a_container_has_its_limits() {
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
        assert_eq!(json!(unified), json!({"memory.oom.group": "1", "memory.swap.max": "0"}));
    }

    #[test]
    fn a_container_without_limits_has_those_of_the_pod() {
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
    fn page_sizes() {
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
        fn more_is_never_less(a in 0_i64..=i64::MAX, b in 0_i64..=i64::MAX) {
            let (less, more) = (a.min(b), a.max(b));
            prop_assert!(cpu_shares(less) <= cpu_shares(more));
            prop_assert!(less == 0 || cpu_quota_us(less) <= cpu_quota_us(more));
        }

        #[test]
        fn shares_and_quotas_can_be_read_back(milli in 10_i64..200_000) {
            prop_assert_eq!(milli_of_quota(cpu_quota_us(milli), PERIOD_US), milli);
            prop_assert!((milli_of_shares(cpu_shares(milli)) - milli).abs() <= 1);
        }
    }
}
