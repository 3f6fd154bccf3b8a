//! Simulated nodes, for tests of scale: they exist in the API alone, and their Pods become Ready after a set time.
//!
//! Pods that are to end do so, with the exit code that they ask for: see the annotations in `plan.rs`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Delete, Frame, Key, Next, Objects, Reconciler, Starter, Watching};
use k8s_openapi::api::core::v1::{Node, Pod};

use self::plan::Step;

/// How many simulated nodes there are, and how they behave.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FakeNodes {
    /// Number of nodes; 0 for none.
    pub count: u32,
    /// From the binding of a Pod until it is Ready.
    pub ready_after: Duration,
}

/// Adds them, if there are any.
pub(super) fn add(starter: &mut Starter, settings: FakeNodes) {
    if settings.count == 0 {
        return;
    }
    let frame = starter.frame().clone();
    starter.keyed(Nodes {
        objects: frame.all_rights(Nodes::NAME),
        frame: frame.clone(),
        count: settings.count,
    });
    starter.keyed(Pods {
        objects: frame.all_rights(Pods::NAME),
        frame,
        ready_after: settings.ready_after,
    });
}

/// Keeps the Node objects.
struct Nodes {
    objects: Objects,
    frame: Frame,
    count: u32,
}

impl Reconciler for Nodes {
    const NAME: &'static str = "fake-nodes";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Node>(|change, _| {
            let is_fine = change.after.as_ref().is_some_and(|node| plan::ready(node).is_none());
            let is_due = plan::number(&change.key.name).is_some() && !is_fine;
            is_due.then(|| change.key.clone()).into_iter().collect()
        });
        for number in 0..self.count {
            on.queue().add(Key::new("", &plan::name(number)));
        }
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(number) = plan::number(&key.name).filter(|number| *number < self.count) else {
            return Ok(Next::OnChange);
        };
        let written = match self.frame.cache.get::<Node>(key) {
            None => self.objects.create(&plan::node(number, self.frame.now_unix_ms())).await,
            Some(node) => match plan::ready(&node) {
                Some(ready) => self.objects.replace(&ready).await,
                None => return Ok(Next::OnChange),
            },
        };
        match written {
            Err(error) if !error.is_conflict() => return Err(error),
            _ => {}
        }
        Ok(Next::OnChange)
    }
}

/// Plays the kubelet for the Pods on them.
struct Pods {
    objects: Objects,
    frame: Frame,
    ready_after: Duration,
}

impl Reconciler for Pods {
    const NAME: &'static str = "fake-kubelet";
    const WORKERS: usize = 16;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Pod>(|change, _| {
            let pod = change.after.as_ref().filter(|pod| plan::is_ours(pod));
            pod.map(|_| change.key.clone()).into_iter().collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(pod) = self.frame.cache.get::<Pod>(key) else {
            return Ok(Next::OnChange);
        };
        let now = self.frame.now_unix_ms();
        match plan::step(
            &pod,
            now,
            u64::try_from(self.ready_after.as_millis()).unwrap_or(u64::MAX),
        ) {
            Step::Nothing => {}
            Step::Wait { ms } => return Ok(Next::After(Duration::from_millis(ms))),
            Step::Status(pod) => match self.objects.set_status(&*pod).await {
                // Whoever was faster wakes this controller again.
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
        Ok(Next::OnChange)
    }
}
