//! Garbage collector of expired API server identity Leases (KEP-1965), such as those restored from another cluster's
//! backup. The Leases of members are not stored and need no cleanup.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, Delete, Key, Reconciler, Requeue, TypedClient, Watches, times,
};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// Returns the expiry of an API server identity Lease in Unix milliseconds, or `None` for any other Lease.
fn expires_at(lease: &Lease) -> Option<u64> {
    let component = lease
        .metadata
        .labels
        .as_ref()?
        .get("apiserver.kubernetes.io/identity")?;
    let end = lease.spec.as_ref().and_then(|spec| {
        let duration_s = u64::try_from(spec.lease_duration_seconds?).ok()?;
        Some(times::unix_ms(&Time(spec.renew_time.as_ref()?.0)) + duration_s * 1000)
    });
    (component == "kube-apiserver" && lease.metadata.namespace.as_deref() == Some("kube-system"))
        .then(|| end.unwrap_or(0))
}

/// Deletes expired identity Leases.
pub(crate) struct LeaseCollector {
    context: ControllerContext,
    objects: TypedClient,
}

impl LeaseCollector {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client_as(Self::NAME, "generic-garbage-collector"),
        }
    }
}

impl Reconciler for LeaseCollector {
    const NAME: &'static str = "apiserver-lease-collector";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Lease>(|change, _| {
            Vec::from_iter(change.after.as_deref().and_then(expires_at).map(|_| change.key.clone()))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        if let Some(lease) = self.context.cache.get::<Lease>(key)
            && let Some(end) = expires_at(&lease)
        {
            if let Some(left_ms @ 1..) = end.checked_sub(self.context.now_unix_ms()) {
                return Ok(Requeue::After(Duration::from_millis(left_ms)));
            }
            let unless_renewed = Delete {
                resource_version: lease.metadata.resource_version.as_deref(),
                ..Delete::default()
            };
            self.objects.delete::<Lease>(key, &unless_renewed).await?;
        }
        Ok(Requeue::OnChange)
    }
}
