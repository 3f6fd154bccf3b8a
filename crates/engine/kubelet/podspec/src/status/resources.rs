//! `resources` and `allocatedResources` in pod and container statuses.

use std::collections::BTreeMap;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_cri::v1::ContainerState as State;
use engenho_features::Feature;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

use super::Observed;
use super::convert::{ContainerRun, is_running};
use crate::cgroups::is_limited;
use crate::linux::{SHARES_MIN, milli_of_quota, milli_of_shares};
use crate::requests::{self, List, of_pod, read, written};

/// Smallest effective CPU limit in millicores. Lower limits map to the same CFS quota.
const CPU_LIMIT_MIN: i64 = 10;

/// Sets the pod's allocated resources, and those of its cgroup. The latter change when a resize has completed.
pub(super) fn fill_pod(observed: &Observed<'_>, status: &mut PodStatus) {
    if !observed
        .node
        .features
        .enabled(Feature::InPlacePodLevelResourcesVerticalScaling)
    {
        return;
    }
    let pod = observed.pod;
    let listed = |amounts: &Amounts| (!amounts.is_empty()).then(|| written(amounts));
    let (mut requested, mut limited) = (requests::requests(pod), requests::limits(pod));
    status.allocated_resources = listed(&requested);
    let own = of_pod(pod, List::Limits);
    let is_reported = |name: &str| matches!(name, "cpu" | "memory") || own.contains_key(name);
    requested.retain(|name, _| is_reported(name));
    limited.retain(|name, _| is_reported(name) && is_limited(pod, name));
    let is_resizing = observed.resize.iter().any(|one| one.type_ == "PodResizeInProgress");
    let before = observed.previous.or(pod.status.as_ref()).filter(|_| is_resizing);
    let before = before.and_then(|before| before.resources.clone());
    status.resources = Some(before.unwrap_or_else(|| ResourceRequirements {
        requests: listed(&requested),
        limits: listed(&limited),
        claims: None,
    }));
}

/// Sets a container's allocated and actual resources.
pub(super) fn fill(
    observed: &Observed<'_>,
    container: &Container,
    run: &ContainerRun<'_>,
    before: Option<&ContainerStatus>,
    status: &mut ContainerStatus,
) {
    let granted = container.resources.clone().unwrap_or_default();
    status.allocated_resources.clone_from(&granted.requests);
    let mut has = granted;
    if run.state() == State::ContainerRunning {
        let was_running =
            |before: &&ContainerStatus| before.container_id == status.container_id && is_running(before.state.as_ref());
        let before = before.filter(was_running).and_then(|before| before.resources.as_ref());
        actual(observed, container, run, before, &mut has);
    }
    status.resources = Some(has);
}

/// Replaces the allocated values with those the runtime reports, or else with the previously reported ones.
fn actual(
    observed: &Observed<'_>,
    container: &Container,
    run: &ContainerRun<'_>,
    before: Option<&ResourceRequirements>,
    has: &mut ResourceRequirements,
) {
    let reported = run
        .status
        .resources
        .as_ref()
        .and_then(|resources| resources.linux.as_ref());
    let positive = |value: i64| Some(value).filter(|value| *value > 0);
    let cpu_limit = reported.and_then(|reported| positive(milli_of_quota(reported.cpu_quota, reported.cpu_period)));
    let cpu_request = reported.and_then(|reported| positive(milli_of_shares(reported.cpu_shares)));
    let memory_limit = reported.and_then(|reported| positive(reported.memory_limit_in_bytes));
    let before = |list: List, name: &str| list.of(before).get(name).copied();
    if let Some(limits) = &mut has.limits {
        change(limits, |limits| {
            set_cpu(limits, cpu_limit, CPU_LIMIT_MIN, before(List::Limits, "cpu"));
            let memory = memory_limit.map(|bytes| Quantity::from_bytes(bytes.unsigned_abs()));
            set(limits, "memory", memory.or_else(|| before(List::Limits, "memory")));
        });
    }
    if let Some(requests) = &mut has.requests {
        change(requests, |requests| {
            set_cpu(requests, cpu_request, SHARES_MIN, before(List::Requests, "cpu"));
            // Memory requests are not written to the cgroup, so report the actuated value.
            if requests.contains_key("memory")
                && let Some(given) = observed.given.get(&container.name)
            {
                let given = List::Requests.of(Some(given)).get("memory").copied();
                set(requests, "memory", given.or(Some(Quantity::ZERO)));
            }
        });
    }
}

fn change(list: &mut BTreeMap<String, ApiQuantity>, how: impl FnOnce(&mut Amounts)) {
    let before = read(Some(list));
    let mut after = before.clone();
    how(&mut after);
    // An unchanged quantity keeps its original notation.
    after.retain(|name, amount| before.get(name) != Some(amount));
    list.extend(written(&after));
}

fn set(amounts: &mut Amounts, name: &str, amount: Option<Quantity>) {
    if let Some(amount) = amount {
        amounts.insert(name.to_owned(), amount);
    }
}

/// Sets the CPU value that the runtime reports, unless both it and the allocated value are within the kernel's minimum.
fn set_cpu(amounts: &mut Amounts, reported: Option<i64>, least: i64, before: Option<Quantity>) {
    let granted = amounts.get("cpu").map_or(0, |cpu| cpu.milli_value());
    match reported {
        Some(milli) if milli > least || granted > least => {
            set(amounts, "cpu", Quantity::parse(&format!("{milli}m")).ok());
        }
        Some(_) => {}
        None => set(amounts, "cpu", before),
    }
}
