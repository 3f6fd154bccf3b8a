//! Probe workers of one pod: one task per probe and container instance.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::Runtime;
use engenho_features::KubernetesVersion;
use foundation::task;
use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::check::{Outcome, Target, check};
use super::threshold::{Next, ThresholdCounter};
use super::{Excuses, Health, Kind, ProbeResult};
use crate::clock;
use crate::events::{self, Recorder};
use crate::metrics::Metrics;

/// Total attempts for a probe that cannot be executed. Retries are immediate.
const TRIES: usize = 3;

/// Dependencies of all probe workers.
pub(crate) struct Context {
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// Records `Unhealthy` and `ProbeWarning` Events.
    pub recorder: Recorder,
    /// Counts probe results.
    pub metrics: Arc<Metrics>,
    /// The pods that are paused.
    pub excuses: Arc<Excuses>,
    /// Start time of the kubelet. Soon after it, probes of existing containers are jittered.
    pub started: Instant,
    /// Stops all probe workers.
    pub stop: CancellationToken,
    /// The Kubernetes version in the `User-Agent` header.
    pub version: KubernetesVersion,
}

/// A running container that has probes.
#[derive(Debug, Clone)]
pub(crate) struct ProbedContainer {
    /// Container ID.
    pub id: String,
    /// The container spec.
    pub container: Arc<Container>,
    /// Field path of the container, for Events.
    pub path: String,
    /// Start time, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Probe results from before the kubelet restarted.
    pub before: Option<Health>,
}

struct Running {
    health: watch::Sender<Health>,
    /// Stops all probe workers of the container.
    _stop: DropGuard,
    /// Stops the startup and liveness workers, which a terminating pod does not need.
    stop_on_termination: CancellationToken,
}

/// The probe workers of one pod. Dropping it stops them.
pub(crate) struct Prober {
    context: Arc<Context>,
    /// Notified when a result changes.
    wake: Arc<Notify>,
    running: BTreeMap<String, Running>,
}

impl Prober {
    /// Creates a prober without workers.
    pub(crate) fn new(context: Arc<Context>, wake: Arc<Notify>) -> Self {
        Self {
            context,
            wake,
            running: BTreeMap::new(),
        }
    }

    /// Starts probing these containers, and stops probing all others.
    pub(crate) fn set_containers(&mut self, pod: &Arc<Pod>, address: Option<IpAddr>, containers: Vec<ProbedContainer>) {
        self.running
            .retain(|id, _| containers.iter().any(|probed| probed.id == *id));
        for probed in containers {
            if !self.running.contains_key(&probed.id) {
                let id = probed.id.clone();
                let running = self.begin(pod, address, probed);
                self.running.insert(id, running);
            }
        }
    }

    /// Stops the startup and liveness probes of a terminating pod. Readiness probes continue.
    pub(crate) fn stop_startup_and_liveness(&mut self) {
        for running in self.running.values() {
            running.stop_on_termination.cancel();
        }
    }

    /// Returns the probe results by container ID.
    pub(crate) fn health(&self) -> BTreeMap<String, Health> {
        let health = |(id, running): (&String, &Running)| (id.clone(), *running.health.borrow());
        self.running.iter().map(health).collect()
    }

    fn begin(&self, pod: &Arc<Pod>, address: Option<IpAddr>, probed: ProbedContainer) -> Running {
        let (health, _) = watch::channel(probed.before.unwrap_or_default());
        let stop = self.context.stop.child_token();
        let stop_on_termination = stop.child_token();
        let container = &probed.container;
        let probes = [
            (Kind::Startup, &container.startup_probe),
            (Kind::Liveness, &container.liveness_probe),
            (Kind::Readiness, &container.readiness_probe),
        ];
        for (kind, probe) in probes {
            let Some(probe) = probe else { continue };
            if kind == Kind::Startup && health.borrow().startup == Some(ProbeResult::Success) {
                continue;
            }
            let task = Task {
                context: self.context.clone(),
                wake: self.wake.clone(),
                pod: pod.clone(),
                kind,
                probe: probe.clone(),
                target: Target {
                    version: self.context.version,
                    runtime: self.context.runtime.clone(),
                    id: probed.id.clone(),
                    container: container.clone(),
                    address,
                },
                path: probed.path.clone(),
                health: health.clone(),
            };
            let stop = if kind == Kind::Readiness {
                &stop
            } else {
                &stop_on_termination
            };
            let (stop, started_ms, is_old) = (stop.clone(), probed.started_ms, probed.before.is_some());
            task::isolated("kubelet probe worker", async move {
                stop.run_until_cancelled(task.run(started_ms, is_old)).await;
            })
            .spawn();
        }
        Running {
            health,
            _stop: stop.drop_guard(),
            stop_on_termination,
        }
    }
}

/// The worker of one probe of one container instance.
struct Task {
    context: Arc<Context>,
    wake: Arc<Notify>,
    pod: Arc<Pod>,
    kind: Kind,
    probe: Probe,
    target: Target,
    path: String,
    health: watch::Sender<Health>,
}

impl Task {
    async fn run(self, started_ms: u64, is_old: bool) {
        let period = Duration::from_secs(
            u64::try_from(self.probe.period_seconds.unwrap_or(10))
                .unwrap_or(10)
                .max(1),
        );
        if is_old && self.context.started.elapsed() < period {
            tokio::time::sleep(period.mul_f64(fraction(&self.target.id))).await;
        }
        let delay_s = u64::try_from(self.probe.initial_delay_seconds.unwrap_or(0)).unwrap_or(0);
        if delay_s > 0 {
            clock::until(started_ms.saturating_add(delay_s * 1000)).await;
        }
        if self.kind != Kind::Startup && self.target.container.startup_probe.is_some() {
            let mut health = self.health.subscribe();
            let started = health.wait_for(|health| health.startup == Some(ProbeResult::Success));
            if started.await.is_err() {
                return;
            }
        }
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut threshold = ThresholdCounter::default();
        loop {
            ticks.tick().await;
            let Some(result) = self.once().await else { continue };
            match threshold.take(self.kind, &self.probe, result) {
                Next::Again => {}
                Next::Report(verdict) => self.report(verdict),
                Next::Last(verdict) => return self.report(verdict),
            }
        }
    }

    fn report(&self, verdict: ProbeResult) {
        let is_changed = self.health.send_if_modified(|health| {
            let before = *health;
            health.set(self.kind, verdict);
            *health != before
        });
        if is_changed {
            self.wake.notify_one();
        }
    }

    /// Executes the probe once, and records an Event unless it succeeded without a warning.
    async fn once(&self) -> Option<ProbeResult> {
        let started = Instant::now();
        let mut outcome = check(&self.target, &self.probe).await;
        for _ in 1..TRIES {
            if !matches!(outcome, Outcome::Error(_)) {
                break;
            }
            outcome = check(&self.target, &self.probe).await;
        }
        let uid = self.pod.metadata.uid.as_deref().unwrap_or_default();
        if matches!(outcome, Outcome::Failure(_) | Outcome::Error(_)) && self.context.excuses.covers(uid, started) {
            return None;
        }
        let name = self.kind.name();
        let (verdict, event) = match outcome {
            Outcome::Success => (Some(ProbeResult::Success), None),
            Outcome::Warning(output) => {
                let message = format!("{name} probe warning: {output}");
                (Some(ProbeResult::Success), Some(("ProbeWarning", message)))
            }
            Outcome::Failure(output) => {
                let message = format!("{name} probe failed: {output}");
                (Some(ProbeResult::Failure), Some(("Unhealthy", message)))
            }
            Outcome::Error(problem) => {
                let message = format!("{name} probe errored and resulted in unknown state: {problem}");
                (None, Some(("Unhealthy", message)))
            }
        };
        let is_success = verdict.map(|verdict| verdict == ProbeResult::Success);
        self.context.metrics.probed(name, is_success);
        if let Some((reason, message)) = event {
            let recorder = &self.context.recorder;
            recorder.container(&self.pod, &self.path, events::Kind::Warning, reason, message);
        }
        verdict
    }
}

/// Hashes a container ID to a number from 0 to 1, to jitter probes.
fn fraction(id: &str) -> f64 {
    let hash = id.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    f64::from(hash) / f64::from(u32::MAX)
}
