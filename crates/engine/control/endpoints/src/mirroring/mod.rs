//! EndpointSlice mirroring controller: mirrors the user-managed Endpoints of Services without a selector.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use self::plan::{ADDRESSES_MAX, MANAGER};
use crate::endpoints::LEADER;
use crate::slice::{Changes, managed_by, service_of};

/// Label with which Endpoints opt out of mirroring.
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";

/// The EndpointSlice mirroring controller.
pub(crate) struct MirroringController {
    cache: Arc<Cache>,
    objects: TypedClient,
    recorder: EventRecorder,
}

impl MirroringController {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            cache: context.cache.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder_as("endpoint-slice-mirroring-controller", Self::NAME),
        }
    }

    /// Returns a Service's Endpoints if they should be mirrored.
    fn source(&self, key: &Key) -> Option<Arc<Endpoints>> {
        let endpoints = self.cache.get::<Endpoints>(key)?;
        let service = self.cache.get::<Service>(key)?;
        let (labels, annotations) = (&endpoints.metadata.labels, &endpoints.metadata.annotations);
        let skips = labels
            .as_ref()
            .and_then(|labels| labels.get(SKIP))
            .is_some_and(|skip| skip == "true");
        let leads = annotations.as_ref().is_some_and(|all| all.contains_key(LEADER));
        (!skips && !leads && !has_selector(&service)).then_some(endpoints)
    }
}

fn has_selector(service: &Service) -> bool {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|selector| !selector.is_empty())
}

impl Reconciler for MirroringController {
    const NAME: &'static str = "endpointslicemirroring-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Endpoints>(|change, cache| {
            // Endpoints of Services with a selector change often and are never mirrored.
            let service = cache.get::<Service>(&change.key);
            let concerns = !service.is_some_and(|service| has_selector(&service));
            concerns.then(|| change.key.clone()).into_iter().collect()
        });
        on.watches::<Service>(|change, _| {
            let has_selector = |service: &Option<Arc<Service>>| service.as_deref().map(has_selector);
            let is_other = has_selector(&change.before) != has_selector(&change.after);
            is_other.then(|| change.key.clone()).into_iter().collect()
        });
        on.watches::<EndpointSlice>(|change, _| {
            let own = change.states().filter(|slice| managed_by(slice) == Some(MANAGER));
            own.filter_map(|slice| service_of(slice)).collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let mut slices = self.cache.by_index::<EndpointSlice>(&key.name);
        slices.retain(|slice| {
            slice.metadata.namespace.as_deref() == Some(&key.namespace)
                && slice.metadata.deletion_timestamp.is_none()
                && managed_by(slice) == Some(MANAGER)
        });
        let Some(endpoints) = self.source(key) else {
            let gone = Changes {
                delete: slices.iter().map(|slice| (**slice).clone()).collect(),
                ..Changes::default()
            };
            gone.write(&self.objects).await?;
            return Ok(Requeue::OnChange);
        };
        let plan = plan::plan(&endpoints, &slices);
        if plan.changes.is_empty() {
            return Ok(Requeue::OnChange);
        }
        if plan.invalid > 0 {
            let message = format!(
                "Skipped {} invalid IP addresses when mirroring to EndpointSlices",
                plan.invalid
            );
            self.recorder.warning(&*endpoints, "InvalidIPAddress", message);
        }
        if plan.skipped > plan.invalid {
            let message = format!(
                "A max of {ADDRESSES_MAX} addresses can be mirrored to EndpointSlices per Endpoints subset. {} addresses were skipped",
                plan.skipped
            );
            self.recorder.warning(&*endpoints, "TooManyAddressesToMirror", message);
        }
        plan.changes.write(&self.objects).await?;
        Ok(Requeue::OnChange)
    }
}
