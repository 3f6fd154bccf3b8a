//! The `Reconciler` trait, its watches, and the workers that run the reconcile loop.
//!
//! A controller maps informer events to keys on its work queue. For each key it reads the cache, computes the
//! difference in a pure `plan.rs`, and writes through a [`TypedClient`](crate::TypedClient). A reconcile is
//! level-triggered: it acts on the current state, never on events, and writes nothing if nothing differs.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::cache::Cache;
use crate::client::CONTROL_USER;
use crate::error::ControlError;
use crate::kinds::{Key, Kind, controller_of};
use crate::manager::ControllerContext;
use crate::quarantine::{Admitted, RECHECK};
use crate::recorder::{EventKind, reference};
use crate::singleton::{self, Singleton, Sources};
use crate::trace::traced;
use crate::work_queue::WorkQueue;

/// Number of consecutive failures after which a key is reported as stuck.
pub(crate) const STUCK_FAILURES: u32 = 5;
/// A reconcile of one object that takes longer is cancelled and retried.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of the linearizable read that catches this replica up at startup.
pub(crate) const CATCH_UP: Duration = Duration::from_secs(5);

/// Result of a successful reconcile: the trigger of the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requeue {
    /// Reconcile again when a watched object changes.
    OnChange,
    /// Requeue after this delay, or earlier on a change (controller-runtime's `RequeueAfter`).
    After(Duration),
    /// Stop a singleton for the rest of the leader term. For any other reconciler, the same as `OnChange`.
    Done,
}

/// A controller that reconciles one key at a time from a work queue.
pub trait Reconciler: Send + Sync + 'static {
    /// Name of upstream's controller. Also the ServiceAccount in kube-system, the user agent and the name in status.
    const NAME: &'static str;
    /// Maximum number of concurrent reconciles. A singleton has one worker.
    const WORKERS: usize = 4;

    /// Registers informers and event handlers. Called once, before the cache starts.
    fn watch(self: Arc<Self>, on: &Watches);

    /// Reconciles one key. The informers that `watch` registered are at least as new as the store was when the
    /// reconcile began.
    fn reconcile(&self, key: &Key) -> impl Future<Output = Result<Requeue, ControlError>> + Send;
}

/// Object-safe [`Reconciler`], so that the worker loop is compiled once for all controllers.
pub(crate) trait DynReconciler: Send + Sync {
    fn watch_dyn(self: Arc<Self>, on: &Watches);
    fn reconcile_dyn<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Requeue, ControlError>>;
}

impl<R: Reconciler> DynReconciler for R {
    fn watch_dyn(self: Arc<Self>, on: &Watches) {
        R::watch(self, on);
    }

    fn reconcile_dyn<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, Result<Requeue, ControlError>> {
        Box::pin(R::reconcile(self, key))
    }
}

/// Builder of a controller's watches, which map informer events to keys on its work queue.
pub struct Watches {
    cache: Arc<Cache>,
    queue: Arc<WorkQueue>,
    subject: OnceLock<Subject>,
    singleton: OnceLock<Mutex<Sources>>,
    uses_cache: AtomicBool,
    follows_clock: AtomicBool,
}

/// Lookups of the object that a key refers to.
#[derive(Clone, Copy)]
struct Subject {
    reference: fn(&Cache, &Key) -> Option<ObjectReference>,
    check_readable: fn(&Cache, &Key) -> Result<(), ControlError>,
}

impl Watches {
    /// Declares a singleton: a reconciler with one key, which stands for all its objects.
    ///
    /// It runs at the start of a term, when a source changes, and at least every 10 minutes. It has no timeout, and
    /// waits for the cache only if its watches use the cache. It should handle as many objects as it can, and return
    /// the failures as [`ControlError::partial`].
    pub fn singleton(&self) -> Singleton<'_> {
        Singleton {
            watches: self,
            sources: self.singleton.get_or_init(Mutex::default),
        }
    }

    /// Declares that keys refer to objects of kind `T`, which receive the `Stuck` Event. A key whose object cannot be
    /// decoded fails without a reconcile. Enqueues nothing.
    pub fn subject<T: Kind>(&self) -> &Self {
        self.subject.get_or_init(|| Subject {
            reference: |cache, key| cache.get::<T>(key).map(|object| reference(&*object)),
            check_readable: Cache::check_readable::<T>,
        });
        self.reads::<T>()
    }

    /// Enqueues every changed object of kind `T`, like controller-runtime's `For`.
    pub fn for_kind<T: Kind>(&self) -> &Self {
        self.cache.register::<T>().report_unreadable_to(self.queue.clone());
        self.subject::<T>().watches::<T>(|change, _| vec![change.key.clone()])
    }

    /// Enqueues the old and the new controlling owner of kind `O` when a `T` changes, like controller-runtime's `Owns`.
    pub fn owned_by<T: Kind, O: Kind>(&self) -> &Self {
        self.watches::<T>(|change, _| {
            let owners = change.states().filter_map(|object| controller_of(object.metadata()));
            let owners = owners.filter(|owner| owner.kind == O::KIND && owner.api_version == O::API_VERSION);
            let mut keys: Vec<Key> = owners
                .map(|owner| Key::new(&change.key.namespace, &owner.name))
                .collect();
            keys.dedup();
            keys
        })
    }

    /// Enqueues the keys that `keys` returns when a `T` changes. `keys` runs on the cache's task and must be fast.
    pub fn watches<T: Kind>(
        &self,
        keys: impl Fn(&crate::informer::Change<T>, &Cache) -> Vec<Key> + Send + Sync + 'static,
    ) -> &Self {
        let queue = self.queue.clone();
        self.cache()
            .subscribe::<T>(move |change, cache| enqueue(&queue, keys(change, cache)));
        self
    }

    /// Registers an informer for `T` without an event handler.
    pub fn reads<T: Kind>(&self) -> &Self {
        self.cache().register::<T>();
        self
    }

    /// Enqueues every delayed key when the wall clock jumps. This is for schedules. A wait that ends in a deletion must
    /// not use it, because the new time may be wrong.
    pub fn clock_jumps(&self) -> &Self {
        self.follows_clock.store(true, Ordering::Relaxed);
        self
    }

    /// Returns the shared cache, for custom event handlers.
    pub fn cache(&self) -> &Arc<Cache> {
        self.uses_cache.store(true, Ordering::Relaxed);
        &self.cache
    }

    /// Returns the work queue, for keys from other sources.
    pub fn queue(&self) -> &Arc<WorkQueue> {
        &self.queue
    }
}

fn enqueue(queue: &WorkQueue, keys: Vec<Key>) {
    for key in keys {
        queue.add(key);
    }
}

/// A reconciler with its work queue, shared by its workers.
pub(crate) struct Runner {
    name: &'static str,
    reconciler: Arc<dyn DynReconciler>,
    queue: Arc<WorkQueue>,
    context: ControllerContext,
    subject: Option<Subject>,
    singleton: Option<Sources>,
    uses_cache: bool,
}

impl Runner {
    /// Creates the work queue and registers the reconciler's watches.
    pub(crate) fn new(name: &'static str, reconciler: Arc<dyn DynReconciler>, context: &ControllerContext) -> Self {
        let queue = Arc::new(WorkQueue::default());
        let watches = Watches {
            cache: context.cache.clone(),
            queue: queue.clone(),
            subject: OnceLock::new(),
            singleton: OnceLock::new(),
            uses_cache: AtomicBool::new(false),
            follows_clock: AtomicBool::new(false),
        };
        reconciler.clone().watch_dyn(&watches);
        if watches.follows_clock.into_inner() {
            context.clock_followers.lock().push(queue.clone());
        }
        let singleton = watches.singleton.into_inner().map(Mutex::into_inner);
        match singleton {
            Some(_) => context.health.register(name),
            None => context.health.register_queue(name, queue.clone()),
        }
        Self {
            name,
            reconciler,
            queue,
            context: context.clone(),
            subject: watches.subject.into_inner(),
            singleton,
            uses_cache: watches.uses_cache.into_inner(),
        }
    }

    pub(crate) fn is_singleton(&self) -> bool {
        self.singleton.is_some()
    }

    /// Runs one worker until `stop` is cancelled, the leader term ends, or a singleton is done.
    pub(crate) async fn work(self: Arc<Self>, stop: CancellationToken) {
        let work = Box::pin(self.reconcile_loop());
        // Dropping the future cancels its requests. Writes that were already proposed are fenced.
        if let Either::Left(_) = select(Box::pin(stop.cancelled()), work).await {
            tracing::debug!(controller = self.name, "controller stopped");
        }
    }

    async fn reconcile_loop(&self) {
        let controller = self.name;
        let deps = &self.context.deps;
        let mut singleton = self.singleton.clone();
        // Other reconcilers wait for the cache, which is filled after the same read.
        let mut is_current = singleton.is_none();
        loop {
            let key = match &mut singleton {
                Some(sources) => sources.take(&self.queue, &deps.store.store).await,
                None => self.queue.take().await,
            };
            if deps.store.consensus.status().term > deps.term {
                return tracing::debug!(controller, term = deps.term, "leader term ended; stopping controller");
            }
            match self.attempt(&key, &mut is_current).await.transpose() {
                None => self.queue.add_after(key.clone(), RECHECK),
                Some(result) if singleton.is_none() => self.finish(&key, result),
                Some(result) => {
                    let is_done = matches!(result, Ok(Requeue::Done));
                    singleton::finish(&self.context, controller, &self.queue, &key, result).await;
                    if is_done {
                        return;
                    }
                }
            }
            self.queue.done(&key);
        }
    }

    /// Reconciles a key. Returns `None` if it is in quarantine.
    async fn attempt(&self, key: &Key, is_current: &mut bool) -> Result<Option<Requeue>, ControlError> {
        if !*is_current {
            // This replica must have the writes of earlier leaders, including the quarantine's record.
            self.context.deps.store.linearizable(CATCH_UP).await?;
            *is_current = true;
        }
        let Some(admitted) = self.context.admit(self.name, key, || self.subject_of(key)) else {
            return Ok(None);
        };
        let shown = (!self.is_singleton()).then_some(key);
        traced(self.name, shown, self.reconcile(key, admitted)).await.map(Some)
    }

    async fn reconcile(&self, key: &Key, admitted: Admitted<'_>) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let work = async {
            if self.uses_cache || !self.is_singleton() {
                cache.wait_for_sync().await?;
            }
            if let Some(subject) = self.subject {
                (subject.check_readable)(cache, key)?;
            }
            admitted.run(self.reconciler.reconcile_dyn(key)).await
        };
        if self.is_singleton() {
            return work.await;
        }
        tokio::time::timeout(RECONCILE_TIMEOUT, work).await.unwrap_or_else(|_| {
            Err(ControlError::Other {
                what: format!("reconcile of {key} timed out after {} s", RECONCILE_TIMEOUT.as_secs()),
            })
        })
    }

    /// Reports the result of one object's reconcile, and requeues its key if necessary.
    fn finish(&self, key: &Key, result: Result<Requeue, ControlError>) {
        let controller = self.name;
        let health = &self.context.health;
        match result {
            Ok(requeue) => {
                self.queue.forget(key);
                health.succeeded_with(controller, key);
                if let Requeue::After(wait) = requeue {
                    self.queue.add_after(key.clone(), wait);
                }
            }
            Err(error) => {
                let failures = self.queue.retry(key);
                let is_stuck = failures >= STUCK_FAILURES;
                // Conflicts resolve on retry. Persistent failures are reported at exponentially growing intervals.
                if is_stuck && failures.is_power_of_two() {
                    tracing::warn!(controller, %key, %error, failures, "reconcile keeps failing; retrying with backoff");
                    let message = format!("{controller} keeps failing to reconcile {key}: {error}");
                    record_warning(&self.context, controller, self.subject_of(key), "Stuck", message);
                } else {
                    tracing::debug!(controller, %key, %error, failures, "failed to reconcile; retrying");
                }
                health.failed_with(controller, key, &error, is_stuck.then_some(failures));
            }
        }
    }

    fn subject_of(&self, key: &Key) -> Option<ObjectReference> {
        (self.subject?.reference)(&self.context.cache, key)
    }
}

/// Records a warning Event on `object`, or on the controller's ServiceAccount if there is no object.
pub(crate) fn record_warning(
    context: &ControllerContext,
    controller: &str,
    object: Option<ObjectReference>,
    reason: &'static str,
    message: String,
) {
    let object = object.unwrap_or_else(|| ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("ServiceAccount".to_owned()),
        namespace: Some("kube-system".to_owned()),
        name: Some(controller.to_owned()),
        ..ObjectReference::default()
    });
    context
        .recorder_as("engenho", CONTROL_USER)
        .record(object, EventKind::Warning, reason, message);
}
