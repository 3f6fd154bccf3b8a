//! What all controllers of one term of leadership share.

use std::sync::Arc;

use engenho_apiserver::ApiServer;
use engenho_store::StoreClient;
use revoada_core::env::Clock;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cache::Cache;
use crate::client::Client;
use crate::controller::{Controller, Loop};
use crate::facts::Members;
use crate::health::{Board, ControllerHealth};
use crate::keyed::{Reconciler, Runner};
use crate::objects::Objects;
use crate::panics::stop_all;
use crate::recorder::{Recorder, Sink};

/// What the controllers work with.
#[derive(Clone)]
pub struct ControlDeps {
    /// The API of this member.
    pub api: ApiServer,
    /// The store below it.
    pub store: StoreClient,
    /// The members.
    pub members: Arc<dyn Members>,
    /// Wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// Certificates that clients of the API have to trust, PEM. They stay the same for the life of a cluster.
    pub root_ca_pem: Arc<str>,
    /// The authority of whoever passes requests on to aggregated API servers, PEM.
    pub front_proxy_ca_pem: Option<Arc<str>>,
    /// Ranges of Pod addresses, separated by commas where there are several families.
    pub pod_cidr: Arc<str>,
    /// The term of this member's leadership: the fence of every write.
    pub term: u64,
}

/// What a controller is made from. Cheap to clone.
#[derive(Clone)]
pub struct Frame {
    /// What comes from outside.
    pub deps: ControlDeps,
    /// The shared objects.
    pub cache: Arc<Cache>,
    pub(crate) board: Board,
    pub(crate) sink: Arc<Sink>,
}

impl Frame {
    /// A typed client with the rights that the bootstrap roles give to upstream's controller of that name.
    pub fn objects(&self, controller: &'static str) -> Objects {
        let deps = &self.deps;
        Objects::new(Client::service_account(deps.api.clone(), deps.term, controller))
    }

    /// The same for a component whose account has another name: a controller's service account or a `system:` user.
    pub fn objects_as(&self, component: &'static str, account: &str) -> Objects {
        let deps = &self.deps;
        Objects::new(Client::account(deps.api.clone(), deps.term, component, account))
    }

    /// Where controllers write down how they fare.
    pub fn board(&self) -> &Board {
        &self.board
    }

    /// A typed client with all rights, for controllers that upstream runs inside kube-apiserver.
    pub fn all_rights(&self, agent: &'static str) -> Objects {
        let deps = &self.deps;
        Objects::new(Client::control(deps.api.clone(), deps.term, agent))
    }

    /// Tells users what a component did, as Events.
    pub fn recorder(&self, component: &'static str) -> Recorder {
        self.recorder_as(component, component)
    }

    /// The same, for a component that has no service account of its own.
    pub fn recorder_as(&self, component: &'static str, account: &'static str) -> Recorder {
        Recorder::new(component, account, self.sink.clone())
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_unix_ms(&self) -> u64 {
        self.deps.clock.unix_ms()
    }
}

/// Starts controllers, and then the task that feeds them.
pub struct Starter {
    frame: Frame,
    stop: CancellationToken,
    tasks: TaskTracker,
    /// What begins to run with [`run`](Self::run).
    ready: Vec<Box<dyn FnOnce(&TaskTracker) + Send>>,
}

impl Starter {
    /// A starter for one term. Whatever it starts ends when `stop` is cancelled, or when a newer term shows; what was
    /// written in vain until then is refused by the fence.
    pub fn new(deps: ControlDeps, stop: CancellationToken, tasks: &TaskTracker) -> Self {
        let board = Board::new(deps.clock.clone());
        let sink = Arc::new(Sink::new(&deps));
        let frame = Frame {
            cache: Arc::new(Cache::new(deps.api.storage().clone())),
            board,
            sink,
            deps,
        };
        Self {
            frame,
            stop,
            tasks: tasks.clone(),
            ready: Vec::new(),
        }
    }

    /// What controllers are made from.
    pub fn frame(&self) -> &Frame {
        &self.frame
    }

    /// Adds a controller that looks at everything at once.
    pub fn whole<C: Controller>(&mut self, controller: C) {
        self.frame.board.register(C::NAME);
        let around = Loop {
            frame: self.frame.clone(),
        };
        let stop = self.stop.clone();
        self.ready.push(Box::new(move |tasks| {
            tasks.spawn(stop_all(stop.clone(), around.run(controller, stop)));
        }));
    }

    /// Adds a controller that works key by key.
    pub fn keyed<R: Reconciler>(&mut self, reconciler: R) {
        let runner = Arc::new(Runner::new(reconciler, &self.frame));
        for _ in 0..R::WORKERS {
            let (runner, stop) = (runner.clone(), self.stop.clone());
            self.ready.push(Box::new(move |tasks| {
                tasks.spawn(stop_all(stop.clone(), runner.work(stop)));
            }));
        }
    }

    /// Adds a task of a controller's own. It has to end soon after the token is cancelled.
    pub fn task<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(CancellationToken) -> F) {
        let task = stop_all(self.stop.clone(), task(self.stop.clone()));
        self.ready.push(Box::new(move |tasks| {
            tasks.spawn(task);
        }));
    }

    /// Starts everything. A panic outside a reconcile cancels the stop token.
    pub fn run(self) -> Running {
        let Frame { cache, deps, sink, .. } = self.frame.clone();
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            let work = async {
                // This replica must have what earlier leaders wrote before anybody looks.
                while let Err(error) = deps.store.linearizable(crate::controller::CATCH_UP).await {
                    tracing::debug!(%error, "the controllers wait for this replica to be up to date");
                    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                }
                cache.follow().await;
            };
            stop.run_until_cancelled(Box::pin(stop_all(stop.clone(), work))).await;
        });
        let stop = self.stop.clone();
        self.tasks.spawn(async move {
            stop.run_until_cancelled(Box::pin(stop_all(stop.clone(), sink.run())))
                .await;
        });
        for start in self.ready {
            start(&self.tasks);
        }
        Running { frame: self.frame }
    }
}

/// The running controllers of one term. Dropping it stops nothing: that is what the token is for.
#[derive(Clone)]
pub struct Running {
    frame: Frame,
}

impl Running {
    /// How each controller fares, by name.
    pub fn health(&self) -> Vec<ControllerHealth> {
        self.frame.board.rows()
    }

    /// What they share.
    pub fn frame(&self) -> &Frame {
        &self.frame
    }
}
