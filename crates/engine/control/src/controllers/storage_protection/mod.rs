//! Storage object in use protection: upstream's pvc-, pv- and vac-protection controllers in one.

mod plan;

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    ControlError, ControllerContext, Followed, Key, Kind, Reconciler, Requeue, TypedClient, Watches, path_of,
};
use engenho_store::KeyRange;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;

const ACCOUNTS: [&str; 3] = [
    "pvc-protection-controller",
    "pv-protection-controller",
    "volumeattributesclass-protection-controller",
];

/// Removes the protection finalizer from terminating storage objects that are no longer in use.
pub(crate) struct Protection {
    /// Clients for PVCs, PVs and VolumeAttributesClasses, each with the permissions of upstream's controller.
    clients: [TypedClient; 3],
    /// Pods are numerous, so they are watched only while a PVC is terminating.
    pods: Followed,
}

impl Protection {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            clients: ACCOUNTS.map(|account| context.client_as(Self::NAME, account)),
            pods: Followed::default(),
        }
    }
}

/// Writes objects whose finalizer has been removed.
async fn release<T: Kind>(client: &TypedClient, objects: &[T], errors: &mut Vec<ControlError>) {
    for object in objects {
        let path = path_of::<T>(&Key::of(object), "");
        match client.replace(object).await {
            Ok(_) => tracing::debug!(path, "removed protection finalizer from unused object"),
            // A concurrent write won. The watch triggers another reconcile.
            Err(error) if error.is_not_found() || error.is_conflict() => {}
            Err(error) => errors.push(error),
        }
    }
}

impl Reconciler for Protection {
    const NAME: &'static str = "storage-protection-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton()
            .prefix(storage_key::PERSISTENT_VOLUME_CLAIMS)
            .prefix(storage_key::PERSISTENT_VOLUMES)
            .prefix(storage_key::VOLUME_ATTRIBUTES_CLASSES)
            .follows(&self.pods);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let [of_claims, of_volumes, of_classes] = &self.clients;
        let claims = of_claims.listing::<PersistentVolumeClaim>()?;
        let volumes = of_volumes.listing::<PersistentVolume>()?;
        let classes = of_classes.listing::<VolumeAttributesClass>()?;
        let mut errors = claims.errors;
        errors.extend(volumes.errors);
        // An unreadable PVC or PV may use any class, and an unreadable Pod any PVC of its namespace.
        let mut free_classes = Vec::new();
        if errors.is_empty() {
            free_classes = plan::classes(&classes.objects, &volumes.objects, &claims.objects);
        }
        errors.extend(classes.errors);
        let needs_pods = claims
            .objects
            .iter()
            .any(|claim| claim.metadata.deletion_timestamp.is_some());
        self.pods
            .set(Vec::from_iter(needs_pods.then(|| KeyRange::prefix(storage_key::PODS))));
        let mut free_claims = Vec::new();
        if needs_pods {
            let pods = of_claims.listing::<Pod>()?;
            free_claims = plan::claims(&claims.objects, &pods.objects);
            for pod in &pods.unreadable {
                free_claims.retain(|claim| claim.metadata.namespace.as_deref() != Some(&*pod.namespace));
            }
            errors.extend(pods.errors);
        }
        let free_volumes = plan::volumes(&volumes.objects);
        let of = errors.len() + free_claims.len() + free_volumes.len() + free_classes.len();
        release(of_claims, &free_claims, &mut errors).await;
        release(of_volumes, &free_volumes, &mut errors).await;
        release(of_classes, &free_classes, &mut errors).await;
        ControlError::partial("terminating storage objects", of, errors).map_or(Ok(Requeue::OnChange), Err)
    }
}
