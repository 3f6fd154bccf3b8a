//! Pod cgroup hierarchy and limits: `kubepods`, one cgroup per lower QoS class, and one per pod.
//!
//! With the cgroupfs driver the paths are `kubepods/pod<uid>`, `kubepods/burstable/pod<uid>` and
//! `kubepods/besteffort/pod<uid>`. The systemd driver uses the corresponding slices.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_cri::v1::CgroupDriver;
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::linux::{PERIOD_US, SHARES_MIN, cpu_shares, page_label, page_size, quota_per_period};
use crate::memory::{self, MemoryQos, protected_memory};
use crate::pods;
use crate::qos::{QosClass, qos_class};
use crate::requests::{List, amount, limits, of_pod, requests};
use crate::settings::{CgroupVersion, NodeSettings};

/// Huge page limit that is effectively unlimited, in bytes.
const UNBOUNDED: i64 = 1 << 62;

/// Limits to write to a cgroup. A `None` field is left unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CgroupValues {
    /// CPU weight relative to sibling cgroups, as `cpu.shares`.
    pub cpu_shares: Option<i64>,
    /// CFS quota in microseconds per period; -1 means unlimited.
    pub cpu_quota_us: Option<i64>,
    /// Period of the quota in microseconds; `None` for 100 ms.
    pub cpu_period_us: Option<i64>,
    /// Memory limit in bytes.
    pub memory_bytes: Option<i64>,
    /// Protection and throttling of memory, in cgroup v2.
    pub memory_qos: Option<MemoryQos>,
    /// Maximum number of processes and threads.
    pub pids: Option<i64>,
    /// Huge page limits in bytes, by page size. Kernels without huge pages lack the files.
    pub huge_pages: BTreeMap<u64, i64>,
}

/// A cgroup file and the value to write to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The controller, which in cgroup v1 also names the hierarchy: `cpu`, `memory`, `pids` or `hugetlb`.
    pub controller: &'static str,
    /// Name of the file.
    pub file: String,
    /// Value to write.
    pub value: String,
}

impl CgroupValues {
    /// Returns these values with no CPU quota or memory limit below the `current` one, and without throttling: the first
    /// step of a resize.
    #[must_use]
    pub fn raised_over(&self, current: &Self) -> Self {
        let higher = |desired: Option<i64>, current: Option<i64>| match (desired?, current) {
            (_, Some(..0)) => Some(-1),
            (desired, current) => Some(desired.max(current.unwrap_or(desired))),
        };
        Self {
            cpu_quota_us: higher(self.cpu_quota_us, current.cpu_quota_us),
            memory_bytes: higher(self.memory_bytes, current.memory_bytes),
            memory_qos: self.memory_qos.map(|qos| MemoryQos {
                high_bytes: None,
                ..qos
            }),
            ..self.clone()
        }
    }

    /// Returns the cgroup files to write, in order.
    pub fn settings(&self, version: CgroupVersion) -> Vec<Setting> {
        let mut all = Vec::new();
        let mut set = |controller: &'static str, file: String, value: String| {
            all.push(Setting {
                controller,
                file,
                value,
            });
        };
        let period_us = self.cpu_period_us.unwrap_or(PERIOD_US);
        let bounded = |limit: i64| if limit < 0 { "max".to_owned() } else { limit.to_string() };
        match version {
            CgroupVersion::V1 => {
                if let Some(shares) = self.cpu_shares {
                    set("cpu", "cpu.shares".to_owned(), shares.to_string());
                }
                if let Some(quota) = self.cpu_quota_us {
                    set("cpu", "cpu.cfs_period_us".to_owned(), period_us.to_string());
                    set("cpu", "cpu.cfs_quota_us".to_owned(), quota.to_string());
                }
                if let Some(bytes) = self.memory_bytes {
                    set("memory", "memory.limit_in_bytes".to_owned(), bytes.to_string());
                }
            }
            CgroupVersion::V2 => {
                if let Some(shares) = self.cpu_shares {
                    set("cpu", "cpu.weight".to_owned(), weight(shares).to_string());
                }
                if let Some(quota) = self.cpu_quota_us {
                    set("cpu", "cpu.max".to_owned(), format!("{} {period_us}", bounded(quota)));
                }
                if let Some(bytes) = self.memory_bytes {
                    set("memory", "memory.max".to_owned(), bounded(bytes));
                }
                for (file, value) in self.memory_qos.into_iter().flat_map(MemoryQos::files) {
                    set("memory", file.to_owned(), value);
                }
            }
        }
        if let Some(pids) = self.pids {
            set("pids", "pids.max".to_owned(), bounded(pids));
        }
        let suffix = match version {
            CgroupVersion::V1 => "limit_in_bytes",
            CgroupVersion::V2 => "max",
        };
        for (&size, &bytes) in &self.huge_pages {
            let file = format!("hugetlb.{}.{suffix}", page_label(size));
            set("hugetlb", file, bytes.to_string());
        }
        all
    }

    /// Returns the limits as systemd slice properties (systemd.resource-control(5)). systemd would overwrite values
    /// written directly to the files.
    pub fn properties(&self) -> Vec<(&'static str, u64)> {
        let period_us = self.cpu_period_us.unwrap_or(PERIOD_US).max(1);
        // systemd saves a quota in whole percent. After a reload, a truncated one would be below its containers' sum.
        let per_second = |quota: i64| match quota.saturating_mul(1_000_000) / period_us {
            ..0 => -1,
            exact => exact.saturating_add(SYSTEMD_QUOTA_STEP_US - 1) / SYSTEMD_QUOTA_STEP_US * SYSTEMD_QUOTA_STEP_US,
        };
        let all = [
            ("CPUWeight", self.cpu_shares.map(weight)),
            ("CPUQuotaPerSecUSec", self.cpu_quota_us.map(per_second)),
            ("CPUQuotaPeriodUSec", self.cpu_quota_us.and(self.cpu_period_us)),
            ("MemoryMax", self.memory_bytes),
            ("MemoryMin", self.memory_qos.map(|qos| qos.min_bytes)),
            ("MemoryLow", self.memory_qos.map(|qos| qos.low_bytes)),
            ("MemoryHigh", self.memory_qos.map(|qos| qos.high_bytes.unwrap_or(-1))),
            ("TasksMax", self.pids),
        ];
        let given = |(name, value): (_, Option<i64>)| Some((name, u64::try_from(value?).unwrap_or(u64::MAX)));
        all.into_iter().filter_map(given).collect()
    }
}

/// One percent of a CPU, in microseconds a second.
const SYSTEMD_QUOTA_STEP_US: i64 = 10_000;

/// Converts cgroup v1 CPU shares to a cgroup v2 weight (KEP-2254).
fn weight(shares: i64) -> i64 {
    1 + (shares.clamp(SHARES_MIN, 262_144) - SHARES_MIN) * 9999 / 262_142
}

/// Returns the path of the `kubepods` cgroup under `root`, or of its descendant `below`.
pub fn group(driver: CgroupDriver, root: &str, below: &[&str]) -> String {
    let names = root.split('/').filter(|name| !name.is_empty());
    let mut slice = Vec::new();
    let step = |name: &str| match driver {
        CgroupDriver::Cgroupfs => format!("/{name}"),
        // A slice's name contains its whole path, joined with dashes.
        CgroupDriver::Systemd => {
            slice.push(name.replace('-', "_"));
            format!("/{}.slice", slice.join("-"))
        }
    };
    names
        .chain(["kubepods"])
        .chain(below.iter().copied())
        .map(step)
        .collect()
}

/// Returns the cgroup of a QoS class, or of the pod `uid` within that class.
fn in_tier(node: &NodeSettings, class: QosClass, uid: Option<&str>) -> String {
    let tier = match class {
        QosClass::Guaranteed => None,
        QosClass::Burstable => Some("burstable"),
        QosClass::BestEffort => Some("besteffort"),
    };
    let pod = uid.map(|uid| format!("pod{uid}"));
    let below: Vec<&str> = tier.into_iter().chain(pod.as_deref()).collect();
    group(node.cgroup_driver, &node.cgroup_root, &below)
}

/// Returns the pod's cgroup path from the hierarchy root. It is the parent of the runtime's container cgroups.
pub fn pod_cgroup(pod: &Pod, node: &NodeSettings) -> String {
    in_tier(node, qos_class(pod), Some(pods::uid(pod)))
}

/// Returns the cgroup paths that the pod `uid` would have in each QoS class.
pub fn possible_cgroups(uid: &str, node: &NodeSettings) -> [String; 3] {
    let classes = [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort];
    classes.map(|class| in_tier(node, class, Some(uid)))
}

/// Returns the limits of the pod cgroup. A resource is unlimited if any container has no limit on it.
pub fn pod_values(pod: &Pod, node: &NodeSettings) -> CgroupValues {
    let (asked, most) = (requests(pod), limits(pod));
    let shares = cpu_shares(amount(&asked, "cpu").milli_value());
    let quota = quota_per_period(amount(&most, "cpu").milli_value(), node.cpu_period_us);
    let memory = amount(&most, "memory").value();
    let positive = |limit: i64| Some(limit).filter(|limit| *limit > 0);
    let mut values = CgroupValues {
        cpu_shares: Some(shares),
        cpu_period_us: node.cpu_period_us,
        pids: node.pod_pids_max,
        memory_qos: memory::of_pod_cgroup(pod, node),
        huge_pages: pages(&asked),
        ..CgroupValues::default()
    };
    match qos_class(pod) {
        QosClass::BestEffort => values.cpu_shares = Some(SHARES_MIN),
        QosClass::Guaranteed => {
            values.cpu_quota_us = positive(quota);
            values.memory_bytes = positive(memory);
        }
        QosClass::Burstable => {
            values.cpu_quota_us = positive(quota).filter(|_| is_limited(pod, "cpu"));
            values.memory_bytes = positive(memory).filter(|_| is_limited(pod, "memory"));
        }
    }
    values
}

/// Returns the controllers without which a limit of the pod, or of one of its containers, would have no effect.
pub fn required_controllers(pod: &Pod, node: &NodeSettings) -> Vec<&'static str> {
    let lists = [limits(pod), of_pod(pod, List::Limits)];
    let limits_any = |prefix: &str| {
        let mut all = lists.iter().flatten();
        all.any(|(name, amount)| name.starts_with(prefix) && !name.contains('/') && *amount != Quantity::ZERO)
    };
    let controllers = [
        ("cpu", limits_any("cpu")),
        ("memory", limits_any("memory")),
        ("hugetlb", limits_any("hugepages-")),
        ("pids", node.requires_pids_max),
    ];
    let required = controllers.into_iter().filter(|(_, is_required)| *is_required);
    required.map(|(name, _)| name).collect()
}

/// Returns whether the pod, or every one of its containers, limits `resource`. An init container also counts as limited
/// if an earlier sidecar is.
pub(crate) fn is_limited(pod: &Pod, resource: &str) -> bool {
    let has = |amounts: &Amounts| amount(amounts, resource) != Quantity::ZERO;
    if has(&of_pod(pod, List::Limits)) {
        return true;
    }
    let spec = pods::spec(pod);
    let mut beside_sidecar = false;
    let starts = spec.init_containers.iter().flatten().all(|container| {
        let own = has(&List::Limits.of(container.resources.as_ref()));
        let limited = own || beside_sidecar;
        beside_sidecar |= own && pods::is_sidecar(container);
        limited
    });
    let limited = |container: &Container| has(&List::Limits.of(container.resources.as_ref()));
    starts && spec.containers.iter().all(limited)
}

fn pages(amounts: &Amounts) -> BTreeMap<u64, i64> {
    let size = |(name, amount): (&String, &Quantity)| Some((page_size(name)?, amount.value()));
    amounts.iter().filter_map(size).collect()
}

/// Returns the `kubepods` and QoS-level cgroups with their limits. They must exist before the first pod starts. The
/// Burstable CPU shares and the protected memory depend on the `active` pods and change with them.
pub fn tiers<'p>(active: impl IntoIterator<Item = &'p Pod>, node: &NodeSettings) -> Vec<(String, CgroupValues)> {
    let active = Vec::from_iter(active);
    let protected = protected_memory(active.iter().copied(), node);
    // The kernel protects no more of a cgroup than of its parent.
    let covering = |min_bytes: i64| {
        let qos = MemoryQos { min_bytes, ..protected };
        (node.cgroup_version == CgroupVersion::V2).then_some(qos)
    };
    let of_all_pods = covering(protected.min_bytes.saturating_add(protected.low_bytes));
    let burstable = active.into_iter().filter(|pod| qos_class(pod) == QosClass::Burstable);
    let asked = burstable.map(|pod| amount(&requests(pod), "cpu").milli_value());
    let asked = asked.fold(0_i64, i64::saturating_add);
    let unbounded: BTreeMap<u64, i64> = node.huge_page_sizes.iter().map(|size| (*size, UNBOUNDED)).collect();
    let for_pods = crate::allocatable::less(&node.capacity, &node.reserved);
    let all = CgroupValues {
        cpu_shares: for_pods.get("cpu").map(|cpu| cpu_shares(cpu.milli_value())),
        memory_bytes: for_pods.get("memory").map(|memory| memory.value()),
        memory_qos: of_all_pods,
        huge_pages: unbounded.clone(),
        ..CgroupValues::default()
    };
    let of = |shares: i64, memory_qos: Option<MemoryQos>| CgroupValues {
        cpu_shares: Some(shares),
        memory_qos,
        huge_pages: unbounded.clone(),
        ..CgroupValues::default()
    };
    let top = in_tier(node, QosClass::Guaranteed, None);
    let mut tiers = vec![
        (top.clone(), all),
        (
            in_tier(node, QosClass::Burstable, None),
            of(cpu_shares(asked), covering(0)),
        ),
        (in_tier(node, QosClass::BestEffort, None), of(SHARES_MIN, None)),
    ];
    if node.memory.protects_requests {
        let values = CgroupValues {
            memory_qos: of_all_pods,
            ..CgroupValues::default()
        };
        let ancestors = top.match_indices('/').skip(1);
        tiers.extend(ancestors.map(|(end, _)| (top[..end].to_owned(), values.clone())));
    }
    tiers
}

#[cfg(test)]
#[path = "cgroups_tests.rs"]
mod tests;
