//! Singleton controllers, which reconcile all their objects at once without a work queue, and their reconcile loop.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use engenho_store::{KeyRange, Store};
use foundation::Backoff;
use futures_util::future::{BoxFuture, Either, pending, select};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::error::ControlError;
use crate::kinds::Key;
use crate::manager::ControllerContext;
use crate::quarantine::RECHECK;
use crate::range_watch::RangeWatch;
use crate::reconciler::{STUCK_FAILURES, record_warning};
use crate::trace::traced;

/// Resync period: the longest interval between two reconciles.
const RESYNC: Duration = Duration::from_secs(600);
/// Minimum interval between two reconciles, which batches bursts of changes.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// Initial and maximum backoff after a failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Longest time that a change is delayed by backoff after a reconcile failed for only some objects.
const PARTIAL_BACKOFF_MAX: Duration = Duration::from_millis(400);
/// Timeout of the linearizable read that catches this replica up at startup.
pub(crate) const CATCH_UP: Duration = Duration::from_secs(5);

/// Result of a successful reconcile: the trigger of the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requeue {
    /// Reconcile again when a watched object changes.
    OnChange,
    /// Requeue after this delay, or earlier on a change (controller-runtime's `RequeueAfter`).
    After(Duration),
    /// Stop a singleton controller for the rest of the leader term. For a keyed reconciler, the same as `OnChange`.
    Done,
}

/// A singleton controller. Level-triggered: a reconcile acts on the current state of all its objects, never on events.
pub trait Controller: Send + 'static {
    /// Name in logs and status.
    const NAME: &'static str;

    /// Returns the storage key ranges whose changes trigger a reconcile. Called after each reconcile.
    fn ranges(&self) -> Vec<KeyRange> {
        Vec::new()
    }

    /// Returns a counter whose changes trigger a reconcile.
    fn signal(&self) -> Option<watch::Receiver<u64>> {
        None
    }

    /// Reconciles all objects of this controller.
    fn reconcile(&mut self) -> impl Future<Output = Result<Requeue, ControlError>> + Send;
}

/// Object-safe [`Controller`], so that the loop is compiled once for all controllers.
pub(crate) trait DynController: Send {
    fn ranges_dyn(&self) -> Vec<KeyRange>;
    fn signal_dyn(&self) -> Option<watch::Receiver<u64>>;
    fn reconcile_dyn(&mut self) -> BoxFuture<'_, Result<Requeue, ControlError>>;
}

impl<C: Controller> DynController for C {
    fn ranges_dyn(&self) -> Vec<KeyRange> {
        C::ranges(self)
    }

    fn signal_dyn(&self) -> Option<watch::Receiver<u64>> {
        C::signal(self)
    }

    fn reconcile_dyn(&mut self) -> BoxFuture<'_, Result<Requeue, ControlError>> {
        Box::pin(C::reconcile(self))
    }
}

/// The reconcile loop of one singleton controller.
pub(crate) struct SingletonRunner {
    pub name: &'static str,
    pub context: ControllerContext,
}

impl SingletonRunner {
    /// Runs a controller until `stop` is cancelled, the leader term ends, or it returns [`Requeue::Done`].
    pub async fn run(self, controller: Box<dyn DynController>, stop: CancellationToken) {
        let work = Box::pin(self.reconcile_loop(controller));
        // Dropping the future cancels its requests. Writes that were already proposed are fenced.
        if let Either::Left(_) = select(Box::pin(stop.cancelled()), work).await {
            tracing::debug!(controller = self.name, "controller stopped");
        }
    }

    async fn reconcile_loop(&self, mut controller: Box<dyn DynController>) {
        let (name, health, deps) = (self.name, &self.context.health, &self.context.deps);
        let store: Arc<Store> = deps.store.store.clone();
        let mut signal = controller.signal_dyn();
        let mut failures: u32 = 0;
        let mut is_current = false;
        let all = Key::new("", "all objects");
        loop {
            if deps.store.consensus.status().term > deps.term {
                return tracing::debug!(
                    controller = name,
                    term = deps.term,
                    "leader term ended; stopping controller"
                );
            }
            let revision = store.revision();
            if let Some(signal) = &mut signal {
                signal.borrow_and_update();
            }
            let result = match self.catch_up(&mut is_current).await {
                Ok(()) => match self.context.admit(name, &all, || None) {
                    Some(admitted) => traced(name, None, admitted.run(controller.reconcile_dyn())).await,
                    None => {
                        sleep(RECHECK).await;
                        continue;
                    }
                },
                Err(error) => Err(error),
            };
            let wait = match result {
                Ok(Requeue::Done) => return health.succeeded(name),
                Ok(requeue) => {
                    if failures > 0 {
                        tracing::info!(controller = name, failures, "reconcile succeeded after failures");
                    }
                    failures = 0;
                    health.succeeded(name);
                    if let Requeue::After(wait) = requeue {
                        wait.min(RESYNC)
                    } else {
                        RESYNC
                    }
                }
                Err(error) => {
                    let pause = backoff(failures);
                    failures = failures.saturating_add(1);
                    if should_warn(&error, failures) {
                        tracing::warn!(controller = name, %error, failures, "failed to reconcile; retrying");
                    } else {
                        tracing::debug!(controller = name, %error, failures, "failed to reconcile; retrying");
                    }
                    health.failed(name, error.to_string());
                    if failures >= STUCK_FAILURES && failures.is_power_of_two() {
                        let message = format!("{name} keeps failing to reconcile: {error}");
                        record_warning(&self.context, name, None, "Stuck", message);
                    }
                    // Objects that keep failing must not delay changes to other objects.
                    let least = if matches!(error, ControlError::Partial { .. }) {
                        pause.min(PARTIAL_BACKOFF_MAX)
                    } else {
                        pause
                    };
                    sleep(least).await;
                    pause.saturating_sub(least)
                }
            };
            let mut ranges = RangeWatch::new(&store, controller.ranges_dyn(), revision);
            let changed = select(Box::pin(ranges.changed()), Box::pin(signalled(&mut signal)));
            let _ = tokio::time::timeout(wait, changed).await;
            sleep(DEBOUNCE).await;
        }
    }

    /// Waits, before the first reconcile, until this replica has applied the writes of earlier leaders.
    async fn catch_up(&self, is_current: &mut bool) -> Result<(), ControlError> {
        if !*is_current {
            self.context.deps.store.linearizable(CATCH_UP).await?;
            *is_current = true;
        }
        Ok(())
    }
}

/// Returns the delay after a failure that follows `failures` earlier ones.
fn backoff(failures: u32) -> Duration {
    Backoff::new(BACKOFF_MIN, BACKOFF_MAX).delay(failures.saturating_add(1))
}

/// Returns true at exponentially growing intervals. Conflicts resolve on retry, as does a 403 while a new cluster's
/// RBAC roles are being created, so those count only once the controller is stuck.
fn should_warn(error: &ControlError, failures: u32) -> bool {
    let is_transient = error.is_conflict() || error.is_forbidden();
    failures.is_power_of_two() && (!is_transient || failures >= STUCK_FAILURES)
}

async fn signalled(signal: &mut Option<watch::Receiver<u64>>) {
    if let Some(receiver) = signal {
        if receiver.changed().await.is_ok() {
            return;
        }
        // The sender was dropped.
        *signal = None;
    }
    pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum() {
        assert_eq!(backoff(0), BACKOFF_MIN);
        assert_eq!(backoff(1), BACKOFF_MIN * 2);
        assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
    }

    #[test]
    fn transient_errors_are_warned_of_only_once_the_controller_is_stuck() {
        let warned = |code| {
            let error = ControlError::Api {
                method: "PUT",
                path: String::new(),
                code,
                reason: String::new(),
                message: String::new(),
                causes: Vec::new(),
            };
            Vec::from_iter((1..=20).filter(|failures| should_warn(&error, *failures)))
        };
        assert_eq!(warned(409), [8, 16]);
        assert_eq!(warned(403), [8, 16]);
        assert_eq!(warned(500), [1, 2, 4, 8, 16]);
    }
}
