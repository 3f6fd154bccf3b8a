//! Carries out what `plan.rs` decided.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::duration::format_truncated;
use engenho_cri::RuntimeError;
use engenho_podspec::status::Waiting;
use engenho_podspec::{Refusal, cgroups, log_directory, sandbox_config};
use k8s_openapi::api::core::v1::Pod;

use super::order::Order;
use super::parts;
use super::plan::{Action, MOUNT, Part, Reason, SANDBOX};
use super::stop::{self, Killing};
use super::worker::{Next, Worker};
use crate::clock;
use crate::events::Kind;
use crate::table::is_over;

/// First and longest delay before something of a pod is tried again, milliseconds.
const RETRY_MS: u64 = 500;
const RETRY_MS_MAX: u64 = 30_000;
/// After the kubelet restarts a container, statuses are coalesced for this long, milliseconds. It is upstream's relist period:
/// a client that changes a pod and reads it back sees the status from before the restart.
const RESTART_COALESCE_MS: u64 = 1_000;
/// Name in [`Worker::tries`] for ending a pod.
const END: &str = "/end";

/// What a long wait may be given up for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    /// Any change of the pod's specification, and its end.
    Change,
    /// Its end.
    End,
    /// A shorter grace period.
    Hurry,
}

impl Worker {
    /// Does one thing after the other. What fails is held back for a while; the next plan knows.
    pub(super) async fn carry_out(&mut self, actions: Vec<Action>) -> Result<Next, RuntimeError> {
        let mut until_ms: Option<u64> = None;
        let mut has_acted = false;
        let starts = actions.iter().filter_map(|action| match action {
            Action::Start { part, .. } => Some(*part),
            _ => None,
        });
        let starts: BTreeSet<Part> = starts.collect();
        // Killed, and not started again yet.
        let mut restarts = BTreeSet::new();
        for action in actions {
            let wait = match action {
                Action::Wait { until_ms } => Some(until_ms),
                Action::BackOff { part, until_ms } => {
                    self.tell_back_off(part, until_ms);
                    Some(until_ms)
                }
                _ => None,
            };
            if let Some(wait) = wait {
                until_ms = Some(until_ms.map_or(wait, |until| until.min(wait)));
                continue;
            }
            has_acted = true;
            let goes_on = match action {
                Action::Mount => self.mount().await,
                Action::Sandbox { attempt, is_change } => self.make_sandbox(attempt, is_change).await,
                Action::Kill {
                    id,
                    part,
                    reason,
                    message,
                } => {
                    if starts.contains(&part) {
                        restarts.insert(part);
                        let run = self.observed.containers.iter().find(|run| run.status.id == id);
                        self.restarting.extend(run.cloned());
                    }
                    self.kill(&id, part, reason, message).await
                }
                Action::Start {
                    part,
                    attempt,
                    ended_ms,
                } => {
                    let goes_on = self.start(part, attempt, ended_ms).await;
                    if restarts.remove(&part) {
                        self.coalesce_until_ms = clock::now_ms() + RESTART_COALESCE_MS;
                    }
                    goes_on
                }
                Action::Resize => {
                    self.actuate_resize().await;
                    true
                }
                Action::End(end) => {
                    self.ends(end);
                    false
                }
                Action::Stop => self.stop().await,
                Action::Release => self.release().await,
                Action::Finish => return Ok(self.finish().await),
                Action::Wait { .. } | Action::BackOff { .. } => true,
            };
            // A pod update does not split a restart: the next plan would apply the restart policy to the killed container.
            let is_outdated = self.order.has_changed().unwrap_or(false)
                && (restarts.is_empty() || self.is_interrupted(Patience::End));
            if !goes_on || is_outdated {
                return Ok(Next::Again);
            }
        }
        if has_acted {
            return Ok(Next::Again);
        }
        self.save().await;
        self.tidy().await;
        Ok(Next::Rest(until_ms.into_iter().chain(self.resize_until_ms).min()))
    }

    /// Waits for something that may take long, and meanwhile tells how the pod's other containers are. Nothing if
    /// something else is to be done instead.
    pub(super) async fn patiently<T: Send>(
        &mut self,
        patience: Patience,
        what: impl Future<Output = T> + Send,
    ) -> Option<T> {
        let mut what = Box::pin(what);
        let (stop, notify) = (self.shared.stop.clone(), self.signal.notify.clone());
        let mut has_orders = false;
        let done = loop {
            tokio::select! {
                biased;
                done = &mut what => break Some(done),
                () = stop.cancelled() => break None,
                changed = self.order.changed() => {
                    has_orders = true;
                    if changed.is_err() || self.is_interrupted(patience) {
                        break None;
                    }
                }
                () = notify.notified() => {
                    if self.signal.take() && self.observe().await.is_err() {
                        self.is_stale = true;
                    }
                    self.publish();
                }
            }
        };
        if has_orders {
            // They were only looked at.
            self.order.mark_changed();
        }
        done
    }

    fn is_interrupted(&self, patience: Patience) -> bool {
        let order = self.order.borrow();
        let ends = order.end.is_some()
            || order.is_gone
            || order.pod.metadata.deletion_timestamp.is_some()
            || is_over(&order.pod);
        match patience {
            Patience::Change => {
                ends && self.end.is_none() || order.pod.metadata.generation != self.wanted.metadata.generation
            }
            Patience::End => ends && self.end.is_none(),
            Patience::Hurry => hurry(&order) < self.hurry(),
        }
    }

    /// The grace period that holds now, seconds.
    fn hurry(&self) -> i64 {
        let own = self
            .end
            .as_ref()
            .and_then(|end| end.grace_s)
            .map_or(i64::MAX, i64::from);
        own.min(of_deletion(&self.wanted))
    }

    /// Holds something back that failed, later and later.
    pub(super) fn hold(&mut self, name: &'static str) {
        let tries = self.tries.entry(name).or_default();
        let delay_ms = (RETRY_MS << (*tries).min(10)).min(RETRY_MS_MAX);
        *tries += 1;
        self.holds.insert(name.to_owned(), clock::now_ms() + delay_ms);
    }

    pub(super) fn went_well(&mut self, name: &'static str) {
        self.tries.remove(name);
        self.holds.remove(name);
    }

    /// Gets the devices that the pod asks for, before anything of it starts.
    pub(super) async fn get_devices(&mut self) {
        if self.end.is_some() {
            return;
        }
        let (shared, pod) = (self.shared.clone(), self.pod.clone());
        let claiming = async move { shared.devices.claim(&pod).await };
        match self.patiently(Patience::End, claiming).await {
            // A restarted agent must not give them to another pod.
            Some(Ok(true)) => self.save().await,
            Some(Ok(false)) | None => {}
            Some(Err(problem)) => self.refuse(&Refusal {
                reason: "UnexpectedAdmissionError".to_owned(),
                message: format!("Allocate failed due to {problem}, which is unexpected"),
                shortages: Vec::new(),
            }),
        }
    }

    async fn mount(&mut self) -> bool {
        let (volumes, pod) = (self.shared.volumes.clone(), self.pod.clone());
        let metrics = Arc::clone(&self.shared.metrics);
        let done = self.patiently(Patience::End, async move {
            let began = std::time::Instant::now();
            let mounted = volumes.set_up(&pod).await;
            metrics.storage_called("volume_mount", began, mounted.is_ok());
            mounted
        });
        match done.await {
            None => false,
            Some(Ok(volumes)) => {
                self.volumes = Some(volumes);
                self.mounted_for = Some(self.pod.clone());
                self.went_well(MOUNT);
                true
            }
            Some(Err(error)) => {
                for failure in error.failures {
                    self.shared.recorder.warning(&self.pod, failure.reason, failure.message);
                }
                self.hold(MOUNT);
                false
            }
        }
    }

    /// Files tell of the pod's labels, and ephemeral containers may use further volumes.
    pub(super) async fn refresh_volumes(&mut self) {
        let matters = |pod: &Arc<Pod>| {
            let metadata = &pod.metadata;
            (
                metadata.generation,
                metadata.labels.clone(),
                metadata.annotations.clone(),
            )
        };
        let is_same = |mounted: &Arc<Pod>| Arc::ptr_eq(mounted, &self.pod) || matters(mounted) == matters(&self.pod);
        let is_due = self.volumes.is_some() && self.end.is_none() && self.refresh_ms <= clock::now_ms();
        if !is_due || self.mounted_for.as_ref().is_none_or(is_same) {
            return;
        }
        if !self.mount().await {
            self.went_well(MOUNT);
            self.refresh_ms = clock::now_ms() + RETRY_MS_MAX;
        }
    }

    async fn make_sandbox(&mut self, attempt: u32, is_change: bool) -> bool {
        let shared = self.shared.clone();
        if is_change {
            let message = "Pod sandbox changed, it will be killed and re-created.";
            shared.recorder.normal(&self.pod, "SandboxChanged", message);
            let (pod, observed) = (self.pod.clone(), self.observed.clone());
            let stopping = stop::pod(shared.clone(), pod, observed, super::plan::End::default());
            self.is_stale = true;
            match self.patiently(Patience::End, stopping).await {
                Some(Ok(())) => {}
                Some(Err(error)) => {
                    return self.sandbox_failed("FailedKillPod", &format!("error killing pod: {error}"));
                }
                None => return false,
            }
        }
        if !self.prepare_claims().await {
            return false;
        }
        let settings = shared.settings();
        let handler = match self.handler().await {
            Ok(handler) => handler,
            Err(problem) => return self.sandbox_failed("FailedCreatePodSandBox", &problem),
        };
        let context = self.context(&settings);
        let (sandbox, logs) = match sandbox_config(&context, attempt) {
            Ok(sandbox) => (sandbox, log_directory(&context)),
            Err(error) => return self.sandbox_failed("FailedCreatePodSandBox", &error.to_string()),
        };
        for notice in sandbox.notices {
            shared.recorder.warning(&self.pod, notice.reason, notice.message);
        }
        if settings.selinux && shared.runtime_name() == "engenho" && has_selinux_options(&self.pod) {
            let message = "seLinuxOptions have no effect: the embedded runtime does not label containers";
            shared
                .recorder
                .warning(&self.pod, "SELinuxOptionsIgnored", message.to_owned());
        }
        shared.metrics.started_pods.inc();
        let (name, values) = (
            cgroups::pod_cgroup(&self.pod, &settings),
            cgroups::pod_values(&self.pod, &settings),
        );
        let groups = shared.cgroups.clone();
        let seconds = shared.metrics.cgroup_seconds.with_label_values(&["create"]);
        let made = tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(logs)?;
            let _timer = seconds.start_timer();
            groups.make(&name, &values)
        });
        if let Ok(Err(error)) = made.await {
            return self.sandbox_failed(
                "FailedCreatePodContainer",
                &format!("unable to ensure pod container exists: {error}"),
            );
        }
        shared.tiers.notify_one();
        if shared.ids_of(&self.pod).is_some() {
            // What a restarted agent would give to another pod must not be in use.
            self.save().await;
        }
        // From here on there may be something of it, whatever comes back.
        self.is_stale = true;
        match shared.runtime.run_pod_sandbox(sandbox.config, &handler).await {
            Ok(_) => {
                self.went_well(SANDBOX);
                true
            }
            Err(error) => {
                shared.metrics.failed_sandboxes.inc();
                self.sandbox_failed(
                    "FailedCreatePodSandBox",
                    &format!("Failed to create pod sandbox: {error}"),
                )
            }
        }
    }

    pub(super) fn sandbox_failed(&mut self, reason: &'static str, message: &str) -> bool {
        self.shared.recorder.warning(&self.pod, reason, message);
        self.hold(SANDBOX);
        false
    }

    /// The handler of the pod's RuntimeClass.
    pub(super) async fn handler(&self) -> Result<String, String> {
        let class = self
            .pod
            .spec
            .as_ref()
            .and_then(|spec| spec.runtime_class_name.as_deref());
        let Some(name) = class.filter(|name| !name.is_empty()) else {
            return Ok(String::new());
        };
        match self.shared.objects.runtime_class(name).await {
            Ok(Some(class)) => Ok(class.handler.clone()),
            Ok(None) => Err(format!(
                "Failed to create pod sandbox: RuntimeClass \"{name}\" not found"
            )),
            Err(error) => Err(format!("Failed to create pod sandbox: {error}")),
        }
    }

    async fn kill(&mut self, id: &str, part: Part, reason: Reason, message: String) -> bool {
        let run = self.observed.containers.iter().find(|run| run.status.id == id).cloned();
        let (Some(run), Some(found)) = (run, parts::at(&self.pod, part)) else {
            self.is_stale = true;
            return false;
        };
        let killing = Killing {
            shared: self.shared.clone(),
            pod: self.pod.clone(),
            run,
            message,
            grace: Duration::from_secs(stop::grace_s(&self.pod, &found.container, reason, None)),
        };
        self.is_stale = true;
        match self.patiently(Patience::End, killing.go(None)).await {
            Some(Ok(())) => true,
            Some(Err(error)) => {
                let message = format!("error killing container {}: {error}", found.container.name);
                self.shared.recorder.warning(&self.pod, "FailedKillPod", message);
                self.pause().await;
                false
            }
            None => false,
        }
    }

    fn tell_back_off(&mut self, part: Part, until_ms: u64) {
        let Some(found) = parts::at(&self.pod, part) else {
            return;
        };
        let name = &found.container.name;
        if self.told.insert(name.clone(), until_ms) == Some(until_ms) {
            return;
        }
        let pod = described(&self.pod);
        let delay = Duration::from_millis(self.backoff.delay_ms(name));
        let delay = format_truncated(delay, Duration::from_secs(1));
        let message = format!("Back-off restarting failed container {name} in pod {pod}");
        let recorder = &self.shared.recorder;
        recorder.container(&self.pod, &found.path, Kind::Warning, "BackOff", message);
        let waiting = Waiting {
            reason: "CrashLoopBackOff".to_owned(),
            message: format!("back-off {delay} restarting failed container={name} pod={pod}"),
        };
        self.failures.insert(name.clone(), waiting);
        self.publish();
    }

    async fn stop(&mut self) -> bool {
        let end = self.end.clone().unwrap_or_default();
        let stopping = stop::pod(self.shared.clone(), self.pod.clone(), self.observed.clone(), end);
        self.is_stale = true;
        match self.patiently(Patience::Hurry, stopping).await {
            Some(Ok(())) => {
                self.is_stopped = true;
                self.went_well(END);
            }
            Some(Err(error)) => {
                self.shared
                    .recorder
                    .warning(&self.pod, "FailedKillPod", format!("error killing pod: {error}"));
                self.pause().await;
            }
            None => {}
        }
        false
    }

    /// Waits before ending is tried again.
    async fn pause(&mut self) {
        self.hold(END);
        let until_ms = self.holds.remove(END).unwrap_or_default();
        self.patiently(Patience::Hurry, clock::until(until_ms)).await;
    }

    async fn release(&mut self) -> bool {
        let settings = self.shared.settings();
        let (volumes, uid) = (self.shared.volumes.clone(), self.uid.clone());
        let groups = self.shared.cgroups.clone();
        // Of a pod that nobody knows any more nobody knows the class either.
        let names = cgroups::possible_cgroups(&uid, &settings);
        let (dra, metrics) = (self.shared.dra.clone(), Arc::clone(&self.shared.metrics));
        let releasing = async move {
            dra.unprepare(&uid).await?;
            let began = std::time::Instant::now();
            let unmounted = volumes.tear_down(&uid).await;
            metrics.storage_called("volume_unmount", began, unmounted.is_ok());
            unmounted.map_err(|error| error.to_string())?;
            let _timer = metrics.cgroup_seconds.with_label_values(&["destroy"]).start_timer();
            let remove = move || names.iter().try_for_each(|name| groups.remove(name));
            let removed = tokio::task::spawn_blocking(remove).await;
            removed.unwrap_or(Ok(())).map_err(|error| error.to_string())
        };
        match self.patiently(Patience::Hurry, releasing).await {
            Some(Ok(())) => {
                self.is_held = false;
                self.volumes = None;
                self.shared.devices.release(&self.uid);
                self.shared.room.notify_one();
                self.shared.tiers.notify_one();
                self.went_well(END);
            }
            Some(Err(problem)) => {
                tracing::info!(uid = self.uid, problem, "what a pod held is given back later");
                self.pause().await;
            }
            None => {}
        }
        false
    }
}

fn of_deletion(pod: &Pod) -> i64 {
    let is_deleted = pod.metadata.deletion_timestamp.is_some();
    let grace = pod.metadata.deletion_grace_period_seconds;
    grace.filter(|_| is_deleted).unwrap_or(i64::MAX)
}

fn hurry(order: &Order) -> i64 {
    let own = order
        .end
        .as_ref()
        .and_then(|end| end.grace_s)
        .map_or(i64::MAX, i64::from);
    own.min(of_deletion(&order.pod))
}

/// A pod as messages name it.
pub(super) fn described(pod: &Arc<Pod>) -> String {
    let text = |part: &Option<String>| part.clone().unwrap_or_default();
    let metadata = &pod.metadata;
    format!(
        "{}_{}({})",
        text(&metadata.name),
        text(&metadata.namespace),
        text(&metadata.uid)
    )
}

fn has_selinux_options(pod: &k8s_openapi::api::core::v1::Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut own = containers.filter_map(|container| container.security_context.as_ref());
    let shared = spec.security_context.as_ref();
    shared.is_some_and(|context| context.se_linux_options.is_some())
        || own.any(|context| context.se_linux_options.is_some())
}
