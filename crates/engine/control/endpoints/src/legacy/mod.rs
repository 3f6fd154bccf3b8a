//! Endpoints of Services that select Pods, for clients that do not know EndpointSlices.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, ControlError, Delete, Frame, Key, Next, Objects, Reconciler, Recorder, Watching,
};
use k8s_openapi::api::core::v1::{Endpoints, Service};

use self::plan::Write;
use crate::selection::{Selection, selector};
use crate::triggers::Triggers;
use crate::watch;

/// Where clients of old kept who leads. Such Endpoints have no Service and stay.
pub(crate) const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// For each Pod of a Service, so much longer its changes are gathered, up to a bound: each change writes all of them.
const BATCH_PER_POD: Duration = Duration::from_millis(1);
const BATCH_MAX: Duration = Duration::from_secs(1);

/// The endpoints controller.
pub(crate) struct Legacy {
    cache: Arc<Cache>,
    objects: Objects,
    recorder: Recorder,
    selection: Arc<Selection>,
    triggers: Arc<Triggers>,
}

impl Legacy {
    pub fn new(frame: &Frame, selection: Arc<Selection>) -> Self {
        Self {
            cache: frame.cache.clone(),
            objects: frame.objects(Self::NAME),
            recorder: frame.recorder(Self::NAME),
            selection,
            triggers: Arc::default(),
        }
    }

    /// Endpoints go with their Service.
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

impl Reconciler for Legacy {
    const NAME: &'static str = "endpoint-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<Service>();
        // Who creates Endpoints before their Service must not lose them. Those that are there at the beginning and have
        // none lost theirs while nobody looked.
        watch::later::<Endpoints>(on, watch::OWN_WRITES, |change, cache| {
            let is_beginning = cache.revision() == 0;
            let concerns = is_beginning || cache.get::<Service>(&change.key).is_some();
            concerns.then(|| change.key.clone()).into_iter().collect()
        });
        let (queue, triggers) = (on.queue().clone(), self.triggers.clone());
        self.selection.listen(move |told| {
            triggers.note(told);
            queue.add_after(told.service.clone(), watch::batch(told.pods, BATCH_PER_POD, BATCH_MAX));
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let Some(service) = self.cache.get::<Service>(key) else {
            self.without_service(key).await?;
            return Ok(Next::OnChange);
        };
        if selector(&service).is_none() {
            // Its Endpoints are somebody else's.
            self.triggers.forget(key);
            return Ok(Next::OnChange);
        }
        let pods = self.selection.pods(key, &self.cache);
        let existing = self.cache.get::<Endpoints>(key);
        let trigger = self.triggers.take(key, &service);
        let Some(write) = plan::plan(&service, &pods, existing.as_deref(), trigger) else {
            return Ok(Next::OnChange);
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
            Ok(_) => Ok(Next::OnChange),
            Err(error) if matches!(write, Write::Create(_)) && error.is_namespace_ending() => Ok(Next::OnChange),
            Err(error) => {
                self.triggers.give_back(key, trigger);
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
