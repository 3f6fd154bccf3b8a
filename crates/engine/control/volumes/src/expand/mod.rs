//! Claims that grow: who makes their volume larger is told, as upstream's expand-controller has it.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Frame, Key, Next, Reconciler, Watching, reference};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use crate::storage::{requested, volume_name};
use crate::told::{Note, Teller};

/// Tells of the growth of volumes.
pub(crate) struct Expand {
    frame: Frame,
    teller: Teller,
}

impl Expand {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            teller: Teller::new(frame.recorder(Self::NAME)),
        }
    }
}

impl Reconciler for Expand {
    const NAME: &'static str = "expand-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<PersistentVolumeClaim>(|change, _| {
            let (before, after) = (change.before.as_deref(), change.after.as_deref());
            let grown = after.filter(|claim| {
                plan::wants_more(claim) && before.is_none_or(|before| requested(before) < requested(claim))
            });
            grown.map(|_| change.key.clone()).into_iter().collect()
        });
        on.reads::<PersistentVolume>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        if let Some(claim) = cache.get::<PersistentVolumeClaim>(key)
            && let Some(volume) = cache.get::<PersistentVolume>(&Key::new("", volume_name(&claim)))
            && let Some((kind, reason, message)) = plan::said(&claim, &volume)
        {
            let note = Note {
                about: reference(&*claim),
                kind,
                reason,
                message: message.to_owned(),
            };
            self.teller.tell(note, self.frame.now_unix_ms());
        }
        Ok(Next::OnChange)
    }
}
