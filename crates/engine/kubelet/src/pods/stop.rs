//! Kills containers: the hook before, the sidecars last, and never without a moment to say goodbye.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_cri::RuntimeError;
use engenho_podspec::{ContainerRecord, is_sidecar};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Container, Lifecycle, Pod, Probe};
use tokio::sync::watch;

use super::observed::{Observed, Run};
use super::parts;
use super::plan::{End, Reason};
use crate::events::Kind;
use crate::hooks;
use crate::probes::Target;
use crate::shared::Shared;

/// Every container has so long between being asked to end and being killed.
const GRACE_MIN: Duration = Duration::from_secs(2);
/// The grace period of a pod that says nothing, seconds.
const GRACE_DEFAULT_S: i64 = 30;

/// How long a container may take to end, seconds.
pub(super) fn grace_s(pod: &Pod, container: &Container, reason: Reason, end: Option<&End>) -> u64 {
    let own = |probe: &Option<Probe>| probe.as_ref()?.termination_grace_period_seconds;
    let of_probe = match reason {
        Reason::Liveness => own(&container.liveness_probe),
        Reason::Startup => own(&container.startup_probe),
        Reason::Other => None,
    };
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let seconds = end
        .and_then(|end| end.grace_s)
        .map(i64::from)
        .or(pod.metadata.deletion_grace_period_seconds)
        .or(of_probe)
        .or(of_pod)
        .unwrap_or(GRACE_DEFAULT_S);
    u64::try_from(seconds).unwrap_or_default()
}

/// The pod's own grace period as far as there is time for it, seconds.
pub(crate) fn grace_within(pod: &Pod, most_s: u64) -> u32 {
    let own = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    let own = own.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(most_s);
    u32::try_from(own.min(most_s)).unwrap_or(u32::MAX)
}

/// The containers that have to end before this one: all others, for a sidecar, but those that were started before it.
pub(super) fn before(pod: &Pod, name: &str) -> BTreeSet<String> {
    let Some(spec) = &pod.spec else {
        return BTreeSet::new();
    };
    let sidecars: Vec<&Container> = spec
        .init_containers
        .iter()
        .flatten()
        .filter(|c| is_sidecar(c))
        .collect();
    let Some(place) = sidecars.iter().position(|sidecar| sidecar.name == name) else {
        return BTreeSet::new();
    };
    let later = sidecars[place + 1..].iter().copied();
    spec.containers.iter().chain(later).map(|c| c.name.clone()).collect()
}

/// A container that is to end.
pub(super) struct Killing {
    pub shared: Arc<Shared>,
    pub pod: Arc<Pod>,
    pub run: Run,
    /// For the event; a usual one if empty.
    pub message: String,
    pub grace: Duration,
}

impl Killing {
    /// Runs the hook, waits for its turn, and ends the container. All of it counts to the grace period.
    pub async fn go(self, turn: Option<&watch::Sender<BTreeSet<String>>>) -> Result<(), RuntimeError> {
        let name = self.run.name().to_owned();
        let found = parts::find(&self.pod, &name);
        let path = found
            .as_ref()
            .map_or_else(|| format!("spec.containers{{{name}}}"), |found| found.path.clone());
        // A pod that is gone from the API left what is needed in the runtime.
        let container = found.map_or_else(|| Arc::new(remembered(&self.run)), |found| found.container);
        let recorder = &self.shared.recorder;
        let message = if self.message.is_empty() {
            format!("Stopping container {name}")
        } else {
            self.message
        };
        recorder.container(&self.pod, &path, Kind::Normal, "Killing", message);
        let began = Instant::now();
        let hook = container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.pre_stop.as_ref());
        if let Some(hook) = hook.filter(|_| !self.grace.is_zero()) {
            let target = Target {
                runtime: self.shared.runtime.clone(),
                id: self.run.status.id.clone(),
                container: container.clone(),
                address: self.shared.address(&self.pod),
            };
            match tokio::time::timeout(self.grace, hooks::run(&target, hook)).await {
                Ok(Ok(())) => {}
                // The reason may hold secrets, and events are read by many.
                Ok(Err(problem)) => {
                    tracing::info!(container = name, problem, "a preStop hook failed");
                    recorder.container(
                        &self.pod,
                        &path,
                        Kind::Warning,
                        "FailedPreStopHook",
                        "PreStopHook failed",
                    );
                }
                Err(_) => tracing::info!(container = name, "a preStop hook took the whole grace period"),
            }
        }
        if let Some(turn) = turn {
            let others = before(&self.pod, &name);
            let left = self.grace.saturating_sub(began.elapsed());
            let mut ended = turn.subscribe();
            // Whoever takes too long is not waited for.
            let _ = tokio::time::timeout(left, ended.wait_for(|ended| others.is_subset(ended))).await;
        }
        let left = self.grace.saturating_sub(began.elapsed()).max(GRACE_MIN);
        let stopped = match self.shared.runtime.stop_container(&self.run.status.id, left).await {
            Err(RuntimeError::NotFound(_)) => Ok(()),
            other => other,
        };
        if let Some(turn) = turn {
            turn.send_modify(|ended| {
                ended.insert(name);
            });
        }
        stopped
    }
}

/// Ends all of a pod: its containers, then its sandboxes.
pub(super) async fn pod(shared: Arc<Shared>, pod: Arc<Pod>, observed: Observed, end: End) -> Result<(), RuntimeError> {
    let running: Vec<Run> = observed.containers.into_iter().filter(Run::may_run).collect();
    // Those that don't run are not waited for.
    let names: BTreeSet<&str> = running.iter().map(Run::name).collect();
    let all = parts::names(&pod);
    let idle = all.into_iter().filter(|name| !names.contains(name.as_str())).collect();
    let (turn, _) = watch::channel(idle);
    let kills = running.iter().map(|run| {
        let container = parts::find(&pod, run.name()).map(|found| found.container);
        let container = container.unwrap_or_else(|| Arc::new(remembered(run)));
        let killing = Killing {
            shared: shared.clone(),
            pod: pod.clone(),
            run: run.clone(),
            message: String::new(),
            grace: Duration::from_secs(grace_s(&pod, &container, Reason::Other, Some(&end))),
        };
        killing.go(Some(&turn))
    });
    let mut result = Ok(());
    for killed in join_all(kills).await {
        result = result.and(killed);
    }
    result?;
    for sandbox in &observed.sandboxes {
        match shared.runtime.stop_pod_sandbox(&sandbox.id).await {
            Ok(()) | Err(RuntimeError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// A container as far as the runtime was told of it.
fn remembered(run: &Run) -> Container {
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
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    fn named(name: &str, policy: Option<&str>) -> Container {
        Container {
            name: name.to_owned(),
            restart_policy: policy.map(str::to_owned),
            ..Container::default()
        }
    }

    #[test]
    fn sidecars_end_last_in_reverse_order() {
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
        let names = |name| before(&pod, name).into_iter().collect::<Vec<_>>();
        assert_eq!(names("main"), [""; 0]);
        assert_eq!(names("init"), [""; 0]);
        assert_eq!(names("two"), ["main"]);
        assert_eq!(names("one"), ["main", "two"]);
    }

    #[test]
    fn the_nearest_grace_period_counts() {
        let mut container = named("a", None);
        let mut pod = Pod::default();
        let grace = |pod: &Pod, container: &Container, reason, end: Option<&End>| grace_s(pod, container, reason, end);
        assert_eq!(grace(&pod, &container, Reason::Other, None), 30);
        pod.spec = Some(PodSpec {
            termination_grace_period_seconds: Some(50),
            ..PodSpec::default()
        });
        assert_eq!(grace(&pod, &container, Reason::Liveness, None), 50);
        container.liveness_probe = Some(Probe {
            termination_grace_period_seconds: Some(5),
            ..Probe::default()
        });
        assert_eq!(grace(&pod, &container, Reason::Liveness, None), 5);
        assert_eq!(grace(&pod, &container, Reason::Other, None), 50);
        pod.metadata = ObjectMeta {
            deletion_grace_period_seconds: Some(7),
            ..ObjectMeta::default()
        };
        assert_eq!(grace(&pod, &container, Reason::Liveness, None), 7);
        let end = End {
            grace_s: Some(1),
            failure: None,
        };
        assert_eq!(grace(&pod, &container, Reason::Liveness, Some(&end)), 1);
    }
}
