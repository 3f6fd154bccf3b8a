//! Deprecated aliases of renamed public items, and the former trait of singletons.

#![allow(deprecated)]

use std::sync::Arc;

use engenho_store::KeyRange;
use tokio::sync::{Mutex, watch};

use crate::{ControlError, Followed, Key, Manager, Reconciler, Requeue, Watches};

/// A singleton controller. Level-triggered: a reconcile acts on the current state of all its objects, never on events.
#[deprecated(since = "0.3.0", note = "implement `Reconciler` with `Watches::singleton`")]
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

impl Manager {
    /// Adds a singleton controller, which reconciles all its objects at once.
    #[deprecated(since = "0.3.0", note = "use `add_reconciler`")]
    pub fn add_controller<C: Controller>(&mut self, controller: C) {
        self.add_reconciler(Adapter {
            signal: controller.signal(),
            controller: Mutex::new(controller),
            ranges: Followed::default(),
        });
    }
}

/// A [`Controller`] as a singleton reconciler.
struct Adapter<C> {
    controller: Mutex<C>,
    ranges: Followed,
    signal: Option<watch::Receiver<u64>>,
}

impl<C: Controller> Reconciler for Adapter<C> {
    const NAME: &'static str = C::NAME;

    fn watch(self: Arc<Self>, on: &Watches) {
        let singleton = on.singleton().follows(&self.ranges);
        if let Some(signal) = &self.signal {
            singleton.signal(signal.clone());
        }
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let mut controller = self.controller.lock().await;
        let result = controller.reconcile().await;
        self.ranges.set(controller.ranges());
        result
    }
}

/// Former name of [`KubeletHealth`](crate::KubeletHealth).
#[deprecated(since = "0.2.0", note = "renamed to `KubeletHealth`")]
pub type AgentHealth = crate::KubeletHealth;

/// Former name of [`HealthRegistry`](crate::HealthRegistry).
#[deprecated(since = "0.2.0", note = "renamed to `HealthRegistry`")]
pub type Board = crate::HealthRegistry;

/// Former name of [`ControllerContext`](crate::ControllerContext).
#[deprecated(since = "0.2.0", note = "renamed to `ControllerContext`")]
pub type Frame = crate::ControllerContext;

/// Former name of [`Requeue`](crate::Requeue).
#[deprecated(since = "0.2.0", note = "renamed to `Requeue`")]
pub type Next = crate::Requeue;

/// Former name of [`MemberInfo`](crate::MemberInfo).
#[deprecated(since = "0.2.0", note = "renamed to `MemberInfo`")]
pub type NodeFacts = crate::MemberInfo;

/// Former name of [`TypedClient`](crate::TypedClient).
#[deprecated(since = "0.2.0", note = "renamed to `TypedClient`")]
pub type Objects = crate::TypedClient;

/// Former name of [`WorkQueue`](crate::WorkQueue).
#[deprecated(since = "0.2.0", note = "renamed to `WorkQueue`")]
pub type Queue = crate::WorkQueue;

/// Former name of [`QueueStats`](crate::QueueStats).
#[deprecated(since = "0.2.0", note = "renamed to `QueueStats`")]
pub type QueueFigures = crate::QueueStats;

/// Former name of [`EventRecorder`](crate::EventRecorder).
#[deprecated(since = "0.2.0", note = "renamed to `EventRecorder`")]
pub type Recorder = crate::EventRecorder;

/// Former name of [`ManagerHandle`](crate::ManagerHandle).
#[deprecated(since = "0.2.0", note = "renamed to `ManagerHandle`")]
pub type Running = crate::ManagerHandle;

/// Former name of [`Manager`](crate::Manager).
#[deprecated(since = "0.2.0", note = "renamed to `Manager`")]
pub type Starter = crate::Manager;

/// Former name of [`Informer`](crate::Informer).
#[deprecated(since = "0.2.0", note = "renamed to `Informer`")]
pub type Table<T> = crate::Informer<T>;

/// Former name of [`Watches`](crate::Watches).
#[deprecated(since = "0.2.0", note = "renamed to `Watches`")]
pub type Watching = crate::Watches;
