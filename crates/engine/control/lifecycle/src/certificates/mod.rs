//! Controllers of ClusterTrustBundles and PodCertificateRequests: the publisher of the API server's CA, and the cleaner.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, Key, Manager, Reconciler, Requeue, TypedClient, Watches, times,
};
use engenho_features::Feature;
use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, PodCertificateRequest};

/// Age at which a PodCertificateRequest is deleted, whether or not it was answered.
const REQUEST_AGE_MS_MAX: u64 = 15 * 60 * 1000;

/// Adds the controllers whose feature gates are on.
pub(crate) fn add(manager: &mut Manager) {
    let context = manager.context().clone();
    let features = context.deps.api.features();
    if features.enabled(Feature::ClusterTrustBundle)
        && let Some(wanted) = plan::serving_bundle(&context.deps.root_ca_pem)
    {
        let objects = context.client(Publisher::NAME);
        let context = context.clone();
        manager.add_reconciler(Publisher {
            context,
            objects,
            wanted,
        });
    }
    if features.enabled(Feature::PodCertificateRequest) {
        let objects = context.client_as(Cleaner::NAME, "podcertificaterequestcleaner");
        manager.add_reconciler(Cleaner { context, objects });
    }
}

/// Maintains the only bundle of the signer `kubernetes.io/kube-apiserver-serving`. The leader restarts its controllers in
/// each phase of a key rotation.
struct Publisher {
    context: ControllerContext,
    objects: TypedClient,
    wanted: ClusterTrustBundle,
}

impl Reconciler for Publisher {
    const NAME: &'static str = "kube-apiserver-serving-clustertrustbundle-publisher";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().kind::<ClusterTrustBundle>();
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let key = Key::of(&self.wanted);
        match self.context.cache.get::<ClusterTrustBundle>(&key) {
            None => drop(self.objects.create(&self.wanted).await?),
            Some(stored) if stored.spec != self.wanted.spec => {
                let mut repaired = (*stored).clone();
                repaired.spec = self.wanted.spec.clone();
                self.objects.replace(&repaired).await?;
            }
            Some(_) => {}
        }
        // Only now, so that pods always find a bundle.
        for other in self.context.cache.all::<ClusterTrustBundle>() {
            let is_outdated = other.spec.signer_name == self.wanted.spec.signer_name && Key::of(&*other) != key;
            if is_outdated && other.metadata.deletion_timestamp.is_none() {
                let other = Key::of(&*other);
                self.objects
                    .delete::<ClusterTrustBundle>(&other, &Delete::default())
                    .await?;
            }
        }
        Ok(Requeue::OnChange)
    }
}

/// Deletes old PodCertificateRequests. A kubelet whose request is deleted unanswered makes a new one.
struct Cleaner {
    context: ControllerContext,
    objects: TypedClient,
}

impl Reconciler for Cleaner {
    const NAME: &'static str = "podcertificaterequest-cleaner-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<PodCertificateRequest>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        if let Some(request) = self.context.cache.get::<PodCertificateRequest>(key)
            && request.metadata.deletion_timestamp.is_none()
            && let Some(created) = &request.metadata.creation_timestamp
        {
            let end_ms = times::unix_ms(created) + REQUEST_AGE_MS_MAX;
            if let Some(left_ms @ 1..) = end_ms.checked_sub(self.context.now_unix_ms()) {
                return Ok(Requeue::After(Duration::from_millis(left_ms)));
            }
            let how = Delete {
                uid: request.metadata.uid.as_deref(),
                ..Delete::default()
            };
            self.objects.delete::<PodCertificateRequest>(key, &how).await?;
        }
        Ok(Requeue::OnChange)
    }
}
