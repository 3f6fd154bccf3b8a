//! The StorageClass that a cluster begins with. It is made once: what users make of it stays.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Frame, Key, Next, Objects, Reconciler, Watching};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::plan::{CLASS, first_class};
use crate::storage::{annotation, is_leaving};

/// The Namespace whose annotation remembers that the class was made.
const NAMESPACE: &str = "kube-system";
const MADE: &str = "engenho.io/first-storage-class";

/// Makes the class.
pub(crate) struct FirstClass {
    frame: Frame,
    objects: Objects,
}

impl FirstClass {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects_as(Self::NAME, engenho_controller_runtime::roles::STORAGE_CLASS_CONTROLLER),
        }
    }
}

impl Reconciler for FirstClass {
    const NAME: &'static str = "first-storage-class";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.reads::<StorageClass>();
        on.keys::<Namespace>(|change, _| {
            let is_meant = &*change.key.name == NAMESPACE && change.before.is_none();
            is_meant.then(|| change.key.clone()).into_iter().collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        let namespace = cache
            .get::<Namespace>(key)
            .filter(|namespace| !is_leaving(&namespace.metadata));
        if namespace.is_none_or(|namespace| annotation(&namespace.metadata, MADE).is_some()) {
            return Ok(Next::OnChange);
        }
        let classes = cache.all::<StorageClass>();
        let class = first_class(classes.iter().map(|class| &**class));
        match self.objects.create(&class).await {
            Ok(_) => tracing::info!(class = CLASS, "created the first StorageClass"),
            // A user's, or an earlier leader's that could not remember it.
            Err(error) if error.is_conflict() => {}
            Err(error) => return Err(error),
        }
        let made = json!({"metadata": {"annotations": {MADE: CLASS}}});
        self.objects.merge::<Namespace>(key, "", &made).await?;
        Ok(Next::OnChange)
    }
}
