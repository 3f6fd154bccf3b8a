//! Fake nodes for scale tests, like KWOK. They exist only in the API, and their Pods become Ready after a fixed delay.
//!
//! Pods that run to completion take their duration and exit code from the annotations in `plan.rs`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, Key, Manager, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::core::v1::{Node, Pod};

use self::plan::Step;

/// Configuration of fake nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FakeNodes {
    /// Number of nodes; 0 for none.
    pub count: u32,
    /// Delay between a Pod's binding and its readiness.
    pub ready_after: Duration,
}

/// Adds the fake node and fake kubelet controllers, unless the count is 0.
pub(super) fn add(manager: &mut Manager, settings: FakeNodes) {
    if settings.count == 0 {
        return;
    }
    let context = manager.context().clone();
    manager.add_reconciler(Nodes {
        objects: context.privileged_client(Nodes::NAME),
        context: context.clone(),
        count: settings.count,
    });
    manager.add_reconciler(Pods {
        objects: context.privileged_client(Pods::NAME),
        context,
        ready_after: settings.ready_after,
    });
}

/// Creates the fake Node objects.
struct Nodes {
    objects: TypedClient,
    context: ControllerContext,
    count: u32,
}

impl Reconciler for Nodes {
    const NAME: &'static str = "fake-nodes";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Node>(|change, _| {
            let is_due = plan::number(&change.key.name).is_some() && change.after.is_none();
            is_due.then(|| change.key.clone()).into_iter().collect()
        });
        for number in 0..self.count {
            on.queue().add(Key::new("", &plan::name(number)));
        }
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(number) = plan::number(&key.name).filter(|number| *number < self.count) else {
            return Ok(Requeue::OnChange);
        };
        if self.context.cache.get::<Node>(key).is_some() {
            return Ok(Requeue::OnChange);
        }
        let node = plan::node(number, self.objects.features(), self.context.now_unix_ms());
        match self.objects.create(&node).await {
            Err(error) if !error.is_conflict() => Err(error),
            _ => Ok(Requeue::OnChange),
        }
    }
}

/// Simulates the kubelet for Pods on fake nodes.
struct Pods {
    objects: TypedClient,
    context: ControllerContext,
    ready_after: Duration,
}

impl Reconciler for Pods {
    const NAME: &'static str = "fake-kubelet";
    /// Real kubelets all write at once. With fewer workers than the Pods that are being created and bound, a backlog
    /// grows, and each Pod in it must be decoded again.
    const WORKERS: usize = 128;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Pod>(|change, _| {
            let pod = change
                .after
                .as_ref()
                .filter(|pod| plan::is_ours(pod) && !plan::is_settled(pod));
            pod.map(|_| change.key.clone()).into_iter().collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(pod) = self.context.cache.informer::<Pod>().peek(key) else {
            return Ok(Requeue::OnChange);
        };
        let now = self.context.now_unix_ms();
        match plan::step(
            &pod,
            now,
            u64::try_from(self.ready_after.as_millis()).unwrap_or(u64::MAX),
        ) {
            Step::Nothing => {}
            Step::Wait { ms } => return Ok(Requeue::After(Duration::from_millis(ms))),
            Step::Status(pod) => match self.objects.set_status(&*pod).await {
                // The conflicting write requeues the Pod.
                Err(error) if error.is_conflict() || error.is_not_found() => {}
                other => other?,
            },
            Step::Gone => {
                let how = Delete {
                    uid: pod.metadata.uid.as_deref(),
                    grace_s: Some(0),
                    ..Delete::default()
                };
                match self.objects.delete::<Pod>(key, &how).await {
                    Err(error) if error.is_conflict() => {}
                    other => other?,
                }
            }
        }
        Ok(Requeue::OnChange)
    }
}
