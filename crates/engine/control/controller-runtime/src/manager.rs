//! Controller manager: starts the shared cache, the event sink and all controllers for one leader term.

use std::sync::Arc;

use engenho_backend::Api;
use engenho_store::StoreClient;
use foundation::task::Task;
use parking_lot::Mutex;
use revoada_core::env::Clock;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cache::Cache;
use crate::client::Client;
use crate::health::{ControllerHealth, HealthRegistry};
use crate::members::Members;
use crate::panics::stopping_all;
use crate::quarantine::Quarantine;
use crate::reconciler::{CATCH_UP, DynReconciler, Reconciler, Runner};
use crate::recorder::{EventRecorder, Sink};
use crate::typed_client::TypedClient;
use crate::work_queue::WorkQueue;

/// External dependencies of the controllers.
#[derive(Clone)]
pub struct ControlDeps {
    /// This member's API server.
    pub api: Api,
    /// The store behind the API server.
    pub store: StoreClient,
    /// Cluster membership.
    pub members: Arc<dyn Members>,
    /// Wall clock.
    pub clock: Arc<dyn Clock>,
    /// PEM bundle of the CA certificates that API clients must trust. Constant for the life of a cluster.
    pub root_ca_pem: Arc<str>,
    /// PEM certificate of the front-proxy CA, which aggregated API servers use to authenticate the aggregator.
    pub front_proxy_ca_pem: Option<Arc<str>>,
    /// Cluster pod CIDRs, comma-separated for dual-stack.
    pub pod_cidr: Arc<str>,
    /// This member's leader term, which fences every write.
    pub term: u64,
}

/// Shared state from which controllers get their clients, cache and event recorders. Cheap to clone.
#[derive(Clone)]
pub struct ControllerContext {
    /// External dependencies.
    pub deps: ControlDeps,
    /// The shared informer cache.
    pub cache: Arc<Cache>,
    pub(crate) health: HealthRegistry,
    pub(crate) sink: Arc<Sink>,
    pub(crate) quarantine: Arc<Quarantine>,
    /// The queues of the controllers that watch [`clock_jumps`](crate::Watches::clock_jumps).
    pub(crate) clock_followers: Arc<Mutex<Vec<Arc<WorkQueue>>>>,
}

impl ControllerContext {
    /// Returns a typed client with the bootstrap RBAC permissions of upstream's controller of that name.
    pub fn client(&self, controller: &'static str) -> TypedClient {
        let deps = &self.deps;
        TypedClient::new(Client::service_account(deps.api.clone(), deps.term, controller))
    }

    /// Returns a typed client that acts as `account`: a ServiceAccount in kube-system, or a `system:` user.
    pub fn client_as(&self, component: &'static str, account: &str) -> TypedClient {
        let deps = &self.deps;
        TypedClient::new(Client::account(deps.api.clone(), deps.term, component, account))
    }

    /// Returns the registry in which controllers record successes and failures.
    pub fn health_registry(&self) -> &HealthRegistry {
        &self.health
    }

    /// Returns a typed client in `system:masters`, for controllers that upstream runs inside kube-apiserver.
    pub fn privileged_client(&self, agent: &'static str) -> TypedClient {
        let deps = &self.deps;
        TypedClient::new(Client::control(deps.api.clone(), deps.term, agent))
    }

    /// Returns an event recorder that writes as the ServiceAccount named `component`.
    pub fn recorder(&self, component: &'static str) -> EventRecorder {
        self.recorder_as(component, component)
    }

    /// Returns an event recorder for a component that has no ServiceAccount of its own name.
    pub fn recorder_as(&self, component: &'static str, account: &'static str) -> EventRecorder {
        EventRecorder::new(component, account, self.sink.clone())
    }

    /// Returns an event recorder for a controller that uses the privileged client.
    pub fn privileged_recorder(&self, component: &'static str) -> EventRecorder {
        self.recorder_as(component, crate::client::CONTROL_USER)
    }

    /// Returns the wall-clock time in Unix milliseconds.
    pub fn now_unix_ms(&self) -> u64 {
        self.deps.clock.unix_ms()
    }
}

/// Collects controllers, then starts them together with the shared cache.
pub struct Manager {
    context: ControllerContext,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// Tasks that [`run`](Self::run) spawns, in order.
    runnables: Vec<Task<()>>,
}

impl Manager {
    /// Creates a manager for one leader term. Its controllers exit when `stop` is cancelled or they observe a newer
    /// term. Until then, the fence rejects their stale writes.
    pub fn new(deps: ControlDeps, stop: CancellationToken, tasks: &TaskTracker) -> Self {
        let health = HealthRegistry::new(deps.clock.clone());
        let sink = Arc::new(Sink::new(&deps));
        let context = ControllerContext {
            cache: Arc::new(Cache::new(deps.api.storage().clone(), health.clone())),
            health,
            sink,
            quarantine: Arc::default(),
            clock_followers: Arc::default(),
            deps,
        };
        Self {
            context,
            stop,
            tasks: tasks.clone(),
            runnables: Vec::new(),
        }
    }

    /// Returns the context that controllers are built from.
    pub fn context(&self) -> &ControllerContext {
        &self.context
    }

    /// Adds a reconciler with its own work queue and workers.
    pub fn add_reconciler<R: Reconciler>(&mut self, reconciler: R) {
        self.add_dyn_reconciler(R::NAME, R::WORKERS, Arc::new(reconciler));
    }

    fn add_dyn_reconciler(&mut self, name: &'static str, workers: usize, reconciler: Arc<dyn DynReconciler>) {
        let runner = Arc::new(Runner::new(name, reconciler, &self.context));
        let workers = if runner.is_singleton() { 1 } else { workers };
        for _ in 0..workers {
            let task = Arc::clone(&runner).work(self.stop.clone());
            self.runnables.push(stopping_all(&self.stop, name, task));
        }
    }

    /// Adds a background task. The task must exit promptly when its token is cancelled. Its panic stops all controllers.
    pub fn add_task<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        name: &'static str,
        task: impl FnOnce(CancellationToken) -> F,
    ) {
        let task = task(self.stop.clone());
        self.runnables.push(stopping_all(&self.stop, name, task));
    }

    /// Starts the cache, the event sink and all controllers. A panic outside a reconcile or an event handler
    /// cancels the stop token.
    pub fn run(self) -> ManagerHandle {
        let ControllerContext { cache, deps, sink, .. } = self.context.clone();
        let stop = self.stop.clone();
        let informers = async move {
            let work = async {
                // This replica must apply the writes of earlier leaders before the cache is filled.
                while let Err(error) = deps.store.linearizable(CATCH_UP).await {
                    tracing::debug!(%error, "waiting for this replica to catch up before starting the informers");
                    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                }
                cache.list_and_watch().await;
                tracing::info!("informer cache stopped because the store was closed");
            };
            stop.run_until_cancelled(work).await;
        };
        stopping_all(&self.stop, "informer cache", informers).spawn_tracked(&self.tasks);
        let stop = self.stop.clone();
        let events = async move {
            stop.run_until_cancelled(sink.run()).await;
        };
        stopping_all(&self.stop, "controller event sink", events).spawn_tracked(&self.tasks);
        for task in self.runnables {
            task.spawn_tracked(&self.tasks);
        }
        ManagerHandle { context: self.context }
    }
}

/// Handle to the running controllers of one term. Dropping the handle does not stop them; cancel the token.
#[derive(Clone)]
pub struct ManagerHandle {
    context: ControllerContext,
}

impl ManagerHandle {
    /// Returns the health of each controller, sorted by name.
    pub fn health(&self) -> Vec<ControllerHealth> {
        self.context.health.snapshot()
    }

    /// Makes the controllers of schedules plan again, after a jump of the wall clock.
    pub fn clock_jumped(&self) {
        for queue in self.context.clock_followers.lock().iter() {
            queue.add_delayed();
        }
    }

    /// Returns the context that the controllers share.
    pub fn context(&self) -> &ControllerContext {
        &self.context
    }
}
