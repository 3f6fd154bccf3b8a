//! Execution of backup hooks. A post hook stays in the saved state until the container runtime has run it.

use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1::ExecSyncResponse;
use engenho_cri::{Runtime, RuntimeError};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};

use super::volumes::Storage;
use super::{PERIOD, Service};
use crate::api;
use crate::guard::{Guard, Order, Report};
use crate::hooks::{self, Hook};

const OUTPUT_BYTES_MAX: usize = 1024;
/// Time that the runtime gets to report a timeout itself.
const RUNTIME_GRACE: Duration = Duration::from_secs(10);
const RESUME_DELAY: Duration = Duration::from_secs(2);

/// Runs a command in the container with this ID, with a timeout.
pub(super) type Exec = Box<
    dyn Fn(String, Vec<String>, Duration) -> BoxFuture<'static, Result<ExecSyncResponse, RuntimeError>> + Send + Sync,
>;

pub(super) fn through(runtime: impl Fn() -> Option<Arc<dyn Runtime>> + Send + Sync + 'static) -> Exec {
    Box::new(move |id: String, command: Vec<String>, timeout: Duration| {
        let runtime = runtime();
        async move {
            match runtime {
                Some(runtime) => runtime.exec_sync_limited(&id, command, timeout, OUTPUT_BYTES_MAX).await,
                None => Err(RuntimeError::Unavailable("the kubelet is not running".into())),
            }
        }
        .boxed()
    })
}

pub(super) struct HookFailure {
    pub hook: Hook,
    pub message: String,
    /// The command may not have run, and can be tried again.
    is_transient: bool,
}

impl HookFailure {
    /// Returns the failure of a hook whose pod runs on a node that cannot back the volume up.
    pub(crate) fn remote(hook: Hook, node: &str, cause: &str) -> Self {
        let message = format!("a hook of pod {} cannot run, because its node {node} {cause}", hook.pod);
        Self {
            hook,
            message,
            is_transient: false,
        }
    }

    /// Returns the refusal of a hook that would freeze the file system of a local-path volume.
    pub(crate) fn freezing(hook: Hook) -> Self {
        let message = format!(
            "refusing to run the hook of pod {}, because fsfreeze on a local-path volume would freeze the host's file \
             system; a backup needs no such hook",
            hook.pod
        );
        Self {
            hook,
            message,
            is_transient: false,
        }
    }
}

impl Service {
    /// Runs hooks concurrently, and returns the failures.
    pub(super) async fn run_hooks(&self, phase: &str, namespace: &str, hooks: Vec<Hook>) -> Vec<HookFailure> {
        let mut running = Vec::new();
        for hook in hooks {
            running.push(self.run_hook(phase, namespace, hook));
        }
        join_all(running).await.into_iter().flatten().collect()
    }

    /// Runs a hook. If its script is able to freeze a file system of the host, a guard thaws that.
    async fn run_hook(&self, phase: &str, namespace: &str, hook: Hook) -> Option<HookFailure> {
        let Some(mut directories) = hook.freezable.clone() else {
            return self.run_command(phase, namespace, hook).await;
        };
        let held = self.directories_held().await.unwrap_or_default();
        for held in held.into_iter().filter(|held| held.claim.namespace == namespace) {
            if let Storage::Directory(directory) = held.storage {
                directories.push(directory);
            }
        }
        directories.push(self.backups.data_dir.clone());
        // The command may run a second time.
        let limit = 2 * (hook.timeout + RUNTIME_GRACE) + PERIOD;
        let failure = |hook: Hook, cause: String, is_transient| HookFailure {
            message: api::shorten(&format!("the {phase} hook of pod {} {cause}", hook.pod)),
            hook,
            is_transient,
        };
        let guard = match Guard::start(&Order::Thaw { directories, limit }).await {
            Ok((guard, _)) => guard,
            Err(error) => return Some(failure(hook, format!("did not run: {error:#}"), true)),
        };
        let result = Box::pin(self.run_command(phase, namespace, hook.clone())).await;
        if matches!(guard.finish().await, Ok(Report::Thawed(true))) {
            let cause = "froze a file system of the host, which was thawed; a backup needs no fsfreeze";
            return Some(failure(hook, cause.to_owned(), false));
        }
        result
    }

    async fn run_command(&self, phase: &str, namespace: &str, hook: Hook) -> Option<HookFailure> {
        let mut result = self.exec_in(hook.container_id.clone(), &hook).await;
        if result
            .as_ref()
            .is_err_and(|error| !matches!(error, RuntimeError::Timeout(_) | RuntimeError::Unavailable(_)))
        {
            // The container may have restarted.
            let pods = self.pods(namespace, &self.node.name).await.unwrap_or_default();
            let pod = pods.iter().find(|pod| pod.metadata.uid.as_ref() == Some(&hook.pod_uid));
            let id = pod.and_then(|pod| hooks::container_id(pod, &hook.container));
            if id != hook.container_id {
                result = self.exec_in(id, &hook).await;
            }
        }
        let is_transient = matches!(result, Err(RuntimeError::Unavailable(_))) || self.stop.is_cancelled();
        let cause = match result {
            Ok(response) if response.exit_code == 0 => return None,
            Ok(response) => format!(
                "exit code {} {}",
                response.exit_code,
                String::from_utf8_lossy(&response.stderr)
            ),
            Err(error) => error.to_string(),
        };
        let message = api::shorten(&format!("the {phase} hook of pod {} failed: {cause}", hook.pod));
        Some(HookFailure {
            hook,
            message,
            is_transient,
        })
    }

    async fn exec_in(&self, id: Option<String>, hook: &Hook) -> Result<ExecSyncResponse, RuntimeError> {
        let id = id.ok_or_else(|| RuntimeError::NotFound(format!("container {} is not running", hook.container)))?;
        let running = (self.exec)(id, hook.command.clone(), hook.timeout);
        let result = tokio::time::timeout(hook.timeout + RUNTIME_GRACE, running).await;
        result.map_err(|_| RuntimeError::Timeout("the command timed out".into()))?
    }

    /// Runs a namespace's outstanding post hooks. The caller holds the namespace's lock.
    pub(super) async fn run_post_hooks(&self, namespace: &str) -> Vec<HookFailure> {
        let Some(hooks) = self.with_state(|state| state.post_hooks.get(namespace).cloned()) else {
            return Vec::new();
        };
        let failures = self.run_hooks("post", namespace, hooks).await;
        let mut left = Vec::new();
        for failure in &failures {
            match failure.is_transient {
                true => left.push(failure.hook.clone()),
                false => tracing::warn!(namespace, error = %failure.message, "failed to run a backup's post hook"),
            }
        }
        self.update(|state| {
            state.post_hooks.remove(namespace);
            if !left.is_empty() {
                state.post_hooks.insert(namespace.to_owned(), left);
            }
        })
        .await;
        failures
    }

    /// Runs the post hooks that a restart of the member or of the runtime has left behind.
    pub(super) async fn resume_post_hooks(&self) {
        loop {
            let namespaces: Vec<String> = self.with_state(|state| state.post_hooks.keys().cloned().collect());
            let delay = if namespaces.is_empty() { PERIOD } else { RESUME_DELAY };
            let mut resuming = Vec::new();
            for namespace in namespaces {
                resuming.push(async move {
                    if let Ok(_lock) = self.namespace_lock(&namespace).try_lock_owned() {
                        self.run_post_hooks(&namespace).await;
                    }
                });
            }
            join_all(resuming).await;
            tokio::time::sleep(delay).await;
        }
    }
}
