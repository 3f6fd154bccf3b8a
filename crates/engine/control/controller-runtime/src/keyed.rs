//! Controllers that work key by key.
//!
//! The recipe: subscribe to what matters and add the keys that it concerns; look at the cache, decide in a pure
//! `plan.rs` what should be different, and write that through [`Objects`](crate::Objects). A pass looks at what is,
//! never at what happened, and writes nothing when nothing differs.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{Either, select};
use k8s_openapi::api::core::v1::ObjectReference;
use tokio_util::sync::CancellationToken;

use crate::cache::Cache;
use crate::client::CONTROL_USER;
use crate::controller::Next;
use crate::error::ControlError;
use crate::frame::Frame;
use crate::kinds::{Key, Kind, controller_of};
use crate::queue::Queue;
use crate::recorder::{EventKind, reference};

/// A key that failed so often in a row is said to be stuck.
pub(crate) const STUCK_FAILURES: u32 = 5;
/// A pass over one key that takes longer is given up and repeated.
const PASS_WAIT: Duration = Duration::from_secs(120);

/// Brings the objects that belong to one key in line.
pub trait Reconciler: Send + Sync + 'static {
    /// Name of upstream's controller: its service account in kube-system, its user agent, and its name in status.
    const NAME: &'static str;
    /// Keys that are worked on at the same time.
    const WORKERS: usize = 4;

    /// Says what makes a key worth a look. Called once, before anything is read.
    fn watch(self: Arc<Self>, on: &Watching);

    /// One pass over one key. The cache is as new as the store was at its beginning.
    fn reconcile(&self, key: &Key) -> impl Future<Output = Result<Next, ControlError>> + Send;
}

/// What a controller watches, and the queue that its keys go to.
pub struct Watching {
    cache: Arc<Cache>,
    queue: Arc<Queue>,
    subject: OnceLock<Subject>,
}

/// Finds the object that a key stands for.
type Subject = fn(&Cache, &Key) -> Option<ObjectReference>;

impl Watching {
    /// Keys stand for objects of this kind, which get an event when they are stuck.
    pub fn about<T: Kind>(&self) -> &Self {
        self.subject
            .get_or_init(|| |cache, key| cache.get::<T>(key).map(|object| reference(&*object)));
        self.reads::<T>()
    }

    /// Every object of this kind is a key.
    pub fn own<T: Kind>(&self) -> &Self {
        self.about::<T>().keys::<T>(|change, _| vec![change.key.clone()])
    }

    /// Objects of kind `T` lead to the `O` that controls them, before and after.
    pub fn owned_by<T: Kind, O: Kind>(&self) -> &Self {
        self.keys::<T>(|change, _| {
            let owners = change.states().filter_map(|object| controller_of(object.metadata()));
            let owners = owners.filter(|owner| owner.kind == O::KIND && owner.api_version == O::API_VERSION);
            let mut keys: Vec<Key> = owners
                .map(|owner| Key::new(&change.key.namespace, &owner.name))
                .collect();
            keys.dedup();
            keys
        })
    }

    /// Changes of objects of kind `T` lead to the keys that `keys` gives. It runs for each change: it must be quick.
    pub fn keys<T: Kind>(
        &self,
        keys: impl Fn(&crate::table::Change<T>, &Cache) -> Vec<Key> + Send + Sync + 'static,
    ) -> &Self {
        let queue = self.queue.clone();
        self.cache.subscribe::<T>(move |change, cache| {
            for key in keys(change, cache) {
                queue.add(key);
            }
        });
        self
    }

    /// Objects of kind `T` are read, but their changes lead to no key.
    pub fn reads<T: Kind>(&self) -> &Self {
        self.cache.keep::<T>();
        self
    }

    /// The cache, for subscriptions of other kinds.
    pub fn cache(&self) -> &Arc<Cache> {
        &self.cache
    }

    /// The queue, for keys that come from elsewhere.
    pub fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }
}

/// A controller that is to be run.
pub(crate) struct Runner<R> {
    reconciler: Arc<R>,
    queue: Arc<Queue>,
    frame: Frame,
    subject: Option<Subject>,
}

impl<R: Reconciler> Runner<R> {
    /// Subscribes it.
    pub fn new(reconciler: R, frame: &Frame) -> Self {
        let (reconciler, queue) = (Arc::new(reconciler), Arc::new(Queue::default()));
        let watching = Watching {
            cache: frame.cache.clone(),
            queue: queue.clone(),
            subject: OnceLock::new(),
        };
        reconciler.clone().watch(&watching);
        frame.board.register_queue(R::NAME, queue.clone());
        Self {
            reconciler,
            queue,
            frame: frame.clone(),
            subject: watching.subject.into_inner(),
        }
    }

    /// One of its workers. Ends with `stop`, or when the term is over.
    pub async fn work(self: Arc<Self>, stop: CancellationToken) {
        let work = Box::pin(self.passes());
        // Dropping the work drops its requests: what was proposed already is fenced.
        if let Either::Left(_) = select(Box::pin(stop.cancelled()), work).await {
            tracing::debug!(controller = R::NAME, "stopped");
        }
    }

    async fn passes(&self) {
        let (board, deps) = (&self.frame.board, &self.frame.deps);
        loop {
            let key = self.queue.take().await;
            if deps.store.consensus.status().term > deps.term {
                return tracing::debug!(controller = R::NAME, term = deps.term, "the term is over");
            }
            let result = match tokio::time::timeout(PASS_WAIT, self.pass(&key)).await {
                Ok(result) => result,
                Err(_) => Err(ControlError::Unfit {
                    what: format!("{key} took longer than {} s", PASS_WAIT.as_secs()),
                }),
            };
            match result {
                Ok(next) => {
                    self.queue.forget(&key);
                    board.succeeded_with(R::NAME, &key);
                    if let Next::After(wait) = next {
                        self.queue.add_after(key.clone(), wait);
                    }
                }
                Err(error) => {
                    let failures = self.queue.retry(&key);
                    let is_stuck = failures >= STUCK_FAILURES;
                    // A conflict mends itself; of a lasting failure it's enough to hear now and then.
                    if is_stuck && failures.is_power_of_two() {
                        tracing::warn!(controller = R::NAME, %key, %error, failures, "cannot be brought in line");
                        let object = self.subject.and_then(|find| find(&self.frame.cache, &key));
                        tell_stuck(
                            &self.frame,
                            R::NAME,
                            object,
                            format!("{} keeps failing at {key}: {error}", R::NAME),
                        );
                    } else {
                        tracing::debug!(controller = R::NAME, %key, %error, failures, "failed and is repeated");
                    }
                    board.failed_with(R::NAME, &key, &error, is_stuck.then_some(failures));
                }
            }
            self.queue.done(&key);
        }
    }

    async fn pass(&self, key: &Key) -> Result<Next, ControlError> {
        self.frame.cache.current().await?;
        crate::panics::as_error(self.reconciler.reconcile(key)).await
    }
}

/// An event of the object, or else of the controller's account.
pub(crate) fn tell_stuck(frame: &Frame, controller: &str, object: Option<ObjectReference>, message: String) {
    let object = object.unwrap_or_else(|| ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("ServiceAccount".to_owned()),
        namespace: Some("kube-system".to_owned()),
        name: Some(controller.to_owned()),
        ..ObjectReference::default()
    });
    frame
        .recorder_as("engenho", CONTROL_USER)
        .about(object, EventKind::Warning, "Stuck", message);
}
