//! Endpoints controller: maintains the legacy Endpoints of Services with a selector, for clients without EndpointSlice
//! support.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, EventRecorder, Key, Members, Reconciler, Requeue, TypedClient,
    Watches,
};
use k8s_openapi::api::core::v1::{Endpoints, Node, Service};

use self::plan::Write;
use crate::selector_index::{SelectorIndex, selector};
use crate::trigger_time::TriggerTimes;
use crate::{components, dns, watch};

/// Annotation of legacy leader election locks. Such Endpoints have no Service and are never deleted.
pub(crate) const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Batch period per selected Pod, and its maximum. Each update rewrites the addresses of all Pods.
const BATCH_PER_POD: Duration = Duration::from_millis(1);
const BATCH_MAX: Duration = Duration::from_secs(1);

/// The endpoints controller.
pub(crate) struct EndpointsController {
    cache: Arc<Cache>,
    members: Arc<dyn Members>,
    objects: TypedClient,
    recorder: EventRecorder,
    selection: Arc<SelectorIndex>,
    triggers: Arc<TriggerTimes>,
}

impl EndpointsController {
    pub(crate) fn new(context: &ControllerContext, selection: Arc<SelectorIndex>) -> Self {
        Self {
            cache: context.cache.clone(),
            members: context.deps.members.clone(),
            objects: context.client(Self::NAME),
            recorder: context.recorder(Self::NAME),
            selection,
            triggers: Arc::default(),
        }
    }

    /// Deletes the Endpoints of a deleted Service.
    async fn without_service(&self, key: &Key) -> Result<(), ControlError> {
        self.triggers.forget(key);
        let Some(endpoints) = self.cache.get::<Endpoints>(key) else {
            return Ok(());
        };
        let annotations = endpoints.metadata.annotations.as_ref();
        if annotations.is_some_and(|all| all.contains_key(LEADER)) {
            return Ok(());
        }
        let how = Delete {
            uid: endpoints.metadata.uid.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<Endpoints>(key, &how).await
    }
}

impl Reconciler for EndpointsController {
    const NAME: &'static str = "endpoint-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<Service>().reads::<Node>();
        // Endpoints created before their Service must survive. Endpoints without a Service in the initial list are
        // leftovers of a Service that was deleted while no controller ran.
        watch::later::<Endpoints>(on, watch::OWN_WRITE_DELAY, |change, cache| {
            let is_beginning = cache.revision() == 0;
            let concerns = is_beginning || cache.get::<Service>(&change.key).is_some();
            concerns.then(|| change.key.clone()).into_iter().collect()
        });
        let queue = on.queue().clone();
        self.selection
            .listen_to_limits(move |service| queue.add_after(service.clone(), BATCH_MAX));
        let (queue, triggers) = (on.queue().clone(), self.triggers.clone());
        self.selection.listen(move |event| {
            triggers.note(event);
            queue.add_after(
                event.service.clone(),
                watch::batch(event.pods, BATCH_PER_POD, BATCH_MAX),
            );
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(service) = self.cache.get::<Service>(key) else {
            self.without_service(key).await?;
            return Ok(Requeue::OnChange);
        };
        if dns::is_without_pods(&service)
            && let Some(stale) = self.cache.get::<Endpoints>(key)
            && let Some(labels) = &stale.metadata.labels
            && labels.get(plan::MANAGED_BY).is_some_and(|by| by == plan::MANAGER)
        {
            // They would be mirrored into a slice.
            let how = Delete {
                uid: stale.metadata.uid.as_deref(),
                ..Delete::default()
            };
            self.objects.delete::<Endpoints>(key, &how).await?;
        }
        if selector(&service).is_none() {
            // The Endpoints of a Service without a selector are managed by the user.
            self.triggers.forget(key);
            return Ok(Requeue::OnChange);
        }
        let (mut pods, limit) = self.selection.pods(key, |pod| self.cache.get(pod));
        crate::pods::limit(&service, &mut pods, limit);
        let requeue = components::add_instances(&service, &self.cache, &*self.members, &mut pods);
        let existing = self.cache.get::<Endpoints>(key);
        let trigger = self.triggers.take(key, &service);
        let Some(write) = plan::plan(&service, &pods, existing.as_deref(), trigger) else {
            return Ok(requeue);
        };
        let (result, reason, what) = match &write {
            Write::Create(new) => {
                let created = self.objects.create(new).await;
                (
                    created,
                    "FailedToCreateEndpoint",
                    format!("create endpoint for service {key}"),
                )
            }
            Write::Replace(new) => {
                let replaced = self.objects.replace(new).await;
                (replaced, "FailedToUpdateEndpoint", format!("update endpoint {key}"))
            }
        };
        match result {
            Ok(_) => Ok(requeue),
            Err(error) if matches!(write, Write::Create(_)) && error.is_namespace_terminating() => {
                Ok(Requeue::OnChange)
            }
            Err(error) => {
                self.triggers.restore(key, trigger);
                if !error.is_conflict() {
                    let (Write::Create(endpoints) | Write::Replace(endpoints)) = &write;
                    self.recorder
                        .warning(endpoints, reason, format!("Failed to {what}: {error}"));
                }
                Err(error)
            }
        }
    }
}
