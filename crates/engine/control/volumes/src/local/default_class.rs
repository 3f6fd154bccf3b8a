//! Creates the initial StorageClass `local-path`, once per cluster. Users may then change or delete it.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;

use super::plan::{CLASS, first_class};
use crate::storage::{annotation, is_terminating};

/// The Namespace whose annotation records that the class was created.
const NAMESPACE: &str = "kube-system";
const MADE: &str = "engenho.io/first-storage-class";

/// Creates the initial StorageClass.
pub(crate) struct DefaultClass {
    context: ControllerContext,
    objects: TypedClient,
}

impl DefaultClass {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client_as(Self::NAME, engenho_controller_runtime::users::STORAGE_CLASS_CONTROLLER),
        }
    }
}

impl Reconciler for DefaultClass {
    const NAME: &'static str = "first-storage-class";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<StorageClass>();
        on.watches::<Namespace>(|change, _| {
            let is_meant = &*change.key.name == NAMESPACE && change.before.is_none();
            is_meant.then(|| change.key.clone()).into_iter().collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let namespace = cache
            .get::<Namespace>(key)
            .filter(|namespace| !is_terminating(&namespace.metadata));
        if namespace.is_none_or(|namespace| annotation(&namespace.metadata, MADE).is_some()) {
            return Ok(Requeue::OnChange);
        }
        let classes = cache.all::<StorageClass>();
        let class = first_class(classes.iter().map(|class| &**class));
        match self.objects.create(&class).await {
            Ok(_) => tracing::info!(class = CLASS, "created the initial StorageClass"),
            // A user created the class, or an earlier leader did and failed before setting the annotation.
            Err(error) if error.is_conflict() => {}
            Err(error) => return Err(error),
        }
        let made = json!({"metadata": {"annotations": {MADE: CLASS}}});
        self.objects.merge::<Namespace>(key, "", &made).await?;
        Ok(Requeue::OnChange)
    }
}
