//! Volume expand controller: reports in Events that a PVC waits for an external resizer, or cannot be expanded.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, Watches, reference};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::events::{DedupRecorder, PlannedEvent};
use crate::storage::{requested, volume_name};

/// The volume expand controller.
pub(crate) struct Expand {
    context: ControllerContext,
    recorder: DedupRecorder,
}

impl Expand {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            recorder: DedupRecorder::new(context.recorder(Self::NAME)),
        }
    }
}

impl Reconciler for Expand {
    const NAME: &'static str = "expand-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<PersistentVolumeClaim>(|change, _| {
            let (before, after) = (change.before.as_deref(), change.after.as_deref());
            let grown = after.filter(|claim| {
                plan::wants_more(claim) && before.is_none_or(|before| requested(before) < requested(claim))
            });
            grown.map(|_| change.key.clone()).into_iter().collect()
        });
        on.reads::<PersistentVolume>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        if let Some(claim) = cache.get::<PersistentVolumeClaim>(key)
            && let Some(volume) = cache.get::<PersistentVolume>(&Key::new("", volume_name(&claim)))
            && let Some((kind, reason, message)) = plan::expansion_event(&claim, &volume)
        {
            let event = PlannedEvent {
                about: reference(&*claim),
                kind,
                reason,
                message: message.to_owned(),
            };
            self.recorder.record(event, self.context.now_unix_ms());
        }
        Ok(Requeue::OnChange)
    }
}
