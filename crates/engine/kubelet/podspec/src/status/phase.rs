//! Pod phase and pod IPs.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, HostIP, PodIP, PodStatus};

use super::containers::{Kind, statuses};
use super::convert::{ContainerRun, exit_code, is_running, restart_policy, runs};
use super::{Observed, resources, restart_all, terminal_phase};
use crate::pods;
use crate::qos::qos_class;
use crate::restart::RestartPolicy;
use crate::sandbox::{NextSandbox, next_sandbox};

/// Returns the container statuses, IPs and phase. The conditions are derived from these afterwards.
pub(super) fn with_phase(observed: &Observed<'_>) -> PodStatus {
    let pod = observed.pod;
    let runs = runs(observed);
    let mut status = PodStatus {
        container_statuses: listed(statuses(observed, &runs, Kind::Regular)),
        init_container_statuses: listed(statuses(observed, &runs, Kind::Init)),
        ephemeral_container_statuses: listed(statuses(observed, &runs, Kind::Ephemeral)),
        qos_class: Some(qos_class(pod).name().to_owned()),
        observed_generation: pod.metadata.generation,
        ..PodStatus::default()
    };
    addresses(observed, &mut status);
    resources::fill_pod(observed, &mut status);
    let has_started = has_started(observed, &runs);
    let phase = match phase(observed, &status, has_started) {
        // Containers that are killed for a restart of all containers do not end the pod.
        "Succeeded" | "Failed" if restart_all::is_in_progress(observed) => {
            if has_started {
                "Running"
            } else {
                "Pending"
            }
        }
        phase => phase,
    };
    terminal_phase::settle(observed, phase, runs.iter().any(ContainerRun::may_run), &mut status);
    status
}

fn listed(statuses: Vec<ContainerStatus>) -> Option<Vec<ContainerStatus>> {
    Some(statuses).filter(|statuses| !statuses.is_empty())
}

/// Returns whether a regular container was created in the current sandbox, which implies that the init containers are
/// done.
fn has_started(observed: &Observed<'_>, runs: &[ContainerRun<'_>]) -> bool {
    let Some(newest) = observed.sandboxes.first() else {
        return false;
    };
    let containers = &pods::spec(observed.pod).containers;
    let mut here = runs.iter().filter(|run| run.sandbox == newest.id);
    here.any(|run| containers.iter().any(|container| container.name == run.name))
}

/// Number of containers in each state.
#[derive(Debug, Default)]
struct ContainerCounts {
    running: usize,
    waiting: usize,
    unknown: usize,
    stopped: usize,
    succeeded: usize,
    /// Stopped regular containers that will run again.
    restarting: usize,
    /// Init containers that have not completed.
    starting: usize,
    /// Sidecars that have not started yet.
    sidecars: usize,
    /// Init containers that failed and will not run again.
    failed: usize,
}

impl ContainerCounts {
    fn new(observed: &Observed<'_>, status: &PodStatus) -> Self {
        let spec = pods::spec(observed.pod);
        let mut tally = Self::default();
        for container in spec.init_containers.iter().flatten() {
            let status = find(status.init_container_statuses.as_ref(), container);
            match pods::is_sidecar(container) {
                true => tally.sidecar(status),
                false => tally.init(status, restart_policy(observed, container)),
            }
        }
        for container in &spec.containers {
            let status = find(status.container_statuses.as_ref(), container);
            tally.regular(status, restart_policy(observed, container));
        }
        tally
    }

    fn init(&mut self, status: Option<&ContainerStatus>, policy: RestartPolicy<'_>) {
        match status.and_then(ended) {
            Some(0) => {}
            Some(_) if status.is_some_and(|status| runs_again(status, policy)) => {}
            Some(_) => self.failed += 1,
            None => self.starting += 1,
        }
    }

    fn sidecar(&mut self, status: Option<&ContainerStatus>) {
        let Some(status) = status else {
            self.unknown += 1;
            return;
        };
        if is_running(status.state.as_ref()) {
            self.running += 1;
            self.sidecars += usize::from(status.started != Some(true));
        } else if ended(status).is_none() {
            self.sidecars += 1;
            self.waiting += 1;
        }
    }

    fn regular(&mut self, status: Option<&ContainerStatus>, policy: RestartPolicy<'_>) {
        let Some(status) = status else {
            self.unknown += 1;
            return;
        };
        if is_running(status.state.as_ref()) {
            self.running += 1;
        } else if ended(status).is_some() {
            self.stopped += 1;
            self.restarting += usize::from(runs_again(status, policy));
            // A container waiting to restart has not succeeded, regardless of its last exit code.
            self.succeeded += usize::from(exit_code(status.state.as_ref()) == Some(0));
        } else {
            self.waiting += 1;
        }
    }
}

/// Returns whether a container that has [`ended`] will be restarted.
fn runs_again(status: &ContainerStatus, policy: RestartPolicy<'_>) -> bool {
    let is_waiting = exit_code(status.state.as_ref()).is_none();
    ended(status).is_some_and(|code| policy.restarts(code))
        || (is_waiting && (!policy.is_never() || restart_all::was_removed_for_restart(status)))
}

/// Returns the current or last exit code of a container that is not running.
fn ended(status: &ContainerStatus) -> Option<i32> {
    if is_running(status.state.as_ref()) {
        return None;
    }
    exit_code(status.state.as_ref()).or_else(|| exit_code(status.last_state.as_ref()))
}

fn find<'s>(statuses: Option<&'s Vec<ContainerStatus>>, container: &Container) -> Option<&'s ContainerStatus> {
    statuses
        .into_iter()
        .flatten()
        .find(|status| status.name == container.name)
}

fn phase(observed: &Observed<'_>, status: &PodStatus, has_started: bool) -> &'static str {
    let pod = observed.pod;
    let tally = ContainerCounts::new(observed, status);
    if tally.failed > 0 {
        return "Failed";
    }
    if tally.starting > 0 || (tally.sidecars > 0 && !has_started) || tally.waiting > 0 || tally.unknown > 0 {
        return "Pending";
    }
    if tally.running > 0 {
        return "Running";
    }
    if tally.stopped == 0 {
        return "Pending";
    }
    let all_well = tally.stopped == tally.succeeded;
    let is_over = observed.is_finished && !pods::is_static(pod);
    match (is_over || tally.restarting == 0, all_well) {
        (true, true) => "Succeeded",
        (true, false) => "Failed",
        (false, _) => "Running",
    }
}

/// Sets the pod IPs and host IPs.
fn addresses(observed: &Observed<'_>, status: &mut PodStatus) {
    let node = observed.node;
    let before = observed.previous.or(observed.pod.status.as_ref());
    let before: Vec<String> = before
        .and_then(|before| before.pod_ips.as_ref())
        .into_iter()
        .flatten()
        .map(|one| one.ip.clone())
        .collect();
    let host: Vec<String> = node.addresses.iter().map(ToString::to_string).collect();
    let own = if pods::has_host_network(observed.pod) {
        // A host-network pod's IPs never change, except to add a second family that the node gains later.
        let is_v6 = |address: &String| address.contains(':');
        let later = host
            .get(1)
            .filter(|second| before.len() == 1 && is_v6(&before[0]) != is_v6(second));
        match before.is_empty() {
            true => host.clone(),
            false => before.iter().chain(later).cloned().collect(),
        }
    } else {
        match next_sandbox(observed.pod, observed.sandboxes) {
            NextSandbox::Keep(sandbox) => {
                let network = sandbox.network.clone().unwrap_or_default();
                let more = network.additional_ips.into_iter().map(|more| more.ip);
                let told: Vec<IpAddr> = std::iter::once(network.ip)
                    .chain(more)
                    .filter_map(|ip| ip.parse().ok())
                    .collect();
                node.sorted(&told).iter().map(ToString::to_string).collect()
            }
            // A terminated pod keeps its last IPs.
            NextSandbox::Make(_) => before,
        }
    };
    status.host_ip = host.first().cloned();
    status.host_ips = Some(host.into_iter().map(|ip| HostIP { ip }).collect()).filter(|all: &Vec<_>| !all.is_empty());
    status.pod_ip = own.first().cloned();
    status.pod_ips = Some(own.into_iter().map(|ip| PodIP { ip }).collect()).filter(|all: &Vec<_>| !all.is_empty());
}
