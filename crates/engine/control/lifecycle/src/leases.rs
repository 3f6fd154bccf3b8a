//! Stored Leases of API servers go when they have run out (KEP-1965), such as those that came with another cluster's backup.
//! The Leases of members are not stored, and need nobody for that.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Delete, Frame, Key, Next, Objects, Reconciler, Watching, times};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// When the Lease of an API server ends, milliseconds since 1970; `None` for any other Lease.
fn ends_at(lease: &Lease) -> Option<u64> {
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

/// Deletes them.
pub(crate) struct LeaseCollector {
    frame: Frame,
    objects: Objects,
}

impl LeaseCollector {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects_as(Self::NAME, "generic-garbage-collector"),
        }
    }
}

impl Reconciler for LeaseCollector {
    const NAME: &'static str = "apiserver-lease-collector";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Lease>(|change, _| {
            Vec::from_iter(change.after.as_deref().and_then(ends_at).map(|_| change.key.clone()))
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        if let Some(lease) = self.frame.cache.get::<Lease>(key)
            && let Some(end) = ends_at(&lease)
        {
            if let Some(left_ms @ 1..) = end.checked_sub(self.frame.now_unix_ms()) {
                return Ok(Next::After(Duration::from_millis(left_ms)));
            }
            let unless_renewed = Delete {
                resource_version: lease.metadata.resource_version.as_deref(),
                ..Delete::default()
            };
            self.objects.delete::<Lease>(key, &unless_renewed).await?;
        }
        Ok(Next::OnChange)
    }
}
