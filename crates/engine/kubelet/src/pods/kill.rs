//! Graceful termination of containers and pods: grace periods, the preStop hook, and stopping sidecars last.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{Runtime, RuntimeError};
use engenho_podspec::{ContainerRecord, is_sidecar};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Container, Lifecycle, Pod, Probe};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::containers;
use super::deadline::Deadline;
use super::plan::KillReason;
use super::runtime_status::{ContainerInstance, RuntimeStatus};
use crate::events::{Kind, Recorder};
use crate::hooks;
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;
use crate::prober::Target;

/// Minimum time between the stop signal and SIGKILL.
const GRACE_MIN: Duration = Duration::from_secs(2);
/// Default of `terminationGracePeriodSeconds`.
const GRACE_DEFAULT_S: i64 = 30;

/// Returns the grace period of one container of a pod that keeps running, in seconds: the failed probe's, or else the
/// pod's.
fn grace_s(pod: &Pod, container: &Container, reason: KillReason) -> u64 {
    let own = |probe: &Option<Probe>| probe.as_ref()?.termination_grace_period_seconds;
    let of_probe = match reason {
        KillReason::Liveness => own(&container.liveness_probe),
        KillReason::Startup => own(&container.startup_probe),
        KillReason::Other => None,
    };
    of_probe.map_or_else(
        || pod_grace_s(pod),
        |seconds| u64::try_from(seconds).unwrap_or_default(),
    )
}

/// Returns the pod's `terminationGracePeriodSeconds`.
pub(super) fn pod_grace_s(pod: &Pod) -> u64 {
    let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    u64::try_from(own.unwrap_or(GRACE_DEFAULT_S)).unwrap_or_default()
}

/// Returns the pod's own grace period, capped at `most_s`, in seconds.
pub(crate) fn grace_within(pod: &Pod, most_s: u64) -> u32 {
    let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let own = own.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(most_s);
    u32::try_from(own.min(most_s)).unwrap_or(u32::MAX)
}

/// Returns the containers that must stop before this one. A sidecar waits for the regular containers and later
/// sidecars.
fn stops_after(pod: &Pod, name: &str) -> BTreeSet<String> {
    let Some(spec) = &pod.spec else {
        return BTreeSet::new();
    };
    let sidecars: Vec<&Container> = spec
        .init_containers
        .iter()
        .flatten()
        .filter(|c| is_sidecar(c))
        .collect();
    let Some(index) = sidecars.iter().position(|sidecar| sidecar.name == name) else {
        return BTreeSet::new();
    };
    let later = sidecars[index + 1..].iter().copied();
    spec.containers.iter().chain(later).map(|c| c.name.clone()).collect()
}

/// A container to kill.
pub(super) struct KillRequest {
    pod: Arc<Pod>,
    instance: ContainerInstance,
    /// Message of the `Killing` Event; upstream's default if empty.
    message: String,
    deadline: Deadline,
}

impl KillRequest {
    /// Returns the request to kill one container of a pod that keeps running.
    pub(crate) fn new(
        pod: &Arc<Pod>,
        spec: &Container,
        instance: ContainerInstance,
        reason: KillReason,
        message: String,
    ) -> Self {
        Self {
            pod: pod.clone(),
            instance,
            message,
            deadline: Deadline::after(grace_s(pod, spec, reason)),
        }
    }
}

/// Stops containers and pods gracefully.
pub(crate) struct Killer {
    pub runtime: Arc<dyn Runtime>,
    pub node: Arc<NodeState>,
    pub recorder: Recorder,
    pub pod_cache: Arc<PodCache>,
}

impl Killer {
    /// Runs a container's preStop hook, then stops the container.
    pub(super) async fn kill_container(&self, request: KillRequest) -> Result<(), RuntimeError> {
        self.kill(request, None).await
    }

    /// Stops containers in parallel, without a grace period or preStop hooks.
    pub(super) async fn kill_now(&self, pod: Arc<Pod>, instances: Vec<ContainerInstance>) -> Result<(), RuntimeError> {
        let mut kills = Vec::new();
        for instance in instances {
            kills.push(self.kill_container(KillRequest {
                pod: pod.clone(),
                instance,
                message: "killing".to_owned(),
                deadline: Deadline::after(0),
            }));
        }
        join_all(kills).await.into_iter().collect()
    }

    /// Stops all containers of a pod in parallel, except that sidecars stop last, and then its sandboxes.
    pub(super) async fn kill_pod(
        &self,
        pod: Arc<Pod>,
        status: RuntimeStatus,
        deadline: Deadline,
    ) -> Result<(), RuntimeError> {
        let running: Vec<ContainerInstance> = status
            .containers
            .into_iter()
            .filter(ContainerInstance::may_run)
            .collect();
        // Containers that are not running count as stopped.
        let names: BTreeSet<&str> = running.iter().map(ContainerInstance::name).collect();
        let all = containers::names(&pod);
        let idle = all.into_iter().filter(|name| !names.contains(name.as_str())).collect();
        let (stopped, _) = watch::channel(idle);
        let mut kills = Vec::new();
        for instance in &running {
            let request = KillRequest {
                pod: pod.clone(),
                instance: instance.clone(),
                message: String::new(),
                deadline: deadline.clone(),
            };
            kills.push(self.kill(request, Some(&stopped)));
        }
        let mut result = Ok(());
        for killed in join_all(kills).await {
            result = result.and(killed);
        }
        result?;
        for sandbox in &status.sandboxes {
            match self.runtime.stop_pod_sandbox(&sandbox.id).await {
                Ok(()) | Err(RuntimeError::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Runs the preStop hook, waits for the containers that must stop first, and stops the container. All of it counts
    /// against the grace period. `stopped` holds the names of the stopped containers while the whole pod is killed.
    async fn kill(
        &self,
        request: KillRequest,
        stopped: Option<&watch::Sender<BTreeSet<String>>>,
    ) -> Result<(), RuntimeError> {
        let KillRequest {
            pod,
            instance,
            message,
            deadline,
        } = request;
        let name = instance.name().to_owned();
        let found = containers::find(&pod, &name);
        let path = found
            .as_ref()
            .map_or_else(|| format!("spec.containers{{{name}}}"), |found| found.path.clone());
        // An orphaned pod has no spec, but the runtime has the fields that are needed here.
        let container = found.map_or_else(|| Arc::new(spec_from_labels(&instance)), |found| found.container);
        let message = if message.is_empty() {
            format!("Stopping container {name}")
        } else {
            message
        };
        self.recorder.container(&pod, &path, Kind::Normal, "Killing", message);
        let hook = container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.pre_stop.as_ref());
        if let Some(hook) = hook.filter(|_| !deadline.left().is_zero()) {
            let target = Target {
                version: self.node.features().version(),
                runtime: self.runtime.clone(),
                id: instance.status.id.clone(),
                container: container.clone(),
                address: self.pod_ip(&pod),
            };
            match deadline.bound(hooks::run(&target, hook)).await {
                Some(Ok(())) => {}
                // The error may contain secrets, and Events are widely readable.
                Some(Err(problem)) => {
                    tracing::info!(container = name, problem, "preStop hook failed");
                    self.recorder
                        .container(&pod, &path, Kind::Warning, "FailedPreStopHook", "PreStopHook failed");
                }
                None => tracing::info!(
                    container = name,
                    "preStop hook did not complete within the grace period"
                ),
            }
        }
        if let Some(stopped) = stopped {
            let others = stops_after(&pod, &name);
            let mut names = stopped.subscribe();
            // When the grace period is over, stop the container without waiting for the others.
            let turn = async { drop(names.wait_for(|names| others.is_subset(names)).await) };
            deadline.bound(turn).await;
        }
        let result = match self.stop(&instance.status.id, &deadline).await {
            Err(RuntimeError::NotFound(_)) => Ok(()),
            other => other,
        };
        if let Some(stopped) = stopped {
            stopped.send_modify(|names| {
                names.insert(name);
            });
        }
        result
    }

    /// Sends the stop signal once, and SIGKILL at the deadline, even if that moves meanwhile.
    async fn stop(&self, id: &str, deadline: &Deadline) -> Result<(), RuntimeError> {
        let (signalled, told) = (Instant::now(), deadline.at());
        let left = told.saturating_duration_since(signalled).max(GRACE_MIN);
        tracing::info!(container_id = id, grace_period = ?left, "Killing container with a grace period");
        let cut_short = async {
            deadline.moved_before(told).await;
            deadline.reached().await;
            sleep_until(signalled + GRACE_MIN).await;
        };
        tokio::select! {
            stopped = self.runtime.stop_container(id, left) => return stopped,
            () = cut_short => {}
        }
        self.runtime.stop_container(id, Duration::ZERO).await
    }

    /// Returns the address at which the node reaches a pod.
    fn pod_ip(&self, pod: &Pod) -> Option<IpAddr> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let view = self.pod_cache.get(uid)?;
        let own = view.pod.status.as_ref().and_then(|status| status.pod_ip.as_ref());
        let is_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
        let of_node = || self.node.settings().addresses.first().copied();
        let own = own.and_then(|ip| ip.parse().ok());
        own.or_else(|| if is_host { of_node() } else { None })
    }
}

/// Rebuilds the name, ports and preStop hook of a container from its CRI labels and annotations.
fn spec_from_labels(run: &ContainerInstance) -> Container {
    let record = ContainerRecord::read(&run.status.labels, &run.status.annotations);
    Container {
        name: record.name,
        ports: Some(record.ports),
        lifecycle: record.pre_stop.map(|hook| Lifecycle {
            pre_stop: Some(hook),
            ..Lifecycle::default()
        }),
        ..Container::default()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodSpec;

    use super::*;

    fn named(name: &str, policy: Option<&str>) -> Container {
        Container {
            name: name.to_owned(),
            restart_policy: policy.map(str::to_owned),
            ..Container::default()
        }
    }

    #[test]
    fn sidecars_stop_last_in_reverse_order() {
        let pod = Pod {
            spec: Some(PodSpec {
                init_containers: Some(vec![
                    named("one", Some("Always")),
                    named("init", None),
                    named("two", Some("Always")),
                ]),
                containers: vec![named("main", None)],
                ..PodSpec::default()
            }),
            ..Pod::default()
        };
        let names = |name| stops_after(&pod, name).into_iter().collect::<Vec<_>>();
        assert_eq!(names("main"), [""; 0]);
        assert_eq!(names("init"), [""; 0]);
        assert_eq!(names("two"), ["main"]);
        assert_eq!(names("one"), ["main", "two"]);
    }

    #[test]
    fn most_specific_grace_period_applies() {
        let mut container = named("a", None);
        let mut pod = Pod::default();
        assert_eq!(grace_s(&pod, &container, KillReason::Other), 30);
        pod.spec = Some(PodSpec {
            termination_grace_period_seconds: Some(50),
            ..PodSpec::default()
        });
        assert_eq!(grace_s(&pod, &container, KillReason::Liveness), 50);
        container.liveness_probe = Some(Probe {
            termination_grace_period_seconds: Some(5),
            ..Probe::default()
        });
        assert_eq!(grace_s(&pod, &container, KillReason::Liveness), 5);
        assert_eq!(grace_s(&pod, &container, KillReason::Other), 50);
    }
}
